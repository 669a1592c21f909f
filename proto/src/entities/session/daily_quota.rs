//! Limits the bytes of messages that one account sends in a day, because servers store most
//! messages for a long time.
//!
//! The usage is stored some seconds after an account has sent much. So neither a new login nor
//! another owner gives the account a new budget.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Session;
use crate::base::token_bucket::{Rate, TokenBucket};
use crate::entities::hooks::{Cx, State, States};
use crate::entities::machine::{ClusterTime, Env, SKEW_MAX, Step, Timestamp};
use crate::model::options::Limits;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The usage is stored when it has grown by this number of bytes. Most accounts never send so much.
const STORE_THRESHOLD_BYTES: u64 = 64 * 1024;
/// The delay before a timer stores the usage. The step of a message does not store it itself: see
/// `actors/src/delivery/completion.rs`.
const STORE_DELAY: Duration = Duration::from_secs(10);

/// The stored budget of an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DailyUsage {
    /// The bucket runs on dates, because it outlives the cluster time.
    budget: TokenBucket,
    /// The date of the last charge.
    charged_at: Timestamp,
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
    due: Option<ClusterTime>,
}

impl UnstoredUsage {
    /// The time at which the budget is stored.
    pub(super) fn due(&self) -> Option<ClusterTime> {
        self.due
    }

    /// Counts a message that was accepted.
    pub(super) fn add(&mut self, bytes: u64, now: ClusterTime) {
        self.bytes += bytes;
        if self.bytes >= STORE_THRESHOLD_BYTES && self.due.is_none() {
            self.due = Some(now.after(STORE_DELAY));
        }
    }
}

fn rate(limits: &Limits) -> Rate {
    Rate {
        tokens: limits.sent_bytes_per_day_max as u64,
        period: DAY,
    }
}

/// The stored budget. A charge with a date in the future comes from a wrong clock,
/// and does not count.
///
/// `SKEW_MAX` is the greatest difference between two correct clocks. The
/// default bucket is full.
fn daily_budget(states: &States, env: &Env<'_>) -> TokenBucket {
    let sent = states.get::<DailyUsage>();
    sent.filter(|it| it.charged_at <= env.date.after(SKEW_MAX))
        .map(|it| it.budget)
        .unwrap_or_default()
}

impl Session {
    /// Whether the account can send a message of this size today.
    /// This only checks, and charges nothing.
    pub(super) fn fits_daily_quota(&self, bytes: u64, env: &Env<'_>) -> bool {
        let now = Duration::from_millis(env.date.0);
        let rate = rate(&env.options.limits);
        daily_budget(&self.features, env)
            .wait_time(self.transient.unstored.bytes + bytes, &rate, now)
            .is_zero()
    }

    /// Stores the budget when it is due.
    ///
    /// The session's timer calls this. It charges the bytes that were counted in memory to
    /// the stored bucket.
    pub(super) fn store_daily_usage(&mut self, step: &mut Step<'_, Self>) {
        if self.transient.unstored.due.is_none_or(|due| due > step.now) {
            return;
        }

        let UnstoredUsage { bytes, .. } = std::mem::take(&mut self.transient.unstored);
        let mut sent = DailyUsage {
            budget: daily_budget(&self.features, step),
            charged_at: step.date,
        };
        sent.budget.charge(
            bytes,
            &rate(&step.options.limits),
            Duration::from_millis(step.date.0),
        );

        Cx::of_account(self, step).persist::<DailyUsage>(&sent);
    }
}
