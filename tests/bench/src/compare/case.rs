//! The cases of the comparison: each load with its size, its servers, and its important figures.

use muster_testbed::client::Security;

use super::server::Kind;
use super::{capacity, real_use, sizing};
use crate::load::Report;

/// A row of the comparison.
pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) work: Workload,
    pub(super) security: Security,
    pub(super) managed: bool,
    pub(super) metrics: &'static [Metric],
    servers: ServerSet,
    /// The maximum number of runs.
    pub(super) runs_max: usize,
}

/// The servers that run a case.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ServerSet {
    /// All servers, and the baseline relay if it supports the case.
    All,
    /// Clusters of all sizes on PostgreSQL.
    Clusters,
    /// Muster, with one node and with three.
    Muster,
    /// Muster with three nodes.
    Three,
    /// Servers with message archives.
    Archives,
    /// Two domains of Muster.
    Domains,
    /// Servers with all features for real use, and at most three nodes.
    RealUse,
    /// Muster with one node on SQLite, and with three on PostgreSQL.
    Sizing,
}

#[derive(Clone, Copy)]
pub(super) enum Workload {
    /// Users with two devices, contacts and rooms. The option `--users` sets their number.
    RealUse,
    /// Such users at the rates of their busiest hour. The server has all cores.
    Sizing,
    /// Such users, with the same number and the same CPU quota for each node.
    Capacity,
    Chat {
        clients: usize,
    },
    /// Through a component.
    Relay {
        clients: usize,
    },
    Rate {
        clients: usize,
        rate: f64,
    },
    Room {
        rooms: usize,
        occupants: usize,
    },
    Presence {
        groups: usize,
        members: usize,
    },
    Login {
        clients: usize,
    },
    Offline {
        pairs: usize,
        each: u64,
    },
    Failover {
        clients: usize,
        rate: f64,
    },
    /// Chat that is archived.
    Archived {
        clients: usize,
    },
    /// The newest 50 messages of one conversation.
    Conversation {
        clients: usize,
    },
    /// The newest 2,000 messages in pages of 100.
    CatchUp {
        clients: usize,
    },
    /// Idle sessions. The option `--idle` sets their number.
    Idle,
}

/// A figure of a report.
pub(super) struct Metric {
    pub(super) name: &'static str,
    pub(super) value: fn(&Report) -> f64,
}

pub(super) const fn metric(name: &'static str, value: fn(&Report) -> f64) -> Metric {
    Metric { name, value }
}

const MESSAGE: &[Metric] = &[metric("CPU µs per message", |report| report.server_cpu_us)];
const DELIVERY: &[Metric] = &[metric("CPU µs per delivery", |report| {
    report.server_cpu_us
})];
const LOGIN: &[Metric] = &[
    metric("CPU ms per login", |report| report.server_cpu_us / 1000.0),
    metric("logins per second", |report| report.per_second),
];
const TICKETS: &[Metric] = &[
    metric("CPU ms per login", |report| report.server_cpu_us / 1000.0),
    metric("logins per second", |report| report.per_second),
    metric("% TLS resumed", |report| {
        report.tls_resumed.unwrap_or_default() * 100.0
    }),
];
const LATENCY: &[Metric] = &[
    metric("p50 ms", |report| {
        report
            .latency_ms
            .as_ref()
            .map_or(0.0, |latency| latency.p50)
    }),
    metric("p95 ms", |report| {
        report
            .latency_ms
            .as_ref()
            .map_or(0.0, |latency| latency.p95)
    }),
    metric("p99 ms", |report| {
        report
            .latency_ms
            .as_ref()
            .map_or(0.0, |latency| latency.p99)
    }),
    metric("p99.9 ms", |report| {
        report
            .latency_ms
            .as_ref()
            .map_or(0.0, |latency| latency.p999)
    }),
];
const OFFLINE: &[Metric] = &[
    metric("CPU µs per message stored", |report| report.server_cpu_us),
    metric("CPU µs per message fetched", |report| {
        report.fetch_cpu_us.unwrap_or_default()
    }),
];
const FAILOVER: &[Metric] = &[
    metric("ms to resume, p50", |report| {
        report.resume_ms.as_ref().map_or(0.0, |resume| resume.p50)
    }),
    metric("ms to resume, p99", |report| {
        report.resume_ms.as_ref().map_or(0.0, |resume| resume.p99)
    }),
    metric("connections broken", |report| {
        report.broken.unwrap_or_default() as f64
    }),
    metric("sessions resumed", |report| {
        report.resumed.unwrap_or_default() as f64
    }),
    metric("messages lost", |report| {
        report.faults.unwrap_or_default().lost as f64
    }),
    metric("messages doubled", |report| {
        report.faults.unwrap_or_default().doubled as f64
    }),
];
const IDLE: &[Metric] = &[
    metric("KiB per session", |report| {
        report.rss_kib_per_session.unwrap_or_default()
    }),
    metric("MiB without sessions", |report| {
        report
            .before
            .map_or(0.0, |memory| memory.rss_kib as f64 / 1024.0)
    }),
    metric("CPU ms per second", |report| report.server_cores * 1000.0),
];

const ARCHIVED: &[Metric] = &[
    metric("CPU µs per message", |report| report.server_cpu_us),
    metric("bytes stored per archived message", |report| {
        report.stored_bytes.unwrap_or_default()
    }),
];
const PAGE: &[Metric] = &[
    metric("CPU µs per page", |report| report.server_cpu_us),
    metric("p50 ms", |report| {
        report
            .latency_ms
            .as_ref()
            .map_or(0.0, |latency| latency.p50)
    }),
    metric("p99 ms", |report| {
        report
            .latency_ms
            .as_ref()
            .map_or(0.0, |latency| latency.p99)
    }),
];
const CATCH_UP: &[Metric] = &[metric("CPU ms for 2,000 messages", |report| {
    report.server_cpu_us / 1000.0
})];

/// All cases, in the order in which they run.
#[allow(clippy::too_many_lines, reason = "a table of the cases")]
pub(super) fn all() -> Vec<Case> {
    use Security::{Direct, Plain, Starttls, Tickets, WebSocket};
    use Workload::{
        Archived, Capacity, CatchUp, Chat, Conversation, Failover, Idle, Login, Offline, Presence,
        Rate, RealUse, Relay, Room, Sizing,
    };
    vec![
        Case::of(real_use::CASE, RealUse, Starttls, real_use::METRICS)
            .on_servers(ServerSet::RealUse)
            .at_most(3),
        Case::of(sizing::CASE, Sizing, Starttls, sizing::METRICS)
            .on_servers(ServerSet::Sizing)
            .at_most(3),
        Case::of(capacity::CASE, Capacity, Starttls, capacity::METRICS)
            .on_servers(ServerSet::Clusters)
            .at_most(1),
        Case::of("chat-plain-100", Chat { clients: 100 }, Plain, MESSAGE),
        Case::of("chat-plain-1000", Chat { clients: 1000 }, Plain, MESSAGE),
        Case::of("chat-tls-100", Chat { clients: 100 }, Direct, MESSAGE),
        Case::of("chat-tls-1000", Chat { clients: 1000 }, Direct, MESSAGE),
        Case::of(
            "chat-managed-plain-100",
            Chat { clients: 100 },
            Plain,
            MESSAGE,
        )
        .managed(),
        Case::of(
            "chat-managed-tls-1000",
            Chat { clients: 1000 },
            Direct,
            MESSAGE,
        )
        .managed(),
        Case::of(
            "component-plain-100",
            Relay { clients: 100 },
            Plain,
            MESSAGE,
        ),
        Case::of("domains-plain-100", Chat { clients: 100 }, Plain, MESSAGE)
            .on_servers(ServerSet::Domains),
        Case::of(
            "rate-plain-1000",
            Rate {
                clients: 100,
                rate: 1000.0,
            },
            Plain,
            LATENCY,
        ),
        Case::of(
            "room-plain-10x50",
            Room {
                rooms: 10,
                occupants: 50,
            },
            Plain,
            DELIVERY,
        ),
        Case::of(
            "room-plain-1x500",
            Room {
                rooms: 1,
                occupants: 500,
            },
            Plain,
            DELIVERY,
        )
        .at_most(3),
        Case::of(
            "room-tls-10x50",
            Room {
                rooms: 10,
                occupants: 50,
            },
            Direct,
            DELIVERY,
        ),
        Case::of(
            "presence-plain-1x50",
            Presence {
                groups: 1,
                members: 50,
            },
            Plain,
            DELIVERY,
        ),
        Case::of("login-plain", Login { clients: 500 }, Plain, LOGIN),
        Case::of("login-tls", Login { clients: 500 }, Direct, LOGIN),
        Case::of(
            "login-tls-tickets",
            Login { clients: 500 },
            Tickets,
            TICKETS,
        ),
        Case::of(
            "offline-plain-100x50",
            Offline {
                pairs: 100,
                each: 50,
            },
            Plain,
            OFFLINE,
        )
        .at_most(3),
        Case::of(
            "failover-1000",
            Failover {
                clients: 1000,
                rate: 1000.0,
            },
            Plain,
            FAILOVER,
        )
        .on_servers(ServerSet::Three)
        .managed()
        .at_most(3),
        Case::of(
            "archive-chat-450",
            Archived { clients: 100 },
            Plain,
            ARCHIVED,
        )
        .on_servers(ServerSet::Archives),
        Case::of(
            "archive-conversation",
            Conversation { clients: 2 },
            Plain,
            PAGE,
        )
        .on_servers(ServerSet::Archives),
        Case::of("archive-catch-up", CatchUp { clients: 2 }, Plain, CATCH_UP)
            .on_servers(ServerSet::Archives),
        Case::of("idle-plain", Idle, Plain, IDLE).at_most(2),
        Case::of("idle-tls", Idle, Direct, IDLE).at_most(2),
        Case::of("idle-websocket", Idle, WebSocket, IDLE)
            .on_servers(ServerSet::Muster)
            .at_most(2),
        Case::of("idle-managed", Idle, Plain, IDLE)
            .on_servers(ServerSet::Muster)
            .managed()
            .at_most(2),
    ]
}

impl Case {
    fn of(
        name: &'static str,
        work: Workload,
        security: Security,
        metrics: &'static [Metric],
    ) -> Self {
        Self {
            name,
            work,
            security,
            managed: false,
            metrics,
            servers: ServerSet::All,
            runs_max: usize::MAX,
        }
    }

    fn managed(self) -> Self {
        Self {
            managed: true,
            ..self
        }
    }

    fn on_servers(self, servers: ServerSet) -> Self {
        Self { servers, ..self }
    }

    fn at_most(self, runs_max: usize) -> Self {
        Self { runs_max, ..self }
    }

    /// Whether each node gets a CPU quota.
    pub(super) fn has_quotas(&self) -> bool {
        matches!(self.work, Workload::Capacity)
    }

    /// Whether the server and the load generator get one core each.
    pub(super) fn is_pinned(&self) -> bool {
        !matches!(self.work, Workload::Capacity | Workload::Sizing)
    }

    /// Whether the case needs a newly started server, because it measures memory or kills a node.
    pub(super) fn needs_fresh(&self) -> bool {
        matches!(self.work, Workload::Idle | Workload::Failover { .. })
    }

    /// Whether the server is stopped after a run: it has lost a node, or the run has
    /// filled its archives.
    pub(super) fn ends_server(&self) -> bool {
        matches!(
            self.work,
            Workload::Failover { .. } | Workload::RealUse | Workload::Sizing | Workload::Capacity
        )
    }

    /// How many accounts it uses.
    pub(super) fn accounts(&self, idle: usize) -> usize {
        match self.work {
            Workload::Chat { clients }
            | Workload::Relay { clients }
            | Workload::Rate { clients, .. }
            | Workload::Archived { clients }
            | Workload::Login { clients }
            | Workload::Failover { clients, .. } => clients,
            Workload::Room { rooms, occupants } => rooms * occupants,
            Workload::Presence { groups, members } => groups * members,
            Workload::Offline { pairs, .. } => 2 * pairs,
            // They have accounts of their own.
            Workload::Conversation { .. }
            | Workload::CatchUp { .. }
            | Workload::RealUse
            | Workload::Sizing
            | Workload::Capacity => 0,
            Workload::Idle => idle,
        }
    }

    /// Whether the case runs on a server. The baseline relay supports only unencrypted pairs.
    pub(super) fn is_for(&self, kind: Kind) -> bool {
        let simple = matches!(self.work, Workload::Chat { .. } | Workload::Rate { .. });
        let clear = simple && self.security == Security::Plain && !self.managed;
        match (self.servers, kind) {
            (ServerSet::All, Kind::Floor) => clear,
            (ServerSet::All, Kind::MusterHosted) => clear,
            (ServerSet::All, Kind::Muster | Kind::Muster3 | Kind::Ejabberd | Kind::Prosody) => true,
            (ServerSet::Clusters, _) => kind.uses_postgres(),
            (ServerSet::Muster, _) => matches!(kind, Kind::Muster | Kind::Muster3),
            (ServerSet::All, _) => false,
            (ServerSet::Three, _) => kind == Kind::Muster3,
            (ServerSet::Archives, _) => {
                matches!(kind, Kind::MusterMam | Kind::EjabberdMam | Kind::ProsodyMam)
            }
            (ServerSet::Domains, _) => kind == Kind::MusterDomains,
            (ServerSet::Sizing, _) => matches!(kind, Kind::MusterSqlite | Kind::Muster3Postgres),
            (ServerSet::RealUse, _) => kind.is_for_real_use() && kind.nodes() <= 3,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_of_the_comparison_has_a_name_of_its_own_and_a_server() {
        let cases = all();
        let names: std::collections::BTreeSet<_> = cases.iter().map(|case| case.name).collect();
        assert_eq!(names.len(), cases.len());
        let kinds = [
            Kind::Muster3,
            Kind::MusterMam,
            Kind::MusterDomains,
            Kind::Muster3Postgres,
        ];
        assert!(
            cases
                .iter()
                .all(|case| kinds.iter().any(|kind| case.is_for(*kind)))
        );
    }
}
