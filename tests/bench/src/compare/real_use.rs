//! The figures of the case `real-use`. A figure that a server does not have is NaN.

use super::case::{Metric, metric};
use crate::load::Report;
use crate::load::phase::{CHAT_HIGH, CHAT_LOW, LOGIN, PRESENCE, ROOM_HIGH, ROOM_LOW};

/// The name of the case.
pub(super) const CASE: &str = "real-use";

/// The figures that the picture of this case shows.
pub(super) const PICTURED: [&str; 4] = [
    "CPU ms per login",
    "CPU ms per chat message, low rate",
    "CPU ms per room message, low rate",
    "CPU ms per presence change",
];

pub(super) const METRICS: &[Metric] = &[
    metric("CPU ms per login", cpu_ms::<LOGIN>),
    metric("CPU ms per chat message, low rate", cpu_ms::<CHAT_LOW>),
    metric("CPU ms per chat message, saturated", cpu_ms::<CHAT_HIGH>),
    metric("CPU ms per room message, low rate", cpu_ms::<ROOM_LOW>),
    metric("CPU ms per room message, saturated", cpu_ms::<ROOM_HIGH>),
    metric("CPU ms per presence change", cpu_ms::<PRESENCE>),
    metric("SQL statements per login", statements::<LOGIN>),
    metric(
        "SQL statements per chat message, low rate",
        statements::<CHAT_LOW>,
    ),
    metric(
        "SQL statements per chat message, saturated",
        statements::<CHAT_HIGH>,
    ),
    metric(
        "SQL statements per room message, low rate",
        statements::<ROOM_LOW>,
    ),
    metric(
        "SQL statements per room message, saturated",
        statements::<ROOM_HIGH>,
    ),
    metric("KiB per user after the logins", kib_per_user::<LOGIN>),
    metric("KiB per user after the messages", kib_per_user::<ROOM_HIGH>),
    metric("bytes stored per chat message", stored_bytes::<CHAT_HIGH>),
    metric("bytes stored per room message", stored_bytes::<ROOM_HIGH>),
    metric(
        "chat messages per second, saturated",
        per_second::<CHAT_HIGH>,
    ),
    metric(
        "room messages per second, saturated",
        per_second::<ROOM_HIGH>,
    ),
    metric("stanzas received per login", |report| {
        of(report, LOGIN, |phase| phase.stanzas)
    }),
    metric("p50 ms of a login", p50_ms::<LOGIN>),
    metric("p99 ms of a login", p99_ms::<LOGIN>),
    metric("p50 ms of a chat message, low rate", p50_ms::<CHAT_LOW>),
    metric("p99 ms of a chat message, low rate", p99_ms::<CHAT_LOW>),
    metric("p99 ms of a chat message, saturated", p99_ms::<CHAT_HIGH>),
    metric("p50 ms of a room message, low rate", p50_ms::<ROOM_LOW>),
    metric("p99 ms of a room message, low rate", p99_ms::<ROOM_LOW>),
    metric("p99 ms of a room message, saturated", p99_ms::<ROOM_HIGH>),
];

/// A figure of one phase.
pub(super) fn of(report: &Report, phase: usize, figure: impl Fn(&Report) -> Option<f64>) -> f64 {
    report
        .phases
        .get(phase)
        .and_then(figure)
        .unwrap_or(f64::NAN)
}

fn cpu_ms<const PHASE: usize>(report: &Report) -> f64 {
    of(report, PHASE, |phase| Some(phase.server_cpu_us / 1000.0))
}

pub(super) fn database_ms<const PHASE: usize>(report: &Report) -> f64 {
    of(report, PHASE, |phase| Some(phase.database_cpu_us? / 1000.0))
}

pub(super) fn link_kb<const PHASE: usize>(report: &Report) -> f64 {
    of(report, PHASE, |phase| Some(phase.link_bytes? / 1000.0))
}

fn statements<const PHASE: usize>(report: &Report) -> f64 {
    of(report, PHASE, |phase| phase.statements)
}

fn stored_bytes<const PHASE: usize>(report: &Report) -> f64 {
    of(report, PHASE, |phase| phase.stored_bytes)
}

pub(super) fn per_second<const PHASE: usize>(report: &Report) -> f64 {
    of(report, PHASE, |phase| Some(phase.per_second))
}

pub(super) fn p50_ms<const PHASE: usize>(report: &Report) -> f64 {
    of(report, PHASE, |phase| Some(phase.latency_ms.as_ref()?.p50))
}

fn p99_ms<const PHASE: usize>(report: &Report) -> f64 {
    of(report, PHASE, |phase| Some(phase.latency_ms.as_ref()?.p99))
}

/// The growth of the resident memory since the start of the server, for two clients.
pub(super) fn kib_per_user<const PHASE: usize>(report: &Report) -> f64 {
    let growth =
        |phase: &Report| Some(phase.memory.rss_kib.saturating_sub(report.before?.rss_kib) as f64);
    of(report, PHASE, growth) * 2.0 / report.clients as f64
}
