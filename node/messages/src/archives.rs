//! Administration of archives: their sizes, the export of an account's data, and their removal.

use std::io::Write;
use std::sync::Arc;

use futures_util::future::try_join_all;
use jid::{BareJid, Jid};
use muster_actors::storage::{Batch, Storage};
use muster_actors::{
    AccountProviders, AccountService, discard_room_snapshot, discard_snapshot, discard_unconfirmed,
};
use muster_cluster::{ProcessLock, admission};
use muster_features::account::export::{Receiver, contents};
use muster_proto::accounts::{AccountEnvironment, AccountError, stored};
use muster_proto::archive::{self, ARCHIVE, ARCHIVE_SIZE, HISTORY};
use muster_proto::domains::Domains;
use muster_proto::groups::{self, Affected};
use muster_proto::hooks::FEATURES;
use muster_proto::invitations::INVITATIONS;
use muster_proto::maintenance::Mark;
use muster_proto::options::{HostKind, Options};
use muster_proto::pubsub::{PUBSUB, PUBSUB_USAGE};
use muster_proto::room::{self, PERSISTENT_ROOMS, ROOMS};
use muster_proto::sasl::Credentials;
use muster_proto::sasl::tokens::TOKENS;
use muster_proto::session::offline::OFFLINE;
use muster_proto::session::roster::{self, Item, ROSTER};
use muster_proto::store::catalogue::{self, Removal, Shape, Table};
use muster_proto::store::{Page, Size, StoreError};
use muster_proto::{datetime, export, session};
use serde::Serialize;
use serde_json::{Value, json};

/// The number of concurrent queries to the store.
const CONCURRENT_QUERIES_MAX: usize = 256;
/// The number of messages in one read.
const PAGE: usize = 500;
/// A page of an export ends at this number of messages of one log, or at this size.
const EXPORT_PAGE: usize = 100;
const EXPORT_PAGE_BYTES: usize = 1024 * 1024;
/// The number of messages of each log that are read together with their account.
const FIRST_PAGE: usize = 64;
/// The number of messages in one size query.
const SIZE_PAGE: usize = 4_096;

/// The error of an operation on an archive.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// No account or room can have this address.
    #[error("{0:?} is not the address of an account or a room of this server")]
    Address(String),
    /// The address is that of a room. Only accounts can be exported.
    #[error("{0} is not an account")]
    Room(BareJid),
    /// The account does not exist.
    #[error("{0} does not exist")]
    Unknown(BareJid),
    /// The archive is under a legal hold.
    #[error("{}", archive::HELD)]
    Held,
    /// An import or a restore writes the data of the address.
    #[error("{}", AccountError::InMaintenance)]
    InMaintenance,
    /// This node runs, and the command has not reached it.
    #[error(
        "the node {0} is running, and can have these messages in memory. Run the command on the machine of a running node"
    )]
    Running(String),
    /// The position in an export is malformed.
    #[error("`after` must be the `next` of an earlier page")]
    Cursor,
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The output cannot be written.
    #[error("the output cannot be written: {0}")]
    Output(#[from] std::io::Error),
}

/// The size of one archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveSize {
    /// The account or the room.
    pub address: String,
    /// The stored messages: their number, their bytes as XML, and the first and the last id. An id
    /// contains a timestamp.
    pub stored: Size,
    /// The number of messages that were removed because of the limits of the configuration.
    pub removed: u64,
}

/// One record of an account's personal data. A message has an id and a time, and any other record
/// has a name.
#[derive(Debug, Serialize)]
pub struct Record {
    /// For example `roster`, `vcard` or `archive`.
    pub kind: &'static str,
    /// The key of the record, such as the address of a contact.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The id of a message in its log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The time of a message, in the format of RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// The stored JSON, or a text with XML.
    pub value: Value,
}

impl Record {
    fn named(kind: &'static str, name: &str, value: Value) -> Self {
        Self {
            kind,
            name: Some(name.to_owned()),
            id: None,
            time: None,
            value,
        }
    }
}

/// The data of an account for XEP-0227, with the `FIRST_PAGE` of each log.
pub struct User {
    /// `None`: the store has no such account.
    pub credentials: Option<Credentials>,
    /// The stored data of the account.
    pub stored: export::Stored,
    waiting: Vec<(u64, Vec<u8>)>,
    archived: Vec<(u64, Vec<u8>)>,
}

/// The archives of some domains.
pub struct Archives {
    /// The store.
    pub storage: Arc<dyn Storage>,
    /// The accounts.
    pub providers: Arc<AccountProviders>,
    /// The domains of the archives.
    pub domains: Domains,
}

impl Archives {
    /// The size of each archive of an account or a room, the one with the most bytes first. Empty
    /// archives are left out.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn all(&self) -> Result<Vec<ArchiveSize>, ArchiveError> {
        let mut sizes = vec![];
        for domain in self.domains.iter() {
            let rooms = ROOMS
                .name_set()
                .all_names(&domain.conference)
                .read(&*self.storage)
                .await?;
            let places = [
                (self.providers.all(&domain.name).await?, ARCHIVE.table),
                (rooms, HISTORY.table),
            ];
            for (addresses, archive) in places {
                for some in addresses.chunks(CONCURRENT_QUERIES_MAX) {
                    let measured = some.iter().map(|address| self.measure(archive, address));
                    sizes.extend(try_join_all(measured).await?);
                }
            }
        }
        sizes.retain(|size| size.stored.entries > 0);
        sizes.sort_by(|a, b| {
            b.stored
                .bytes
                .cmp(&a.stored.bytes)
                .then_with(|| a.address.cmp(&b.address))
        });
        Ok(sizes)
    }

    /// The size of one archive.
    ///
    /// # Errors
    /// The address is invalid, or the store has failed.
    pub async fn size(&self, address: &Jid) -> Result<ArchiveSize, ArchiveError> {
        let (archive, owner) = self.archive_of(address)?;
        self.measure(archive, owner.as_str()).await
    }

    async fn measure(
        &self,
        archive: &'static Table,
        owner: &str,
    ) -> Result<ArchiveSize, ArchiveError> {
        let mut size = ArchiveSize {
            address: owner.to_owned(),
            ..ArchiveSize::default()
        };
        size.removed = ARCHIVE_SIZE
            .get(owner)
            .read(&*self.storage)
            .await?
            .unwrap_or_default()
            .removed;
        loop {
            let page = Page {
                after: Some(size.stored.last),
                limit: SIZE_PAGE,
                ..Page::default()
            };
            let part = archive.log().size(owner, page).read(&*self.storage).await?;
            size.stored.extend(part);
            if part.entries < SIZE_PAGE as u64 {
                return Ok(size);
            }
        }
    }

    /// Erases all messages of an account or a room while no node runs. A node asks the entity
    /// instead. `lock` is that of this machine's data directory.
    ///
    /// # Errors
    /// The address is invalid or in maintenance, a legal hold applies, a node runs, or the store
    /// has failed.
    pub async fn erase(
        &self,
        address: &Jid,
        options: &Options,
        lock: Option<&ProcessLock>,
    ) -> Result<(), ArchiveError> {
        let (archive, owner) = self.archive_of(address)?;
        let store = &*self.storage;
        if options.is_held(&owner) {
            return Err(ArchiveError::Held);
        }
        if Mark::select(&owner).read(store).await?.is_some() {
            return Err(ArchiveError::InMaintenance);
        }
        let running = admission::running(&*store.register(), lock)
            .await
            .map_err(|error| StoreError::Unavailable(error.to_string()))?;
        if let Some(node) = running.first() {
            return Err(ArchiveError::Running(node.to_string()));
        }

        discard_unconfirmed(store, &owner, options).await?;
        let writes = if archive.name == HISTORY.name {
            discard_room_snapshot(store, &owner).await?;
            room::erasure_writes(&owner).read(store).await?
        } else {
            discard_snapshot(store, &owner).await?;
            let mut writes = session::erasure_writes(&owner).read(store).await?;
            writes.extend(muster_features::account::archive::erasure_writes(&owner));
            writes
        };
        Ok(store.write(Batch::unfenced(writes)).await?)
    }

    /// Writes the personal data of an account, as one line of JSON for each record. Secrets and
    /// internal state are left out.
    ///
    /// # Errors
    /// The address is invalid, the store has failed, or the output cannot be written.
    pub async fn export_json(
        &self,
        address: &Jid,
        out: &mut dyn Write,
    ) -> Result<(), ArchiveError> {
        let mut after = None;
        loop {
            let (records, next) = self.export_page(address, after.as_deref(), None).await?;
            records
                .iter()
                .try_for_each(|record| writeln!(out, "{}", json!(record)))?;
            let Some(next) = next else { return Ok(()) };
            after = Some(next);
        }
    }

    /// Some records of [`Archives::export_json`], and the `after` of the next page: a table and an
    /// id. Only a log ends a page.
    ///
    /// `running` are the options of a running node, which has the shared groups. Without them, the
    /// first page reads all groups.
    ///
    /// # Errors
    /// The address is not that of an existing account, `after` is invalid, or the store has failed.
    pub async fn export_page(
        &self,
        address: &Jid,
        after: Option<&str>,
        running: Option<&Options>,
    ) -> Result<(Vec<Record>, Option<String>), ArchiveError> {
        let account = self.account(address).await?;
        let store = &*self.storage;
        let mut records = vec![];
        let tables = Vec::from_iter(catalogue::all().filter(|table| is_exported(table)));
        let position = |text: &str| {
            let (name, id) = text.rsplit_once('.')?;
            Some((
                tables.iter().position(|table| table.name == name)?,
                Some(id.parse::<u64>().ok()?),
            ))
        };
        let (first, mut after) = after
            .map_or(Some((0, None)), position)
            .ok_or(ArchiveError::Cursor)?;
        if after.is_none() {
            let contacts = ROSTER.all(&account).read(store).await?;
            for (contact, item) in self
                .with_shared_contacts(&account, contacts, running)
                .await?
            {
                records.push(Record::named(ROSTER.name, contact.as_str(), json!(item)));
            }
        }
        for table in tables.into_iter().skip(first) {
            let kind = table.name;
            let fields = match table.shape {
                Shape::Map => table.map().all(&account).read(store).await?,
                Shape::Document => {
                    let document = table.document().get(&account).read(store).await?;
                    Vec::from_iter(document.map(|content| (String::new(), content)))
                }
                Shape::Log => {
                    let page = Page {
                        after: after.take(),
                        limit: EXPORT_PAGE,
                        ..Page::default()
                    };
                    let mut bytes = 0;
                    for (count, (id, xml)) in
                        (1..).zip(table.log().page(&account, page).read(store).await?)
                    {
                        let time =
                            datetime::stamp(archive::imported::date_of(id, &xml, account.as_str()));
                        records.push(Record {
                            kind,
                            name: None,
                            id: Some(id.to_string()),
                            time: Some(time),
                            value: to_json(&xml),
                        });
                        bytes += xml.len();
                        if count == EXPORT_PAGE || bytes >= EXPORT_PAGE_BYTES {
                            return Ok((records, Some(format!("{kind}.{id}"))));
                        }
                    }
                    continue;
                }
            };
            records.extend(
                fields
                    .iter()
                    .filter_map(|(field, content)| exported(kind, field, to_json(content))),
            );
        }
        Ok((records, None))
    }

    /// Writes an account in the portable format of XEP-0227.
    ///
    /// # Errors
    /// The address is invalid, the store has failed, or the output cannot be written.
    pub async fn export_xml(&self, address: &Jid, out: &mut dyn Write) -> Result<(), ArchiveError> {
        let account = self.account(address).await?;
        let [begin, end] = export::host(account.domain().as_str());
        out.write_all(&[export::DOCUMENT[0], &begin].concat())?;
        let user = self.read_user(&account).await?;
        self.export_user(user, &[], Receiver::User, out).await?;
        Ok(out.write_all(&[&end, export::DOCUMENT[1]].concat())?)
    }

    /// Reads an account in one request.
    pub async fn read_user(&self, account: &BareJid) -> Result<User, StoreError> {
        let first_page = |log: &'static Table| {
            let page = Page {
                limit: FIRST_PAGE,
                ..Page::default()
            };
            log.log().page(account, page).query
        };
        let mut queries = export::Stored::queries(account);
        queries.extend([OFFLINE.table, ARCHIVE.table].map(first_page));
        queries.push(stored::look_up(account));

        let mut replies = self.storage.query_all(queries).await?;
        let mut last = || {
            let missing = || StoreError::Failed("a reply is missing".into());
            replies.pop().ok_or_else(missing)
        };
        Ok(User {
            credentials: stored::account(account, &last()?),
            archived: last()?.into_page()?,
            waiting: last()?.into_page()?,
            stored: export::Stored::decode(account, replies)?,
        })
    }

    /// Writes the element of XEP-0227 for one account. `keys` are the elements of its password.
    pub async fn export_user(
        &self,
        user: User,
        keys: &[u8],
        receiver: Receiver,
        out: &mut dyn Write,
    ) -> Result<(), ArchiveError> {
        let mut stored = user.stored;
        let account = &stored.account.clone();
        // Another server would keep shared contacts as personal ones for ever.
        if matches!(receiver, Receiver::User) {
            stored.roster = self
                .with_shared_contacts(account, stored.roster, None)
                .await?;
        }
        let [begin, user_end] = export::user(account);
        out.write_all(
            &[
                &begin,
                keys,
                &contents(stored, receiver, muster_actors::now()),
            ]
            .concat(),
        )?;
        let [begin, end] = export::WAITING;
        out.write_all(begin)?;
        self.for_each_entry(OFFLINE.table, account, user.waiting, |id, xml| {
            Ok(out.write_all(&export::waiting(account, id, xml))?)
        })
        .await?;
        out.write_all(end)?;
        let [begin, end] = export::ARCHIVE;
        out.write_all(begin)?;
        self.for_each_entry(ARCHIVE.table, account, user.archived, |id, xml| {
            Ok(out.write_all(&export::archived(account, id, xml))?)
        })
        .await?;
        out.write_all(end)?;
        Ok(out.write_all(&user_end)?)
    }

    /// The roster as the user's clients show it.
    async fn with_shared_contacts(
        &self,
        account: &BareJid,
        personal: Vec<(BareJid, Item)>,
        running: Option<&Options>,
    ) -> Result<Vec<(BareJid, Item)>, StoreError> {
        if let Some(options) = running {
            return Ok(roster::with_shared_contacts(
                personal,
                account,
                options.visible_groups(account),
            ));
        }
        let host = AccountService::of_store(self.storage.clone(), Options::default(), None);
        groups::reload_all(&host, &mut Affected::default()).await?;
        Ok(roster::with_shared_contacts(
            personal,
            account,
            host.options().visible_groups(account),
        ))
    }

    /// Calls a function for each entry of a log, oldest first. `entries` is its [`FIRST_PAGE`].
    async fn for_each_entry(
        &self,
        log: &'static Table,
        account: &BareJid,
        mut entries: Vec<(u64, Vec<u8>)>,
        mut take: impl FnMut(u64, &[u8]) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let mut limit = FIRST_PAGE;
        loop {
            entries.iter().try_for_each(|(id, xml)| take(*id, xml))?;
            let Some((last, _)) = entries.get(limit - 1) else {
                return Ok(());
            };

            limit = PAGE;
            let page = Page {
                after: Some(*last),
                limit,
                ..Page::default()
            };
            entries = log.log().page(account, page).read(&*self.storage).await?;
        }
    }

    async fn account(&self, address: &Jid) -> Result<BareJid, ArchiveError> {
        let (archive, account) = self.archive_of(address)?;
        if archive.name != ARCHIVE.name {
            return Err(ArchiveError::Room(account));
        }
        if self.providers.exists(&account).await?.is_some() {
            Ok(account)
        } else {
            Err(ArchiveError::Unknown(account))
        }
    }

    /// The table and the owner of the archive of an account or a room.
    fn archive_of(&self, address: &Jid) -> Result<(&'static Table, BareJid), ArchiveError> {
        let jid = BareJid::try_from(address.clone())
            .ok()
            .filter(|jid| jid.node().is_some())
            .ok_or_else(|| invalid_address(address))?;
        match self.domains.find(jid.domain().as_str()) {
            Some((_, HostKind::Users)) => Ok((ARCHIVE.table, jid)),
            Some((_, HostKind::Rooms)) => Ok((HISTORY.table, jid)),
            _ => Err(invalid_address(address)),
        }
    }
}

fn invalid_address(address: &Jid) -> ArchiveError {
    ArchiveError::Address(address.to_string())
}

/// An export has the data that a retired account keeps, and some lists. The other
/// tables can hold keys.
fn is_exported(table: &Table) -> bool {
    table.removal == Removal::Retire && ![ARCHIVE_SIZE.name, ROSTER.name].contains(&table.name)
        || [
            TOKENS.name,
            INVITATIONS.name,
            PERSISTENT_ROOMS.name,
            PUBSUB_USAGE.name,
        ]
        .contains(&table.name)
}

/// The record for a stored field, without the keys of the store and without secrets. `None`: the
/// field is internal state.
fn exported(table: &'static str, field: &str, value: Value) -> Option<Record> {
    let only = |value: &Value, names: &[&str]| {
        Value::from_iter(names.iter().map(|name| (*name, value[*name].clone())))
    };
    let (kind, name, value) = match field.splitn(3, '\n').collect::<Vec<_>>()[..] {
        _ if table == TOKENS.name => ("device", "", only(&value, &["software", "device", "since"])),
        _ if table == INVITATIONS.name => (table, "", value),
        [node, ..] if table == PUBSUB.name => (
            table,
            node,
            json!({"id": field.get(node.len() + 1..), "payload": value}),
        ),
        _ if table != FEATURES.name => (table, field, value),
        ["archive"] => ("archive-preferences", "", value),
        ["blocking"] => ("blocked", "", value),
        ["last"] => ("last-activity", "", value),
        ["push"] => (
            "push",
            "",
            value
                .as_array()?
                .iter()
                .map(|it| only(it, &["service", "resource", "seen", "filters"]))
                .collect(),
        ),
        ["pubsub", node, part] => match part.split_at_checked(1)? {
            ("c", _) => ("pubsub-configuration", node, value),
            ("m", jid) => (
                "pubsub-affiliation",
                node,
                json!({"jid": jid, "affiliation": value}),
            ),
            ("s", jid) => (
                "pubsub-subscription",
                node,
                json!({"jid": jid, "subscription": value}),
            ),
            _ => return None,
        },
        _ => return None,
    };
    Some(Record::named(kind, name, value))
}

/// Parses stored JSON. Other content, such as XML, becomes a string.
fn to_json(content: &[u8]) -> Value {
    serde_json::from_slice(content)
        .unwrap_or_else(|_| Value::String(String::from_utf8_lossy(content).into_owned()))
}

#[cfg(test)]
mod tests {
    use muster_actors::storage::Memory;
    use muster_proto::accounts::stored::{ACCOUNTS, CREDENTIALS};
    use muster_proto::profile::VCARD;

    use super::*;

    const ROMEO: &str = "romeo@montague.lit";

    fn jid(text: &str) -> Jid {
        Jid::new(text).unwrap()
    }

    async fn archives() -> Archives {
        let storage = Arc::new(Memory::default());
        let message = |n: u64| {
            format!("<message xmlns='jabber:client' from='{ROMEO}'><body>{n}</body></message>")
                .into_bytes()
        };
        let mut writes = vec![
            CREDENTIALS.raw().put(ROMEO, &b"{\"secret\":1}".to_vec()),
            ACCOUNTS.set("montague.lit", ROMEO, &()),
            ROSTER
                .table
                .map()
                .set(ROMEO, "juliet@capulet.lit", &b"{\"to\":true}".to_vec()),
            VCARD
                .raw()
                .put(ROMEO, &b"<vCard xmlns='vcard-temp'/>".to_vec()),
        ];
        // More than one page.
        writes.extend((1..=PAGE as u64 + 1).map(|n| ARCHIVE.raw().append(ROMEO, n, &message(n))));
        storage.write(Batch::unfenced(writes)).await.unwrap();
        let domain = muster_proto::options::Domain {
            name: "montague.lit".into(),
            conference: "conference.montague.lit".into(),
            ..Default::default()
        };
        Archives {
            providers: AccountProviders::of_store(storage.clone()),
            storage,
            domains: vec![domain].into(),
        }
    }

    #[tokio::test]
    async fn an_account_is_exported_whole_without_its_keys_and_its_archive_can_be_erased() {
        let archives = archives().await;
        let count = PAGE as u64 + 1;
        let size = archives.size(&jid(ROMEO)).await.unwrap();
        assert_eq!(
            (size.stored.entries, size.stored.first, size.stored.last),
            (count, 1, count)
        );
        assert_eq!(archives.all().await.unwrap(), [size]);

        let mut lines = vec![];
        archives.export_json(&jid(ROMEO), &mut lines).await.unwrap();
        let lines = String::from_utf8(lines).unwrap();
        let read: Vec<Value> = lines
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        assert_eq!(
            read.iter().filter(|line| line["kind"] == "archive").count() as u64,
            count
        );
        assert!(
            read.iter()
                .any(|line| line["name"] == "juliet@capulet.lit" && line["value"]["to"] == true)
        );
        assert!(!lines.contains("secret"));

        let mut xml = vec![];
        archives.export_xml(&jid(ROMEO), &mut xml).await.unwrap();
        let xml = String::from_utf8(xml).unwrap();
        assert_eq!(xml.matches("<forwarded ").count() as u64, count);
        assert!(xml.contains("subscription='to'") && !xml.contains("secret"));

        archives
            .erase(&jid(ROMEO), &Options::default(), None)
            .await
            .unwrap();
        assert_eq!(archives.all().await.unwrap(), []);
    }

    #[tokio::test]
    async fn an_address_that_has_no_archive_is_refused() {
        let archives = archives().await;
        let mut out = vec![];
        for address in [
            "montague.lit",
            "romeo@elsewhere.lit",
            "romeo@montague.lit/orchard",
        ] {
            assert!(
                matches!(
                    archives.size(&jid(address)).await,
                    Err(ArchiveError::Address(_))
                ),
                "{address}"
            );
        }
        let room = "hall@conference.montague.lit";
        assert!(matches!(
            archives.export_json(&jid(room), &mut out).await,
            Err(ArchiveError::Room(_))
        ));
        assert!(matches!(
            archives
                .export_xml(&jid("nobody@montague.lit"), &mut out)
                .await,
            Err(ArchiveError::Unknown(_))
        ));
    }
}
