//! When clients give up a connection, and when they try again.

use std::time::Duration;

use muster_testbed::client::LossCause;
use rand::RngExt;

/// The behaviour of all clients of a run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Habits {
    /// Clients notice a short fault, and return at once.
    Prompt,
    /// Clients give up after 15 s of silence, and return within 5 s. Idle clients cost the
    /// server almost nothing.
    WebChat,
}

impl Habits {
    /// Whether a client leaves its node. It has waited for a login or an
    /// acknowledgement since `asked_at`.
    pub(super) fn gives_up(self, asked_at: Duration, heard_at: Duration, now: Duration) -> bool {
        match self {
            Self::Prompt => now > asked_at + Duration::from_secs(5),
            Self::WebChat => now > asked_at.max(heard_at) + Duration::from_secs(15),
        }
    }

    /// The interval at which a client without unacknowledged stanzas requests an acknowledgement.
    pub(super) fn idle_interval(self) -> Duration {
        Duration::from_secs(match self {
            Self::Prompt => 3,
            Self::WebChat => 300,
        })
    }

    /// The pause before the next attempt. `cause` belongs to the last failure.
    pub(super) fn pause(
        self,
        failures: usize,
        cause: LossCause,
        rng: &mut impl RngExt,
    ) -> Duration {
        let short = Duration::from_millis(rng.random_range(50..250));
        match self {
            Self::Prompt => short * if failures > 10 { 4 } else { 1 },
            // A load balancer would have skipped a node that does not listen.
            Self::WebChat if failures == 0 || cause == LossCause::ConnectionRefused => short,
            Self::WebChat => Duration::from_secs_f64(
                (failures as f64 / 2.0).min(5.0) * rng.random_range(0.5..1.0),
            ),
        }
    }
}
