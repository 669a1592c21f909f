//! Metrics with the name of a remote domain.
//!
//! Anybody can own any number of domains, so only the first ones get a name of their own. The others count as `other`.

use std::collections::HashSet;
use std::sync::LazyLock;

use metrics::{Counter, Gauge, Unit, counter, describe_counter, describe_gauge, gauge};
use muster_proto::machine::BudgetExcess;
use parking_lot::Mutex;

/// The number of domains whose names are labels.
const NAMES_MAX: usize = 200;
/// The label of all further domains.
const OTHER: &str = "other";

/// The counters of one connection to another server. The connection counts as open until this is dropped.
pub(crate) struct ConnectionMetrics {
    received: Counter,
    sent: Counter,
    connections: Gauge,
}

/// Registers the description of each metric, and the series of the domain `other`.
pub(crate) fn describe() {
    describe_gauge!(
        "muster_federation_connections",
        Unit::Count,
        "Connections between this node and other servers, by their domain."
    );
    describe_counter!(
        "muster_federation_stanzas_total",
        Unit::Count,
        "Stanzas that other servers sent and got, by their domain and the direction."
    );
    describe_counter!(
        "muster_federation_failures_total",
        Unit::Count,
        "Failed attempts to reach another server, by its domain."
    );
    describe_counter!(
        "muster_federation_limited_total",
        Unit::Count,
        "Stanzas of domains over a limit, by domain, limit and whether they were delayed or refused."
    );
    drop(ConnectionMetrics::labelled(OTHER.into()));
    counter!("muster_federation_failures_total", "domain" => OTHER).increment(0);
    for limit in ["bytes_per_minute_max", "stanzas_per_minute_max"] {
        for what in ["delayed", "refused"] {
            counter!("muster_federation_limited_total", "domain" => OTHER, "limit" => limit, "what" => what)
                .increment(0);
        }
    }
}

impl ConnectionMetrics {
    /// Counts an established connection to the server of this domain.
    pub(crate) fn new(domain: &str) -> Self {
        Self::labelled(label(domain))
    }

    fn labelled(domain: String) -> Self {
        let stanzas = |direction| counter!("muster_federation_stanzas_total", "domain" => domain.clone(), "direction" => direction);
        let connections = gauge!("muster_federation_connections", "domain" => domain.clone());
        connections.increment(1.0);
        Self { received: stanzas("in"), sent: stanzas("out"), connections }
    }

    /// The other server sent a stanza.
    pub(crate) fn received(&self) {
        self.received.increment(1);
    }

    /// The other server got a stanza.
    pub(crate) fn sent(&self) {
        self.sent.increment(1);
    }
}

impl Drop for ConnectionMetrics {
    fn drop(&mut self) {
        self.connections.decrement(1.0);
    }
}

/// An attempt to reach the server of this domain failed.
pub(crate) fn failed(domain: &str) {
    counter!("muster_federation_failures_total", "domain" => label(domain)).increment(1);
}

/// A domain is over one of its limits.
pub(crate) fn limited(excess: &BudgetExcess) {
    let (domain, limit) = (excess.account.as_str(), excess.limit);
    let what = if excess.is_refused { "refused" } else { "delayed" };
    counter!("muster_federation_limited_total", "domain" => label(domain), "limit" => limit, "what" => what)
        .increment(1);
    if excess.is_logged {
        tracing::info!(domain, limit, "a domain exceeds a rate limit; its stanzas are refused for a while");
    }
}

/// The name of a domain as a label.
fn label(domain: &str) -> String {
    static NAMES: LazyLock<Mutex<HashSet<String>>> = LazyLock::new(Mutex::default);
    let mut names = NAMES.lock();
    if !names.contains(domain) {
        if names.len() >= NAMES_MAX {
            return OTHER.into();
        }
        names.insert(domain.into());
    }
    domain.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_labels_is_limited() {
        let labels: HashSet<_> = (0..10_000).map(|number| label(&format!("x{number}.example"))).collect();
        assert!(labels.len() <= NAMES_MAX + 1 && labels.contains("other"));
        assert_eq!(label("x0.example"), "x0.example");
    }
}
