//! The report of a run.

use muster_testbed::client::ClientSettings;
use muster_testbed::measure::{Memory, Percentiles, Processes, SequenceErrors};
use serde::Serialize;

/// Parameters of all loads.
pub struct LoadParameters {
    /// The behaviour that all clients share.
    pub settings: ClientSettings,
    /// The processes of the server; none if only clients are measured.
    pub server: Processes,
    /// Seconds before the measurement.
    pub warm_up_seconds: f64,
    /// Seconds of measurement.
    pub seconds: f64,
    /// How many clients log in at the same time.
    pub concurrency: usize,
}

/// The figures of a run. A figure that a load does not measure is absent.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// The name of the load.
    pub load: String,
    /// Clients that were logged in.
    pub clients: usize,
    /// Seconds that were measured.
    pub seconds: f64,
    /// Units of work in these seconds: messages or stanzas delivered, logins, sessions.
    pub units: u64,
    /// Units in a second.
    pub per_second: f64,
    /// Stanzas sent in a second, where one is delivered to many.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sent_per_second: Option<f64>,
    /// CPU time of the server for one unit, in microseconds.
    pub server_cpu_us: f64,
    /// CPU time of the server for a message that was stored before and is handed
    /// over, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fetch_cpu_us: Option<f64>,
    /// Stored messages that are handed over in a second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fetched_per_second: Option<f64>,
    /// The part of `server_cpu_us` that a database server used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database_cpu_us: Option<f64>,
    /// SQL statements for one unit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub statements: Option<f64>,
    /// Stanzas that all clients received for one unit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stanzas: Option<f64>,
    /// Bytes that the server stored for one unit of a phase, and otherwise for each archived
    /// message. A message between two accounts is archived twice.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored_bytes: Option<f64>,
    /// Bytes between the nodes for one unit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link_bytes: Option<f64>,
    /// CPU time of the generator for one unit, in microseconds.
    pub own_cpu_us: f64,
    /// The average number of cores that the server used.
    pub server_cores: f64,
    /// The latency of a unit, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency_ms: Option<Percentiles>,
    /// From when a connection broke until its session was resumed, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resume_ms: Option<Percentiles>,
    /// Connections that broke.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broken: Option<u64>,
    /// Sessions that were resumed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resumed: Option<u64>,
    /// Sessions that could not be resumed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<u64>,
    /// Lost, doubled and reordered messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub faults: Option<SequenceErrors>,
    /// Memory before the first session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<Memory>,
    /// Memory with all sessions.
    pub memory: Memory,
    /// Memory for one session, in KiB resident.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rss_kib_per_session: Option<f64>,
    /// Memory for one session, in KiB of the proportional set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pss_kib_per_session: Option<f64>,
    /// The share of TLS handshakes that resumed a session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_resumed: Option<f64>,
    /// The reports of the phases, if the load has several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub phases: Vec<Report>,
    /// Clients that failed.
    pub failed: u64,
    /// The message of the first error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}
