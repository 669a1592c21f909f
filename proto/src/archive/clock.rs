//! The date by which old data is deleted. A deletion cannot be undone, so this date follows a jump
//! forward only after a day.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::machine::{Clocks, ClusterTime, Timestamp};

/// A smaller jump counts at once.
const JUMP_MIN: Duration = Duration::from_secs(60 * 60);
/// The time in which an operator can correct a jump.
const DELAY: Duration = Duration::from_secs(24 * 60 * 60);

/// One node's date for retention. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct RetentionClock(Arc<Mutex<Readings>>);

#[derive(Debug, Default)]
struct Readings {
    accepted: Option<Clocks>,
    /// Since this time, the wall clock is ahead of the accepted reading.
    jumped_at: Option<ClusterTime>,
}

impl RetentionClock {
    /// The date of `clocks`, without a recent jump forward.
    pub fn date(&self, clocks: Clocks) -> Timestamp {
        let expected = self
            .0
            .lock()
            .accepted
            .map(|accepted| accepted.date_of(clocks.now));
        expected
            .filter(|expected| expected.after(JUMP_MIN) < clocks.date)
            .unwrap_or(clocks.date)
    }

    /// Takes a regular reading of the clocks. The first reading is accepted.
    pub fn observe(&self, clocks: Clocks) {
        let has_jumped = self.date(clocks) != clocks.date;
        let mut readings = self.0.lock();
        if !has_jumped
            || readings
                .jumped_at
                .is_some_and(|at| at.after(DELAY) <= clocks.now)
        {
            *readings = Readings {
                accepted: Some(clocks),
                jumped_at: None,
            };
        } else if readings.jumped_at.is_none() {
            readings.jumped_at = Some(clocks.now);
            tracing::warn!(
                "the wall clock has jumped forward; retention uses the new date after one day"
            );
        }
    }
}
