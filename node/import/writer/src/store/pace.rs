//! Slows the command down while users wait. The command asks for their delay through the store,
//! and any node answers.
//!
//! The command can run on a machine that reaches only the store. A backup asks a node directly, and
//! `node/cli/src/paced_output.rs` says why.

use std::cell::Cell;
use std::time::Duration;

use muster_actors::{DELAY_FIELD, MAINTENANCE_REQUESTS, RequestState, pause_after};
use muster_proto::store::{CLUSTER, Write};
use tokio::time::{Instant, sleep};

use super::{INTERVAL, Target};
use crate::Result;

/// The last answer counts for this time. Overloaded nodes answer late, and stopped nodes must not
/// slow the command for ever.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(30);

/// The delay of users as this command knows it.
pub(super) struct Pace {
    delay: Cell<Duration>,
    answered_at: Cell<Instant>,
    /// The end of the last pause for users.
    paused_at: Cell<Instant>,
}

impl Pace {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            delay: Cell::default(),
            answered_at: Cell::new(now),
            paused_at: Cell::new(now),
        }
    }
}

impl Target<'_> {
    /// Reads the answer of the nodes. Returns the write of the next question, unless
    /// one is still open.
    pub(super) async fn read_delay(&self) -> Result<Option<Write>> {
        match self
            .read(MAINTENANCE_REQUESTS.get(CLUSTER, DELAY_FIELD))
            .await?
        {
            Some(RequestState::DelayWanted) => return Ok(None),
            Some(RequestState::DelayMillis(millis)) => {
                self.pace.delay.set(Duration::from_millis(millis));
                self.pace.answered_at.set(Instant::now());
            }
            _ => {}
        }
        Ok(Some(MAINTENANCE_REQUESTS.set(
            CLUSTER,
            DELAY_FIELD,
            &RequestState::DelayWanted,
        )))
    }

    /// Pauses after each second of work, for as long as the delay of users demands.
    pub(super) async fn yield_to_users(&self) {
        let worked = self.pace.paused_at.get().elapsed();
        if worked < INTERVAL {
            return;
        }

        if self.pace.answered_at.get().elapsed() < ANSWER_AGE_MAX {
            sleep(pause_after(worked.min(2 * INTERVAL), self.pace.delay.get())).await;
        }
        self.pace.paused_at.set(Instant::now());
    }
}
