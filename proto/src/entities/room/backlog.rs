//! The pace at which a room takes the [backlog](crate::site) of another site. A room does not know
//! the queues of its occupants, so it uses a fixed rate that clients can read.

use std::time::Duration;

use super::Room;
use crate::base::token_bucket::{Rate, TokenBucket};
use crate::entities::machine::Env;
use crate::model::site::inbox::OVERDUE_AFTER;

/// A room takes 2,000 waiting stanzas at once, and then 200 in a second.
const STANZAS: Rate = Rate {
    tokens: 2_000,
    period: Duration::from_secs(10),
};

#[derive(Clone, Debug, Default)]
struct BacklogBudget(TokenBucket);

impl Room {
    /// Charges one stanza of a backlog, and returns how long the entity delays its confirmation to
    /// the other site. The delay slows that site down.
    pub fn backlog_pause(&mut self, env: &Env<'_>) -> Duration {
        let BacklogBudget(bucket) = self.transient.value();
        let now = Duration::from_millis(env.now.0);

        // `wait_time` only looks. `charge` takes the token even from an empty bucket, so each
        // further stanza waits longer.
        let pause = bucket.wait_time(1, &STANZAS, now);
        // After `OVERDUE_AFTER` the inbox for the other site stops waiting for an entry. A longer
        // pause would have no effect, so the debt does not grow further.
        if pause < OVERDUE_AFTER {
            bucket.charge(1, &STANZAS, now);
        }

        pause.min(OVERDUE_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hooks::Features;
    use crate::machine::{ClusterTime, Machine};

    #[test]
    fn a_long_backlog_is_slowed_down_after_a_burst() {
        let mut room = Room::new("ball@conference.capulet.lit".parse().unwrap());
        let options = &crate::testing::options();
        let features = &Features::new(vec![]);
        let now = ClusterTime(1_000_000);
        let queue = Default::default();
        let env = Env {
            now,
            date: Default::default(),
            random: 1,
            options,
            features,
            queue,
            arrival: None,
        };
        let pauses: Vec<_> = (0..5_000)
            .map(|_| room.backlog_pause(&env).as_millis())
            .collect();
        assert_eq!(
            [pauses[1_999], pauses[2_199], pauses[4_999]],
            [0, 1_000, 2_000]
        );
    }
}
