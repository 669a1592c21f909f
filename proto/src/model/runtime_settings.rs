//! Settings that administrators change while the server runs (XEP-0133): notices, lists of
//! addresses, and administrators.
//!
//! They are stored for each domain, and each node keeps a copy in [`LiveSettings`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use jid::Jid;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::base::time::Timestamp;
use crate::model::imported::Imported;
use crate::stanza::Stanza;
use crate::store::{Codec, Select, Write, table};

table! {
    /// The settings that administrators have changed at run time (XEP-0133). Each field has
    /// JSON of its own type.
    pub SETTINGS: Map<str, String> = "settings", Codec::TEXT,
    owner: Domain, removal: Keep, moved: No, readers: All, damaged: Fail, flags: [Access];
}

/// Addresses in one list.
pub const LIST_MAX: usize = 1_000;
/// Bytes of a notice.
pub const NOTICE_BYTES_MAX: usize = 8 * 1024;
/// The name of the field among the settings of a domain.
const IMPORTED_FIELD: &str = "imported";

/// The settings of a domain. Each field is stored under its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The message of the day, which each user gets once.
    pub motd: Option<Notice>,
    /// The message for a new user at the first login.
    pub welcome: Option<String>,
    /// Addresses and domains that local users cannot communicate with.
    pub blocked: BTreeSet<String>,
    /// If not empty, the only remote addresses and domains that local users can communicate with.
    pub allowed: BTreeSet<String>,
    /// Accounts that administer the domain, beside those of the configuration.
    pub admins: BTreeSet<String>,
    /// The rules for accounts that came from another server.
    pub imported: crate::model::imported::Imported,
    /// The names of the damaged fields of which this node knows no earlier value.
    #[serde(skip)]
    damaged: BTreeSet<String>,
}

/// A text, and when it was written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// The text for users.
    pub text: String,
    /// The time at which the notice was set. Users who got an earlier notice get this one too.
    pub since: Timestamp,
}

/// A message of an entity to all nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum NodeBroadcast {
    /// A message for each connected user of the domain.
    Announce(Box<str>, Stanza),
    /// A field of [`Settings`] has changed: the domain, its name, and its JSON;
    /// `None`: it is removed.
    Changed(Box<str>, Box<str>, Option<Box<str>>),
}

/// The online users of a domain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnlineUsers {
    /// Accounts with a client that is in use.
    pub active: u64,
    /// Accounts whose clients are all idle.
    pub idle: u64,
    /// Some of the accounts, and whether they are active: [`LIST_MAX`] of each node.
    pub accounts: Vec<(String, bool)>,
    /// The names of the sites whose users are missing.
    #[serde(skip)]
    pub unanswered: Vec<String>,
}

impl OnlineUsers {
    /// Counts an account.
    pub fn add(&mut self, account: &str, is_active: bool) {
        *(if is_active {
            &mut self.active
        } else {
            &mut self.idle
        }) += 1;
        if self.accounts.len() < LIST_MAX {
            self.accounts.push((account.to_owned(), is_active));
        }
    }

    /// The number of online accounts.
    pub fn total(&self) -> u64 {
        self.active.saturating_add(self.idle)
    }

    /// Adds the counts of another node or site. The sums saturate.
    pub fn merge(&mut self, other: Self) {
        self.active = self.active.saturating_add(other.active);
        self.idle = self.idle.saturating_add(other.idle);
        self.accounts.extend(other.accounts);
    }
}

impl Settings {
    /// Whether the lists forbid communication between local users and this address.
    pub fn forbids(&self, jid: &Jid) -> bool {
        let bare = jid.to_bare();
        let is_in = |list: &BTreeSet<String>| {
            [jid.as_str(), bare.as_str(), jid.domain().as_str()]
                .iter()
                .any(|name| list.contains(*name))
        };
        let has_allowed = !self.allowed.is_empty() || self.damaged.contains("allowed");
        self.blocks_all() || is_in(&self.blocked) || (has_allowed && !is_in(&self.allowed))
    }

    /// Whether [`Settings::blocked`] is damaged, so that it can have contained any address.
    pub fn blocks_all(&self) -> bool {
        self.damaged.contains("blocked")
    }
}

/// The settings of all domains as this node knows them. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct LiveSettings(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The number of domains with a list of addresses. This is read for each stanza.
    with_lists: AtomicUsize,
    /// The number of domains with [`Settings::admins`]. Rooms read this for each stanza.
    with_admins: AtomicUsize,
    /// Only the domains that have or had settings.
    domains: RwLock<HashMap<Box<str>, DomainEntry>>,
}

#[derive(Debug, Default)]
struct DomainEntry {
    /// `None`: the field is damaged.
    fields: BTreeMap<String, Option<Value>>,
    settings: Arc<Settings>,
    /// See [`LiveSettings::revision`].
    revision: u64,
}

/// Decodes one field of [`Settings`]. `None`: the field is damaged.
fn decode(domain: &str, name: &str, json: &[u8]) -> Option<Value> {
    let is_address = |text: &String| jid::untrusted(|| Jid::stored(text)).is_ok();
    let fits = |value: &Value| {
        Settings::deserialize(json!({ name: value }))
            .is_ok_and(|it| it.blocked.iter().all(is_address))
    };
    let value = serde_json::from_slice(json).ok().filter(fits);
    if value.is_none() {
        SETTINGS.report_damage(domain, name);
    }
    value
}

impl LiveSettings {
    /// The settings of a domain.
    pub fn for_domain(&self, domain: &str) -> Arc<Settings> {
        static NONE: LazyLock<Arc<Settings>> = LazyLock::new(Arc::default);
        let domains = self.0.domains.read();
        domains
            .get(domain)
            .map_or(&*NONE, |known| &known.settings)
            .clone()
    }

    /// Whether any domain has a list of addresses.
    pub fn has_lists(&self) -> bool {
        self.0.with_lists.load(Ordering::Relaxed) > 0
    }

    /// Whether a command has made this account an administrator of the domain.
    pub(crate) fn is_admin(&self, domain: &str, account: &str) -> bool {
        self.0.with_admins.load(Ordering::Relaxed) > 0
            && self.for_domain(domain).admins.contains(account)
    }

    /// The domains of which a command has made this account an administrator, sorted.
    pub(crate) fn administered_by(&self, account: &str) -> BTreeSet<Box<str>> {
        let domains = self.0.domains.read();
        let found = domains
            .iter()
            .filter(|(_, known)| known.settings.admins.contains(account));
        found.map(|(name, _)| name.clone()).collect()
    }

    /// Forgets the settings of a domain that was removed.
    pub fn remove(&self, domain: &str) {
        self.update(domain, |known| *known = DomainEntry::default());
    }

    /// The number of calls of [`LiveSettings::set`] for a domain.
    pub fn revision(&self, domain: &str) -> u64 {
        let domains = self.0.domains.read();
        domains.get(domain).map_or(0, |known| known.revision)
    }

    /// Sets or removes one field.
    pub fn set(&self, domain: &str, name: &str, json: Option<&str>) {
        self.update(domain, |known| {
            known.revision += 1;
            let old = known.fields.remove(name).flatten();
            known.fields.extend(json.map(|json| {
                (
                    name.to_owned(),
                    decode(domain, name, json.as_bytes()).or(old),
                )
            }));
        });
    }

    /// Replaces all fields of a domain with the stored ones. Has no effect if the domain has
    /// changed since `revision`, when the read began.
    ///
    /// A damaged field keeps its known value. A list without one forbids each address that it
    /// could have forbidden.
    pub fn replace(&self, domain: &str, revision: u64, stored: Vec<(String, Vec<u8>)>) {
        self.update(domain, |known| {
            if known.revision != revision {
                return;
            }
            let mut old = std::mem::take(&mut known.fields);
            for (name, json) in stored {
                let value = decode(domain, &name, &json).or_else(|| old.remove(&name)?);
                known.fields.insert(name, value);
            }
        });
    }

    fn update(&self, domain: &str, change: impl FnOnce(&mut DomainEntry)) {
        let mut domains = self.0.domains.write();
        let known = domains.entry(domain.into()).or_default();
        let before = known.settings.clone();
        change(known);
        let fields = known
            .fields
            .iter()
            .filter_map(|(name, value)| Some((name.clone(), value.clone()?)));
        let damaged = known
            .fields
            .iter()
            .filter(|(_, value)| value.is_none())
            .map(|(name, _)| name.clone());
        let intact = serde_json::from_value(Value::Object(fields.collect())).unwrap_or_default();
        known.settings = Arc::new(Settings {
            damaged: damaged.collect(),
            ..intact
        });
        let recount = |count: &AtomicUsize, has: fn(&Settings) -> bool| {
            count.fetch_add(has(&known.settings).into(), Ordering::Relaxed);
            count.fetch_sub(has(&before).into(), Ordering::Relaxed);
        };
        recount(&self.0.with_lists, |it| {
            [&it.blocked, &it.allowed, &it.damaged]
                .iter()
                .any(|set| !set.is_empty())
        });
        recount(&self.0.with_admins, |settings| !settings.admins.is_empty());
        if known.revision == 0 && known.fields.is_empty() {
            domains.remove(domain);
        }
    }
}

impl Imported {
    /// The stored rules of a domain.
    pub fn select(domain: &str) -> Select<Self> {
        SETTINGS
            .with(Codec::JSON)
            .get(domain, IMPORTED_FIELD)
            .map(Option::unwrap_or_default)
    }

    /// The write that stores the rules. Running nodes read it within a minute.
    pub fn write(&self, domain: &str) -> Write {
        SETTINGS.with(Codec::JSON).set(domain, IMPORTED_FIELD, self)
    }

    /// The message with which running nodes apply the stored rules at once.
    pub fn broadcast(&self, domain: &str) -> NodeBroadcast {
        NodeBroadcast::Changed(
            domain.into(),
            IMPORTED_FIELD.into(),
            serde_json::to_string(self).ok().map(Into::into),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_list_still_blocks() {
        let live = LiveSettings::default();
        let forbidden = |json: &str| {
            live.replace("capulet.lit", 0, vec![("blocked".into(), json.into())]);
            ["d.e", "f.g"].map(|name| {
                live.for_domain("capulet.lit")
                    .forbids(&Jid::new(name).unwrap())
            })
        };
        assert_eq!(
            ["7", r#"["d.e"]"#, "["].map(forbidden),
            [[true, true], [true, false], [true, false]]
        );
        live.set("capulet.lit", "allowed", Some("["));
        assert!(
            live.for_domain("capulet.lit")
                .forbids(&Jid::new("f.g").unwrap())
        );
    }

    #[test]
    fn a_slow_read_of_the_store_does_not_undo_a_change() {
        let live = LiveSettings::default();
        let revision = live.revision("capulet.lit");
        live.set("capulet.lit", "blocked", Some(r#"["d.e"]"#));
        live.replace("capulet.lit", revision, vec![]);
        assert!(live.has_lists());
        live.replace("capulet.lit", live.revision("capulet.lit"), vec![]);
        assert!(!live.has_lists());
    }

    #[test]
    fn lists_hold_for_addresses_accounts_and_domains() {
        let live = LiveSettings::default();
        assert!(
            !live.has_lists()
                && !live
                    .for_domain("capulet.lit")
                    .forbids(&Jid::new("a@b.c").unwrap())
        );
        live.set("capulet.lit", "blocked", Some(r#"["tybalt@b.c","d.e"]"#));
        live.set("capulet.lit", "motd", Some(r#"{"text":"Hello","since":5}"#));
        let settings = live.for_domain("capulet.lit");
        let forbids = |settings: &Settings, jid| settings.forbids(&Jid::new(jid).unwrap());
        assert!(
            live.has_lists() && forbids(&settings, "tybalt@b.c/x") && forbids(&settings, "x@d.e")
        );
        assert!(
            !forbids(&settings, "juliet@b.c")
                && !forbids(&live.for_domain("montague.lit"), "x@d.e")
        );
        live.set("capulet.lit", "blocked", None);
        assert!(!live.has_lists() && live.for_domain("capulet.lit").motd.is_some());
        live.set("capulet.lit", "allowed", Some(r#"["b.c"]"#));
        assert!(
            forbids(&live.for_domain("capulet.lit"), "x@d.e")
                && !forbids(&live.for_domain("capulet.lit"), "x@b.c")
        );
    }

    #[test]
    fn the_counts_of_another_site_cannot_overflow() {
        let mut users = OnlineUsers {
            active: 1,
            idle: 1,
            ..OnlineUsers::default()
        };
        users.merge(OnlineUsers {
            active: u64::MAX,
            idle: u64::MAX,
            ..OnlineUsers::default()
        });
        assert_eq!([users.active, users.idle, users.total()], [u64::MAX; 3]);
    }
}
