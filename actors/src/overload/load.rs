//! Measures the load of a node: how long work waits, and how much of its processor time is in use.
//!
//! Each thread sets a timer ten times a second. A timer runs after the work that is queued before
//! it, so its lateness is the queueing delay. The lateness includes pauses of the process, such as
//! those of a CPU quota. Messages cause no measurement.
//!
//! The admission queue derives its rates from these values, and the node reports them to
//! its peers. The *read wait* is the time for which an overloaded thread makes its sockets
//! wait before they read.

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
/// Below this utilization, a thread has too little work to show how much processor time it can get.
const UTILIZATION_MIN: f64 = 0.05;
/// The part of its cores on which a node always counts. After a pause, its threads
/// have measured none.
const CORES_PART_MIN: f64 = 0.1;

/// The working time of a thread.
#[derive(Clone, Copy, Default)]
struct WorkTime {
    /// The time in which the thread had work.
    busy: Duration,
    /// The time in which it had a processor.
    running: Duration,
}

impl WorkTime {
    /// The totals of this thread. A simulation must not see real time.
    fn total() -> Self {
        let busy = match simulation::cpu_usage() {
            Some(usage) => usage.busy,
            None => Handle::current().metrics().worker_total_busy_duration(0),
        };
        Self {
            busy,
            running: cpu_quota::thread_time(),
        }
    }

    fn since(self, before: Self) -> Self {
        Self {
            busy: self.busy.saturating_sub(before.busy),
            running: self.running.saturating_sub(before.running),
        }
    }
}

/// The moving averages of one thread.
#[derive(Clone, Copy)]
struct ThreadLoad {
    sampled_at: Instant,
    delay: Duration,
    utilization: f64,
    /// The used share of a core.
    cores: f64,
}

impl ThreadLoad {
    fn idle() -> Self {
        Self {
            sampled_at: Instant::now(),
            delay: Duration::ZERO,
            utilization: 0.0,
            cores: 0.0,
        }
    }

    /// The averages after a sample. `work` is that since the last sample. A late thread
    /// was not idle, either.
    fn with_sample(self, read_wait: Duration, work: WorkTime, now: Instant) -> Self {
        let passed = now.saturating_duration_since(self.sampled_at);
        let lateness = passed.saturating_sub(SAMPLE_EVERY);
        // The weight of a sample is the part of the window that it covers.
        let weight = passed.div_duration_f64(WINDOW).min(1.0);
        let average = |before: f64, time: Duration| {
            before * (1.0 - weight)
                + time.div_duration_f64(passed.max(SAMPLE_EVERY)).min(1.0) * weight
        };
        let delay = lateness + read_wait;

        Self {
            sampled_at: now,
            // The limit lets the average forget a long pause as soon as a short one.
            delay: self.delay.min(delay + WINDOW).mul_f64(1.0 - weight) + delay.mul_f64(weight),
            utilization: average(self.utilization, work.busy.max(lateness)),
            cores: average(self.cores, work.running),
        }
    }

    /// The averages at this time. They rise while a sample is overdue, so a thread
    /// that hangs is noticed.
    fn at(self, now: Instant) -> Self {
        let overdue = self.with_sample(Duration::ZERO, WorkTime::default(), now);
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
    /// The cores that the process may use. Zero until the first reading.
    quota: f64,
    /// The used share of that processor time.
    quota_used: f64,
    admission_wait: Duration,
    peer_delay: Duration,
}

/// The load of this node. Each reading takes a lock, so it does not belong on the
/// path of a message.
#[derive(Default)]
pub struct LoadMeter(Mutex<Readings>);

impl LoadMeter {
    /// Starts the measurement of these threads and of the process.
    pub(crate) fn start<'a>(
        self: &Arc<Self>,
        executors: impl Iterator<Item = &'a Executor>,
        tasks: &Tasks,
    ) {
        for executor in executors {
            let meter = self.clone();
            let tasks = tasks.clone();
            executor.run(move || meter.sample_thread(&tasks));
        }
        self.clone().sample_quota(tasks);
    }

    /// Starts the task that samples the calling thread.
    fn sample_thread(self: Arc<Self>, tasks: &Tasks) {
        let index = {
            let threads = &mut self.0.lock().threads;
            threads.push(ThreadLoad::idle());
            threads.len() - 1
        };

        let mut before = WorkTime::total();
        tasks.every("load", SAMPLE_EVERY, async move || {
            let total = WorkTime::total();
            let now = Instant::now();
            let work = total.since(std::mem::replace(&mut before, total));

            let thread = &mut self.0.lock().threads[index];
            *thread = thread.with_sample(read_wait(now), work, now);
            Ok(Next::Interval)
        });
    }

    /// Starts the task that compares the processor time of the process with its CPU quota. Under
    /// a quota, a thread seems idle until the quota is nearly used up, so the samples of the
    /// threads are not enough.
    fn sample_quota(self: Arc<Self>, tasks: &Tasks) {
        let mut before = (cpu_quota::process_time(), Instant::now());
        tasks.every("load", WINDOW, async move || {
            let used = cpu_quota::process_time();
            let now = Instant::now();
            let (used_before, since) = std::mem::replace(&mut before, (used, now));
            let cores = used
                .saturating_sub(used_before)
                .div_duration_f64(WINDOW.max(now - since));
            let quota = cpu_quota::cores();

            let mut readings = self.0.lock();
            readings.quota = quota;
            readings.quota_used = (cores / quota).min(1.0);
            Ok(Next::Interval)
        });
    }

    /// How long the work of online users waits at the slowest thread: in its queue,
    /// and for read credit.
    pub fn delay(&self) -> Duration {
        let now = Instant::now();
        self.0
            .lock()
            .threads
            .iter()
            .map(|thread| thread.at(now).delay)
            .max()
            .unwrap_or_default()
    }

    /// From 0 to 1: the busy share of the busiest thread, or the used share of the CPU quota
    /// if that is higher.
    pub fn utilization(&self) -> f64 {
        let readings = self.0.lock();
        let now = Instant::now();
        readings
            .threads
            .iter()
            .map(|thread| thread.at(now).utilization)
            .fold(readings.quota_used, f64::max)
    }

    /// From 0 to 1: the part of their busy time in which the threads run. In the rest, they wait
    /// for a core or for the quota. It approaches 0 while they have too little work to show that.
    ///
    /// This is the mean of all threads, because a login can run on any of them.
    /// [`Self::thread_cores`] judges a node by its slowest thread.
    pub(crate) fn running_part(&self) -> f64 {
        let readings = self.0.lock();
        let running: f64 = readings.threads.iter().map(|thread| thread.cores).sum();
        let busy: f64 = readings
            .threads
            .iter()
            .map(|thread| thread.utilization)
            .sum();

        (running / busy.max(UTILIZATION_MIN)).min(1.0)
    }

    /// From 0 to 1: the share of a core that the slowest thread gets while it has work. More work
    /// does not reduce it.
    pub(crate) fn thread_cores(&self) -> f64 {
        let readings = self.0.lock();
        let busy = readings
            .threads
            .iter()
            .filter(|thread| thread.utilization >= UTILIZATION_MIN);
        busy.map(|thread| thread.cores / thread.utilization)
            .fold(readings.quota.min(1.0), f64::min)
    }

    /// The cores that this number of busy threads would get, within the CPU quota and
    /// beside other processes.
    pub(crate) fn cores(&self, threads: usize) -> f64 {
        let Readings {
            quota, quota_used, ..
        } = *self.0.lock();
        // The quota has not been read yet.
        if quota == 0.0 {
            return threads as f64;
        }

        // Under a quota, the threads also wait for each other. The whole process then gets more
        // than each of them shows.
        let measured = (self.thread_cores() * threads as f64).max(quota_used * quota);
        let available = quota.min(threads as f64);
        measured.clamp(available * CORES_PART_MIN, available)
    }

    /// How long new clients wait for their admission.
    pub fn admission_wait(&self) -> Duration {
        self.0.lock().admission_wait
    }

    /// Sets [`Self::admission_wait`]. The value holds until the next call.
    pub fn set_admission_wait(&self, wait: Duration) {
        self.0.lock().admission_wait = wait;
    }

    /// The [`Self::delay`] of this node, or that of its busier peers if it is longer. Gossip brings
    /// their values in about a second.
    pub fn cluster_delay(&self) -> Duration {
        self.delay().max(self.0.lock().peer_delay)
    }

    /// Sets the delay of the busier peers, which is the upper quartile among the other members that
    /// are up.
    pub(crate) fn set_peer_delay(&self, delay: Duration) {
        self.0.lock().peer_delay = delay;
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
        // The lateness, the wait for a read, the busy time and the number of samples. Then the
        // delay and the utilization.
        for (millis, samples, expected) in [
            ([0, 0, 30], 50, (0, 30)),
            ([400, 0, 0], 20, (400, 80)),
            ([50, 2_000, 150], 80, (2_050, 100)),
            ([100, 0, 0], 1, (20, 10)),
            ([2_900, 0, 3_000], 1, (2_900, 100)),
        ] {
            let [late, read_wait, busy] = millis.map(Duration::from_millis);
            let mut load = ThreadLoad::idle();
            let work = WorkTime {
                busy,
                running: busy / 4,
            };
            for _ in 0..samples {
                load = load.with_sample(read_wait, work, load.sampled_at + SAMPLE_EVERY + late);
            }
            let found = (
                (load.delay.as_micros() + 500) / 1_000,
                (load.utilization * 100.0).round() as u8,
            );
            assert_eq!(found, expected, "{millis:?}");
            let meter = LoadMeter(Mutex::new(Readings {
                threads: vec![load],
                quota: 2.0,
                ..Readings::default()
            }));
            assert_eq!(
                (meter.thread_cores() * 100.0).round(),
                if busy.is_zero() { 0.0 } else { 25.0 }
            );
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
        assert_eq!(
            hanging.delay,
            5 * WINDOW,
            "the thread takes no sample while it hangs"
        );
        advance(5 * WINDOW).await;
        assert!(meter.delay() > 4 * WINDOW && meter.utilization() > 0.9);
        sleep(2 * WINDOW).await;
        assert!(meter.delay() < Duration::from_millis(200));

        stop_reads();
        let _waiting = context.overload.pacer.pace_read().unwrap();
        sleep(10 * WINDOW).await;
        assert!((8 * WINDOW..10 * WINDOW).contains(&meter.delay()));
        meter.set_peer_delay(20 * WINDOW);
        assert_eq!(meter.cluster_delay(), 20 * WINDOW);
    }
}
