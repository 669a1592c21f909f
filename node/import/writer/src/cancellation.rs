//! Gives up an interrupted import or restore. Its new addresses are erased, and the others return
//! to service as they are.

use std::sync::Arc;

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_actors::storage::Storage;
use muster_proto::accounts::files::UPLOADS;
use muster_proto::accounts::references::REFERENCES;
use muster_proto::accounts::{AccountEnvironment, Change, REMOVALS, stored};
use muster_proto::maintenance::Mark;
use muster_proto::options::HostKind;
use muster_proto::pubsub::{PUBSUB_MEMBERSHIPS, PUBSUB_NODES};
use muster_proto::room::{MEMBERSHIPS, ROOMS};
use muster_proto::store::catalogue::{self, RecordOwner, Removal};
use muster_proto::store::{CLUSTER, FieldRange, Write};

use crate::jobs::{JOBS, JobKind, MAINTAINED};
use crate::ledger::{IMPORTS, Ledger};
use crate::{CONCURRENT_MAX, ImportError, Installation, Result, Target};

/// The result of a cancellation, in numbers of accounts, rooms and nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cancelled {
    /// The addresses that the job had added.
    pub erased: u64,
    /// The addresses that existed before the job.
    pub kept: u64,
}

/// Cancels the interrupted job of a domain. After a failure, another call continues.
///
/// # Errors
/// The domain has no job, a command is running, or the store has failed.
pub async fn cancel(
    installation: &dyn Installation,
    storage: Arc<dyn Storage>,
    domain: &str,
) -> Result<Cancelled> {
    let target = Target::open(installation, storage, JobKind::Cancellation, false).await?;
    if installation.options().domain(domain).is_none() {
        return Err(ImportError::Refused(format!(
            "{domain} is not served here. Add the domain first"
        )));
    }
    if !target.read(JOBS.contains(CLUSTER, domain)).await? {
        return Err(ImportError::Refused(format!(
            "{domain} has no interrupted import or restore"
        )));
    }

    target.run(cancel_job(&target, domain)).await
}

async fn cancel_job(target: &Target<'_>, domain: &str) -> Result<Cancelled> {
    target.begin().await?;
    target.begin_job(domain).await?;

    let total = target.read(MAINTAINED.count(domain)).await?;
    let mut cancelled = Cancelled::default();
    let mut range = FieldRange {
        limit: CONCURRENT_MAX,
        ..FieldRange::default()
    };
    while let Some(page) = target.next_maintained(domain, &mut range).await? {
        let marks = try_join_all(
            page.iter()
                .map(|address| target.read(Mark::select(address))),
        )
        .await?;
        let is_new =
            |(address, mark): (&BareJid, Option<Mark>)| mark?.is_new.then(|| address.clone());
        let mut new = Vec::from_iter(page.iter().zip(marks).filter_map(is_new));

        target.begin_maintenance(&new).await?;
        new.retain(|address| target.may_write(address));
        try_join_all(new.iter().map(|address| erase(target, address))).await?;
        target.flush().await?;

        cancelled.erased += new.len() as u64;
        cancelled.kept += (page.len() - new.len()) as u64;
        target.set_progress("cancelling", cancelled.erased + cancelled.kept, total);
    }

    target.finish_domain(domain, |_| true).await?;
    Ok(cancelled)
}

/// Whether the indexes name an account. A restore writes them before the credentials.
async fn has_rights_or_files(target: &Target<'_>, account: &str) -> Result<bool> {
    for index in [
        REFERENCES.table,
        MEMBERSHIPS.table,
        PUBSUB_MEMBERSHIPS.table,
        UPLOADS.table,
    ] {
        if target.read(index.map().count(account)).await? > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Queues the writes that erase an address.
///
/// A node completes the removal of an account, with its files and its rights. The roster is
/// gone by then, so no contact is told. Otherwise the user would lose these subscriptions on
/// the old server too.
async fn erase(target: &Target<'_>, address: &BareJid) -> Result {
    let owner = address.as_str();
    let host = address.domain().as_str();
    let places = target.read(Ledger::select(owner)).await?.places()?;
    let mut writes = Vec::from_iter(places.keys().filter_map(|place| place.removal(owner)));
    writes.push(IMPORTS.remove(host, address));

    let own_tables = catalogue::all().filter(|table| {
        matches!(
            table.owner,
            RecordOwner::Account | RecordOwner::Room | RecordOwner::Address
        ) && table.removal != Removal::Keep
    });
    writes.extend(own_tables.map(|table| Write::Remove(table.key(owner))));

    match target.host.options().host(host) {
        Some(HostKind::Users) => {
            if target.account(address).await?.is_some()
                || has_rights_or_files(target, owner).await?
            {
                writes.push(REMOVALS.table.name_set().set(host, owner, &()));
            }
            writes.extend(stored::writes(address, Change::Remove, None).unwrap_or_default());
        }
        Some(HostKind::Rooms) => writes.push(ROOMS.remove(host, address)),
        _ => writes.push(PUBSUB_NODES.remove(host, address)),
    }
    target.write(owner, writes);
    Ok(())
}
