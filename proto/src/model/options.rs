//! The settings that the state machines need: domains and limits. Every limit is finite.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use jid::{BareJid, Jid};
use muster_xml::limits::Limits as XmlLimits;
use serde::{Deserialize, Serialize};

use crate::base::secret::LiveSecret;
use crate::base::time::Timestamp;
use crate::model::archive_preference::Preference;
pub use crate::model::domains::{Domain, HostKind, Inviters, RoomCreators};
use crate::model::federation::{Federation, IpNet, parent_domain};
use crate::model::registries::Registries;
use crate::model::room_defaults::Defaults;
use crate::model::stun_turn::CallServers;
use crate::model::topology::LinkLimits;
use crate::model::upload::Upload;
use crate::stanza::{Condition, StanzaError};

crate::with_defaults! {
    /// The part of the configuration that the state machines need.
    ///
    /// It dereferences to the [`Registries`], because the rules for rights, homes
    /// and routes read both.
    #[derive(Clone, Debug)]
    pub struct Options {
        /// The data that changes while the server runs.
        pub registries: Registries,
        /// Accounts with rights in the whole cluster.
        pub roles: ClusterRoles,
        /// Resource limits and rate limits.
        pub limits: Limits,
        /// The secret that all nodes and sites share. Keys that seal or sign are derived from it:
        /// see [`crate::secret::derive`].
        pub server_secret: LiveSecret<Vec<u8>> = Vec::new().into(),
        /// The login key: the source of login tokens, device ids and the salts of unknown users. It
        /// can outlast a server secret.
        pub sasl_secret: LiveSecret<[u8; 32]>,
        /// PBKDF2 iterations for new passwords and for the fake keys of unknown users. At least
        /// [`crate::sasl::ITERATIONS_MIN`].
        pub sasl_iterations: u32 = crate::model::sasl::ITERATIONS,
        /// The lifetime of a login token in days (XEP-0484); 0: no tokens are issued.
        pub token_days_max: u64 = 30,
        /// The default of archives. With `Never`, rooms keep only their recent history.
        pub archive: Preference = Preference::Always,
        /// The default of accounts, if it differs: see [`Options::account_preference`].
        pub account_archive: Option<Preference>,
        /// The age in days at which archived messages are removed; 0: no limit.
        pub archive_days_max: u64 = 0,
        /// The approximate number of messages that an archive keeps; 0: no limit.
        pub archive_messages_max: u64 = 0,
        /// The approximate size in bytes of the messages that an archive keeps; 0: no limit.
        pub archive_bytes_max: u64 = 0,
        /// The normalised accounts, rooms and domains under a legal hold: see [`Options::is_held`].
        pub legal_hold: BTreeSet<String>,
        /// Whether users can search archives for words (XEP-0431).
        pub archive_search: bool = false,
        /// Whether accounts have a list of conversations (XEP-0430), and private rooms
        /// notify absent members.
        pub inbox: bool = false,
        /// The configuration of new rooms.
        pub rooms: Defaults,
        /// The settings of file uploads (XEP-0363). `None`: uploads are disabled.
        pub upload: Option<Arc<Upload>>,
        /// STUN and TURN servers (XEP-0215).
        pub calls: Option<Arc<CallServers>>,
        /// When this node started.
        pub started: Timestamp = Timestamp(0),
        /// Domains that external components serve (XEP-0114).
        pub components: Vec<Component>,
        /// The programs that get events.
        pub receivers: Vec<crate::model::receivers::Receiver>,
        /// The shared block lists that the cluster follows.
        pub block_lists: Vec<crate::model::rules::block_lists::BlockList>,
        /// The limits of the logs to other sites.
        pub links: LinkLimits,
        /// Whether the limits for failed logins apply to every relayed client, whatever the
        /// visited site says.
        pub limits_relayed_logins: bool,
        /// The rules for communication with other servers.
        pub federation: Federation,
    }
}

impl Deref for Options {
    type Target = Registries;

    fn deref(&self) -> &Registries {
        &self.registries
    }
}

/// Accounts with rights in the whole cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterRoles {
    /// Administrators of the nodes and of all domains.
    pub admins: Vec<BareJid>,
    /// Accounts that have only [`Scope::Read`](crate::authorization::Scope::Read).
    pub viewers: Vec<BareJid>,
    /// Whether a password alone gives no administrative rights, in any domain.
    pub totp_required: bool,
    /// The account with which an API token ends, by the name of the token.
    pub token_owners: BTreeMap<String, BareJid>,
}

/// A domain that external components serve (XEP-0114).
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Component {
    /// Its name.
    pub name: String,
    /// The secret that the component must know.
    pub secret: LiveSecret<Vec<u8>>,
    /// Further permissions.
    pub rights: Rights,
    /// The policy for stanzas that a lost connection has not confirmed.
    pub unconfirmed: Unconfirmed,
    /// The number of [partitions](crate::external::partition). 0 counts as 1.
    pub partitions: u8,
    /// The name of the site to which it connects. Empty or unknown: the primary site.
    pub site: String,
}

/// The policy for stanzas that a lost connection of a component has not confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Unconfirmed {
    /// Another connection gets them, or the next one. The component may get some of them twice.
    #[default]
    Repeat,
    /// Their senders get errors. The component gets nothing twice.
    Refuse,
}

/// The permissions of a component to act for accounts and for the server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rights {
    /// Whether it reads and changes the rosters of all accounts (XEP-0356).
    pub rosters: Access,
    /// Whether it sends messages in the name of accounts (XEP-0356).
    pub messages: bool,
    /// Requests that it sends in the name of accounts, by namespace (XEP-0356).
    pub requests: BTreeMap<String, Access>,
    /// Namespaces of requests that it answers in place of the server (XEP-0355).
    pub delegated: Vec<String>,
}

/// The permitted types of IQ requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum Access {
    #[default]
    None,
    Get,
    Set,
    Both,
}

impl Access {
    /// The name in XEP-0356.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Get => "get",
            Self::Set => "set",
            Self::Both => "both",
        }
    }
}

impl std::fmt::Debug for Component {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Component")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// The kind of a remote domain. It is not hosted here, but can be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteKind {
    /// External components (XEP-0114).
    Component,
    /// Another server.
    Server,
}

crate::with_defaults! {
    /// The `[limits]` section: limits for each connection, IP address, account, room and node.
    /// `muster.toml` explains their costs.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Limits {
        /// The size of the largest stanza, at least 10 000 (RFC 6120 §13.12).
        pub stanza_bytes_max: usize = XmlLimits::DEFAULT.stanza_bytes_max,
        /// Seconds from connecting to a bound or resumed session.
        pub login_seconds_max: u64 = 30,
        /// Seconds without input from a client after which the server pings it.
        pub idle_seconds_max: u64 = 300,
        /// Bytes that may wait for a client that has read nothing for ten seconds.
        pub unsent_bytes_max: usize = 1024 * 1024,
        /// Addresses to which one client may send directed presence.
        pub directed_presence_max: usize = 500,
        /// Seconds in which a disconnected client may resume its session (XEP-0198), before jitter.
        pub resume_seconds_max: u64 = 600,
        /// Stanzas that wait for a disconnected client. A connected client may have 32 times as
        /// many unacknowledged.
        pub resume_queue_max: usize = 1_000,
        /// Unacknowledged bytes of one client, connected or not.
        pub resume_queue_bytes_max: usize = 4 * 1024 * 1024,

        /// Concurrent connections of one IP address that have no session.
        pub connections_per_address_max: usize = 5_000,
        /// New connections of one IP address in a second, except those that log in.
        pub connections_per_address_per_second_max: u32 = 50,
        /// Failed logins from one IP address in a minute.
        pub failures_per_address_max: u32 = 60,
        /// Failed logins to one account from one IP address in a minute.
        pub failures_per_account_max: u32 = 10,
        /// Failed logins to one account in a minute, from all addresses from which it has not
        /// recently logged in.
        pub failures_from_new_addresses_max: u32 = 20,
        /// New accounts from one IP address in a day, except those that an administrator has
        /// invited. It may be 0.
        pub registrations_per_address_max: u32 = 20,
        /// Networks in which many users share each address: see [`Limits::address_factor`].
        #[serde(deserialize_with = "crate::base::networks::deserialize")]
        pub shared_networks: Vec<IpNet>,

        /// Concurrent resources of one account.
        pub resources_max: usize = 32,
        /// Items in one roster.
        pub roster_items_max: usize = 5_000,
        /// Bytes of one roster.
        pub roster_bytes_max: usize = 4 * 1024 * 1024,
        /// Bytes of one vCard.
        pub vcard_bytes_max: usize = 128 * 1024,
        /// Offline messages of one account. Contacts of the user may add as many again.
        pub offline_messages_max: usize = 10_000,
        /// Persistent rooms that one account may create. Administrators may create more.
        pub persistent_rooms_max: usize = 1_000,
        /// Bytes of messages that one account may send in a minute.
        pub sent_bytes_per_minute_max: usize = 4 * 1024 * 1024,
        /// Bytes of messages that one account may send in a day.
        pub sent_bytes_per_day_max: usize = 256 * 1024 * 1024,
        /// Work that one account may cause in a minute, in points. A small request is one point, a
        /// query of an archive 50.
        pub work_per_minute_max: usize = 30_000,
        /// Accounts without these three rate limits, and with a higher limit of directed presence.
        pub exempt_accounts: Vec<BareJid>,

        /// Occupants of one room.
        pub room_occupants_max: usize = 2_000,
        /// Occupants who enter a room beyond this number exchange no presence with others.
        pub room_presence_occupants_max: usize = 2_100,
        /// Affiliations (owners, admins, members, outcasts) of one room.
        pub room_affiliations_max: usize = 5_000,
        /// Messages in the history of one room.
        pub room_history_max: usize = 100,
        /// Presences that a room sends in a minute for users who join or change their
        /// presence frequently.
        pub room_presences_per_minute_max: usize = 30_000,
        /// Bytes that a room sends in a minute for messages: their size times the receivers.
        pub room_sent_bytes_per_minute_max: usize = 512 * 1024 * 1024,
    }
}

impl Limits {
    /// The factor for the limits of an IP address: 20 in the shared networks, and otherwise 1.
    pub fn address_factor(&self, address: IpAddr) -> u64 {
        let address = address.to_canonical();
        if self
            .shared_networks
            .iter()
            .any(|network| network.contains(&address))
        {
            20
        } else {
            1
        }
    }

    /// The limits that the XML reader applies.
    pub fn xml(&self) -> XmlLimits {
        XmlLimits {
            stanza_bytes_max: self.stanza_bytes_max,
        }
    }

    /// Time from connecting to a bound or resumed session.
    pub fn login_time(&self) -> Duration {
        Duration::from_secs(self.login_seconds_max)
    }
}

impl Options {
    /// Which messages accounts archive unless their users say otherwise (XEP-0441).
    pub fn account_preference(&self) -> Preference {
        self.account_archive.unwrap_or(self.archive)
    }

    /// The component with this domain name.
    pub fn component(&self, name: &str) -> Option<&Component> {
        self.components
            .iter()
            .find(|component| component.name == name)
    }

    /// The kind of a domain that is not hosted here, if it can be reached.
    pub fn remote(&self, name: &str) -> Option<RemoteKind> {
        if self.component(name).is_some() {
            return Some(RemoteKind::Component);
        }
        (self.host(name).is_none() && self.federation.rules().reaches(name))
            .then_some(RemoteKind::Server)
    }

    /// Whether an address belongs to another server.
    pub(crate) fn is_foreign(&self, jid: &Jid) -> bool {
        let domain = jid.domain().as_str();
        self.host(domain).is_none() && self.component(domain).is_none()
    }

    /// The *origin* of a sender: the name under which quotas count it. That is the account for a
    /// local user, and the parent domain for a user of another server. Another server can invent
    /// users and subdomains, so they all count together.
    pub fn quota_key<'a>(&self, jid: &'a Jid) -> &'a str {
        if self.is_foreign(jid) {
            parent_domain(jid.domain().as_str())
        } else {
            jid.as_str().split('/').next().unwrap_or_default()
        }
    }

    /// The error for a stanza to this domain that has no receiver.
    pub fn refusal(&self, domain: &str) -> StanzaError {
        match self.host(domain) {
            // RFC 6121 §8.5.1.
            Some(_) => {
                Condition::ServiceUnavailable.text("This address does not exist at this service.")
            }
            None => self.federation.rules().refusal(domain),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::stanza::Condition;

    #[test]
    fn a_service_is_known_although_nobody_lives_there() {
        let refusal = |domain| crate::testing::options().refusal(domain).condition;
        assert_eq!(
            refusal("pubsub.montague.lit"),
            Condition::ServiceUnavailable
        );
        assert_eq!(refusal("mantua.lit"), Condition::RemoteServerNotFound);
    }
}
