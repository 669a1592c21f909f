//! Counts the push notifications of this node's accounts, and remembers the app servers that fail.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_proto::machine::Timestamp;
use muster_proto::push::{PushFailure, PushOutcome, PushReport};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The number of remembered app servers. Users choose the names, so the server with the fewest
/// failures is evicted.
const SERVERS_MAX: usize = 32;
/// An app server is forgotten this long after its last failure.
const MEMORY_TIME: Duration = Duration::from_secs(60 * 60);

/// An app server that has accepted no notification since its failures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingAppServer {
    /// The reason of the last failure.
    pub reason: PushFailure,
    /// The number of failures in a row.
    pub failures: u64,
    /// The time of the last failure, in milliseconds since 1970.
    pub at: Timestamp,
}

/// The failing app servers, by domain.
#[derive(Default)]
pub struct PushFailures(Mutex<BTreeMap<String, FailingAppServer>>);

muster_metrics::declare! {
    Counter muster_push_notifications_total(outcome = ["sent", "accepted", "delayed"]):
        "Push notifications, by outcome (sent, accepted, delayed).";
    Counter muster_push_failures_total(reason = PushFailure::ALL.map(|reason| reason.name())):
        "Push notifications that were not delivered, by reason (see docs/push.md).";
}

fn count(outcome: PushOutcome) {
    let counter = match outcome {
        PushOutcome::Sent => muster_push_notifications_total("sent"),
        PushOutcome::Accepted => muster_push_notifications_total("accepted"),
        PushOutcome::Delayed => muster_push_notifications_total("delayed"),
        PushOutcome::Failed(reason) => muster_push_failures_total(reason.name()),
    };
    counter.increment(1);
}

impl PushFailures {
    /// Records the report of an account.
    pub(crate) fn record(&self, PushReport { domain, outcome }: &PushReport, now: Timestamp) {
        count(*outcome);
        let servers = || self.0.lock();
        let reason = match *outcome {
            PushOutcome::Sent | PushOutcome::Delayed => return,
            PushOutcome::Accepted => {
                servers().remove(&**domain);
                return;
            }
            PushOutcome::Failed(reason) => reason,
        };

        let mut servers = servers();
        servers.retain(|_, server| server.is_recent(now));
        let failures = servers
            .remove(&**domain)
            .map_or(0, |server| server.failures)
            + 1;

        if servers.len() >= SERVERS_MAX
            && let Some(least) = servers
                .iter()
                .min_by_key(|(_, it)| it.failures)
                .map(|(name, _)| name.clone())
        {
            servers.remove(&least);
        }

        servers.insert(
            domain.to_string(),
            FailingAppServer {
                reason,
                failures,
                at: now,
            },
        );
    }

    pub(crate) fn recent(&self, now: Timestamp) -> BTreeMap<String, FailingAppServer> {
        let mut servers = self.0.lock().clone();
        servers.retain(|_, server| server.is_recent(now));
        servers
    }
}

impl FailingAppServer {
    fn is_recent(&self, now: Timestamp) -> bool {
        now < self.at.after(MEMORY_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_app_server_is_listed_until_it_accepts_a_notification_or_an_hour_passes() {
        let servers = PushFailures::default();
        let now = Timestamp(1);
        let report = |domain: &str, outcome| {
            servers.record(
                &PushReport {
                    domain: domain.into(),
                    outcome,
                },
                now,
            )
        };
        let failed = PushOutcome::Failed(PushFailure::Timeout);
        for outcome in [failed, PushOutcome::Sent, failed] {
            report("push.example", outcome);
        }
        for number in 0..100 {
            report(&format!("x{number}.example"), failed);
        }
        assert_eq!(
            (
                servers.recent(now).len(),
                servers.recent(now)["push.example"].failures
            ),
            (SERVERS_MAX, 2)
        );
        assert!(servers.recent(now.after(MEMORY_TIME)).is_empty());
        report("push.example", PushOutcome::Accepted);
        assert!(!servers.recent(now).contains_key("push.example"));
    }
}
