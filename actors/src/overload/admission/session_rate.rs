//! The rate at which a node starts new sessions. This module is pure: times are arguments.
//!
//! A new session can cost thirty times as much as its handshake: its client loads contacts, joins
//! rooms and reads archives. That work happens later and on all nodes, so the node cannot measure
//! it. The rate follows its effect, the delay of online users. A resumption causes no such work,
//! and does not wait for this rate.
//!
//! The rate grows while sessions wait for it and online users do not
//! [wait](muster_cluster::Load::DELAY_TARGET). Otherwise it shrinks to its initial value. A long
//! delay also divides the rate at once. So very costly sessions get less than the initial rate.
//!
//! The *utilization* is the busy share of the busiest thread, or the used share of the CPU quota.

use std::time::Duration;

use super::{Conditions, Rate};

/// The initial sessions a second, for each core. A core starts about so many sessions with 50
/// contacts and five rooms.
const RATE_INITIAL: f64 = 16.0;
/// The factor by which the rate shrinks in a second while online users wait.
///
/// The delay shows the cost of a session only after several seconds. Larger steps in either
/// direction make the rate oscillate.
const DECREASE: f64 = 0.95;
/// The same while no session waits. The next sessions may cost much more than the last ones did.
const DECREASE_UNUSED: f64 = 0.7;
/// The factor by which the rate grows in a second at a node without idle time.
const INCREASE_MIN: f64 = 1.05;
/// The same at an idle node.
const INCREASE_MAX: f64 = 16.0;
/// The delay that halves the rate at once. The divisor grows with the square of the delay, so a
/// short delay changes little.
const DELAY_HALVING: Duration = Duration::from_millis(500);
/// The largest number by which a long delay divides the rate. So each core starts a session a
/// second in any overload.
const DIVISOR_MAX: f64 = 16.0;

/// The controller.
#[derive(Default)]
pub(super) struct SessionRate {
    /// The sessions a second while online users do not wait.
    per_second: f64,
}

impl SessionRate {
    /// The rate of new sessions. Those of one second can start at once.
    pub(super) fn rate(&self, conditions: Conditions) -> Rate {
        let divisor = 1.0 + conditions.delay.div_duration_f64(DELAY_HALVING).powi(2);
        let per_second = self.per_second / divisor.min(DIVISOR_MAX);
        Rate {
            per_second,
            burst: per_second,
        }
    }

    /// Adjusts the rate for the time that has passed. `is_needed`: sessions have
    /// waited in that time.
    pub(super) fn advance(&mut self, passed: Duration, conditions: Conditions, is_needed: bool) {
        let factor = if !is_needed {
            DECREASE_UNUSED
        } else if conditions.do_users_wait() {
            DECREASE
        } else {
            // This factor would fill the idle time of the node within a second.
            conditions
                .utilization
                .recip()
                .clamp(INCREASE_MIN, INCREASE_MAX)
        };

        // After a pause of the process, the conditions are out of date.
        let seconds = passed.as_secs_f64().min(1.0);
        let initial = RATE_INITIAL * conditions.cores;
        self.per_second = (self.per_second * factor.powf(seconds)).max(initial);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rate after this number of seconds in these conditions.
    fn after(rate: &mut SessionRate, seconds: u32, conditions: Conditions, is_needed: bool) -> f64 {
        for _ in 0..10 * seconds {
            rate.advance(Duration::from_millis(100), conditions, is_needed);
        }
        rate.rate(conditions).per_second.round()
    }

    #[test]
    fn the_rate_grows_faster_with_more_idle_time() {
        for (utilization, expected) in [(0.0, 4_096.0), (0.5, 64.0), (1.0, 18.0)] {
            let conditions = Conditions {
                utilization,
                ..Conditions::idle(1)
            };
            assert_eq!(
                after(
                    &mut SessionRate {
                        per_second: RATE_INITIAL
                    },
                    2,
                    conditions,
                    true
                ),
                expected
            );
        }
    }

    #[test]
    fn an_unused_rate_returns_to_its_initial_value() {
        let mut rate = SessionRate {
            per_second: 1_000.0,
        };
        assert_eq!(
            after(&mut rate, 12, Conditions::idle(4), false),
            4.0 * RATE_INITIAL
        );
    }

    #[test]
    fn a_long_delay_reduces_the_rate_at_once_and_below_its_initial_value() {
        let busy = Conditions {
            delay: 2 * DELAY_HALVING,
            ..Conditions::idle(1)
        };
        let mut rate = SessionRate { per_second: 800.0 };

        assert_eq!(after(&mut rate, 0, busy, true), 160.0);
        assert_eq!(after(&mut rate, 1, busy, true), 152.0);
        assert_eq!(after(&mut rate, 90, busy, true), 3.0);

        let overloaded = Conditions {
            delay: Duration::from_secs(60),
            ..busy
        };
        assert_eq!(after(&mut rate, 60, overloaded, true), 1.0);
    }
}
