//! The log lines about an outage of a store. Its connections and its queue of writes share them.

use std::fmt::Display;

use muster_metrics::Outage;

use crate::Config;

const KIND: &str = "store";

/// Whether a store of this process has an outage. Its warning also stands for the failures
/// that follow from it.
pub fn has_outage() -> bool {
    Outage::affects(KIND)
}

/// A new observer of this store.
pub(crate) fn observer(config: &Config) -> Outage {
    Outage::of(
        KIND,
        format!("{:?}", (&config.path, &config.url, &config.addresses)),
    )
}

pub(crate) fn record_failure(outage: &Outage, error: impl Display) {
    if outage.begins() {
        tracing::warn!(%error, "the store is unavailable; writes wait, and everything that needs no store continues");
    }
}

pub(crate) fn record_success(outage: &Outage) {
    if let Some(seconds) = outage.ends() {
        tracing::info!(seconds, "the store is available again");
    }
}

pub(crate) fn record<T>(outage: &Outage, outcome: &Result<T, impl Display>) {
    match outcome {
        Ok(_) => record_success(outage),
        Err(error) => record_failure(outage, error),
    }
}

/// Repeats an attempt of a starting node each second, until it succeeds.
pub async fn wait_for_store<T, E: Display, F: Future<Output = Result<T, E>>>(
    attempt: impl Fn() -> F,
) -> T {
    let outage = Outage::of("start", "");
    loop {
        match attempt().await {
            Ok(value) => {
                record_success(&outage);
                return value;
            }
            Err(error) => pause_start(&outage, error).await,
        }
    }
}

/// Records the failure of a starting node, and waits for its next attempt.
pub(crate) async fn pause_start(outage: &Outage, error: impl Display) {
    if !has_outage() && outage.begins() {
        tracing::warn!(%error, "the store cannot be reached; this node tries again each second and is not ready until then");
    }
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
}
