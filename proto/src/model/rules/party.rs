//! An address with the facts that the patterns of rules ask for.

use jid::Jid;

use crate::model::domains::{DomainRef, Domains, HostKind};
use crate::model::groups::{GroupId, LiveGroups};

/// A sender or a receiver.
pub(crate) struct Party<'a> {
    pub(crate) jid: &'a Jid,
    host: Option<(DomainRef, HostKind)>,
    pub(crate) groups: &'a LiveGroups,
    /// Groups that count although the address may have left them.
    pub(crate) former_groups: &'a [GroupId],
}

impl<'a> Party<'a> {
    pub(crate) fn new(jid: &'a Jid, domains: &Domains, groups: &'a LiveGroups) -> Self {
        Self {
            jid,
            host: domains.find(jid.domain().as_str()),
            groups,
            former_groups: &[],
        }
    }

    /// The hosted domain to which the address belongs.
    pub(crate) fn domain(&self) -> Option<&str> {
        self.host.as_ref().map(|(domain, _)| domain.name.as_str())
    }

    pub(crate) fn shares_domain(&self, other: &Party<'_>) -> bool {
        self.host.is_some() && self.domain() == other.domain()
    }

    pub(crate) fn is_room(&self) -> bool {
        matches!(self.host, Some((_, HostKind::Rooms)))
    }

    /// Whether the address is a host that passes no stanzas between users.
    pub(crate) fn is_server(&self) -> bool {
        self.jid.node().is_none()
            && self
                .host
                .as_ref()
                .is_some_and(|(_, kind)| *kind != HostKind::PubSub)
    }
}
