//! Measures the load of a node: how long work waits, and how much of its processor time is in use.
//!
//! Each thread sets a timer ten times a second. A timer runs after the work that is queued before it, so its lateness is the
//! queueing delay. The lateness includes pauses of the process, such as those of a CPU quota. Messages cause no measurement.

use std::sync::Arc;
use std::time::Duration;

use muster_cluster::simulation;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::cpu_quota;
use super::pacer::read_wait;
use crate::runtime::executor::Executor;
use crate::tasks::{Next, Tasks};

/// The pause between two samples of a thread.
const SAMPLE_EVERY: Duration = Duration::from_millis(100);
/// The time constant of the moving averages, and the interval at which the CPU quota is read.
const WINDOW: Duration = Duration::from_secs(1);

/// The moving averages of one thread.
#[derive(Clone, Copy)]
struct ThreadLoad {
    sampled_at: Instant,
    delay: Duration,
    utilization: f64,
}

impl ThreadLoad {
    fn lateness(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.sampled_at + SAMPLE_EVERY)
    }

    /// The averages after a sample. `busy` is the working time since the last sample. A late thread was not idle, either.
    fn with_sample(self, read_wait: Duration, busy: Duration, now: Instant) -> Self {
        let (passed, lateness) = (now.saturating_duration_since(self.sampled_at), self.lateness(now));
        let kept = 1.0 - passed.div_duration_f64(WINDOW).min(1.0);
        let busy_share = busy.max(lateness).div_duration_f64(passed.max(SAMPLE_EVERY)).min(1.0);
        Self {
            sampled_at: now,
            delay: self.delay.mul_f64(kept) + (lateness + read_wait).mul_f64(1.0 - kept),
            utilization: self.utilization * kept + busy_share * (1.0 - kept),
        }
    }

    /// The averages at this time. They rise while a sample is overdue, so a thread that hangs is noticed.
    fn at(self, now: Instant) -> Self {
        let overdue = self.with_sample(Duration::ZERO, Duration::ZERO, now);
        Self {
            delay: self.delay.max(overdue.delay),
            utilization: self.utilization.max(overdue.utilization),
            ..self
        }
    }
}

#[derive(Default)]
struct Readings {
    threads: Vec<ThreadLoad>,
    /// The used share of the processor time that the process may have.
    quota_used: f64,
    admission_wait: Duration,
    peer_delay: Duration,
}

/// The load of this node. Each reading takes a lock, so it does not belong on the path of a message.
#[derive(Default)]
pub struct LoadMeter(Mutex<Readings>);

impl LoadMeter {
    /// Starts the measurement of these threads and of the process.
    pub(crate) fn start<'a>(self: &Arc<Self>, executors: impl Iterator<Item = &'a Executor>, tasks: &Tasks) {
        for executor in executors {
            let (meter, tasks) = (self.clone(), tasks.clone());
            executor.run(move || meter.sample_thread(&tasks));
        }
        if !simulation::is_active() {
            self.clone().sample_quota(tasks);
        }
    }

    fn sample_thread(self: Arc<Self>, tasks: &Tasks) {
        let index = {
            let threads = &mut self.0.lock().threads;
            threads.push(ThreadLoad { sampled_at: Instant::now(), delay: Duration::ZERO, utilization: 0.0 });
            threads.len() - 1
        };
        let mut busy_before = busy_time();
        tasks.every("load", SAMPLE_EVERY, async move || {
            let (busy, now) = (busy_time(), Instant::now());
            let busy = busy.saturating_sub(std::mem::replace(&mut busy_before, busy));
            let thread = &mut self.0.lock().threads[index];
            *thread = thread.with_sample(read_wait(now), busy, now);
            Ok(Next::Interval)
        });
    }

    /// Under a quota, a thread seems idle until the quota is nearly used up. So the processor time is compared with the quota.
    fn sample_quota(self: Arc<Self>, tasks: &Tasks) {
        let mut before = (cpu_quota::process_time(), Instant::now());
        tasks.every("load", WINDOW, async move || {
            let (used, now) = (cpu_quota::process_time(), Instant::now());
            let (used_before, since) = std::mem::replace(&mut before, (used, now));
            let cores = used.saturating_sub(used_before).div_duration_f64(WINDOW.max(now - since));
            let quota_used = (cores / cpu_quota::cores()).min(1.0);
            self.0.lock().quota_used = quota_used;
            Ok(Next::Interval)
        });
    }

    /// How long the work of online users waits at the slowest thread: in its queue, and for read credit.
    pub fn delay(&self) -> Duration {
        let now = Instant::now();
        self.0.lock().threads.iter().map(|thread| thread.at(now).delay).max().unwrap_or_default()
    }

    /// From 0 to 1: the busy share of the busiest thread, or the used share of the CPU quota if that is higher.
    pub fn utilization(&self) -> f64 {
        let (readings, now) = (self.0.lock(), Instant::now());
        readings.threads.iter().map(|thread| thread.at(now).utilization).fold(readings.quota_used, f64::max)
    }

    /// How long new clients wait for their admission.
    pub fn admission_wait(&self) -> Duration {
        self.0.lock().admission_wait
    }

    /// Sets [`Self::admission_wait`]. The value holds until the next call.
    pub fn set_admission_wait(&self, wait: Duration) {
        self.0.lock().admission_wait = wait;
    }

    /// The longest [`Self::delay`] of this node and of the peers that are up. Gossip brings their values in about a second.
    pub fn cluster_delay(&self) -> Duration {
        self.delay().max(self.0.lock().peer_delay)
    }

    /// Sets the longest delay of the peers that are up.
    pub(crate) fn set_peer_delay(&self, delay: Duration) {
        self.0.lock().peer_delay = delay;
    }
}

/// The time for which this thread has worked. A simulation must not see real time.
fn busy_time() -> Duration {
    match simulation::is_active() {
        true => Duration::ZERO,
        false => Handle::current().metrics().worker_total_busy_duration(0),
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::hooks::Features;
    use muster_proto::options::Limits;
    use tokio::time::{advance, pause, sleep};

    use super::*;
    use crate::overload::pacer::stop_reads;
    use crate::testing;

    #[test]
    fn the_averages_follow_the_samples_of_about_a_second() {
        // The lateness, the wait for a read, the busy time and the number of samples. Then the delay and the utilization.
        for (millis, samples, expected) in [
            ([0, 0, 30], 50, (0, 30)),
            ([400, 0, 0], 20, (400, 80)),
            ([50, 2_000, 150], 80, (2_050, 100)),
            ([100, 0, 0], 1, (20, 10)),
            ([3_000, 0, 3_100], 1, (3_000, 100)),
        ] {
            let [late, read_wait, busy] = millis.map(Duration::from_millis);
            let mut load = ThreadLoad { sampled_at: Instant::now(), delay: Duration::ZERO, utilization: 0.0 };
            for _ in 0..samples {
                load = load.with_sample(read_wait, busy, load.sampled_at + SAMPLE_EVERY + late);
            }
            let found = ((load.delay.as_micros() + 500) / 1_000, (load.utilization * 100.0).round() as u8);
            assert_eq!(found, expected, "{millis:?}");
        }
    }

    #[actix::test]
    async fn the_delay_shows_a_thread_that_hangs_and_sockets_that_wait_for_a_read() {
        let context = testing::context(Features::new(vec![]), Limits::default()).await;
        pause();
        let meter = &context.overload.load;
        meter.clone().sample_thread(&context.tasks);
        sleep(WINDOW).await;
        assert!(meter.delay() < Duration::from_millis(5));

        let thread = meter.0.lock().threads[0];
        let hanging = thread.at(thread.sampled_at + SAMPLE_EVERY + 5 * WINDOW);
        assert_eq!(hanging.delay, 5 * WINDOW, "the thread takes no sample while it hangs");
        advance(5 * WINDOW).await;
        assert!(meter.delay() > 4 * WINDOW && meter.utilization() > 0.9);
        sleep(10 * WINDOW).await;
        assert!(meter.delay() < Duration::from_millis(5));

        stop_reads();
        let _waiting = context.overload.pacer.pace_read().unwrap();
        sleep(10 * WINDOW).await;
        assert!((8 * WINDOW..10 * WINDOW).contains(&meter.delay()));
        meter.set_peer_delay(20 * WINDOW);
        assert_eq!(meter.cluster_delay(), 20 * WINDOW);
    }
}
