//! The clock that measures leases. It never jumps, and it continues while the machine is suspended;
//! the standard library's clock does not promise that. All processes of a machine share its zero.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::simulation;

#[cfg(any(target_os = "linux", target_os = "android"))]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The time now.
pub fn now() -> Duration {
    if let Some(now) = simulation::now() {
        return now;
    }

    let time = clock_gettime(CLOCK);
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    Duration::new(seconds, u32::try_from(time.tv_nsec).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_moves_forward() {
        let first = now();
        assert!(first > Duration::ZERO && now() >= first);
    }
}
