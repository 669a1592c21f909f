//! The state of a receiver. All of it is in the store, so each node shows the same.

use muster_proto::events::{self, EVENTS, QUEUES, parse_field};
use muster_proto::store::{FieldRange, Store, StoreError, table};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

table! {
    /// The last error of each queue.
    pub(super) EVENT_ERRORS: Document<DeliveryError> = "event-errors", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
}

/// The number of events of each queue that give the lag and the rejected events.
const EXAMINED_MAX: usize = 2_000;

/// A failed request to a webhook.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(super) struct DeliveryError {
    /// Its time, in milliseconds since 1970.
    pub(super) at: u64,
    /// The HTTP status, or the error of the connection.
    pub(super) text: String,
}

/// The state of a webhook's queues.
#[derive(Default, Serialize, ToSchema)]
pub struct DeliveryStatus {
    /// `ok`; `failing`: events from before the last error still wait; `rejecting`: only rejected events have failed.
    state: &'static str,
    /// The number of events that the receiver has not accepted yet.
    pub waiting: u64,
    /// The number of those that it has rejected. Above 2,000 waiting events, this is a lower bound.
    rejected: u64,
    /// The age of the oldest other event. Above 2,000 waiting events, this is a lower bound.
    lag_seconds: u64,
    /// The last error, also if it is over.
    error: Option<DeliveryError>,
}

impl DeliveryStatus {
    /// Reads the state of a receiver.
    pub async fn read(store: &(impl Store + ?Sized), receiver: &str) -> Result<Self, StoreError> {
        let (mut status, now) = (Self { state: "ok", ..Self::default() }, muster_actors::now().0);
        for queue in (0..QUEUES).map(|number| events::queue(receiver, number)) {
            let error = EVENT_ERRORS.get(&queue).read(store).await?;
            let range = FieldRange { limit: EXAMINED_MAX, ..FieldRange::default() };
            for field in EVENTS.names(&queue, range).read(store).await? {
                if super::is_set_aside(&field) {
                    status.rejected += 1;
                } else if let Some((_, at)) = parse_field(&field) {
                    status.lag_seconds = status.lag_seconds.max(now.saturating_sub(at.0) / 1_000);
                    if error.as_ref().is_some_and(|error| at.0 <= error.at) {
                        status.state = "failing";
                    }
                }
            }
            status.waiting += EVENTS.count(&queue).read(store).await?;
            status.error = status.error.max(error);
        }
        Ok(if status.state == "ok" && status.rejected > 0 {
            Self { state: "rejecting", ..status }
        } else {
            status
        })
    }
}
