//! Frees a name that its source has given to another user.
//!
//! The data of the previous user moves to a disabled account, where it stays until an
//! administrator erases it. Then the name is purged like any removed account, so the new user
//! inherits nothing. The name keeps its old id until the copy is complete. So the next attempt
//! continues an interrupted move.

use data_encoding::HEXLOWER;
use jid::BareJid;

use super::files::UPLOADS;
use super::{AccountEnvironment, AccountError, Change, Outcome, PAGE_SIZE, mirror, removal};
use crate::model::sasl::{Credentials, External, ExternalState, Hash};
use crate::operations::lock::Lock;
use crate::store::catalogue::{self, Removal, Shape, Table};
use crate::store::{Page, Store};

/// The characters of a name that its retired address keeps.
const NAME_CHARS_MAX: usize = 200;

/// The address that keeps the data of a previous user of a name, such as
/// `juliet~former-1a2b3c4d@capulet.lit`.
pub fn retired_address(address: &BareJid, previous: &Credentials) -> Option<BareJid> {
    let user = format!(
        "{} {:?}",
        previous.external.as_ref()?.id,
        previous.generation
    );
    former_address(address, &user)
}

/// An address for one earlier holder of a name. `user` tells the holders apart.
pub fn former_address(address: &BareJid, user: &str) -> Option<BareJid> {
    let hash = HEXLOWER.encode(&Hash::Sha256.digest(user.as_bytes())[..4]);
    let name: String = address
        .node()?
        .as_str()
        .chars()
        .take(NAME_CHARS_MAX)
        .collect();
    // A name with right-to-left characters cannot have a Latin suffix (RFC 5893).
    [name.as_str(), ""].iter().find_map(|name| {
        BareJid::strict(&format!("{name}~former-{hash}@{}", address.domain())).ok()
    })
}

/// Moves the account to its retired address and closes it, if it still belongs to this id.
pub(super) async fn retire(host: &impl AccountEnvironment, address: &BareJid, id: &str) -> Outcome {
    let lock = Lock::take(host, address.as_str()).await?;
    let retired = async {
        let host = &lock.fence(host);
        let Some(old) = mirror::read(host, address).await? else {
            return Ok(());
        };
        let Some(known) = old.external.as_ref().filter(|known| known.id == id) else {
            return Ok(());
        };
        let removed = External {
            state: ExternalState::Removed,
            ..known.clone()
        };
        if *known != removed {
            mirror::update(host, address, &old, &removed).await?;
        }
        if host.options().is_held(address) {
            return Err(AccountError::Held);
        }
        crate::model::maintenance::check(host, address).await?;
        let target = retired_address(address, &old).ok_or(AccountError::Unknown)?;
        match mirror::read(host, &target).await? {
            None => {
                let kept = Credentials::default().mirroring(&removed);
                host.change(&target, Change::Mirror(&kept, None), vec![])
                    .await?;
            }
            Some(found) if found.external.as_ref().is_some_and(|found| found.id == id) => {}
            Some(_) => return Err(AccountError::Exists),
        }
        copy(host, address, &target, &lock).await?;
        // The purge deletes the files that this index names.
        host.write(vec![UPLOADS.clear(address)]).await?;
        removal::record_and_close(host, address, &old).await?;
        // Messages can have arrived during the copy.
        copy_logs(host, address, &target, &lock).await
    }
    .await;
    lock.release(host).await;
    retired
}

fn retired_tables(shape: Shape) -> impl Iterator<Item = &'static Table> {
    catalogue::all().filter(move |table| table.removal == Removal::Retire && table.shape == shape)
}

async fn copy(
    host: &impl AccountEnvironment,
    from: &BareJid,
    to: &BareJid,
    lock: &Lock,
) -> Outcome {
    copy_logs(host, from, to, lock).await?;
    for table in retired_tables(Shape::Document) {
        let table = table.document();
        if let Some(document) = table.get(from).read(host).await? {
            host.write(vec![table.put(to, &document)]).await?;
        }
    }
    for table in retired_tables(Shape::Map) {
        let table = table.map();
        let mut pages = table.pages(from, PAGE_SIZE);
        while let Some(page) = pages.next(host).await? {
            lock.check(host)?;
            host.write(
                page.iter()
                    .map(|(name, value)| table.set(to, name, value))
                    .collect(),
            )
            .await?;
        }
    }
    lock.check(host)
}

/// Copies the entries that are newer than the newest entry of the copy.
async fn copy_logs(
    host: &impl AccountEnvironment,
    from: &BareJid,
    to: &BareJid,
    lock: &Lock,
) -> Outcome {
    for table in retired_tables(Shape::Log).chain([UPLOADS.table]) {
        let table = table.log();
        let newest = table
            .page(
                to,
                Page {
                    limit: 1,
                    newest: true,
                    ..Page::default()
                },
            )
            .read(host)
            .await?;
        let mut after = newest.last().map(|(id, _)| *id);
        loop {
            let entries = table
                .page(
                    from,
                    Page {
                        after,
                        limit: PAGE_SIZE,
                        ..Page::default()
                    },
                )
                .read(host)
                .await?;
            let Some((last, _)) = entries.last() else {
                break;
            };
            after = Some(*last);
            lock.check(host)?;
            host.write(
                entries
                    .iter()
                    .map(|(id, entry)| table.append(to, *id, entry))
                    .collect(),
            )
            .await?;
        }
    }
    Ok(())
}
