//! Limits the bytes of messages that one account sends in a day, because servers store most messages for a long time.
//!
//! The usage is stored some seconds after an account has sent much. So neither a new login nor another owner gives the account a
//! new budget.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Session;
use crate::hooks::{Cx, State};
use crate::machine::{Env, Step, Timestamp};
use crate::options::Limits;
use crate::token_bucket::{Rate, TokenBucket};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The usage is stored when it has grown by this number of bytes. Most accounts never send so much.
const STORE_THRESHOLD_BYTES: u64 = 64 * 1024;
/// The delay before the usage is stored, in milliseconds. A message must not change the account: see `actors/src/completion.rs`.
const STORE_DELAY_MILLIS: u64 = 10_000;

/// The stored budget of an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DailyUsage {
    budget: TokenBucket,
}

impl State for DailyUsage {
    type Change = Self;
    const NAME: &'static str = "sent";

    fn apply(&mut self, sent: Self) {
        *self = sent;
    }
}

/// The bytes that an account has sent since its budget was stored.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UnstoredUsage {
    bytes: u64,
    /// The time at which the bytes are stored. Set when they reach [`STORE_THRESHOLD_BYTES`].
    due: Option<Timestamp>,
}

impl UnstoredUsage {
    /// The time at which the budget is stored.
    pub(super) fn due(&self) -> Option<Timestamp> {
        self.due
    }

    /// Counts a message that was accepted.
    pub(super) fn add(&mut self, bytes: u64, now: Timestamp) {
        self.bytes += bytes;
        if self.bytes >= STORE_THRESHOLD_BYTES && self.due.is_none() {
            self.due = Some(Timestamp(now.0 + STORE_DELAY_MILLIS));
        }
    }
}

fn rate(limits: &Limits) -> Rate {
    Rate { tokens: limits.sent_bytes_per_day_max as u64, period: DAY }
}

impl Session {
    /// Whether the account can send a message of this size today.
    pub(super) fn fits_daily_quota(&self, bytes: u64, env: &Env<'_>) -> bool {
        let (now, rate) = (Duration::from_millis(env.now.0), rate(&env.options.limits));
        let budget = self.features.get::<DailyUsage>().map(|sent| sent.budget).unwrap_or_default();
        let wait = budget.wait_time(self.transient.unstored.bytes + bytes, &rate, now);
        // After a longer time the clock must have been set back.
        wait.is_zero() || wait > DAY
    }

    /// Stores the budget when it is due.
    pub(super) fn store_daily_usage(&mut self, step: &mut Step<'_, Self>) {
        if self.transient.unstored.due.is_none_or(|due| due > step.now) {
            return;
        }
        let UnstoredUsage { bytes, .. } = std::mem::take(&mut self.transient.unstored);
        let mut sent = self.features.get::<DailyUsage>().cloned().unwrap_or_default();
        sent.budget.charge(bytes, &rate(&step.options.limits), Duration::from_millis(step.now.0));
        Cx::of_account(self, step).persist::<DailyUsage>(&sent);
    }
}
