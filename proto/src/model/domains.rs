//! The table of hosted domains. Domains are added and removed while the server runs.
//!
//! A lookup takes no lock, allocates nothing, and costs the same for any number of domains. A
//! change copies the table.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Deref;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use foldhash::fast::FixedState;
use jid::BareJid;
use serde::{Deserialize, Serialize};

use crate::store::{CLUSTER, table};

table! {
    /// The domains that were added at run time, by name. Each value is JSON, which
    /// only the node decodes.
    pub DOMAINS: Map<str, Vec<u8>> = "domains", Codec::BYTES,
    owner: Cluster, removal: Keep, moved: No, readers: All, damaged: Fail, flags: [Access];
    /// The last changed [`DOMAINS`], each with a random number. The ids count from 1. `None` marks
    /// an unfinished copy.
    pub DOMAIN_CHANGES: Log<Option<(String, u32)>> = "domain-changes", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: All, damaged: Skip, flags: [Access];
}

/// The domains that entries of [`DOMAIN_CHANGES`] name. `None`: an entry is damaged, so any
/// domain can have changed.
pub fn changed_names<'a>(
    entries: impl Iterator<Item = &'a (u64, Vec<u8>)>,
) -> Option<BTreeSet<String>> {
    let changes = entries.map(|(id, json)| {
        DOMAIN_CHANGES
            .decode_value(CLUSTER, id, json.clone())
            .ok()?
    });
    Some(
        changes
            .collect::<Option<Vec<_>>>()?
            .into_iter()
            .flatten()
            .map(|(name, _)| name)
            .collect(),
    )
}

/// A domain (virtual host).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Domain {
    /// Its name.
    pub name: String,
    /// The domain of its rooms, `conference.<name>` by default.
    pub conference: String,
    /// Its publish-subscribe service, `pubsub.<name>` by default.
    pub pubsub: String,
    /// The address of its file service, `upload.<name>` by default. Empty if there is none.
    pub upload: String,
    /// Accounts that may administer it (XEP-0133).
    pub admins: Vec<BareJid>,
    /// Whether clients may log in without an account (SASL ANONYMOUS).
    pub anonymous: bool,
    /// Whether SASL ANONYMOUS is the only mechanism.
    pub anonymous_only: bool,
    /// Whether clients without an account may exchange stanzas with other servers (XEP-0175 §3).
    pub anonymous_federation: bool,
    /// The users who may create rooms (XEP-0045 §10.1.1).
    pub room_creators: RoomCreators,
    /// Whether clients may register an account (XEP-0077).
    pub registration: bool,
    /// The minimum length of a password that a user chooses, in characters.
    pub password_chars_min: usize,
    /// Replaces [`Options::archive_days_max`](crate::options::Options::archive_days_max) for its
    /// accounts and rooms.
    pub archive_days_max: Option<u64>,
    /// Whether users can search for other users by their vCards (XEP-0055).
    pub search: bool,
    /// The users who may invite others to register an account (XEP-0401).
    pub invitations: Inviters,
    /// The public URL of the domain's HTTP listeners, such as `https://chat.example.org`.
    /// Empty if there is none.
    pub web_url: String,
    /// The contact addresses of the operators (XEP-0157): a purpose such as `abuse`, and URIs.
    pub contacts: Vec<(String, Vec<String>)>,
    /// The abilities of the provider of its accounts. The node sets them when it starts.
    pub provider: crate::model::sasl::Capabilities,
    /// The host names at which browsers load its pages, in ASCII.
    pub web_hosts: Vec<String>,
    /// The title of its web chat. Empty if it has none.
    pub title: String,
    /// The resources that it may use.
    pub quota: Quota,
    /// The services to which it sends push notifications without an app server.
    pub push: Vec<Arc<crate::model::push_provider::Provider>>,
    /// The domains of the app servers that get the sender and the text of its users' messages.
    pub trusted_gateways: Vec<String>,
    /// Whether it serves its users.
    pub state: DomainState,
    /// Why an administrator has suspended it. Only its authenticated users learn this.
    pub reason: Option<crate::model::suspension::SuspensionReason>,
    /// Whether this node reads its groups, in order to end its suspension.
    pub is_resuming: bool,
    /// Whether it was added at run time. Otherwise it is in the configuration file.
    pub is_stored: bool,
}

/// The users who may invite others to register an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Inviters {
    /// No user.
    #[default]
    Nobody,
    /// Administrators of the domain.
    Admins,
    /// All users.
    Users,
}

/// The users who may create rooms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoomCreators {
    /// Administrators of the domain or of the cluster.
    Admins,
    /// Users with an account in a hosted domain.
    #[default]
    Accounts,
    /// Users with such an account, and external components.
    Components,
    /// Also anonymous users and users of other servers.
    Anyone,
}

/// The kind of a hosted name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostKind {
    /// A domain with accounts.
    Users,
    /// A conference service.
    Rooms,
    /// A publish-subscribe service.
    PubSub,
    /// A file upload service.
    Upload,
}

/// The stage of a domain's life. A domain of the configuration file is always active.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DomainState {
    /// The domain serves its users.
    #[default]
    Active,
    /// The domain refuses logins and stanzas. Its data stays.
    Suspended,
    /// The domain refuses logins and stanzas, and its data is being erased.
    Removing,
}

/// The resources that a domain may use. `None`: only the limits for each account apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Quota {
    /// Accounts, enabled or not.
    pub accounts_max: Option<u64>,
    /// Persistent rooms, and public rooms that are in use.
    pub rooms_max: Option<u64>,
    /// Bytes of uploaded files that have not expired.
    pub upload_bytes_max: Option<u64>,
    /// Bytes that the shared groups and their members take in the memory of each node.
    pub group_bytes_max: Option<u64>,
    /// Bytes of the sessions, rooms and publish-subscribe nodes that one node owns.
    pub memory_bytes_max: Option<u64>,
}

impl Quota {
    /// The limit for groups. It is finite also without a key, because no limit for each
    /// account bounds them.
    pub fn group_bytes_limit(self) -> u64 {
        self.group_bytes_max.unwrap_or(500_000_000)
    }

    /// The quota of a domain that was added at run time. Each missing key gets a finite default.
    pub fn with_hosted_defaults(self) -> Self {
        Self {
            accounts_max: self.accounts_max.or(Some(10_000)),
            rooms_max: self.rooms_max.or(Some(10_000)),
            upload_bytes_max: self.upload_bytes_max.or(Some(100_000_000_000)),
            group_bytes_max: self.group_bytes_max.or(Some(16_000_000)),
            memory_bytes_max: self.memory_bytes_max.or(Some(500_000_000)),
        }
    }
}

impl Domain {
    /// The name of the domain, and the names of its services.
    pub fn hosts(&self) -> impl Iterator<Item = (&str, HostKind)> {
        let all = [
            (self.name.as_str(), HostKind::Users),
            (&self.conference, HostKind::Rooms),
            (&self.pubsub, HostKind::PubSub),
            (&self.upload, HostKind::Upload),
        ];
        all.into_iter().filter(|(name, _)| !name.is_empty())
    }

    /// Whether the settings of the domain can be changed at run time.
    pub fn is_editable(&self) -> bool {
        self.is_stored && self.state != DomainState::Removing
    }

    /// Why the domain serves no user, as a text that anybody may read. `None`:
    /// the domain is active.
    pub fn unavailability(&self) -> Option<String> {
        let name = &self.name;
        match self.state {
            DomainState::Active => None,
            DomainState::Suspended => Some(format!(
                "The chat service of {name} is suspended. Its data is kept. Please contact its administrator."
            )),
            DomainState::Removing => Some(format!("The chat service of {name} has been closed.")),
        }
    }
}

/// The hosted domains. Clones share them.
///
/// The domains of the configuration file come first, in their order. The others follow in the
/// order of their names.
#[derive(Clone, Debug, Default)]
pub struct Domains(Arc<ArcSwap<Table>>);

/// One version of [`Domains`]. The numbers are positions in `list`.
#[derive(Debug, Default)]
struct Table {
    list: Vec<Arc<Domain>>,
    /// Only administrators choose the keys, so the hash function needs no secret.
    hosts: HashMap<Box<str>, (usize, HostKind), FixedState>,
    by_web_host: HashMap<Box<str>, usize, FixedState>,
    by_admin: HashMap<BareJid, Vec<usize>, FixedState>,
    has_inactive: bool,
}

impl Table {
    fn new(list: Vec<Arc<Domain>>) -> Self {
        let mut table = Self::default();
        table.hosts.reserve(4 * list.len());
        for (position, domain) in list.iter().enumerate() {
            for (name, kind) in domain.hosts() {
                table.hosts.entry(name.into()).or_insert((position, kind));
            }
            for host in &domain.web_hosts {
                table
                    .by_web_host
                    .entry(host.as_str().into())
                    .or_insert(position);
            }
            for admin in &domain.admins {
                table
                    .by_admin
                    .entry(admin.clone())
                    .or_default()
                    .push(position);
            }
            table.has_inactive |= domain.state != DomainState::Active;
        }
        Self { list, ..table }
    }
}

/// A domain as it was at the time of a lookup. It keeps that version of the whole table in memory,
/// so do not store it.
#[derive(Debug)]
pub struct DomainRef {
    table: Guard<Arc<Table>>,
    position: usize,
}

impl DomainRef {
    fn at(table: &Arc<Table>, position: usize) -> Self {
        Self {
            table: Guard::from_inner(table.clone()),
            position,
        }
    }
}

impl Deref for DomainRef {
    type Target = Domain;

    fn deref(&self) -> &Domain {
        &self.table.list[self.position]
    }
}

impl Clone for DomainRef {
    fn clone(&self) -> Self {
        Self::at(&self.table, self.position)
    }
}

impl FromIterator<Domain> for Domains {
    fn from_iter<I: IntoIterator<Item = Domain>>(domains: I) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(Table::new(
            domains.into_iter().map(Arc::new).collect(),
        ))))
    }
}

impl From<Vec<Domain>> for Domains {
    fn from(domains: Vec<Domain>) -> Self {
        domains.into_iter().collect()
    }
}

impl Domains {
    /// The domain that has this name, or a service of this name.
    pub fn find(&self, name: &str) -> Option<(DomainRef, HostKind)> {
        let table = self.0.load();
        let (position, kind) = *table.hosts.get(name)?;
        Some((DomainRef { table, position }, kind))
    }

    /// The first domain that has this name in [`Domain::web_hosts`].
    pub fn at_web_host(&self, host: &str) -> Option<DomainRef> {
        let table = self.0.load();
        let position = *table.by_web_host.get(host)?;
        Some(DomainRef { table, position })
    }

    /// The first domain of the configuration file. The server uses its name where no
    /// other domain applies.
    pub fn first(&self) -> Option<DomainRef> {
        let table = self.0.load();
        (!table.list.is_empty()).then_some(DomainRef { table, position: 0 })
    }

    /// The URL below which the pages of a domain's users are, without a final slash. These pages
    /// work at any host, so a domain without a `web_url` uses one of the configuration file.
    pub fn web_url(&self, name: &str) -> Option<String> {
        let own = self.find(name).map(|(domain, _)| domain);
        own.into_iter()
            .chain(self.configured())
            .find(|domain| !domain.web_url.is_empty())
            .map(|domain| domain.web_url.trim_end_matches('/').to_owned())
    }

    /// All domains as they are now, also the suspended ones.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = DomainRef> + use<> {
        let table = self.0.load_full();
        (0..table.list.len()).map(move |position| DomainRef::at(&table, position))
    }

    /// The domains of the configuration file.
    pub fn configured(&self) -> impl Iterator<Item = DomainRef> + use<> {
        self.iter().take_while(|domain| !domain.is_stored)
    }

    /// The number of domains.
    pub fn count(&self) -> usize {
        self.0.load().list.len()
    }

    /// The domains that have this account in [`Domain::admins`].
    pub fn administered_by(&self, account: &BareJid) -> Vec<DomainRef> {
        let table = self.0.load();
        let positions = table.by_admin.get(account).into_iter().flatten();
        positions
            .map(|position| DomainRef::at(&table, *position))
            .collect()
    }

    /// Whether any domain is suspended or being removed.
    pub fn has_inactive(&self) -> bool {
        self.0.load().has_inactive
    }

    /// Adds, replaces and removes (`None`) domains by name. All readers see the changes at once.
    pub fn apply(&self, changes: impl IntoIterator<Item = (String, Option<Domain>)>) {
        let changes: BTreeMap<_, _> = changes
            .into_iter()
            .map(|(name, new)| (name, new.map(Arc::new)))
            .collect();
        if changes.is_empty() {
            return;
        }
        self.0.rcu(|table| {
            let mut changes = changes.clone();
            let replace = |old: &Arc<Domain>| {
                changes
                    .remove(&old.name)
                    .unwrap_or_else(|| Some(old.clone()))
            };
            let mut list: Vec<_> = table.list.iter().filter_map(replace).collect();
            list.extend(changes.into_values().flatten());
            list.sort_by(|a, b| {
                a.is_stored
                    .then_some(&a.name)
                    .cmp(&b.is_stored.then_some(&b.name))
            });
            Table::new(list)
        });
    }

    /// Changes one domain, if it exists. Of simultaneous calls for one domain, only
    /// one may take effect.
    pub fn update(&self, name: &str, change: impl FnOnce(&mut Domain)) {
        let Some((found, HostKind::Users)) = self.find(name) else {
            return;
        };
        let mut domain = Domain::clone(&found);
        change(&mut domain);
        self.apply([(name.to_owned(), Some(domain))]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(name: &str) -> (String, Option<Domain>) {
        let admins = vec![BareJid::new("admin@capulet.lit").unwrap()];
        let conference = format!("conference.{name}");
        let name = name.to_owned();
        (
            name.clone(),
            Some(Domain {
                name,
                conference,
                admins,
                is_stored: true,
                ..Domain::default()
            }),
        )
    }

    #[test]
    fn clones_see_added_and_removed_domains_and_the_configured_ones_stay_first() {
        let options = crate::testing::options();
        let domains = options.domains.clone();
        domains.apply([stored("b.lit"), stored("a.lit")]);
        let names = || {
            options
                .domains
                .iter()
                .map(|domain| domain.name.clone())
                .collect::<Vec<_>>()
        };
        assert_eq!(names(), ["montague.lit", "capulet.lit", "a.lit", "b.lit"]);
        assert_eq!(options.domains.configured().count(), 2);
        assert_eq!(
            options.conference("conference.b.lit").unwrap().name,
            "b.lit"
        );
        assert!(options.domain("conference.b.lit").is_none() && options.host("").is_none());

        let before = options.domain("a.lit").unwrap();
        let admin = BareJid::new("admin@capulet.lit").unwrap();
        assert!(options.is_administrator(&admin, "conference.a.lit"));
        domains.apply([("a.lit".to_owned(), None)]);
        assert_eq!(
            (before.name.as_str(), options.host("conference.a.lit")),
            ("a.lit", None)
        );
        assert!(
            !options.is_administrator(&admin, "a.lit") && options.is_administrator(&admin, "b.lit")
        );

        assert!(!domains.has_inactive());
        domains.update("b.lit", |domain| domain.state = DomainState::Suspended);
        assert!(domains.has_inactive());
    }
}
