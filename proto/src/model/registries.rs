//! The data that changes while the server runs, and of which each node keeps a copy in memory.

use jid::{BareJid, Jid};

use crate::model::domains::{DomainRef, DomainState, Domains, HostKind};
use crate::model::groups::LiveGroups;
use crate::model::retention_clock::RetentionClock;
use crate::model::rules::LiveRules;
use crate::model::runtime_settings::LiveSettings;
use crate::model::suspension::SuspensionReason;
use crate::model::topology::Sites;
use crate::model::versions::Versions;
use crate::ns;
use crate::stanza::{Condition, Kind, PresenceType, Stanza, StanzaError};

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
    pub listed_senders: crate::model::rules::block_lists::ListedSenders,
    /// The other sites and the homes of addresses.
    pub sites: Sites,
    /// The oldest versions among the nodes and the sites.
    pub versions: Versions,
    /// The date by which old messages, files and events are deleted.
    pub retention_clock: RetentionClock,
    /// The lengths of the queues of webhooks.
    pub event_backlogs: crate::model::receivers::Backlogs,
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

    /// The address of an account or a room in the spelling of its domain, if that differs. ASCII
    /// names cost no lookup.
    pub(crate) fn respelled(&self, address: &Jid) -> Option<Jid> {
        address.node().filter(|name| !name.as_str().is_ascii())?;
        let host = address.domain().as_str();
        let domain = self.domain(host).or_else(|| self.conference(host))?;
        let bare = self
            .runtime_settings
            .for_domain(&domain.name)
            .imported
            .respell_address(address)?;
        match address.resource() {
            Some(resource) => bare
                .with_resource_str(resource.as_str())
                .ok()
                .map(Jid::from),
            None => Some(bare.into()),
        }
    }

    /// The bare address in the spelling of its domain.
    pub(crate) fn canonical(&self, address: BareJid) -> BareJid {
        self.respelled(&address).map_or(address, Jid::into_bare)
    }

    /// Why the domain or service of this name serves no user. `None`: it is active,
    /// or not hosted here.
    pub fn unavailability(&self, name: &str) -> Option<String> {
        self.domains
            .has_inactive()
            .then(|| self.domains.find(name)?.0.unavailability())?
    }

    /// As [`Self::unavailability`], with the administrator's reason. Only authenticated users of
    /// the domain get this text.
    pub fn explanation(&self, name: &str) -> Option<String> {
        let public_text = self.unavailability(name)?;
        Some(match self.suspension_reason(name) {
            Some(reason) => format!("The chat service of {name} is suspended. Reason: {reason}"),
            None => public_text,
        })
    }

    /// The text with which a domain refuses logins without a check of the credentials.
    /// `None`: the domain is active, or has a reason that only correct credentials reveal.
    pub fn refusal_before_login(&self, name: &str) -> Option<String> {
        self.unavailability(name)
            .filter(|_| self.suspension_reason(name).is_none())
    }

    fn suspension_reason(&self, name: &str) -> Option<SuspensionReason> {
        let (domain, _) = self.domains.find(name)?;
        domain
            .reason
            .clone()
            .filter(|_| domain.state == DomainState::Suspended)
    }

    /// The error for a stanza to an inactive domain, or for a message from one.
    ///
    /// Answers, requests of the server itself, and the ends of presences and subscriptions pass.
    /// They keep the data consistent.
    pub fn refusal_while_inactive(&self, stanza: &Stanza) -> Option<StanzaError> {
        use PresenceType::{Unavailable, Unsubscribe, Unsubscribed};
        if !self.domains.has_inactive() || stanza.is_answer() {
            return None;
        }
        let of = |jid: &Option<Jid>| self.unavailability(jid.as_ref()?.domain().as_str());
        let text = match stanza.kind {
            Kind::Presence(Unavailable | Unsubscribe | Unsubscribed) => None,
            Kind::Iq(_)
                if stanza
                    .from
                    .as_ref()
                    .is_some_and(|from| self.is_host_address(from)) =>
            {
                None
            }
            Kind::Iq(_) | Kind::Presence(_) => of(&stanza.to),
            // A room's status of a subscription is only for the account, and no client gets it.
            Kind::Message(_) => of(&stanza.to).or_else(|| {
                of(&stanza.from).filter(|_| stanza.child("status", ns::SUBSCRIBERS).is_none())
            }),
        };
        text.map(|text| Condition::ServiceUnavailable.text(text))
    }
}
