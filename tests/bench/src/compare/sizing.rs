//! The figures of the case `sizing`, from which "Sizing" in `docs/performance.md` is computed.

use super::case::{Metric, metric};
use super::real_use::{database_ms, kib_per_user, link_kb, of};
use crate::load::Report;
use crate::load::sizing::{JOURNAL, LOGINS, RESUMPTIONS, STANZAS_PER_HOUR, TALK};

/// The name of the case.
pub(super) const CASE: &str = "sizing";

/// How often the devices of a user connect in the busiest hour.
struct Usage {
    resumptions: f64,
    logins: f64,
}

/// Phones that mostly resume their sessions.
const RESUMING: Usage = Usage {
    resumptions: 6.0,
    logins: 0.2,
};
/// Clients that always log in again.
const LOGGING_IN: Usage = Usage {
    resumptions: 0.0,
    logins: 2.0,
};

pub(super) const METRICS: &[Metric] = &[
    metric(
        "node CPU ms per message or presence change",
        node_ms::<TALK>,
    ),
    metric(
        "node CPU ms per message or presence change with a journal",
        node_ms::<JOURNAL>,
    ),
    metric("node CPU ms per resumption", node_ms::<RESUMPTIONS>),
    metric("node CPU ms per login", node_ms::<LOGINS>),
    metric(
        "database CPU ms per message or presence change",
        database_ms::<TALK>,
    ),
    metric(
        "database CPU ms per message or presence change with a journal",
        database_ms::<JOURNAL>,
    ),
    metric("database CPU ms per resumption", database_ms::<RESUMPTIONS>),
    metric("database CPU ms per login", database_ms::<LOGINS>),
    metric("link kB per message or presence change", link_kb::<TALK>),
    metric("link kB per resumption", link_kb::<RESUMPTIONS>),
    metric("link kB per login", link_kb::<LOGINS>),
    metric("node CPU ms per idle second", |report| {
        report.server_cores * 1000.0
    }),
    metric("KiB per user", kib_per_user::<TALK>),
    metric("users per core of the nodes, if phones resume", |report| {
        RESUMING.users_per_core(report)
    }),
    metric("users per core of the nodes, if clients log in", |report| {
        LOGGING_IN.users_per_core(report)
    }),
];

impl Usage {
    /// The users whose busiest hour takes all the time of one core.
    fn users_per_core(&self, report: &Report) -> f64 {
        let ms = STANZAS_PER_HOUR * node_ms::<TALK>(report)
            + self.resumptions * node_ms::<RESUMPTIONS>(report)
            + self.logins * node_ms::<LOGINS>(report);
        3_600_000.0 / ms
    }
}

fn node_ms<const PHASE: usize>(report: &Report) -> f64 {
    of(report, PHASE, |phase| Some(phase.server_cpu_us / 1000.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hour_of_a_user_adds_its_stanzas_and_connections() {
        let phase = |ms: f64| Report {
            server_cpu_us: ms * 1000.0,
            ..Report::default()
        };
        let report = Report {
            phases: vec![phase(2.0), phase(4.0), phase(30.0)],
            ..Report::default()
        };

        assert_eq!(RESUMING.users_per_core(&report).round(), 40_000.0);
        assert_eq!(LOGGING_IN.users_per_core(&report).round(), 30_000.0);
    }
}
