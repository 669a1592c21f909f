//! The data that changes while the server runs, and of which each node keeps a copy in memory.

use jid::Jid;

use crate::archive::RetentionClock;
use crate::domains::{DomainRef, Domains};
use crate::groups::LiveGroups;
use crate::options::HostKind;
use crate::rules::LiveRules;
use crate::runtime_settings::LiveSettings;
use crate::site::Sites;
use crate::stanza::Stanza;

/// This node's copies of stored data. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Registries {
    /// The domains that this cluster hosts.
    pub domains: Domains,
    /// The shared groups.
    pub groups: LiveGroups,
    /// The delivery rules.
    pub rules: LiveRules,
    /// The settings that administrators change while the server runs.
    pub runtime_settings: LiveSettings,
    /// The entries of the shared block lists.
    pub listed_senders: crate::rules::block_lists::ListedSenders,
    /// The other sites and the homes of addresses.
    pub sites: Sites,
    /// The date by which old messages, files and events are deleted.
    pub retention_clock: RetentionClock,
    /// The lengths of the queues of webhooks.
    pub event_backlogs: crate::events::backlog::Backlogs,
}

impl Registries {
    /// Registries that contain only these domains.
    pub fn new(domains: Domains) -> Self {
        Self {
            domains,
            ..Self::default()
        }
    }

    /// The *generation*: a number that rises with each change of the groups or the rules.
    pub(crate) fn generation(&self) -> u64 {
        self.groups.generation() + self.rules.generation()
    }

    /// The kind of a name, if it is hosted here.
    pub fn host(&self, name: &str) -> Option<HostKind> {
        self.domains.find(name).map(|(_, kind)| kind)
    }

    /// Whether the address is a hosted domain or service, without a local part. Clients and other
    /// servers cannot have such an address.
    pub fn is_host_address(&self, jid: &Jid) -> bool {
        jid.node().is_none() && self.host(jid.domain().as_str()).is_some()
    }

    /// Whether a node has sent this request for its administration. Only such a request comes from
    /// a resource of a host.
    pub fn is_node_request(&self, iq: &Stanza) -> bool {
        iq.is_request()
            && iq
                .from
                .as_ref()
                .is_some_and(|from| from.is_full() && self.is_host_address(from))
    }

    /// The domain of this name.
    pub fn domain(&self, name: &str) -> Option<DomainRef> {
        self.domains
            .find(name)
            .and_then(|(domain, kind)| (kind == HostKind::Users).then_some(domain))
    }

    /// The domain whose conference service has this name.
    pub fn conference(&self, name: &str) -> Option<DomainRef> {
        self.domains
            .find(name)
            .and_then(|(domain, kind)| (kind == HostKind::Rooms).then_some(domain))
    }
}
