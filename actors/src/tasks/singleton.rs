//! Tasks that run on one node of the cluster for each name, such as the name of a domain.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};

use super::{Next, Outcome, Tasks};

/// The settings of a task that runs on the owner of each name.
#[derive(Clone, Copy)]
pub struct Singleton {
    /// The name of the task.
    pub name: &'static str,
    /// The interval at which a node lists its names, and the pause of [`Next::Interval`].
    pub interval: Duration,
    /// Whether the names take turns, one step each. Otherwise no name waits for another one.
    pub takes_turns: bool,
}

/// The state that the instance for one name shares with the listing.
#[derive(Default)]
struct Assignment {
    is_revoked: Cell<bool>,
    wake: Arc<Notify>,
}

impl Tasks {
    /// Runs one instance for each of `names` that this node `owns`. `start` makes the step of an instance.
    ///
    /// An instance ends only between two steps, because a cancelled operation would keep its lock in the store.
    pub(crate) fn on_owner<S: AsyncFnMut() -> Outcome + 'static>(
        &self,
        task: Singleton,
        owns: impl Fn(&str) -> bool + 'static,
        mut names: impl FnMut() -> Vec<String> + 'static,
        start: impl Fn(String) -> S + 'static,
    ) {
        let (tasks, owns, turn) = (self.clone(), Rc::new(owns), Rc::new(Semaphore::new(1)));
        let mut running = BTreeMap::<String, Rc<Assignment>>::new();
        self.every(task.name, task.interval, async move || {
            let mut own: BTreeSet<_> = names().into_iter().filter(|name| owns(name)).collect();
            // An instance that has ended has dropped its reference.
            running.retain(|_, assignment| Rc::strong_count(assignment) > 1);
            for (_, assignment) in running.iter().filter(|(name, _)| !own.remove(*name)) {
                assignment.is_revoked.set(true);
                assignment.wake.notify_one();
            }
            for name in own {
                let assignment = running.entry(name.clone()).or_default().clone();
                let (mut step, owns, turn) = (start(name.clone()), owns.clone(), turn.clone());
                tasks.repeat(task.name, task.interval, assignment.wake.clone(), async move || {
                    let _turn = if task.takes_turns { Some(turn.acquire().await?) } else { None };
                    if assignment.is_revoked.get() || !owns(&name) {
                        return Ok(Next::End);
                    }
                    // The box keeps thousands of waiting instances small.
                    Box::pin(step()).await.map_err(|error| format!("{name}: {error}").into())
                });
            }
            Ok(Next::Interval)
        });
    }
}
