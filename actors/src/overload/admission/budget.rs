//! The budget of logins: the part of the processor time that they may use until they have a
//! session. This module is pure.
//!
//! | state of the node | share of logins |
//! |---|---|
//! | normal | three quarters |
//! | online users wait, here or at the busier peers | a third |
//! | admitted logins form a [backlog](super::backlog) | one part in 32 |
//!
//! The node measures what a [turn](crate::overload::admission) costs, and gives as many turns as
//! the share pays for. So no rate is configured. [The delay
//! target](muster_cluster::Load::DELAY_TARGET) says when online users wait.

use std::time::Duration;

use super::{Conditions, Rate};

/// The share while nobody waits.
const SHARE_NORMAL: f64 = 0.75;
/// The share while online users wait.
const SHARE_BUSY: f64 = 1.0 / 3.0;
/// The share during a backlog. It is not zero, so no peer can stop the logins of the others.
const SHARE_BACKLOG: f64 = 1.0 / 32.0;
/// The work that each core accepts at once after a quiet time.
const BURST: Duration = Duration::from_millis(100);
/// The assumed cost of a turn before the first measurements: a handshake with an RSA certificate.
const COST_INITIAL: Duration = Duration::from_millis(2);
/// The lowest assumed cost of a turn. A login also causes work that its socket does not measure.
const COST_MIN: Duration = Duration::from_micros(250);
/// The number of turns over which the costs are averaged.
///
/// The work of a turn is counted up to a second after the turn. With a short average, that lag
/// makes the rate oscillate.
const TURNS_AVERAGED: u32 = 128;

/// The moving averages of the cost of a turn.
///
/// The higher one applies. So strangers get fewer turns if their handshakes are costly, and no more
/// turns if they stay silent.
pub(super) struct Budget {
    of_all_turns: Duration,
    of_logins: Duration,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            of_all_turns: COST_INITIAL,
            of_logins: COST_INITIAL,
        }
    }
}

impl Budget {
    /// The rate of turns.
    pub(super) fn rate(&self, conditions: Conditions, has_backlog: bool) -> Rate {
        let share = if has_backlog {
            SHARE_BACKLOG
        } else if conditions.do_users_wait() {
            SHARE_BUSY
        } else {
            SHARE_NORMAL
        };

        let cost = self.of_all_turns.max(self.of_logins).max(COST_MIN);
        let capacity = conditions.cores / cost.as_secs_f64();
        Rate {
            per_second: share * capacity,
            burst: BURST.as_secs_f64() * capacity,
        }
    }

    /// A connection has got its turn. [`Self::count_work`] adds the cost later.
    pub(super) fn count_turn(&mut self) {
        self.of_all_turns -= self.of_all_turns / TURNS_AVERAGED;
    }

    /// A thread has worked for this time on an admitted connection.
    pub(super) fn count_work(&mut self, work: Duration) {
        self.of_all_turns += work / TURNS_AVERAGED;
    }

    /// A login has succeeded, and each of its turns had this cost.
    pub(super) fn count_login(&mut self, cost: Duration) {
        self.of_logins -= self.of_logins / TURNS_AVERAGED;
        self.of_logins += cost / TURNS_AVERAGED;
    }
}

#[cfg(test)]
mod tests {
    use muster_cluster::Load;

    use super::*;

    const IDLE: Conditions = Conditions::idle(2);

    /// Plays many turns of this cost.
    fn play(budget: &mut Budget, cost_millis: u64, log_in: bool) {
        let cost = Duration::from_millis(cost_millis);
        for _ in 0..20 * TURNS_AVERAGED {
            budget.count_turn();
            budget.count_work(cost);
            if log_in {
                budget.count_login(cost);
            }
        }
    }

    fn turns_per_second(budget: &Budget, conditions: Conditions, has_backlog: bool) -> f64 {
        budget.rate(conditions, has_backlog).per_second.round()
    }

    #[test]
    fn the_share_and_the_measured_cost_determine_the_rate() {
        let busy = Conditions {
            delay: 2 * Load::DELAY_TARGET,
            ..IDLE
        };
        let mut budget = Budget::default();

        play(&mut budget, 4, true);

        assert_eq!(turns_per_second(&budget, IDLE, false), 375.0);
        assert_eq!(turns_per_second(&budget, busy, false), 167.0);
        assert_eq!(turns_per_second(&budget, IDLE, true), 16.0);
    }

    #[test]
    fn strangers_can_raise_the_cost_but_cannot_lower_it() {
        let mut budget = Budget::default();
        play(&mut budget, 5, true);

        play(&mut budget, 10, false);
        assert_eq!(turns_per_second(&budget, IDLE, false), 150.0);

        play(&mut budget, 0, false);
        assert_eq!(turns_per_second(&budget, IDLE, false), 300.0);
    }
}
