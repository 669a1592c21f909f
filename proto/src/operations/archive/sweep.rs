//! The daily pass over the accounts and rooms of a domain. It applies the limits to archives that
//! get no new message, and removes expired files from the index of uploads and from a bucket.
//!
//! A pass only reads the archives. If one can exceed a limit, its owner gets an order and checks it
//! as after a message. The store has the position of the pass, so another node continues it. Every
//! step can be repeated.

use std::time::Duration;

use jid::BareJid;

use crate::entities::archive::{ARCHIVE_SIZE, StoredSize};
use crate::entities::machine::{Order, Read};
use crate::entities::room::{DESTROYED_ROOMS, ROOMS};
use crate::model::accounts::{AccountEnvironment, AccountQuery, Message, Selection};
use crate::model::archive::last_sweep::Progress;
pub use crate::model::archive::last_sweep::{ARCHIVE_SWEEP, STEP, is_needed};
use crate::model::archive::{ARCHIVE, DAY, HISTORY, Limits, next_id};
use crate::model::options::HostKind;
use crate::model::site::Location;
use crate::operations::accounts::files;
use crate::store::{FieldRange, Log, Page, Query, Reply, StoreError};

/// The number of archives that are checked at once.
const AT_ONCE: usize = 16;
/// The pause for each address. It limits the load of the store, and the number of entities that a
/// pass has in memory.
const PAUSE: Duration = Duration::from_millis(4);
/// The maximum number of checks of one archive in a pass. A check removes up to 49,000 entries.
const CHECKS_MAX: usize = 100;

/// Examines the next addresses of a host, if a pass is in progress or due. Returns whether
/// more addresses follow.
///
/// `visit_after` lets nodes [`list`] and [`visit`] the addresses after a position, and returns
/// the next position.
///
/// # Errors
/// The store or the provider has failed. The next call repeats the step.
pub async fn step(
    host: &impl AccountEnvironment,
    name: &str,
    kind: HostKind,
    visit_after: impl AsyncFnOnce(String) -> Result<Option<String>, StoreError>,
) -> Result<bool, StoreError> {
    let limits = Limits::of_host(host.options(), name);
    let now = next_id(0, host.options().retention_clock.date(host.clocks()));
    if kind != HostKind::Users && (kind != HostKind::Rooms || !limits.is_any()) {
        return Ok(false);
    }
    let stored = ARCHIVE_SWEEP.get(name).read(host).await?;
    let is_current = |last: &Progress| {
        last.limits == limits && (last.after.is_some() || now.abs_diff(last.started) < DAY)
    };
    let mut progress = stored.filter(is_current).unwrap_or(Progress {
        limits,
        started: now,
        after: Some(String::new()),
    });
    let Some(after) = progress.after.take() else {
        return Ok(false);
    };
    if kind == HostKind::Users && after.is_empty() {
        files::expire(host, name, name).await?;
    }
    if kind == HostKind::Rooms && after.is_empty() && limits.oldest(now) > 0 {
        check_destroyed_rooms(host, name).await?;
    }
    progress.after = visit_after(after).await?;
    host.write(vec![ARCHIVE_SWEEP.put(name, &progress)]).await?;
    Ok(progress.after.is_some())
}

/// Orders a check of each destroyed room that keeps missed messages.
async fn check_destroyed_rooms(
    host: &impl AccountEnvironment,
    name: &str,
) -> Result<(), StoreError> {
    let mut after = String::new();
    loop {
        let range = FieldRange {
            after,
            limit: AT_ONCE,
            ..FieldRange::default()
        };
        let names = DESTROYED_ROOMS.name_set().names(name, range);
        let rooms = names.read(host).await?;
        let Some(last) = rooms.last() else {
            return Ok(());
        };
        after = last.clone();

        let pause: Duration = rooms.iter().map(|_| PAUSE).sum();
        let orders: Vec<_> = rooms
            .iter()
            .filter_map(|room| BareJid::stored(room).ok())
            .filter(|room| is_here(host, room))
            .map(|room| Message::Order(room, Order::CheckArchive))
            .collect();
        host.deliver(orders).await;
        host.sleep(pause).await;
    }
}

fn is_here(host: &impl AccountEnvironment, address: &BareJid) -> bool {
    let options = host.options();
    matches!(options.location(address), Location::Here) && !options.is_moving(address)
}

/// One page of a host's addresses, and the position of the next page. `read` asks the store or the
/// provider of accounts.
///
/// # Errors
/// The store or the provider has failed.
pub async fn list(
    name: &str,
    kind: HostKind,
    after: String,
    read: impl AsyncFnOnce(Read) -> Result<Reply, StoreError>,
) -> Result<(Vec<BareJid>, Option<String>), StoreError> {
    let range = FieldRange {
        after,
        limit: STEP,
        ..FieldRange::default()
    };
    let list = match kind {
        HostKind::Users => AccountQuery::List(name.to_owned(), Selection::All, range).into(),
        _ => Query::Names(ROOMS.key(name), range).into(),
    };
    let mut page = read(list).await?.into_map()?;
    let addresses = page
        .iter()
        .filter_map(|(address, _)| BareJid::stored(address).ok())
        .collect();
    Ok((
        addresses,
        (page.len() >= STEP)
            .then(|| page.pop())
            .flatten()
            .map(|(last, _)| last),
    ))
}

/// Examines these addresses at the rate of one node.
///
/// # Errors
/// The store has failed.
pub async fn visit(
    host: &impl AccountEnvironment,
    addresses: &[BareJid],
    kind: HostKind,
) -> Result<(), StoreError> {
    for some in addresses.chunks(AT_ONCE) {
        examine(host, some.iter().cloned(), kind).await?;
        host.sleep(some.iter().map(|_| PAUSE).sum()).await;
    }
    Ok(())
}

/// Orders checks of the archives of these addresses, as long as the checks are needed
/// and make progress.
async fn examine(
    host: &impl AccountEnvironment,
    addresses: impl Iterator<Item = BareJid>,
    kind: HostKind,
) -> Result<(), StoreError> {
    let is_account = kind == HostKind::Users;
    let is_here = |address: &BareJid| is_here(host, address);
    let mut open = Vec::from_iter(addresses.filter(is_here).map(|address| (address, None)));
    for (account, _) in open.iter().filter(|_| is_account) {
        files::expire(host, account.as_str(), account.domain().as_str()).await?;
    }
    let log = if is_account { ARCHIVE } else { HISTORY };
    for _ in 0..CHECKS_MAX {
        for (address, previous) in std::mem::take(&mut open) {
            let state = state_if_due(host, log, &address).await?;
            // An owner that is overloaded makes no progress. The next pass tries again.
            if state.is_some() && state != previous {
                open.push((address, state));
            }
        }
        if open.is_empty() {
            break;
        }
        host.deliver(
            open.iter()
                .map(|(address, _)| Message::Order(address.clone(), Order::CheckArchive))
                .collect(),
        )
        .await;
    }
    Ok(())
}

/// The oldest id and the stored size of an archive that needs a check.
async fn state_if_due(
    host: &impl AccountEnvironment,
    log: Log<crate::Stanza>,
    owner: &BareJid,
) -> Result<Option<(u64, StoredSize)>, StoreError> {
    let date = host.options().retention_clock.date(host.clocks());
    let limits = Limits::of(host.options(), owner);
    let now = next_id(0, date);
    let end = async |newest| {
        let size = log
            .size(
                owner,
                Page {
                    limit: 1,
                    newest,
                    ..Page::default()
                },
            )
            .read(host)
            .await?;
        Ok::<_, StoreError>((size.entries > 0).then_some(size.first))
    };
    let Some(first) = (if limits.is_any() {
        end(false).await?
    } else {
        None
    }) else {
        return Ok(None);
    };
    let is_old = first < limits.oldest(now);
    if !is_old && !limits.has_size() {
        return Ok(None);
    }
    let size = ARCHIVE_SIZE
        .get(owner)
        .read(host)
        .await?
        .unwrap_or_default();
    // The messages of an archive in use cause their own checks.
    let is_uncounted = |last: u64| last < now.saturating_sub(DAY) && !size.includes(last);
    let is_due = is_old || size.exceeds(limits) || end(true).await?.is_some_and(is_uncounted);
    Ok(is_due.then_some((first, size)))
}
