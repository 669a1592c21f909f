//! The results of a run: time, memory and messages, as figures and as text.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{bail, ensure};
use muster_testbed::measure::{Percentiles, Processes, SequenceErrors};
use serde::Serialize;

use super::fleet::FleetResults;
use super::limits::{SessionDistribution, free_kib, meminfo};
use crate::load::Status;

/// Memory by process, in KiB.
#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct ProcessMemory {
    nodes: u64,
    generators: u64,
    /// Sockets, files and polls. Those of open connections are in `SReclaimable`, too.
    kernel: u64,
    free: u64,
}

impl ProcessMemory {
    pub(super) fn now(servers: &Processes, generators: &Processes) -> Self {
        let kib = |name| meminfo(name) as u64;
        Self {
            nodes: servers.memory().pss_kib,
            generators: generators.memory().pss_kib,
            kernel: kib("Slab") + kib("KernelStack") + kib("PageTables") + kib("Percpu"),
            free: free_kib() as u64,
        }
    }
}

/// Messages of a period, with their latency and cost.
#[derive(Default, Serialize)]
pub(super) struct PeriodReport {
    seconds: f64,
    delivered: u64,
    per_second: f64,
    server_cpu_us: f64,
    generator_cpu_us: f64,
    server_cores: f64,
}

impl PeriodReport {
    pub(super) fn between(
        took: Duration,
        delivered: u64,
        servers: Duration,
        generators: Duration,
    ) -> Self {
        let seconds = took.as_secs_f64().max(1e-9);
        let units = delivered.max(1) as f64;
        Self {
            seconds,
            delivered,
            per_second: delivered as f64 / seconds,
            server_cpu_us: servers.as_secs_f64() * 1e6 / units,
            generator_cpu_us: generators.as_secs_f64() * 1e6 / units,
            server_cores: servers.as_secs_f64() / seconds,
        }
    }
}

/// The text names this number of the busiest threads. The JSON has all.
const THREADS_SHOWN: usize = 10;

/// The result of [`Processes::threads`].
type ThreadTimes = BTreeMap<(u32, u32, String), Duration>;

/// The CPU time of one thread in a period.
#[derive(Serialize)]
pub(super) struct ThreadReport {
    process: u32,
    name: String,
    seconds: f64,
    /// Its share of the time of its process.
    percent: f64,
}

impl ThreadReport {
    /// The threads that exist at the end of a period, with the highest share first.
    pub(super) fn between(before: &ThreadTimes, after: ThreadTimes) -> Vec<Self> {
        let mut threads = Vec::new();
        let mut totals = BTreeMap::<u32, f64>::new();
        for (key, time) in after {
            let seconds = time
                .saturating_sub(before.get(&key).copied().unwrap_or_default())
                .as_secs_f64();
            *totals.entry(key.0).or_default() += seconds;
            threads.push(Self {
                process: key.0,
                name: key.2.replace('|', " "),
                seconds,
                percent: 0.0,
            });
        }
        for thread in &mut threads {
            thread.percent = 100.0 * (thread.seconds / totals[&thread.process].max(1e-9));
        }
        threads.sort_by(|one, other| other.percent.total_cmp(&one.percent));
        threads
    }
}

/// All results of a run.
#[derive(Serialize)]
pub(super) struct Outcome {
    sessions: usize,
    nodes: usize,
    generators: usize,
    pub(super) rate: f64,
    /// The highest rate without a fault, if it was measured.
    pub(super) capacity: Option<f64>,
    pub(super) sleepers: usize,
    pub(super) sleepers_fault: Option<String>,
    pub(super) threads: Vec<ThreadReport>,
    pub(super) came: usize,
    pub(super) log_in_seconds: f64,
    pub(super) log_in_cpu_seconds: f64,
    pub(super) empty: ProcessMemory,
    pub(super) held: ProcessMemory,
    pub(super) talk: PeriodReport,
    pub(super) after: PeriodReport,
    pub(super) back_seconds: f64,
    pub(super) recovered_seconds: f64,
    end: Status,
    faults: SequenceErrors,
    latency_ms: Percentiles,
    resume_ms: Percentiles,
    silent_generators: usize,
}

impl Outcome {
    pub(super) fn new(sessions: usize, division: SessionDistribution, rate: f64) -> Self {
        Self {
            sessions,
            nodes: division.nodes,
            generators: division.generators,
            rate,
            capacity: None,
            sleepers: 0,
            sleepers_fault: None,
            threads: Vec::new(),
            came: 0,
            log_in_seconds: 0.0,
            log_in_cpu_seconds: 0.0,
            empty: ProcessMemory::default(),
            held: ProcessMemory::default(),
            talk: PeriodReport::default(),
            after: PeriodReport::default(),
            back_seconds: 0.0,
            recovered_seconds: 0.0,
            end: Status::default(),
            faults: SequenceErrors::default(),
            latency_ms: Percentiles::default(),
            resume_ms: Percentiles::default(),
            silent_generators: 0,
        }
    }

    pub(super) fn finish(&mut self, end: Status, found: FleetResults) {
        self.end = end;
        self.faults = found.faults;
        self.latency_ms = found.latency.percentiles();
        self.resume_ms = found.resume_latency.percentiles();
        self.silent_generators = found.silent;
    }

    /// Fails if a session or a message was lost, or a thread has more than this
    /// percentage of its process.
    pub(super) fn check(&self, thread_percent_max: f64) -> anyhow::Result<()> {
        let Status {
            ended,
            gone,
            failed,
            connected,
            delivered,
            ..
        } = self.end;
        ensure!(
            self.silent_generators == 0,
            "{} generators sent no results",
            self.silent_generators
        );
        ensure!(
            ended + gone + failed == 0 && connected == self.sessions,
            "clients failed: {:?}",
            self.end
        );
        ensure!(
            delivered > 0 && self.faults == SequenceErrors::default(),
            "{delivered} deliveries: {:?}",
            self.faults
        );
        if let Some(fault) = &self.sleepers_fault {
            bail!("sleeping phones: {fault}");
        }
        if let Some(ThreadReport { name, percent, .. }) = self.threads.first() {
            ensure!(
                *percent <= thread_percent_max,
                "the thread {name} has {percent:.1} % of its process"
            );
        }
        Ok(())
    }

    /// The results as Markdown.
    pub(super) fn text(&self) -> String {
        let mut text = self.summary()
            + &self.recovery()
            + "\n| process | thread | CPU s | % of the process |\n|---|---|---:|---:|\n";
        for ThreadReport {
            process,
            name,
            seconds,
            percent,
        } in self.threads.iter().take(THREADS_SHOWN)
        {
            let _ = writeln!(text, "| {process} | {name} | {seconds:.2} | {percent:.1} |");
        }
        text
    }

    fn recovery(&self) -> String {
        let Self {
            capacity: Some(capacity),
            rate,
            recovered_seconds,
            ..
        } = self
        else {
            return String::new();
        };
        format!(
            "\n{capacity:.0} messages a second were carried without a fault; at {rate:.0} a second, the backlog was gone \
             {recovered_seconds:.0} s after the end of the node\n"
        )
    }

    fn summary(&self) -> String {
        let mut text = String::new();
        if self.held.nodes == 0 {
            text += "The server's CPU time and memory were not measured, and appear as 0. They need --pids.\n\n";
        }
        let each =
            |after: u64, before: u64| (after as f64 - before as f64) / self.came.max(1) as f64;
        let _ = writeln!(
            text,
            "{} sessions of {} beside {} sleeping accounts on {} nodes ({} generators), logged in within {:.0} s ({:.0} a second, {:.2} ms of \
             CPU each)\n",
            self.came,
            self.sessions,
            self.sleepers,
            self.nodes,
            self.generators,
            self.log_in_seconds,
            self.came as f64 / self.log_in_seconds.max(1e-9),
            self.log_in_cpu_seconds * 1e3 / self.came.max(1) as f64,
        );
        let _ = writeln!(
            text,
            "| memory | without sessions, MiB | with them, MiB | KiB per session |\n|---|---:|---:|---:|"
        );
        let rows = [
            (
                "nodes, including sleeping accounts",
                self.held.nodes,
                self.empty.nodes,
            ),
            (
                "kernel (both ends of each connection)",
                self.held.kernel,
                self.empty.kernel,
            ),
            ("generators", self.held.generators, self.empty.generators),
            (
                "all, by what is no longer free",
                self.empty.free,
                self.held.free,
            ),
        ];
        for (name, after, before) in rows {
            let mib = after as f64 / 1024.0;
            let first = before as f64 / 1024.0;
            let kib = each(after, before);
            let _ = if name.starts_with("all") {
                writeln!(text, "| {name} | | | {kib:.1} |")
            } else {
                writeln!(text, "| {name} | {first:.0} | {mib:.0} | {kib:.1} |")
            };
        }
        let periods = [
            ("steady load", &self.talk),
            ("after one node ended and one joined", &self.after),
        ];
        for (name, account) in periods
            .into_iter()
            .filter(|(_, period)| period.seconds > 0.0)
        {
            let _ = writeln!(
                text,
                "\n{name}: {:.0} messages delivered a second for {:.0} s, {:.1} µs of the nodes' CPU each ({:.2} cores), {:.1} µs \
                 of the generators'",
                account.per_second,
                account.seconds,
                account.server_cpu_us,
                account.server_cores,
                account.generator_cpu_us,
            );
        }
        let Status {
            broken,
            resumed,
            ended,
            gone,
            refused,
            sent,
            delivered,
            ..
        } = self.end;
        let _ = writeln!(
            text,
            "\n{broken} connections broke, {resumed} sessions resumed, {ended} ended, {gone} clients gave up, all \
             back after {:.1} s; from break to resumed p50 {:.0} ms, p99 {:.0} ms, at most {:.0} ms; {refused} attempts refused",
            self.back_seconds, self.resume_ms.p50, self.resume_ms.p99, self.resume_ms.max,
        );
        let SequenceErrors {
            lost,
            doubled,
            reordered,
        } = self.faults;
        let _ = writeln!(
            text,
            "{sent} messages sent, {delivered} delivered: {lost} lost, {doubled} doubled, {reordered} reordered; latency p50 {:.1} \
             ms, p99 {:.1} ms, p99.9 {:.1} ms",
            self.latency_ms.p50, self.latency_ms.p99, self.latency_ms.p999,
        );
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_fails_with_a_lost_message_a_lost_session_or_a_busy_thread() {
        let times = |seconds: [u64; 2]| -> ThreadTimes {
            (0..2)
                .map(|id| (1, id, String::new()))
                .zip(seconds.map(Duration::from_secs))
                .collect()
        };
        let mut outcome = Outcome::new(
            2,
            SessionDistribution {
                nodes: 3,
                generators: 1,
            },
            1.0,
        );
        outcome.end = Status {
            connected: 2,
            delivered: 1,
            ..Status::default()
        };
        outcome.threads = ThreadReport::between(&times([50, 0]), times([51, 3]));
        assert!(outcome.check(75.0).is_ok() && outcome.check(74.0).is_err());
        for (lost, ended) in [(1, 0), (0, 1)] {
            (outcome.faults.lost, outcome.end.ended) = (lost, ended);
            assert!(outcome.check(100.0).is_err());
        }
    }
}
