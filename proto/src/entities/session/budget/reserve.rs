//! The rate limit for work as it applies to deferred stanzas, and a reserve for clients that join
//! many rooms at once.
//!
//! The *budget for work* is the account's token bucket for requests and presence, in points
//! (`budget.rs`). The *reserve* is a second bucket that recovers slowly. It pays only for
//! joins of rooms, queries to rooms, and queries of the archives of others, and only when the
//! budget is too low.
//!
//! If a session ends before [flow control](crate::session::pacing) has admitted all its stanzas,
//! the deferred stanzas with a lasting effect are executed at once, and leave a
//! [debt](crate::session::budget).

use std::time::Duration;

use super::{Budget, CLIENTS_FREE, RECOVERY_DIVISOR, WAIT_MAX, points, time, work_rate};
use crate::base::token_bucket::{Rate, TokenBucket};
use crate::entities::machine::{ClusterTime, Env};
use crate::model::options::Limits;

/// The time in which an empty reserve recovers.
const RESERVE_PERIOD: Duration = Duration::from_secs(30 * 60);

/// The debt of an account, together with the deferred work that the end of its sessions would
/// execute, is at most this time.
const OWED_MAX: Duration = Duration::from_secs(3 * 60);

/// The reserve lets [`CLIENTS_FREE`] clients each discover and join the maximum number of rooms,
/// and query their archives.
fn reserve_rate(limits: &Limits) -> Rate {
    // Each joined room is a receiver of directed presence, so that limit bounds a client's rooms.
    let rooms = (CLIENTS_FREE * limits.directed_presence_max) as u64;
    Rate {
        tokens: rooms * (points::QUERY + points::JOIN + points::ARCHIVE),
        period: RESERVE_PERIOD,
    }
}

impl Budget {
    /// Pays for a stanza from the reserve, if the budget for work is too low.
    /// Returns whether it did.
    pub(in crate::entities::session) fn try_charge_reserve(
        &mut self,
        cost: u64,
        env: &Env<'_>,
    ) -> bool {
        if self.wait_with_margin(cost, env).is_zero() {
            return false;
        }

        let reserve = &mut self.extra.get_or_insert_default().reserve;
        reserve.take(cost, &reserve_rate(&env.options.limits), time(env))
    }

    /// The time until the budget can pay these points. With `is_for_room`, the reserve can pay too.
    pub(in crate::entities::session) fn work_delay(
        &self,
        cost: u64,
        is_for_room: bool,
        env: &Env<'_>,
    ) -> Duration {
        let delay = self.wait_with_margin(cost, env);
        if delay > WAIT_MAX {
            // `Budget::charge` resets a bucket with such a long wait, so the stanza need not wait.
            return Duration::ZERO;
        }
        if !is_for_room {
            return delay;
        }

        let reserve = self
            .extra
            .as_ref()
            .map(|extra| extra.reserve)
            .unwrap_or_default();
        delay.min(reserve.wait_time(cost, &reserve_rate(&env.options.limits), time(env)))
    }

    /// The time until a stanza with this cost is accepted, even after refusals. Once
    /// [`Budget::charge`] has refused a stanza, it refuses all until a margin has recovered.
    fn wait_with_margin(&self, cost: u64, env: &Env<'_>) -> Duration {
        let rate = work_rate(&env.options.limits);
        let points = cost.max(rate.tokens / RECOVERY_DIVISOR);
        self.work.wait_time(points, &rate, time(env))
    }

    /// Whether the debt stays within [`OWED_MAX`] if these points are charged at once. It charges
    /// only a copy of the bucket.
    pub(in crate::entities::session) fn may_owe(&self, points: u64, env: &Env<'_>) -> bool {
        let rate = work_rate(&env.options.limits);
        let mut work = self.work;
        work.charge(points, &rate, time(env));
        work.wait_time(0, &rate, time(env)) <= OWED_MAX
    }

    /// Charges the work of a session that ends. Later sessions pay the debt.
    pub(in crate::entities::session) fn owe(&mut self, points: u64, env: &Env<'_>) {
        self.charge_points(points, env);
        self.extra.get_or_insert_default().repaid_at = self.work.full_at();
    }

    /// The time at which the reserve has recovered and the debt is paid. The session stays in
    /// memory until then, so a new login resets neither.
    pub(in crate::entities::session) fn reserve_timer(&self) -> Option<ClusterTime> {
        let extra = self.extra.as_ref()?;
        let full_at = extra.reserve.full_at().max(extra.repaid_at);
        (!full_at.is_zero())
            .then(|| ClusterTime(u64::try_from(full_at.as_millis()).unwrap_or_default()))
    }

    /// Forgets a reserve that has recovered, and a debt that is paid.
    pub(in crate::entities::session) fn expire_reserve(&mut self, env: &Env<'_>) {
        if self.reserve_timer().is_some_and(|due| due <= env.now) {
            let extra = self.extra.get_or_insert_default();
            extra.reserve = TokenBucket::default();
            extra.repaid_at = Duration::ZERO;
        }
    }
}
