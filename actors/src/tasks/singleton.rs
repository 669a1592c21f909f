//! Tasks that run on one node of the cluster for each name, such as the name of a domain.
//!
//! The *owner* of a name is usually the node that owns the slot to which the name hashes. An
//! *instance* is the loop that repeats the task's step for one name.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use super::overdue::wait_for_permit;
use super::{Next, Outcome, Tasks};

/// The interval at which a task of [`OnOwner::every`] checks whether its node has become the owner.
const TAKEOVER_INTERVAL: Duration = Duration::from_millis(250);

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

/// The work of this node for one name.
pub struct Assignment<W> {
    /// The item of the listing that has caused the assignment.
    pub work: W,
    /// Set when the listing no longer has an equal item for this node. A long step
    /// may then end early.
    pub is_revoked: Arc<AtomicBool>,
    /// Ends the pause of the instance.
    pub wake: Arc<Notify>,
}

/// The current assignments of a task, by name. Only the supervisor changes the map.
pub type Assignments<W> = Arc<Mutex<BTreeMap<String, Arc<Assignment<W>>>>>;

/// Starts a task whose steps begin only on the owner of a name. During a change of the view, steps
/// of two nodes can overlap.
///
/// No step is cancelled, because a cancelled operation would keep its lock in the store.
pub struct OnOwner {
    pub(super) tasks: Tasks,
    pub(super) owns: Rc<dyn Fn(&str) -> bool>,
}

impl Tasks {
    /// Restricts a task to the names that this node `owns`. `System::on_owner`
    /// supplies the usual rule.
    pub fn on_owner(&self, owns: impl Fn(&str) -> bool + 'static) -> OnOwner {
        OnOwner {
            tasks: self.clone(),
            owns: Rc::new(owns),
        }
    }
}

impl OnOwner {
    /// As [`Tasks::every`], on the owner of `name`.
    pub fn every(
        self,
        name: &'static str,
        interval: Duration,
        mut step: impl AsyncFnMut() -> Outcome + 'static,
    ) {
        self.tasks.every(name, interval, async move || {
            if (self.owns)(name) {
                step().await
            } else {
                Ok(Next::After(TAKEOVER_INTERVAL))
            }
        });
    }

    /// Runs one instance for each item of `list` whose name this node owns. `start` makes the
    /// step of an instance.
    ///
    /// An instance ends when the node loses the name, or `list` has no equal item.
    /// After that, or after [`Next::End`], the next listing can start a new instance for the name.
    pub fn for_each<W: AsRef<str> + PartialEq + 'static, S: AsyncFnMut() -> Outcome + 'static>(
        self,
        task: Singleton,
        assignments: Assignments<W>,
        mut list: impl FnMut() -> Vec<W> + 'static,
        start: impl Fn(Arc<Assignment<W>>) -> S + 'static,
    ) {
        let Self { tasks, owns } = self;
        let semaphore = Rc::new(Semaphore::new(1));
        let mut running = BTreeSet::<Rc<str>>::new();

        tasks
            .clone()
            .every(task.name, task.interval, async move || {
                let own = list().into_iter().filter(|work| owns(work.as_ref()));
                let own: BTreeMap<_, _> =
                    own.map(|work| (work.as_ref().to_owned(), work)).collect();

                let mut assignments = assignments.lock();
                for (_, lost) in
                    assignments.extract_if(.., |name, it| own.get(name) != Some(&it.work))
                {
                    lost.is_revoked.store(true, Ordering::Relaxed);
                    lost.wake.notify_one();
                }

                // An instance that has ended has dropped its reference.
                running.retain(|name| Rc::strong_count(name) > 1);
                for (name, work) in own {
                    let new = || {
                        Arc::new(Assignment {
                            work,
                            is_revoked: Arc::default(),
                            wake: Arc::default(),
                        })
                    };
                    let shared_name = Rc::<str>::from(&*name);
                    let assignment = assignments.entry(name).or_insert_with(new).clone();
                    let name = shared_name;
                    // A name has one instance at a time. If a revoked instance still runs, a later
                    // listing starts its successor.
                    if !running.insert(name.clone()) {
                        continue;
                    }

                    let mut step = start(assignment.clone());
                    let owns = owns.clone();
                    let semaphore = semaphore.clone();
                    let wake = assignment.wake.clone();
                    let step = async move || {
                        let _permit = if task.takes_turns {
                            Some(wait_for_permit(semaphore.acquire()).await?)
                        } else {
                            None
                        };
                        if assignment.is_revoked.load(Ordering::Relaxed) || !owns(&name) {
                            return Ok(Next::End);
                        }

                        // The box keeps thousands of instances small while they wait.
                        Box::pin(step())
                            .await
                            .map_err(|error| format!("{name}: {error}").into())
                    };
                    tasks.repeat(task.name, task.interval, wake, Box::new(step));
                }

                Ok(Next::Interval)
            });
    }
}
