//! The task that maintains the indexes and counts of long lists.
//! [`muster_proto::lists`] has the rules.
//!
//! The lists are those of each domain, such as its rooms. An *update* applies this node's recent
//! writes to the index of a list. A *check* goes through the whole list, and repairs what updates
//! have missed.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use muster_cluster::Epoch;
use muster_proto::lists::index::{self, ListWriter};
use muster_proto::machine::Timestamp;
use muster_proto::site::SiteId;
use muster_proto::store::Key;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::account_providers::AccountProviders;
use crate::requests::Request;
use crate::tasks::{Next, report_progress};

use crate::system::System;

/// The time in which writes are collected for one update.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// The owner of a domain's name checks its lists after this time, and all but the very long ones
/// after each change of the view.
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
/// The pause after a check that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The pause between two pages of a check.
const PAGE_PAUSE: Duration = Duration::from_millis(10);
/// A list is counted again after one second for this many fields. So the load on the store is the
/// same for each length.
const FIELDS_PER_SECOND: u64 = 20_000;

/// The lists that need a check.
type DueLists = RefCell<HashSet<Key>>;

/// The sender has changed a list whose slot the receiver owns. So the number of counts does not
/// grow with the nodes. The next check makes up for a lost request.
#[derive(Serialize, Deserialize)]
struct CountList(Key);

impl Request for CountList {
    const NAME: &'static str = "count-list";
    type State = Mutex<HashSet<Key>>;
    type Response = ();

    async fn answer(self, changed: Arc<Self::State>, _: SiteId) -> Result<(), String> {
        changed.lock().insert(self.0);
        Ok(())
    }
}

impl ListWriter for AccountProviders {
    fn now(&self) -> Timestamp {
        crate::runtime::clock::now()
    }

    async fn pause(&self) {
        sleep(PAGE_PAUSE).await;
    }
}

impl System {
    /// Starts the tasks that maintain the indexes and counts of long lists.
    pub fn maintain_lists(&self) {
        let due = Rc::<DueLists>::default();
        let mut schedule = CountSchedule::default();
        self.clone().check_lists(due.clone());

        let providers = self.providers().clone();
        let context = self.context.clone();
        let reported = Arc::new(Mutex::new(HashSet::<Key>::new()));
        context.requests.register::<CountList>(&reported);

        self.tasks()
            .every("list-updates", UPDATE_INTERVAL, async move || {
                schedule.changed.extend(reported.lock().drain());
                // The node that owns the slot of the list's domain counts the list. This node
                // counts it if it is that owner, or cannot tell the owner.
                let tell_owner = |list: &Key| {
                    let owner = context
                        .membership
                        .owner_of_name(&list.owner)
                        .filter(|it| *it != context.membership.me());
                    owner.is_some_and(|owner| {
                        context
                            .requests
                            .tell(owner, &CountList(list.clone()))
                            .is_ok()
                    })
                };

                apply_writes(&providers, &due, &mut schedule, tell_owner).await;
                Ok(Next::Interval)
            });
    }

    /// Starts the task that checks the due lists. The lists of this node's domains become due each
    /// hour and after each change of the view. A change of the view skips very long lists, because
    /// their check is too costly.
    fn check_lists(self, due: Rc<DueLists>) {
        let mut epoch = Epoch::ZERO;
        let mut next = Instant::now();
        self.tasks()
            .clone()
            .every("list-checks", UPDATE_INTERVAL, async move || {
                let mut outcome = Ok(Next::Interval);
                if self.is_ready().is_err() {
                    return outcome;
                }

                let is_hourly = next <= Instant::now();
                if is_hourly {
                    next = Instant::now() + CHECK_INTERVAL;
                }

                if std::mem::replace(&mut epoch, self.epoch()) != epoch || is_hourly {
                    for domain in self
                        .options()
                        .domains
                        .iter()
                        .filter(|it| self.owns_name(&it.name))
                    {
                        for list in index::lists_of(&domain.name, &domain.conference) {
                            if is_hourly || !index::is_very_long(&**self.providers(), &list).await {
                                due.borrow_mut().insert(list);
                            }
                        }
                    }
                }

                for list in due.take() {
                    if let Err(error) = index::check(&**self.providers(), &list).await {
                        outcome = Err(error.into());
                        due.borrow_mut().insert(list);
                        sleep(RETRY_DELAY).await;
                    }
                    report_progress();
                }

                outcome
            });
    }
}

/// The times at which a node counts the lists of its slots.
#[derive(Default)]
struct CountSchedule {
    /// The lists that have changed since their last count.
    changed: HashSet<Key>,
    /// The end of the pause after each recent count.
    pauses: HashMap<Key, Instant>,
}

/// Applies the recent writes of this node to the indexes and counts. `tell_owner` returns whether
/// another node counts a list.
async fn apply_writes(
    store: &AccountProviders,
    due: &DueLists,
    schedule: &mut CountSchedule,
    tell_owner: impl Fn(&Key) -> bool,
) {
    let CountSchedule { changed, pauses } = schedule;
    for (map, addresses) in store.storage().take_list_changes() {
        // A write to another map can change a list too: the numbers of occupants belong to the list
        // of rooms. Only a write to the list itself needs a new count.
        let list = index::list_of(&map);
        // `None` means that too many fields were written to note their names. The list then gets a
        // check, as after a failed update.
        let is_updated = match addresses {
            Some(addresses) => index::update(store, &list, addresses).await.is_ok(),
            None => false,
        };

        if list == map && !tell_owner(&list) {
            changed.insert(map);
        }
        if !is_updated {
            due.borrow_mut().insert(list);
        }
    }

    pauses.retain(|_, end| *end > Instant::now());
    let ready: Vec<_> = changed
        .extract_if(|list| !pauses.contains_key(list))
        .collect();
    for list in ready {
        // `recount` also stores the number of a long list. If it fails, or the list needs an index
        // that nobody has begun, a check follows and builds the index.
        match index::recount(store, &list).await {
            Ok(recount) if !recount.lacks_index => {
                pauses.insert(
                    list,
                    Instant::now() + Duration::from_secs(1 + recount.count / FIELDS_PER_SECOND),
                );
            }
            _ => due.borrow_mut().extend([list]),
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::store::{Query, Reply, Write};

    use muster_proto::store::Store;

    use super::*;
    use crate::storage::{self, Config, Kind};

    #[tokio::test]
    async fn a_node_follows_its_own_writes() {
        let storage = storage::open(&Config {
            kind: Kind::Memory,
            ..Config::default()
        })
        .await
        .unwrap();
        let store = AccountProviders::of_store(storage);
        let due = DueLists::default();
        let list = muster_proto::profile::USER_SEARCH.key("x");
        let user = |number| {
            Write::SetField(
                list.clone(),
                format!("u{number}@x"),
                br#"{"nick":"n"}"#.into(),
            )
        };
        let terms = async || {
            store
                .query(Query::Count(muster_proto::lists::LIST_TERMS.key("x")))
                .await
        };
        let follow =
            async || apply_writes(&store, &due, &mut CountSchedule::default(), |_| false).await;

        store.write((0..1_001).map(user).collect()).await.unwrap();
        apply_writes(&store, &due, &mut CountSchedule::default(), |_| true).await;
        assert!(due.take().is_empty(), "another node counts the list");
        store.write(vec![user(0)]).await.unwrap();
        follow().await;
        assert_eq!(
            due.take(),
            [list.clone()].into(),
            "the list has become long"
        );
        index::check(&*store, &list).await.unwrap();
        store.write(vec![user(1_001)]).await.unwrap();
        follow().await;
        assert_eq!(
            (terms().await, due.take().len()),
            (Ok(Reply::Count(1_002)), 0)
        );
    }
}
