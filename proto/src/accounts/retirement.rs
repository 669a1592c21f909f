//! Frees a name that its source has given to another user.
//!
//! The data of the previous user moves to a disabled account, where it stays until an administrator erases it. Then the name is
//! purged like any removed account, so the new user inherits nothing. The name keeps its old id until the copy is complete.
//! So the next attempt continues an interrupted move.

use data_encoding::HEXLOWER;
use jid::BareJid;

use super::lock::Lock;
use super::{
    AccountEnvironment, AccountError, Change, Outcome, PAGE_SIZE, Pages, fields, mirror, removal, value,
};
use crate::sasl::{Credentials, External, ExternalState, Hash};
use crate::store::{Collection, Key, Page, Query, Reply, Write, collection};

const DOCUMENTS: [Collection; 2] = [collection::VCARD, collection::ARCHIVE_SIZE];
const MAPS: [Collection; 5] =
    [collection::ROSTER, collection::REQUESTS, collection::PRIVATE, collection::FEATURES, collection::PUBSUB];
const LOGS: [Collection; 3] = [collection::ARCHIVE, collection::OFFLINE, collection::UPLOADS];
/// The characters of a name that its retired address keeps.
const NAME_CHARS_MAX: usize = 200;

/// The address that keeps the data of a previous user of a name, such as `juliet~former-1a2b3c4d@capulet.lit`.
pub fn retired_address(address: &BareJid, previous: &Credentials) -> Option<BareJid> {
    let user = format!("{} {:?}", previous.external.as_ref()?.id, previous.generation);
    let hash = HEXLOWER.encode(&Hash::Sha256.digest(user.as_bytes())[..4]);
    let name: String = address.node()?.as_str().chars().take(NAME_CHARS_MAX).collect();
    // A name with right-to-left characters cannot have a Latin suffix (RFC 5893).
    [name.as_str(), ""]
        .iter()
        .find_map(|name| BareJid::new(&format!("{name}~former-{hash}@{}", address.domain())).ok())
}

/// Moves the account to its retired address and closes it, if it still belongs to this id.
pub(super) async fn retire(host: &impl AccountEnvironment, address: &BareJid, id: &str) -> Outcome {
    let lock = Lock::take(host, address.as_str()).await?;
    let retired = async {
        let Some(old) = mirror::read(host, address).await? else { return Ok(()) };
        let Some(known) = old.external.as_ref().filter(|known| known.id == id) else { return Ok(()) };
        let removed = External { state: ExternalState::Removed, ..known.clone() };
        if *known != removed {
            mirror::update(host, address, &old, &removed).await?;
        }
        let target = retired_address(address, &old).ok_or(AccountError::Unknown)?;
        match mirror::read(host, &target).await? {
            None => {
                let kept = Credentials::default().mirroring(&removed);
                host.change(&target, Change::Mirror(&kept, None), vec![]).await?;
            }
            Some(found) if found.external.as_ref().is_some_and(|found| found.id == id) => {}
            Some(_) => return Err(AccountError::Exists),
        }
        copy(host, address, &target, &lock).await?;
        // The purge deletes the files that this index names.
        host.write(vec![Write::Remove(Key::new(collection::UPLOADS, address.as_str()))]).await?;
        removal::record_and_close(host, address, &old).await?;
        // Messages can have arrived during the copy.
        copy_logs(host, address, &target, &lock).await
    }
    .await;
    lock.release(host).await;
    retired
}

async fn copy(host: &impl AccountEnvironment, from: &BareJid, to: &BareJid, lock: &Lock) -> Outcome {
    let keys = |name| (Key::new(name, from.as_str()), Key::new(name, to.as_str()));
    copy_logs(host, from, to, lock).await?;
    for (from, to) in DOCUMENTS.map(keys) {
        if let Some(document) = value(host, Query::Document(from)).await? {
            host.write(vec![Write::Put(to, document)]).await?;
        }
    }
    for (from, to) in MAPS.map(keys) {
        let mut pages = Pages::of(from.clone());
        while let Some(names) = pages.next(host).await? {
            let page = fields(host, Query::Fields(from.clone(), names.into_iter().collect())).await?;
            lock.check(host)?;
            let writes = page.into_iter().map(|(name, value)| Write::SetField(to.clone(), name, value));
            host.write(writes.collect()).await?;
        }
    }
    lock.check(host)
}

/// Copies the entries that are newer than the newest entry of the copy.
async fn copy_logs(host: &impl AccountEnvironment, from: &BareJid, to: &BareJid, lock: &Lock) -> Outcome {
    let read = async |key: &Key, page| match host.query(Query::Page(key.clone(), page)).await? {
        Reply::Page(entries) => Ok::<_, AccountError>(entries),
        _ => Ok(vec![]),
    };
    for (from, to) in LOGS.map(|name| (Key::new(name, from.as_str()), Key::new(name, to.as_str()))) {
        let newest = read(&to, Page { limit: 1, newest: true, ..Page::default() }).await?;
        let mut after = newest.last().map(|(id, _)| *id);
        loop {
            let entries = read(&from, Page { after, limit: PAGE_SIZE, ..Page::default() }).await?;
            let Some((last, _)) = entries.last() else { break };
            after = Some(*last);
            lock.check(host)?;
            let writes = entries.into_iter().map(|(id, entry)| Write::Append(to.clone(), id, entry));
            host.write(writes.collect()).await?;
        }
    }
    Ok(())
}
