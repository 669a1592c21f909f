//! The recorder behind `/metrics`, and the metrics of the process.

use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use metrics::{Unit, describe_counter, describe_gauge, gauge};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use muster_actors::tasks::{Next, Tasks};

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
    describe();
    gauge!("muster_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    gauge!("process_start_time_seconds").set(now.as_secs_f64());
    if let Some(limit) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        gauge!("process_max_fds").set(limit as f64);
    }
}

fn describe() {
    super::accounts::ldap::describe();
    super::listen::describe();
    super::proxy_protocol::describe();
    super::directories::describe();
    super::events::describe();
    super::accounts::cancellations::describe();
    super::certificates::describe();
    super::domains::describe();
    describe_gauge!(
        "muster_ready",
        Unit::Count,
        "1 if this node accepts clients, as /ready reports, else 0."
    );
    describe_gauge!("muster_build_info", Unit::Count, "Always 1; its label is the version of the software.");
    describe_gauge!("process_start_time_seconds", Unit::Seconds, "When the process started, since 1970.");
    describe_counter!("process_cpu_seconds_total", Unit::Seconds, "CPU time used, user and system.");
    describe_gauge!("process_resident_memory_bytes", Unit::Bytes, "Memory in use.");
    describe_gauge!("process_max_fds", Unit::Count, "Limit of open file descriptors.");
    describe_gauge!("process_open_fds", Unit::Count, "Open file descriptors.");
}

/// All metrics, in Prometheus' text format.
pub fn render() -> String {
    let mut text = HANDLE.get().and_then(Option::as_ref).map(PrometheusHandle::render).unwrap_or_default();
    if let Some((cpu, resident, files)) = process() {
        text.push_str(&format!(
            "# HELP process_cpu_seconds_total CPU time used, user and system.\n\
             # TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total {cpu}\n\
             # HELP process_resident_memory_bytes Memory in use.\n\
             # TYPE process_resident_memory_bytes gauge\nprocess_resident_memory_bytes {resident}\n\
             # HELP process_open_fds Open file descriptors.\n\
             # TYPE process_open_fds gauge\nprocess_open_fds {files}\n"
        ));
    }
    text
}

/// Drains histograms every few seconds, or they would grow between scrapes.
pub fn upkeep(tasks: &Tasks) {
    tasks.every("metrics", Duration::from_secs(5), async || {
        HANDLE.get().and_then(Option::as_ref).inspect(|handle| handle.run_upkeep());
        Ok(Next::Interval)
    });
}

/// The CPU time in seconds, the resident memory in bytes, and the number of open files.
#[allow(clippy::cast_precision_loss)] // metrics are floating point
fn process() -> Option<(f64, u64, u64)> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The name in parentheses may hold spaces; fields are counted from its end (proc(5): utime is field 14).
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
    let ticks = number(11)? + number(12)?;
    let pages = number(21)?;
    let cpu = ticks as f64 / rustix::param::clock_ticks_per_second() as f64;
    Some((cpu, pages * rustix::param::page_size() as u64, open_files()?))
}

/// The number of open file descriptors, and their limit. An unknown value is 0.
pub fn descriptors() -> (u64, u64) {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    (open_files().unwrap_or(0), limit.unwrap_or(0))
}

/// Since 6.2, Linux reports the number as the size of the directory. Listing the directory costs 1 KiB of kernel memory per file.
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
    fn the_process_reports_its_memory_and_files() {
        let (_, resident, files) = process().unwrap();
        assert!(resident > 100_000 && files > 2);
    }
}
