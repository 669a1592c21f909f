//! Limits repeated log lines to one a minute.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const PERIOD: Duration = Duration::from_secs(60);

/// Counts the lines that were not written.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle {
    reasons: Mutex<HashMap<&'static str, Occurrences>>,
}

/// The occurrences of one reason.
#[derive(Debug, Default)]
struct Occurrences {
    logged_at: Option<Instant>,
    /// Their number since the last line.
    count: u64,
}

impl LogThrottle {
    /// Returns how often the cause occurred since the last line, if a new line is due now.
    pub(crate) fn due(&self, reason: &'static str) -> Option<u64> {
        self.due_at(reason, Instant::now())
    }

    fn due_at(&self, reason: &'static str, now: Instant) -> Option<u64> {
        let mut reasons = self.reasons.lock();
        let seen = reasons.entry(reason).or_default();
        seen.count += 1;
        if seen
            .logged_at
            .is_some_and(|at| now.saturating_duration_since(at) < PERIOD)
        {
            return None;
        }

        seen.logged_at = Some(now);
        Some(std::mem::take(&mut seen.count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousand_causes_make_two_lines_in_a_minute_and_a_bit() {
        let log_throttle = LogThrottle::default();
        let start = Instant::now();
        let lines: Vec<u64> = (0..1000)
            .filter_map(|n| log_throttle.due_at("tls", start + Duration::from_millis(61 * n)))
            .collect();
        assert_eq!(lines, [1, 984]);
        assert_eq!(log_throttle.due_at("frame", start), Some(1));
    }
}
