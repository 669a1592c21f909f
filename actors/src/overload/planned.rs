//! The pace of work that nobody waits for: retention, imports and backups. It has no fixed rate,
//! and pauses while users wait.

use std::time::Duration;

use muster_cluster::Load;

/// The longest pause, as a multiple of the work before it. So the work keeps a tenth of its
/// speed, and always ends.
const FACTOR_MAX: f64 = 9.0;
/// The longest pause. A step is long if the store is slow, and one measurement must not stop
/// the work for an hour.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The pause after a step of planned work that took `work`. `delay` is the delay of users'
/// work in the cluster.
pub fn pause_after(work: Duration, delay: Duration) -> Duration {
    let factor = (delay.div_duration_f64(Load::DELAY_TARGET) - 1.0).clamp(0.0, FACTOR_MAX);
    work.mul_f64(factor).min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_delay_up_to_a_limit() {
        for (delay, seconds) in [(0, 0), (125, 0), (250, 1), (625, 4), (60_000, 9)] {
            assert_eq!(
                pause_after(Duration::from_secs(1), Duration::from_millis(delay)).as_secs(),
                seconds
            );
        }
    }
}
