//! Metrics with the name of a remote domain.
//!
//! Anybody can own any number of domains, so only the first ones get a name of their own. The
//! others count as `other`.

use std::collections::HashSet;
use std::sync::LazyLock;

use muster_metrics::{Counter, Gauge};
use muster_proto::machine::BudgetExcess;
use parking_lot::Mutex;

/// The number of domains whose names are labels.
const NAMES_MAX: usize = 200;
/// The label of all further domains.
const OTHER: &str = "other";

/// The counters of one connection to another server. The connection counts as open
/// until this is dropped.
pub(crate) struct ConnectionMetrics {
    received: Counter,
    sent: Counter,
    connections: Gauge,
}

muster_metrics::declare! {
    Counter muster_federation_stanzas_total(domain = [OTHER], direction = ["in", "out"]):
        "Stanzas that other servers sent and got, by their domain and the direction.";
    Gauge muster_federation_connections(domain = [OTHER]) = 0:
        "Connections between this node and other servers, by their domain.";
    Counter muster_federation_failures_total(domain = [OTHER]): "Failed attempts to reach another server, by its domain.";
    Counter muster_federation_limited_total(
        domain = [OTHER],
        limit = ["bytes_per_minute_max", "stanzas_per_minute_max"],
        action = ["delayed", "refused"],
    ): "Stanzas of domains over a limit, by domain, limit and whether they were delayed or refused.";
}

impl ConnectionMetrics {
    /// Counts an established connection to the server of this domain.
    pub(crate) fn new(domain: &str) -> Self {
        let domain = label(domain);
        let stanzas = |direction| muster_federation_stanzas_total(domain.clone(), direction);
        let connections = muster_federation_connections(domain.clone());
        connections.increment(1.0);
        Self {
            received: stanzas("in"),
            sent: stanzas("out"),
            connections,
        }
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
    muster_federation_failures_total(label(domain)).increment(1);
}

/// Counts a stanza of a remote domain that is over one of its rate limits. `excess.account` is that
/// domain. The domain's entity sets `is_logged` only if the log has no recent entry for it.
pub(crate) fn limited(excess: &BudgetExcess) {
    let domain = excess.account.as_str();
    let limit = excess.limit;
    let action = if excess.is_refused {
        "refused"
    } else {
        "delayed"
    };
    muster_federation_limited_total(label(domain), limit, action).increment(1);

    if excess.is_logged {
        tracing::info!(
            domain,
            limit,
            "a domain exceeds a rate limit; its stanzas are refused for a while"
        );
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
        let labels: HashSet<_> = (0..10_000)
            .map(|number| label(&format!("x{number}.example")))
            .collect();
        assert!(labels.len() <= NAMES_MAX + 1 && labels.contains("other"));
        assert_eq!(label("x0.example"), "x0.example");
    }
}
