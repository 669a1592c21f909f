//! The recorder behind `/metrics`, and the metrics of the process.

use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use muster_actors::tasks::{Next, Tasks};
use muster_proto::store::catalogue;

/// The upper bounds of the buckets of every histogram of seconds.
const BUCKETS_SECONDS: [f64; 9] = [0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0];

static HANDLE: OnceLock<Option<PrometheusHandle>> = OnceLock::new();

/// Starts recording; one recorder serves the whole process.
#[allow(clippy::cast_precision_loss)] // metrics are floating point
pub fn start() {
    HANDLE.get_or_init(|| {
        PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), &BUCKETS_SECONDS)
            .and_then(PrometheusBuilder::install_recorder)
            .map_err(|error| tracing::warn!(%error, "metrics could not be started"))
            .ok()
    });
    muster_metrics::register();
    muster_build_info(env!("CARGO_PKG_VERSION")).set(1.0);
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    process_start_time_seconds().set(now.as_secs_f64());
    if let Some(limit) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        process_max_fds().set(limit as f64);
    }
}

muster_metrics::declare! {
    Gauge muster_build_info(version): "Always 1; its label is the version of the software.";
    Gauge process_start_time_seconds(): "When the process started, since 1970.";
    Gauge process_max_fds(): "Limit of open file descriptors.";
    Counter muster_store_damaged_values_total(table):
        "Reads of stored values that could not be decoded, by table (see docs/operations.md).";
    Gauge process_resident_memory_bytes(): "Memory in use.";
    Gauge process_open_fds(): "Open file descriptors.";
    #[allow(dead_code)] // `render` writes the value
    Counter process_cpu_seconds_total(): "CPU time used, user and system.";
}

/// All metrics, in Prometheus' text format.
#[allow(clippy::cast_precision_loss)] // metrics are floating point
pub fn render() -> String {
    for table in catalogue::all() {
        muster_store_damaged_values_total(table.name)
            .absolute(table.damaged_reads.load(Ordering::Relaxed));
    }
    let (cpu, resident, files) = process().unwrap_or_default();
    process_resident_memory_bytes().set(resident as f64);
    process_open_fds().set(files as f64);
    let text = HANDLE
        .get()
        .and_then(Option::as_ref)
        .map(PrometheusHandle::render)
        .unwrap_or_default();
    // The counters of the recorder are integers, but this one needs fractions.
    let line = |seconds: f64| format!("\nprocess_cpu_seconds_total {seconds}\n");
    text.replacen(&line(0.0), &line(cpu), 1)
}

/// Drains histograms every few seconds, or they would grow between scrapes.
pub fn upkeep(tasks: &Tasks) {
    tasks.every("metrics", Duration::from_secs(5), async || {
        HANDLE
            .get()
            .and_then(Option::as_ref)
            .inspect(|handle| handle.run_upkeep());
        Ok(Next::Interval)
    });
}

/// The CPU time in seconds, the resident memory in bytes, and the number of open files.
#[allow(clippy::cast_precision_loss)] // metrics are floating point
fn process() -> Option<(f64, u64, u64)> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The name in parentheses may hold spaces; fields are counted from its end (proc(5):
    // utime is field 14).
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
    let ticks = number(11)? + number(12)?;
    let pages = number(21)?;
    let cpu = ticks as f64 / rustix::param::clock_ticks_per_second() as f64;
    Some((
        cpu,
        pages * rustix::param::page_size() as u64,
        open_files()?,
    ))
}

/// The number of open file descriptors, and their limit. An unknown value is 0.
pub fn descriptors() -> (u64, u64) {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    (open_files().unwrap_or(0), limit.unwrap_or(0))
}

/// Since 6.2, Linux reports the number as the size of the directory. Listing the directory costs 1
/// KiB of kernel memory per file.
fn open_files() -> Option<u64> {
    let directory = std::path::Path::new("/proc/self/fd");
    match directory.metadata().ok()?.len() {
        0 => Some(directory.read_dir().ok()?.count() as u64),
        files => Some(files),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_listed_series_damaged_values_and_the_time_of_the_cpu() {
        let value = |series: &str| -> Option<f64> {
            render()
                .lines()
                .find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
        };
        start();
        assert!(
            value(r#"muster_over_budget_total{limit="resume_queue_max",action="refused"}"#)
                .is_some()
        );
        assert_eq!(value("muster_site_standby_lag_seconds"), None);
        let damaged = || value(r#"muster_store_damaged_values_total{table="roster"}"#).unwrap();
        let before = damaged();
        catalogue::find("roster")
            .unwrap()
            .report_damage("a@b", "c@d");
        assert!(damaged() > before);
        // The kernel counts this time in ticks.
        while process().unwrap().0 == 0.0 {}
        assert!(value("process_cpu_seconds_total").unwrap() > 0.0);
    }

    #[test]
    fn the_process_reports_its_memory_and_files() {
        let (_, resident, files) = process().unwrap();
        assert!(resident > 100_000 && files > 2);
    }
}
