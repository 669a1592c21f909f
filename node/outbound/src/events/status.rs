//! The state of a receiver. All of it is in the store, so each node shows the same.

use std::time::Duration;

use futures_util::future::try_join_all;
use muster_actors::System;
use muster_actors::tasks::{Next, Singleton};
use muster_proto::events::{self, EVENTS, QUEUES, parse_field};
use muster_proto::store::{FieldRange, Store, StoreError, table};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::AGE_DAYS_MAX;
use super::pause::{StoredDemand, WEBHOOK_PAUSES};

table! {
    /// The last error of each queue.
    pub(super) EVENT_ERRORS: Document<QueueError> = "event-errors", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
}

/// The number of events of each queue that give the lag and the rejected events.
const EXAMINED_MAX: usize = 2_000;
/// The task that fails while a receiver does not accept its events.
pub const RECEIVERS_TASK: &str = "event-receivers";
const TASK: Singleton = Singleton {
    name: RECEIVERS_TASK,
    interval: Duration::from_secs(10),
    takes_turns: false,
};
/// A sender repeats a refused event several times within this time. After an older error, events
/// wait for another reason, such as the suspension of their domain.
const ERROR_AGE_MAX: Duration = Duration::from_secs(900);

/// A failed request to a webhook.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(super) struct DeliveryError {
    /// Its time, in milliseconds since 1970.
    pub(super) at: u64,
    /// The HTTP status, or the error of the connection.
    pub(super) text: String,
}

impl DeliveryError {
    fn new(text: String) -> Self {
        let at = muster_actors::now().0;
        Self { at, text }
    }

    fn is_recent(&self) -> bool {
        Duration::from_millis(muster_actors::now().0.saturating_sub(self.at)) < ERROR_AGE_MAX
    }
}

/// The last error of a queue.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct QueueError {
    #[serde(flatten)]
    error: DeliveryError,
    /// No event waits because of this error. Older events in the queue come from a replay.
    #[serde(default)]
    is_over: bool,
    /// A test or a replay has asked the sender to repeat the refused events without a pause.
    #[serde(default)]
    pub(super) is_retry_due: bool,
}

impl QueueError {
    pub(super) fn new(text: String) -> Self {
        Self {
            error: DeliveryError::new(text),
            is_over: false,
            is_retry_due: false,
        }
    }
}

/// The state of a webhook's queues.
#[derive(Default, Serialize, ToSchema)]
pub struct DeliveryStatus {
    /// `ok`; `failing`: events from before the last error still wait, or the last request was a
    /// failed test within 15 minutes; `rejecting`: only rejected events have failed; `gone`: the
    /// webhook has answered with status 410, and its events are dropped.
    state: &'static str,
    /// The number of events that the receiver has not accepted yet.
    pub waiting: u64,
    /// The number of those that it has rejected. Above 2,000 waiting events, this is a lower bound.
    rejected: u64,
    /// The age of the oldest other event. Above 2,000 waiting events, this is a lower bound.
    lag_seconds: u64,
    /// The age of the oldest examined event, also of a rejected one.
    #[serde(skip)]
    age_seconds: u64,
    /// Whether the webhook has asked for a pause that still lasts.
    #[serde(skip)]
    is_paused: bool,
    /// The last error, also if it is over.
    error: Option<DeliveryError>,
}

/// Reports each failing receiver to the supervisor. The senders cannot do that, because their steps
/// last while requests are open.
pub(super) fn watch(system: &System) {
    let names = |system: &System| {
        system
            .options()
            .receivers
            .iter()
            .map(|it| it.name.clone())
            .collect()
    };
    system.on_owner_of_each(TASK, names, |system, name| {
        async move || {
            let problem = problem(&system, &name).await?;
            let failure = |problem| Next::Retry(TASK.interval, format!("the {problem}"));
            Ok(problem.map_or(Next::Interval, failure))
        }
    });
}

/// A sentence for each receiver that does not accept its events, without the first word `the`.
///
/// # Errors
/// The store has failed.
pub async fn problems(system: &System) -> Result<Vec<String>, StoreError> {
    let options = system.options();
    let reads = options.receivers.iter().map(|it| problem(system, &it.name));
    Ok(try_join_all(reads).await?.into_iter().flatten().collect())
}

async fn problem(system: &System, name: &str) -> Result<Option<String>, StoreError> {
    let status = DeliveryStatus::read(&system.accounts(), name).await?;
    if status.state == "gone" {
        return Ok(Some(format!(
            "webhook {name} has answered with status 410, so its events are dropped. \
             Remove it, or repair it and run `muster webhook test {operand}`",
            operand = muster_shell::operands(&[name])
        )));
    }
    let Some(error) = status.current_error() else {
        return Ok(None);
    };

    let error = muster_base::log::without_url_secrets(&error.text);
    let mut text = format!("receiver {name} does not accept events: {error}");
    let options = system.options();
    let mut receivers = options.receivers.iter();
    if status.waiting > 0 && receivers.any(|it| it.name == name && it.journal_max.is_none()) {
        text += &format!(
            ". The oldest has waited for at least {} hours, and is dropped after {AGE_DAYS_MAX} days",
            status.age_seconds / 3_600
        );
    }
    Ok(Some(text))
}

/// Records the result of a test. A success ends all pauses of the webhook, and the state `gone`.
///
/// # Errors
/// The store has failed.
pub async fn record_test(
    store: &impl Store,
    name: &str,
    result: &Result<(), String>,
) -> Result<(), StoreError> {
    let Err(text) = result else {
        let write = WEBHOOK_PAUSES.put(name, &StoredDemand::default());
        store.write(vec![write]).await?;
        return retry_now(store, name).await;
    };

    let error = DeliveryError::new(text.clone());
    let with_error = |old: Option<&StoredDemand>| {
        let mut demand = old.cloned().unwrap_or_default();
        demand.failed_test = Some(error.clone());
        Ok(Some(demand))
    };
    WEBHOOK_PAUSES
        .update(store, name, with_error)
        .await
        .map(drop)
}

/// Asks the senders to repeat the refused events at once. Without such events, the errors are over.
pub(super) async fn retry_now(store: &impl Store, receiver: &str) -> Result<(), StoreError> {
    let is_over = DeliveryStatus::read(store, receiver).await?.state != "failing";
    for queue in (0..QUEUES).map(|number| events::queue(receiver, number)) {
        let marked = |old: Option<&QueueError>| {
            Ok::<_, StoreError>(old.map(|old| QueueError {
                error: old.error.clone(),
                is_over: old.is_over || is_over,
                is_retry_due: true,
            }))
        };
        EVENT_ERRORS.update(store, &queue, marked).await?;
    }
    Ok(())
}

impl DeliveryStatus {
    /// The last error, if the receiver still fails because of it.
    fn current_error(&self) -> Option<&DeliveryError> {
        let error = self.error.as_ref().filter(|_| self.state != "ok")?;
        (self.is_paused || error.is_recent()).then_some(error)
    }

    /// Reads the state of a receiver.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn read(store: &(impl Store + ?Sized), receiver: &str) -> Result<Self, StoreError> {
        let mut status = Self {
            state: "ok",
            ..Self::default()
        };
        let now = muster_actors::now().0;
        for queue in (0..QUEUES).map(|number| events::queue(receiver, number)) {
            let error = EVENT_ERRORS.get(&queue).read(store).await?;
            let range = FieldRange {
                limit: EXAMINED_MAX,
                ..FieldRange::default()
            };
            for field in EVENTS.names(&queue, range).read(store).await? {
                let Some((_, at)) = parse_field(&field) else {
                    continue;
                };
                let age = now.saturating_sub(at.0) / 1_000;
                status.age_seconds = status.age_seconds.max(age);
                if super::is_set_aside(&field) {
                    status.rejected += 1;
                } else {
                    status.lag_seconds = status.lag_seconds.max(age);
                    if error
                        .as_ref()
                        .is_some_and(|it| !it.is_over && at.0 <= it.error.at)
                    {
                        status.state = "failing";
                    }
                }
            }
            status.waiting += EVENTS.count(&queue).read(store).await?;
            status.error = status.error.max(error.map(|it| it.error));
        }

        let demand = WEBHOOK_PAUSES.get(receiver).read(store).await?;
        let demand = demand.unwrap_or_default();
        status.is_paused = demand.pause().is_some();
        if demand.is_gone {
            status.state = "gone";
        } else if demand
            .failed_test
            .as_ref()
            .is_some_and(DeliveryError::is_recent)
        {
            status.state = "failing";
        } else if status.state == "ok" && status.rejected > 0 {
            status.state = "rejecting";
        }
        status.error = status.error.max(demand.failed_test);
        Ok(status)
    }
}
