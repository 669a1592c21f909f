//! Administration of archives: their sizes, the export of an account's data, and their removal.

use std::io::Write;
use std::sync::Arc;

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_actors::storage::{Batch, Storage};
use muster_actors::{AccountProviders, AccountService};
use muster_features::account::export::{Receiver, contents};
use muster_proto::accounts::AccountEnvironment;
use muster_proto::archive::StoredSize;
use muster_proto::domains::Domains;
use muster_proto::groups::{self, Affected};
use muster_proto::options::{HostKind, Options};
use muster_proto::session::roster;
use muster_proto::store::{
    Collection, Key, Page, Query, Reply, Size, StoreError, Write as Change, collection,
};
use muster_proto::{archive, datetime, export};
use serde_json::{Value, json};

/// The number of concurrent queries to the store.
const CONCURRENT_QUERIES_MAX: usize = 256;
/// The number of messages in one read.
const PAGE: usize = 500;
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
    /// The stored messages: their number, their bytes as XML, and the first and the last id. An id contains a timestamp.
    pub stored: Size,
    /// The number of messages that were removed because of the limits of the configuration.
    pub removed: u64,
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
    /// The size of each archive of an account or a room, the one with the most bytes first. Empty archives are left out.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn all(&self) -> Result<Vec<ArchiveSize>, ArchiveError> {
        let mut sizes = vec![];
        for domain in self.domains.iter() {
            let rooms = self.fields(Key::new(collection::ROOMS, domain.conference.as_str())).await?;
            let places = [
                (self.providers.all(&domain.name).await?, collection::ARCHIVE),
                (rooms.into_iter().map(|(address, _)| address).collect(), collection::HISTORY),
            ];
            for (addresses, archive) in places {
                for some in addresses.chunks(CONCURRENT_QUERIES_MAX) {
                    let measured =
                        some.iter().map(|address| self.measure(Key::new(archive, address.as_str())));
                    sizes.extend(try_join_all(measured).await?);
                }
            }
        }
        sizes.retain(|size| size.stored.entries > 0);
        sizes.sort_by(|a, b| b.stored.bytes.cmp(&a.stored.bytes).then_with(|| a.address.cmp(&b.address)));
        Ok(sizes)
    }

    /// The size of one archive.
    ///
    /// # Errors
    /// The address is invalid, or the store has failed.
    pub async fn size(&self, address: &str) -> Result<ArchiveSize, ArchiveError> {
        self.measure(self.archive_of(address)?).await
    }

    async fn measure(&self, archive: Key) -> Result<ArchiveSize, ArchiveError> {
        let mut size = ArchiveSize { address: archive.owner.to_string(), ..ArchiveSize::default() };
        let document = self.storage.query(Query::Document(StoredSize::key(&archive)));
        loop {
            let page = Page { after: Some(size.stored.last), limit: SIZE_PAGE, ..Page::default() };
            let Reply::Size(part) = self.storage.query(Query::Size(archive.clone(), page)).await? else {
                break;
            };
            size.stored.extend(part);
            if part.entries < SIZE_PAGE as u64 {
                break;
            }
        }
        if let Reply::Document(document) = document.await? {
            size.removed = StoredSize::read(document.as_deref()).removed;
        }
        Ok(size)
    }

    /// Removes all messages of an archive.
    ///
    /// # Errors
    /// The address is invalid, or the store has failed.
    pub async fn erase(&self, address: &str) -> Result<(), ArchiveError> {
        let archive = self.archive_of(address)?;
        let size = StoredSize::key(&archive);
        Ok(self.storage.write(Batch::unfenced(vec![Change::Remove(archive), Change::Remove(size)])).await?)
    }

    /// Writes all stored data of an account except its password keys, as one line of JSON for each record.
    ///
    /// # Errors
    /// The address is invalid, the store has failed, or the output cannot be written.
    pub async fn export_json(&self, address: &str, out: &mut dyn Write) -> Result<(), ArchiveError> {
        let account = self.account(address).await?;
        for name in collection::OF_ACCOUNT {
            let key = Key::new(name, account.as_str());
            match name {
                collection::CREDENTIALS
                | collection::TOTP
                | collection::ARCHIVE_SIZE
                | collection::ARCHIVE_IDS
                | collection::SITE_RECEIVED
                | collection::SITE_ARCHIVED
                | collection::IMPORTED => {}
                collection::OFFLINE | collection::ARCHIVE => {
                    self.for_each_entry(key, |id, xml| {
                        let time = datetime::stamp(archive::time_of(id));
                        let line =
                            json!({"kind": name, "id": id.to_string(), "time": time, "value": to_json(xml)});
                        Ok(writeln!(out, "{line}")?)
                    })
                    .await?;
                }
                _ => {
                    for (field, content) in self.contents(key).await? {
                        writeln!(
                            out,
                            "{}",
                            json!({"kind": name, "name": field, "value": to_json(&content)})
                        )?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Writes an account in the portable format of XEP-0227.
    ///
    /// # Errors
    /// The address is invalid, the store has failed, or the output cannot be written.
    pub async fn export_xml(&self, address: &str, out: &mut dyn Write) -> Result<(), ArchiveError> {
        let account = self.account(address).await?;
        let [begin, end] = export::host(account.domain().as_str());
        out.write_all(&[export::DOCUMENT[0], &begin].concat())?;
        self.export_user(&account, &[], Receiver::User, out).await?;
        Ok(out.write_all(&[&end, export::DOCUMENT[1]].concat())?)
    }

    /// Writes the element of XEP-0227 for one account. `keys` are the elements of its password.
    pub(super) async fn export_user(
        &self,
        account: &BareJid,
        keys: &[u8],
        receiver: Receiver,
        out: &mut dyn Write,
    ) -> Result<(), ArchiveError> {
        let read = export::COLLECTIONS.map(|name| self.contents(Key::new(name, account.as_str())));
        let mut stored: export::Stored =
            export::COLLECTIONS.into_iter().zip(try_join_all(read).await?).collect();
        // Another server would keep shared contacts as personal ones for ever.
        if matches!(receiver, Receiver::User) {
            let host = AccountService::of_store(self.storage.clone(), Options::default(), None);
            groups::reload_all(&host, &mut Affected::default()).await?;
            let lists = host.options().groups.visible(account, host.options());
            let contacts = stored.entry(collection::ROSTER).or_default();
            *contacts = roster::with_shared_contacts(std::mem::take(contacts), account, lists);
        }
        let [begin, user_end] = export::user(account);
        out.write_all(&[&begin, keys, &contents(stored, receiver, muster_actors::now())].concat())?;
        let [begin, end] = export::WAITING;
        out.write_all(begin)?;
        let key = |name: Collection| Key::new(name, account.as_str());
        self.for_each_entry(key(collection::OFFLINE), |_, xml| Ok(out.write_all(&export::waiting(xml))?))
            .await?;
        out.write_all(end)?;
        let [begin, end] = export::ARCHIVE;
        out.write_all(begin)?;
        self.for_each_entry(key(collection::ARCHIVE), |id, xml| {
            Ok(out.write_all(&export::archived(id, xml))?)
        })
        .await?;
        out.write_all(end)?;
        Ok(out.write_all(&user_end)?)
    }

    /// Calls a function for each entry of a log, oldest first.
    async fn for_each_entry(
        &self,
        log: Key,
        mut take: impl FnMut(u64, &[u8]) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let mut after = None;
        loop {
            let page = Page { after, limit: PAGE, ..Page::default() };
            let Reply::Page(entries) = self.storage.query(Query::Page(log.clone(), page)).await? else {
                return Ok(());
            };
            entries.iter().try_for_each(|(id, xml)| take(*id, xml))?;
            match entries.last() {
                Some((last, _)) if entries.len() == PAGE => after = Some(*last),
                _ => return Ok(()),
            }
        }
    }

    /// The fields of a map, or a document as a field without a name.
    async fn contents(&self, key: Key) -> Result<Vec<(String, Vec<u8>)>, ArchiveError> {
        if key.collection != collection::VCARD {
            return self.fields(key).await;
        }
        let Reply::Document(Some(document)) = self.storage.query(Query::Document(key)).await? else {
            return Ok(vec![]);
        };
        Ok(vec![(String::new(), document)])
    }

    async fn fields(&self, key: Key) -> Result<Vec<(String, Vec<u8>)>, ArchiveError> {
        match self.storage.query(Query::Map(key)).await? {
            Reply::Map(fields) => Ok(fields),
            _ => Ok(vec![]),
        }
    }

    async fn account(&self, address: &str) -> Result<BareJid, ArchiveError> {
        let account = BareJid::new(address).map_err(|_| invalid_address(address))?;
        if self.archive_of(address)?.collection != collection::ARCHIVE {
            return Err(ArchiveError::Room(account));
        }
        match self.providers.exists(&account).await?.is_some() {
            true => Ok(account),
            false => Err(ArchiveError::Unknown(account)),
        }
    }

    /// The key of the archive of an account or a room.
    fn archive_of(&self, address: &str) -> Result<Key, ArchiveError> {
        let jid = BareJid::new(address)
            .ok()
            .filter(|jid| jid.node().is_some())
            .ok_or_else(|| invalid_address(address))?;
        let name = match self.domains.find(jid.domain().as_str()) {
            Some((_, HostKind::Users)) => collection::ARCHIVE,
            Some((_, HostKind::Rooms)) => collection::HISTORY,
            _ => return Err(invalid_address(address)),
        };
        Ok(Key::new(name, jid.as_str()))
    }
}

fn invalid_address(address: &str) -> ArchiveError {
    ArchiveError::Address(address.to_owned())
}

/// Parses stored JSON. Other content, such as XML, becomes a string.
fn to_json(content: &[u8]) -> Value {
    serde_json::from_slice(content)
        .unwrap_or_else(|_| Value::String(String::from_utf8_lossy(content).into_owned()))
}

#[cfg(test)]
mod tests {
    use muster_actors::storage::Memory;

    use super::*;

    const ROMEO: &str = "romeo@montague.lit";

    async fn archives() -> Archives {
        let storage = Arc::new(Memory::default());
        let message = |n: u64| {
            format!("<message xmlns='jabber:client' from='{ROMEO}'><body>{n}</body></message>").into_bytes()
        };
        let mut writes = vec![
            Change::Put(Key::new(collection::CREDENTIALS, ROMEO), b"{\"secret\":1}".to_vec()),
            Change::SetField(Key::new(collection::ACCOUNTS, "montague.lit"), ROMEO.into(), vec![]),
            Change::SetField(
                Key::new(collection::ROSTER, ROMEO),
                "juliet@capulet.lit".into(),
                b"{\"to\":true}".to_vec(),
            ),
            Change::Put(Key::new(collection::VCARD, ROMEO), b"<vCard xmlns='vcard-temp'/>".to_vec()),
        ];
        // More than one page.
        writes.extend(
            (1..=PAGE as u64 + 1)
                .map(|n| Change::Append(Key::new(collection::ARCHIVE, ROMEO), n, message(n))),
        );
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
        let size = archives.size(ROMEO).await.unwrap();
        assert_eq!((size.stored.entries, size.stored.first, size.stored.last), (count, 1, count));
        assert_eq!(archives.all().await.unwrap(), [size]);

        let mut lines = vec![];
        archives.export_json(ROMEO, &mut lines).await.unwrap();
        let lines = String::from_utf8(lines).unwrap();
        let read: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(read.iter().filter(|line| line["kind"] == "archive").count() as u64, count);
        assert!(read.iter().any(|line| line["name"] == "juliet@capulet.lit" && line["value"]["to"] == true));
        assert!(!lines.contains("secret"));

        let mut xml = vec![];
        archives.export_xml(ROMEO, &mut xml).await.unwrap();
        let xml = String::from_utf8(xml).unwrap();
        assert_eq!(xml.matches("<forwarded ").count() as u64, count);
        assert!(xml.contains("subscription='to'") && !xml.contains("secret"));

        archives.erase(ROMEO).await.unwrap();
        assert_eq!(archives.all().await.unwrap(), []);
    }

    #[tokio::test]
    async fn an_address_that_has_no_archive_is_refused() {
        let archives = archives().await;
        let mut out = vec![];
        for address in ["montague.lit", "romeo@elsewhere.lit", "@"] {
            assert!(matches!(archives.size(address).await, Err(ArchiveError::Address(_))), "{address}");
        }
        let room = "hall@conference.montague.lit";
        assert!(matches!(archives.export_json(room, &mut out).await, Err(ArchiveError::Room(_))));
        assert!(matches!(
            archives.export_xml("nobody@montague.lit", &mut out).await,
            Err(ArchiveError::Unknown(_))
        ));
    }
}
