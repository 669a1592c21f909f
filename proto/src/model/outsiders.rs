//! Decides who is outside the domain of a service. New rooms and publish-subscribe nodes are
//! closed to these users.

use crate::model::authorization::Requester;
use crate::model::options::Options;
use crate::model::sasl::is_guest;

impl Options {
    /// Whether a user is an *outsider* at a service: a user of another hosted domain or of another
    /// server, or a guest. A domain that has only guests counts them as its users.
    ///
    /// The server, its components and the administrators of the service are no outsiders, because
    /// the operator has chosen them.
    pub fn is_outsider(&self, user: &Requester, service: &str) -> bool {
        let home = user.domain().as_str();
        let is_guest = user.node().is_some_and(|name| is_guest(name.as_str()));
        let is_inside = self
            .domains
            .find(service)
            .is_some_and(|(domain, _)| domain.name == home && (domain.anonymous_only || !is_guest));

        !(is_inside
            || self.is_host_address(user)
            || self.component(home).is_some()
            || self.administers(user, service))
    }
}
