//! Answers to requests of the server itself. Every site serves the hosted domains, so the id of
//! such a request names the asking site.

use super::SiteId;
use crate::model::registries::Registries;
use crate::stanza::{Kind, Stanza};

/// Precedes the number of the site in an id.
const SEPARATOR: &str = "-site-";

impl Registries {
    /// The id for a request from a hosted domain or service.
    pub fn host_request_id(&self, id: String) -> String {
        if self.sites.is_enabled() {
            format!("{id}{SEPARATOR}{}", self.sites.me().0)
        } else {
            id
        }
    }

    /// The other site that waits for this answer to a hosted domain or service.
    pub fn asking_site(&self, answer: &Stanza) -> Option<SiteId> {
        if !self.sites.is_enabled() || !matches!(answer.kind, Kind::Iq(_)) || !answer.is_answer() {
            return None;
        }
        let site = SiteId(
            answer
                .id
                .as_deref()?
                .rsplit_once(SEPARATOR)?
                .1
                .parse()
                .ok()?,
        );
        let is_peer = self.sites.table()?.peers().any(|(peer, _)| peer == site);
        (is_peer && self.is_host_address(answer.to.as_ref()?)).then_some(site)
    }
}
