//! The cost of a part of a run, without the work that the idle server does in the same time.

use std::time::{Duration, Instant};

use super::{Meters, RealUse, Report};

/// The resources that a server has used in some time. A figure that it does not report is NaN.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) seconds: f64,
    /// The CPU time of the nodes, in seconds.
    pub(super) nodes: f64,
    /// The CPU time of their database server, in seconds.
    database: f64,
    statements: f64,
    link_bytes: f64,
    /// The stanzas that the devices have received.
    stanzas: f64,
}

impl Usage {
    /// Adds a multiple of another usage.
    pub(super) fn add(&mut self, other: Self, factor: f64) {
        self.seconds += other.seconds * factor;
        self.nodes += other.nodes * factor;
        self.database += other.database * factor;
        self.statements += other.statements * factor;
        self.link_bytes += other.link_bytes * factor;
        self.stanzas += other.stanzas * factor;
    }

    /// The cost of each unit. `idle` is the usage in any time without work.
    /// [`Report::server_cpu_us`] omits the database.
    pub(super) fn report(
        mut self,
        name: &str,
        units: usize,
        idle: Self,
        meters: &Meters<'_>,
    ) -> Report {
        let seconds = self.seconds;
        self.add(idle, -seconds / idle.seconds);

        let each = |total: f64| (!total.is_nan()).then(|| total.max(0.0) / units as f64);
        Report {
            load: name.into(),
            seconds,
            units: units as u64,
            per_second: units as f64 / seconds,
            server_cpu_us: each(self.nodes * 1e6).unwrap_or_default(),
            database_cpu_us: each(self.database * 1e6).filter(|_| !meters.database.is_empty()),
            statements: each(self.statements),
            link_bytes: each(self.link_bytes),
            stanzas: each(self.stanzas),
            memory: meters.server.memory(),
            ..Report::default()
        }
    }
}

impl RealUse<'_> {
    /// The usage of the server during `work`.
    pub(super) fn usage(
        &mut self,
        meters: &Meters<'_>,
        work: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<Usage> {
        let counters = || {
            let statements = (meters.store)()?.statements.map(|it| it as f64);
            anyhow::Ok([statements, (meters.link_bytes)()].map(|it| it.unwrap_or(f64::NAN)))
        };
        let cpu = || [meters.server.cpu(), meters.database.cpu()].map(|it| it.as_secs_f64());

        // Reading the counters costs CPU time, so it happens outside of the measurement.
        let [statements, link_bytes] = counters()?;
        let [nodes, database] = cpu();
        let stanzas = self.devices.status.stanzas;
        let started_at = Instant::now();

        work(self)?;

        let seconds = started_at.elapsed().as_secs_f64();
        let [nodes_after, database_after] = cpu();
        let [statements_after, link_bytes_after] = counters()?;
        Ok(Usage {
            seconds,
            nodes: nodes_after - nodes,
            database: database_after - database,
            statements: statements_after - statements,
            link_bytes: link_bytes_after - link_bytes,
            stanzas: (self.devices.status.stanzas - stanzas) as f64,
        })
    }

    /// The usage of the server in this time without work.
    pub(super) fn idle_usage(
        &mut self,
        meters: &Meters<'_>,
        time: Duration,
    ) -> anyhow::Result<Usage> {
        self.usage(meters, |load| load.wait(time))
    }
}
