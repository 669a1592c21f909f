//! The store, by the contract of [`ViewRegister`](muster_cluster::ViewRegister),
//! and the calls to it.

use std::sync::Arc;
use std::time::Duration;

use muster_cluster::membership::{Input, PROMISE};
use muster_cluster::{Epoch, View};

use super::Fence;
use super::world::{Body, Message, SECOND, World, is_active};

/// The address of the store in messages and faults. No node has this index.
pub const STORE: usize = 9;
/// The time limit of a call.
pub const CALL_ROUNDS_MAX: u32 = 3 * SECOND;

/// An operation of the store.
#[derive(Clone, Debug, Hash)]
pub enum Request {
    Load,
    Claim {
        epoch: Epoch,
        requested_at: Duration,
    },
    Propose {
        expected: Epoch,
        view: Arc<View>,
    },
}

/// A request on its way to the store.
#[derive(Clone, Debug, Hash)]
pub struct Call {
    request: Request,
    round: u32,
    has_timed_out: bool,
}

impl Call {
    /// Whether the call writes a view.
    pub fn is_proposal(&self) -> bool {
        matches!(self.request, Request::Propose { .. })
    }
}

/// The store's vote.
#[derive(Clone, Copy, Debug, Hash)]
struct Key {
    holder: usize,
    until: Duration,
}

/// The view register.
#[derive(Clone, Debug, Hash)]
pub struct Store {
    /// All views that the store has accepted, oldest first.
    views: Vec<Arc<View>>,
    key: Option<Key>,
}

impl Store {
    /// A store with a first view.
    pub fn new(view: View) -> Store {
        Store {
            views: vec![Arc::new(view)],
            key: None,
        }
    }

    /// The current view.
    pub fn view(&self) -> &View {
        self.views.last().expect("the store begins with a view")
    }

    /// Whether the store has accepted this view, and no different one of its epoch.
    pub fn is_only_view_of_epoch(&self, view: &View) -> bool {
        let mut accepted = self
            .views
            .iter()
            .filter(|it| it.epoch == view.epoch)
            .peekable();
        accepted.peek().is_some() && accepted.all(|it| **it == *view)
    }
}

impl World {
    /// Sends a request to the store.
    pub fn call(&mut self, node: usize, request: Request) {
        self.post(
            node,
            STORE,
            Body::Call(Call {
                request,
                round: self.round,
                has_timed_out: false,
            }),
        );
    }

    /// Executes a call, even if its caller no longer waits.
    pub fn execute(&mut self, node: usize, call: Call) {
        let answer = match call.request {
            Request::Load => Input::Loaded(Some(self.store.view().clone())),
            Request::Claim {
                epoch,
                requested_at,
            } => Input::Claimed {
                requested_at,
                granted: self.claim(node, epoch),
            },
            Request::Propose { expected, view } => {
                let is_accepted =
                    expected == self.store.view().epoch || !self.bounds.has(Fence::CompareAndSet);
                if is_accepted {
                    self.write(node, view);
                }
                Input::Proposed(is_accepted)
            }
        };

        if !call.has_timed_out {
            self.post(STORE, node, Body::Answer(call.round, answer));
        }
    }

    fn claim(&mut self, node: usize, epoch: Epoch) -> bool {
        let now = self.now(STORE);
        let is_taken = self
            .store
            .key
            .is_some_and(|key| key.holder != node && now < key.until);
        let is_outdated = epoch != self.store.view().epoch;
        if (is_taken && self.bounds.has(Fence::ExclusiveKey))
            || (is_outdated && self.bounds.has(Fence::KeyEpoch))
        {
            return false;
        }

        self.store.key = Some(Key {
            holder: node,
            until: now + PROMISE,
        });
        true
    }

    fn write(&mut self, node: usize, view: Arc<View>) {
        let removes = |peer: usize| {
            peer != node
                && !self.nodes[peer].has_ended
                && is_active(self.store.view(), peer)
                && !is_active(&view, peer)
        };

        self.seen.removal |= (0..self.nodes.len()).any(removes);
        self.store.views.push(view);
        self.check_owners();
    }

    /// Fails the calls of a node that have waited for so many rounds.
    pub fn time_out_calls(&mut self, node: usize, rounds: u32) {
        let mut failures = Vec::new();
        let mut stays = |message: &mut Message| match &mut message.body {
            Body::Call(call)
                if message.from == node
                    && !call.has_timed_out
                    && call.round + rounds <= self.round =>
            {
                call.has_timed_out = true;
                failures.push(match call.request {
                    Request::Claim { requested_at, .. } => Input::Claimed {
                        requested_at,
                        granted: false,
                    },
                    _ => Input::RegisterUnavailable,
                });
                true
            }
            Body::Answer(round, answer) if message.to == node && *round + rounds <= self.round => {
                failures.push(match *answer {
                    Input::Claimed { requested_at, .. } => Input::Claimed {
                        requested_at,
                        granted: false,
                    },
                    _ => Input::RegisterUnavailable,
                });
                false
            }
            _ => true,
        };
        self.delayed.retain_mut(&mut stays);
        self.queue.retain_mut(&mut stays);

        for failure in failures {
            self.step(node, failure);
        }
    }
}
