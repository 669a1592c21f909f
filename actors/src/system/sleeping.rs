//! Checks the accounts of this node's slots that an [`Index`] lists.
//!
//! A slot is due once an hour. It is also due when this node gets it, because its accounts may have
//! lost rooms or sessions in a restart.
//!
//! A [sleeping account](muster_proto::session::sleeping) needs no entity: its owner keeps a summary
//! in memory. The check pings its rooms, or loads the account if a deadline has passed or the
//! summary is missing.
//!
//! An *announced* account has sessions whose last events (`unavailable` and `disconnected`) are not
//! written yet. The check loads the account, which then writes the events of the sessions that were
//! lost.
//!
//! Each index is divided by slot into *partitions*, each one record in the store.
//!
//! With several sites, `is_here` says that this site runs an account, and `is_moving` that the
//! account is being moved to another site. `is_account` checks only that the address has a
//! local part and a hosted domain. `index_write` adds an account to an index with `true`, and
//! removes it with `false`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jid::BareJid;
use muster_cluster::{Epoch, Incarnation, Role, Slot};
use muster_proto::events::sessions::{self, ANNOUNCED};
use muster_proto::hooks::FEATURES;
use muster_proto::machine::{ClusterTime, Order};
use muster_proto::session::Session;
use muster_proto::session::sleeping::{self, PARTITIONS, SLEEPING, UNINDEXED};
use muster_proto::stanza::Stanza;
use muster_proto::store::{Store, StoreError};
use tokio::time::sleep;

use super::System;
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::router::entity_requests::until_safe;
use crate::tasks::{Next, report_progress};

/// The interval at which a node looks for due slots. That needs no query.
const INTERVAL: Duration = Duration::from_secs(5);
/// The time between two checks of a slot.
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
/// The number of accounts in one query.
const PAGE_SIZE: usize = 64;
/// The pause for an account that does its own check: at most 200 in a second.
const LOAD_PAUSE: Duration = Duration::from_millis(5);
/// The pause for an account whose summary is enough: at most 500 in a second.
const PING_PAUSE: Duration = Duration::from_millis(2);
/// The pause for an account that needs no check: at most 5,000 in a second.
const SKIP_PAUSE: Duration = Duration::from_micros(200);

/// A stored list of accounts, by slot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Index {
    /// See [`sleeping`].
    Sleeping,
    /// See [`sessions`].
    Announced,
}

/// The last check of one partition of the index.
#[derive(Clone, Default)]
struct LastCheck {
    /// The time at which all slots are due again.
    expires: ClusterTime,
    /// The incarnation of this node.
    node: Incarnation,
    epoch: Epoch,
    /// The slots that this node owned.
    slots: BTreeSet<Slot>,
}

impl System {
    /// Whether this node runs an entity for the account. A sleeping account needs none.
    pub fn has_entity(&self, account: &BareJid) -> bool {
        self.context
            .kinds
            .of::<Session>()
            .is_running(crate::state::replicas::slot_of(account), account)
    }

    /// The numbers of entities and of replicas on this node.
    pub fn entity_counts(&self) -> (usize, usize) {
        let kinds = || self.context.kinds.iter();
        (
            kinds().map(|it| it.count()).sum(),
            kinds().map(|it| it.replicas.count()).sum(),
        )
    }

    /// Whether that entity has an actor.
    pub fn has_actor(&self, account: &BareJid) -> bool {
        self.context
            .kinds
            .of::<Session>()
            .has_actor(crate::state::replicas::slot_of(account), account)
    }

    /// Starts the task that checks the rooms and the deadlines of sleeping devices.
    pub fn check_sleeping_accounts(&self) {
        self.check_index("sleeping-accounts", Index::Sleeping);
    }

    /// Starts the task that writes the last events of lost sessions.
    pub fn check_announced_sessions(&self) {
        self.check_index("announced-sessions", Index::Announced);
    }

    /// Starts the task that checks the due slots of an index, while the node is ready.
    fn check_index(&self, task: &'static str, index: Index) {
        let system = self.clone();
        let mut is_indexed = index != Index::Sleeping;
        let mut requests = 0;
        let mut checks = vec![LastCheck::default(); usize::from(PARTITIONS)];

        self.tasks().every(task, INTERVAL, async move || {
            let context = &system.context;
            // `receivers` are the programs that get events. Without any, no last events
            // need to be written.
            if system.is_ready().is_err()
                || index == Index::Announced && context.options.load().receivers.is_empty()
            {
                return Ok(Next::Interval);
            }

            if !is_indexed {
                index_old_entries(context).await?;
                is_indexed = true;
            }

            // Other code can make all slots due at once, for example after the
            // store has lost writes.
            let requested = context.kinds.of::<Session>().check_requests();
            if std::mem::replace(&mut requests, requested) != requested {
                checks.fill(LastCheck::default());
            }

            for (partition, last) in (0..PARTITIONS).zip(checks.iter_mut()) {
                check_partition(context, index, partition, last).await?;
            }
            Ok(Next::Interval)
        });
    }
}

/// Moves the entries of an old backup to the index.
async fn index_old_entries(context: &NodeContext) -> Result<(), StoreError> {
    let store = &*context.storage;
    for domain in context.options.domains.iter() {
        let mut pages = UNINDEXED.pages(&domain.name, 16 * PAGE_SIZE);
        while let Some(accounts) = pages.next_names(store).await? {
            let additions = accounts.iter().map(|it| sleeping::index_write(it, true));
            Store::write(store, additions.collect()).await?;

            let removals = accounts.iter().map(|it| UNINDEXED.remove(&domain.name, it));
            Store::write(store, removals.collect()).await?;
            report_progress();
        }
    }
    Ok(())
}

/// Checks the due slots of a partition.
async fn check_partition(
    context: &Arc<NodeContext>,
    index: Index,
    partition: u16,
    last: &mut LastCheck,
) -> Result<(), StoreError> {
    let now = context.now();
    let node = context.membership.me();
    let epoch = context.membership.epoch();

    if last.expires <= now || last.node != node {
        *last = LastCheck {
            expires: now.after(CHECK_INTERVAL),
            node,
            ..LastCheck::default()
        };
    }
    // Within the hour, slots become due only through a new view, and only those that
    // this node has gained.
    if last.epoch == epoch {
        return Ok(());
    }

    let owns = |slot: Slot| context.membership.owns(Role::Sessions, slot);
    let own: BTreeSet<Slot> = sleeping::partition_slots(partition)
        .filter(|slot| owns(*slot))
        .collect();
    let mut due = &own - &last.slots;

    let table = if index == Index::Sleeping {
        &SLEEPING
    } else {
        &ANNOUNCED
    };
    let mut pages = table.pages(sleeping::partition_name(partition), PAGE_SIZE);
    while let Some(first) = due.first().copied() {
        // A page begins in a due slot, so a node skips the long lists of other nodes.
        pages.range.after =
            std::mem::take(&mut pages.range.after).max(sleeping::slot_prefix(first));
        let Some(fields) = pages.next_names(&*context.storage).await? else {
            break;
        };

        let mut pause = Duration::ZERO;
        let mut stanzas = Vec::new();
        let mut announced = Vec::new();
        for (slot, account) in fields
            .iter()
            .filter_map(|field| sleeping::read_field(field))
        {
            // The index is sorted by slot, so all earlier slots are done.
            due = due.split_off(&slot);
            if due.contains(&slot) && owns(slot) {
                pause += match index {
                    Index::Sleeping => check_account(context, slot, &account, &mut stanzas).await?,
                    Index::Announced => {
                        check_sessions(context, slot, account, &mut announced).await?
                    }
                };
            }
        }

        route_and_wait(context, stanzas, announced).await;
        sleep(pause).await;
        report_progress();
    }

    last.epoch = epoch;
    last.slots = own;
    Ok(())
}

/// Sends the stanzas, and the orders for these accounts. Waits until they are handled, so that a
/// busy cluster checks more slowly.
async fn route_and_wait(context: &Arc<NodeContext>, stanzas: Vec<Stanza>, announced: Vec<BareJid>) {
    let handled = until_safe(|done| {
        for stanza in stanzas {
            context.route(stanza, DeliveryContext::new(done.clone(), None));
        }
        for account in announced {
            context.order_here(
                &account,
                Order::CheckSessions,
                DeliveryContext::new(done.clone(), None),
            );
        }
        done.settle();
    });

    // One slow account or room must not stop the check of the others.
    let _ = handled.await;
}

/// Adds an account to those that must check their sessions, and returns the pause for it.
async fn check_sessions(
    context: &NodeContext,
    slot: Slot,
    account: BareJid,
    announced: &mut Vec<BareJid>,
) -> Result<Duration, StoreError> {
    // An account in memory has ended its lost sessions with its first input. For any other, the
    // order `CheckSessions` causes that input. An account that this site does not run only loses
    // its entry. The entry stays during a move, after which this site may run the account.
    if context.kinds.of::<Session>().has_entity(slot, &account) {
        return Ok(SKIP_PAUSE);
    }

    if context.is_account(&account) && context.options.load().is_here(&account) {
        announced.push(account);
    } else if !context.options.load().is_moving(&account) {
        Store::write(
            &*context.storage,
            vec![sessions::index_write(&account, false)],
        )
        .await?;
    }
    Ok(LOAD_PAUSE)
}

/// Adds the stanzas that check an account, and returns the pause for it.
async fn check_account(
    context: &Arc<NodeContext>,
    slot: Slot,
    account: &BareJid,
    stanzas: &mut Vec<Stanza>,
) -> Result<Duration, StoreError> {
    let store = &*context.storage;
    let registry = context.kinds.of::<Session>();

    if !context.is_account(account) || !context.options.load().is_here(account) {
        registry.forget_sleeping(slot, account);
        // A move to another site or the removal of the domain erases the account, but not its entry
        // in the index. So this check removes the entry once the stored state is gone.
        //
        // During a move between sites, `is_here` can be false although this site will run the
        // account afterwards. So the entry stays while the account is moving.
        if !context.options.load().is_moving(account)
            && !FEATURES
                .contains(account, sleeping::STATE_NAME)
                .read(store)
                .await?
        {
            Store::write(store, vec![sleeping::index_write(account, false)]).await?;
        }
    } else if let Some(pings) = registry.pings(slot, account, context.clocks().date) {
        // The summary has given the pings. It gives none if it is missing or a deadline has passed.
        // Then the request below loads the account, which does its own check.
        stanzas.extend(pings);
        return Ok(PING_PAUSE);
    } else {
        stanzas.push(sleeping::check_request(account));
    }

    Ok(LOAD_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_uses_the_slots_of_the_cluster() {
        for number in 0..100 {
            let account: BareJid = format!("u{number}@capulet.lit").parse().unwrap();
            let slot = Slot::of(account.as_str().as_bytes());
            let partition = (0..PARTITIONS)
                .find(|it| sleeping::partition_slots(*it).any(|other| other == slot))
                .unwrap();
            let field = sleeping::slot_prefix(slot) + account.as_str();
            let expected = SLEEPING.set(sleeping::partition_name(partition), field.as_str(), &());
            assert_eq!(sleeping::index_write(&account, true), expected);
            assert_eq!(sleeping::read_field(&field), Some((slot, account)));
        }
    }
}
