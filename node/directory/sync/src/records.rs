//! The records that the synchronisation has stored for each user and group. The responsible node
//! keeps a copy in memory.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use jid::BareJid;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::accounts::mirror::{LAG_SECONDS_MAX, SYNC_CHANGES};
use muster_proto::groups::{GROUPS, Role};
use muster_proto::sasl::{External, ExternalState, Source};
use muster_proto::store::{StoreError, Write, table};
use serde::{Deserialize, Serialize};

table! {
    /// The record of the synchronisation for each user of the directory.
    pub(crate) SYNC_USERS: Map<BareJid, UserRecord> = "sync-users", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: All, damaged: Skip;
    /// The same for each group, by its id in the directory.
    pub(crate) SYNC_GROUPS: Map<str, GroupRecord> = "sync-groups", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// The fields of one query, and the records of one batch of writes.
pub(crate) const PAGE_SIZE: usize = 200;
/// An entry that one server has shown counts as present on the others for this many seconds.
const REPLICATION_SECONDS: u64 = 20;

/// The records of a domain.
#[derive(Default)]
pub(crate) struct Records {
    pub(crate) users: HashMap<BareJid, Box<UserRecord>>,
    /// By the id in the directory.
    pub(crate) groups: BTreeMap<String, GroupRecord>,
}

/// The server and the time of a reading. Servers replicate with a delay, so a later reading can
/// show an earlier state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reading {
    /// The hash of the server's URL.
    pub(crate) server: u64,
    /// In seconds since 1970.
    pub(crate) at: u64,
}

impl Reading {
    /// Whether the server of `later` may lack a change that this reading has shown.
    pub(crate) fn may_lag(self, later: Self) -> bool {
        self.server != later.server && later.at < self.at + LAG_SECONDS_MAX
    }

    /// Whether the server of `later` may not have received the entry yet. A removal must not wait
    /// long, so this time is short.
    pub(crate) fn is_in_transit(self, later: Self) -> bool {
        self.server != later.server && later.at < self.at + REPLICATION_SECONDS
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The record of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UserRecord {
    pub(crate) id: Box<str>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) state: ExternalState,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) password_changed: u64,
    pub(crate) modified: u64,
    /// The reading that has last changed the state.
    pub(crate) reading: Reading,
    /// A random number that changes with each change of the state. So the groups of a returning
    /// user count as changed.
    pub(crate) period: u32,
    /// The hash of the distinguished name. It identifies a malformed entry that has no id.
    pub(crate) dn: u64,
    /// The version of the entry whose profile was read. Zero: the profile must be read.
    pub(crate) version: u64,
    /// The name in rosters.
    pub(crate) name: Box<str>,
    /// The hashes of the published text and photo. Zero: none.
    pub(crate) text: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) photo: u64,
    /// The entry has a photo that is too large or no picture.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) has_unusable_photo: bool,
    /// The removal of the user waits for an administrator.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_held: bool,
    /// A login has changed the account. Its groups and its entry for searches
    /// have not followed yet.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_pending: bool,
    /// For an account of another site, its version in the home registry when its home confirmed the
    /// user. Otherwise zero.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) home_version: u64,
    /// The groups of administrators that the user has left with the loss of access, and
    /// joins again on return.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) left_groups: BTreeSet<String>,
}

impl UserRecord {
    pub(crate) fn is_active(&self) -> bool {
        self.state == ExternalState::Active
    }

    /// The user of this record in another state.
    pub(crate) fn external(&self, state: ExternalState) -> External {
        External {
            state,
            modified: self.modified,
            ..External::new(Source::Ldap, &*self.id)
        }
    }

    /// Whether the record has the id, the state and the password of this user.
    pub(crate) fn agrees_with(&self, user: &External) -> bool {
        (&*self.id, self.state) == (&user.id, user.state)
            && self.password_changed >= user.password_changed
    }

    /// The record for a stored account. Another id inherits nothing from the previous record.
    pub(crate) fn following(
        previous: Option<&Self>,
        user: &External,
        reading: Reading,
        random: u64,
    ) -> Self {
        let known = previous.filter(|previous| *previous.id == user.id);
        if let Some(known) = known.filter(|known| known.agrees_with(user)) {
            return known.clone();
        }
        Self {
            id: user.id.as_str().into(),
            state: user.state,
            password_changed: user.password_changed,
            modified: user.modified,
            reading,
            period: random as u32,
            is_held: false,
            ..known.cloned().unwrap_or_default()
        }
    }
}

/// The record of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct GroupRecord {
    /// The id of the shared group.
    pub(crate) id: String,
    /// The hash of the name, the description and the members that were stored last.
    pub(crate) content: u64,
    /// The store can differ from the directory, so the next pass compares them.
    #[serde(skip)]
    pub(crate) is_stale: bool,
    /// The last change of the group or of a nested group.
    pub(crate) modified: u64,
    pub(crate) reading: Reading,
    /// The role that the configuration has given to the group.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) role: Option<Role>,
    /// The hashes of the members whose removal waits for an administrator.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) held: BTreeSet<u32>,
}

impl Records {
    /// Reads the records of a domain. The next pass replaces damaged ones, because only a record
    /// lets it end access.
    pub(crate) async fn load(
        host: &impl AccountEnvironment,
        domain: &str,
    ) -> Result<Self, StoreError> {
        let mut records = Self::default();
        let mut users = SYNC_USERS.raw().pages(domain, PAGE_SIZE);
        let mut groups = SYNC_GROUPS.pages(domain, PAGE_SIZE);
        while let Some(page) = users.next(host).await? {
            for (address, json) in page {
                match SYNC_USERS.decode_value(domain, &address, json)? {
                    Some(record) => drop(records.users.insert(address, Box::new(record))),
                    // The pass builds a new record from the account.
                    None => {
                        host.write(vec![SYNC_CHANGES.set(domain, &address, &())])
                            .await?
                    }
                }
            }
        }
        while let Some(page) = groups.next(host).await? {
            records.groups.extend(page);
        }
        if SYNC_GROUPS.count(domain).read(host).await? > records.groups.len() as u64 {
            // The group of a damaged record gets an id that the directory lacks. So the pass
            // removes it, and creates it again.
            let known: BTreeSet<_> = records
                .groups
                .values()
                .map(|record| record.id.clone())
                .collect();
            for (id, group) in GROUPS.all(domain).read(host).await? {
                if group.is_from_directory && !known.contains(&id) {
                    records.groups.insert(
                        format!("damaged {id}"),
                        GroupRecord {
                            id,
                            ..GroupRecord::default()
                        },
                    );
                }
            }
        }
        Ok(records)
    }

    pub(crate) fn user(&self, address: &BareJid) -> Option<&UserRecord> {
        self.users.get(address).map(|record| &**record)
    }

    /// Replaces or removes the record of a user in memory. Returns the write, if the
    /// record has changed.
    pub(crate) fn set_user(
        &mut self,
        address: &BareJid,
        record: Option<UserRecord>,
    ) -> Option<Write> {
        if self.user(address) == record.as_ref() {
            return None;
        }
        let write = SYNC_USERS.set_or_remove(address.domain().as_str(), address, record.as_ref());
        match record {
            Some(record) => self.users.insert(address.clone(), Box::new(record)),
            None => self.users.remove(address),
        };
        Some(write)
    }

    /// The same for a group.
    pub(crate) fn set_group(
        &mut self,
        domain: &str,
        id: &str,
        record: Option<GroupRecord>,
    ) -> Option<Write> {
        if self.groups.get(id) == record.as_ref() {
            return None;
        }
        let write = SYNC_GROUPS.set_or_remove(domain, id, record.as_ref());
        match record {
            Some(record) => self.groups.insert(id.to_owned(), record),
            None => self.groups.remove(id),
        };
        Some(write)
    }

    /// The number of users in this state.
    pub(crate) fn count(&self, state: ExternalState) -> usize {
        self.users
            .values()
            .filter(|record| record.state == state)
            .count()
    }
}
