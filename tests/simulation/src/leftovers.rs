//! Checks [`Invariant::NothingLeft`] and [`Invariant::SessionsEnd`] at the end of a history.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_proto::events::EventKind::{Available, Connected, Disconnected, Unavailable};
use muster_proto::events::Receiver;
use muster_proto::events::sessions::ANNOUNCED;
use muster_proto::options::Options;
use tokio::time::{Instant, sleep};

use crate::fault::FaultTargets;
use crate::invariant::Invariant;
use crate::oracle::Oracle;

const RECEIVER: &str = "sessions";
/// A session waits eleven minutes for its client. The rest is the time until it notices the loss,
/// and until its account ends.
const SESSION_TIME_MAX: Duration = Duration::from_secs(740);

/// The time for which an idle account keeps its idempotency keys.
pub(crate) fn key_retention() -> Duration {
    Duration::from_secs(
        muster_actors::key_retention_seconds(Options::default().limits.resume_seconds_max).into(),
    )
}

/// Adds a receiver for the events of sessions. Without a sender, they stay in the store.
pub(crate) fn configure(options: &mut Options) {
    let kinds = vec![Connected, Disconnected, Available, Unavailable];
    let addresses = vec!["*".into()];
    options.receivers.push(Receiver {
        name: RECEIVER.into(),
        kinds,
        addresses,
        journal_max: None,
        has_push_content: false,
    });
}

/// The sums of the entities and of the replicas of all nodes.
pub(crate) fn count(scene: &FaultTargets) -> (usize, usize) {
    let counts = (0..scene.nodes.count())
        .filter_map(|place| scene.nodes.ask(place, |it| it.entity_counts()));
    counts.fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1))
}

/// Waits for the end of all entities. No client may be running.
pub(crate) async fn check(scene: &FaultTargets, oracle: &Oracle) {
    let since = Instant::now();
    while count(scene) != (0, 0) && since.elapsed() < SESSION_TIME_MAX + key_retention() {
        sleep(Duration::from_secs(10)).await;
    }
    if count(scene) != (0, 0) {
        oracle.fault(
            Invariant::NothingLeft,
            &format!("entities and replicas: {:?}", count(scene)),
        );
    }
    for what in unpaired_events(scene).await.iter() {
        oracle.fault(Invariant::SessionsEnd, what);
    }
}

/// The events that break the alternation of beginnings and ends, and the stored
/// records of open sessions.
pub(crate) async fn unpaired_events(scene: &FaultTargets) -> Vec<String> {
    let events = crate::platform::waiting(std::slice::from_ref(&scene.store), RECEIVER).await;
    assert!(!events.is_empty());
    let mut open = BTreeSet::new();
    let mut wrong = vec![];
    for event in &events {
        let kind = event["event"].as_str().unwrap_or_default();
        let beginning = kind.trim_start_matches("dis").trim_start_matches("un");
        let name = format!("{}/{} is {beginning}", event["address"], event["client"]);
        if !(if kind == beginning {
            open.insert(name)
        } else {
            open.remove(&name)
        }) {
            wrong.push(format!("{event} is out of turn"));
        }
    }
    scene.store.scan(|record| {
        wrong.extend(
            (record.collection == ANNOUNCED.name).then(|| format!("{} has an entry", record.owner)),
        );
    });
    wrong.into_iter().chain(open).collect()
}
