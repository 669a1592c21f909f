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

use super::{
    CLIENTS_FREE, DEBT_MAX, PRESENCE_BYTES_MAX, RECOVERY_DIVISOR, Session, WAIT_MAX, check_size,
    points, work_rate,
};
use crate::base::token_bucket::{Rate, TokenBucket};
use crate::entities::hooks::AddressKind;
use crate::entities::machine::{ClusterTime, Env, SessionId, Step};
use crate::entities::session::pacing::{is_archive_query, is_join};
use crate::model::options::Limits;
use crate::stanza::{IqType, Kind, Stanza, StanzaError};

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

impl Session {
    /// Whether the reserve can pay for the stanza.
    fn is_for_room(&self, stanza: &Stanza, address_kind: AddressKind) -> bool {
        is_join(stanza)
            || is_archive_query(stanza) && stanza.to.as_ref().is_some_and(|to| !self.is_own(to))
            || stanza.kind == Kind::Iq(IqType::Get) && address_kind == AddressKind::Room
    }

    /// Pays for a stanza from the reserve, if the budget for work is too low.
    /// Returns whether it did.
    pub(super) fn try_charge_reserve(
        &mut self,
        stanza: &Stanza,
        address_kind: AddressKind,
        cost: u64,
        env: &Env<'_>,
    ) -> bool {
        let now = Duration::from_millis(env.now.0);
        let limits = &env.options.limits;

        self.is_for_room(stanza, address_kind)
            && !self
                .transient
                .budget
                .work
                .wait_time(with_margin(cost, limits), &work_rate(limits), now)
                .is_zero()
            && self
                .transient
                .budget
                .extra
                .get_or_insert_default()
                .reserve
                .take(cost, &reserve_rate(limits), now)
    }

    /// The time until the budget or the reserve can pay for a request or a presence.
    ///
    /// Flow control uses this to decide whether, and for how long, it defers the stanza.
    pub(in crate::entities::session) fn work_delay(
        &self,
        sid: SessionId,
        stanza: &Stanza,
        env: &Env<'_>,
    ) -> Duration {
        let now = Duration::from_millis(env.now.0);
        let limits = &env.options.limits;
        let address_kind = self.address_kind(stanza.to.as_ref(), env);
        let budget = &self.transient.budget;

        let cost = self.work_cost(sid, stanza, address_kind);
        let delay = budget
            .work
            .wait_time(with_margin(cost, limits), &work_rate(limits), now);
        let spent = budget
            .extra
            .as_ref()
            .map(|extra| extra.reserve)
            .unwrap_or_default();

        match self.is_for_room(stanza, address_kind) {
            // `Budget::charge` resets a bucket with such a long wait, so the stanza need not wait.
            _ if delay > WAIT_MAX => Duration::ZERO,
            true => delay.min(spent.wait_time(cost, &reserve_rate(limits), now)),
            false => delay,
        }
    }

    /// Whether the rate limit would refuse a request or a presence now.
    pub(in crate::entities::session) fn is_far_over_budget(
        &self,
        sid: SessionId,
        stanza: &Stanza,
        env: &Env<'_>,
    ) -> bool {
        self.work_delay(sid, stanza, env) > DEBT_MAX
    }

    /// The cost of a request or a presence, in points.
    pub(in crate::entities::session) fn cost_of(
        &self,
        sid: SessionId,
        stanza: &Stanza,
        env: &Env<'_>,
    ) -> u64 {
        self.work_cost(sid, stanza, self.address_kind(stanza.to.as_ref(), env))
    }

    /// Whether the debt stays within [`OWED_MAX`] if these points are charged at once. It charges
    /// only a copy of the bucket. An account in `limits.exempt_accounts` always passes.
    pub(in crate::entities::session) fn may_owe(&self, points: u64, env: &Env<'_>) -> bool {
        let now = Duration::from_millis(env.now.0);
        let rate = work_rate(&env.options.limits);
        let mut work = self.transient.budget.work;
        work.charge(points, &rate, now);
        work.wait_time(0, &rate, now) <= OWED_MAX || self.is_exempt(env)
    }

    /// Charges the work of keeping a stanza for later, and slows down a client whose account
    /// is over its budget.
    ///
    /// # Errors
    /// `resource-constraint`: the stanza does not fit into the queue.
    pub(in crate::entities::session) fn charge_deferral(
        &mut self,
        sid: SessionId,
        stanza: &Stanza,
        fits: bool,
        step: &mut Step<'_, Self>,
    ) -> Result<(), StanzaError> {
        if !fits {
            // An endless wait makes `throttle_or_refuse` refuse the stanza and count the refusal.
            return self.throttle_or_refuse(sid, "work_per_minute_max", Duration::MAX, step);
        }

        self.charge_work(1 + stanza.content_bytes() as u64 / 1_024, step);
        match self.transient.budget.work.wait_time(
            0,
            &work_rate(&step.options.limits),
            Duration::from_millis(step.now.0),
        ) {
            Duration::ZERO => Ok(()),
            // With a wait of at most `DEBT_MAX`, the client is only slowed down.
            debt => self.throttle_or_refuse(sid, "work_per_minute_max", debt.min(DEBT_MAX), step),
        }
    }

    /// Charges a deferred stanza of a session that ends. The rate limit does not refuse it, and
    /// later sessions pay the debt.
    ///
    /// # Errors
    /// `policy-violation`: the stanza is not acceptable at any time.
    pub(in crate::entities::session) fn charge_at_close(
        &mut self,
        sid: SessionId,
        stanza: &Stanza,
        address_kind: AddressKind,
        env: &Env<'_>,
    ) -> Result<(), StanzaError> {
        check_size(stanza, PRESENCE_BYTES_MAX)?;
        if self.is_exempt(env) {
            return Ok(());
        }

        let cost = self.work_cost(sid, stanza, address_kind);
        let budget = &mut self.transient.budget;
        budget.work.charge(
            cost,
            &work_rate(&env.options.limits),
            Duration::from_millis(env.now.0),
        );
        budget.extra.get_or_insert_default().repaid_at = budget.work.full_at();

        Ok(())
    }

    /// The time at which the reserve has recovered and the debt is paid. The session stays in
    /// memory until then, so a new login resets neither.
    pub(in crate::entities::session) fn reserve_timer(&self) -> Option<ClusterTime> {
        let extra = self.transient.budget.extra.as_ref()?;
        let full_at = extra.reserve.full_at().max(extra.repaid_at);
        (!full_at.is_zero())
            .then(|| ClusterTime(u64::try_from(full_at.as_millis()).unwrap_or_default()))
    }

    /// Forgets a reserve that has recovered, and a debt that is paid.
    pub(in crate::entities::session) fn expire_reserve(&mut self, env: &Env<'_>) {
        if self.reserve_timer().is_some_and(|due| due <= env.now) {
            let extra = self.transient.budget.extra.get_or_insert_default();
            extra.reserve = TokenBucket::default();
            extra.repaid_at = Duration::ZERO;
        }
    }
}

/// The points that must be available for a cost, so that the stanza is accepted also after
/// refusals. Once `Budget::charge` has refused a stanza, it refuses all until this part of the
/// budget has recovered.
fn with_margin(cost: u64, limits: &Limits) -> u64 {
    cost.max(work_rate(limits).tokens / RECOVERY_DIVISOR)
}
