//! Answers a request for an acknowledgement in time (XEP-0198 §4), also if earlier
//! inputs are not safe yet.
//!
//! The early answer counts only safe inputs. The request keeps waiting, and gets a second answer
//! when all are safe.

use std::collections::VecDeque;
use std::time::Duration;

use actix::Context;
use muster_proto::machine::{Input, SessionId};
use tokio::time::Instant;

use super::unacked_inputs::UnackedInputs;
use super::{EntityActor, EntityKind, input};
use crate::delivery::completion::DeliveryContext;
use crate::runtime::mailbox::later;

/// How long a request for an acknowledgement or a resumption waits for earlier
/// inputs to become safe.
pub(super) const ACK_WAIT_MAX: Duration = Duration::from_millis(250);

/// The time limits of waiting requests, oldest first. A timer runs for the first one.
#[derive(Default)]
pub(super) struct AckDeadlines(VecDeque<Deadline>);

struct Deadline {
    at: Instant,
    sid: SessionId,
    /// The place of the request among the unsafe inputs of its session.
    index: u64,
}

impl AckDeadlines {
    /// Adds the time limit of a request. Returns whether it is the first, and needs a timer.
    fn push(&mut self, sid: SessionId, index: u64) -> bool {
        self.0.push_back(Deadline {
            at: Instant::now() + ACK_WAIT_MAX,
            sid,
            index,
        });
        self.0.len() == 1
    }

    /// A copy of the next request whose time limit has passed. The original stays in `unacked`.
    /// The limits of answered requests are removed on the way.
    fn pop_overdue(&mut self, now: Instant, unacked: &mut UnackedInputs<Input>) -> Option<Input> {
        while let Some(Deadline { sid, index, .. }) = self
            .0
            .pop_front_if(|it| it.at <= now || !unacked.is_waiting(it.sid, it.index))
        {
            if let Some(copy) = unacked.release_overdue(sid, index, input::copy_ack_request) {
                return Some(copy);
            }
        }
        None
    }

    /// The time until the next limit.
    fn next_wait(&self, now: Instant) -> Option<Duration> {
        Some(self.0.front()?.at - now)
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Starts the time limit of a request that begins to wait.
    pub(super) fn limit_ack_wait(&mut self, sid: SessionId, index: u64, ctx: &mut Context<Self>) {
        if self.timers.acks.push(sid, index) {
            later(ctx, ACK_WAIT_MAX, Self::answer_overdue);
        }
    }

    /// Answers the requests whose time limit has passed, and sets the timer for the next one.
    fn answer_overdue(&mut self, ctx: &mut Context<Self>) {
        let now = Instant::now();
        while let Some(input) = self.timers.acks.pop_overdue(now, &mut self.unacked) {
            // The machine answers with the count that it has. With `false`, the step does not first
            // count further safe inputs.
            self.feed(input, DeliveryContext::default(), false, ctx);
        }

        if let Some(wait) = self.timers.acks.next_wait(now) {
            later(ctx, wait, Self::answer_overdue);
        }
        self.after_step(ctx);
    }
}
