//! A webhook can ask for a pause, or say that it is *gone* and wants no more events. The store
//! keeps that demand for all nodes.

use std::time::Duration;

use muster_actors::now;
use muster_config::Webhook;
use muster_proto::events::event_id;
use muster_proto::store::{Store, StoreError, table};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::status::DeliveryError;

table! {
    /// The last demand of each webhook.
    pub(super) WEBHOOK_PAUSES: Document<StoredDemand> = "webhook-pauses", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
}

/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(86_400);
/// A node with waiting events reads the demand at this interval.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// What a webhook wants instead of further requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    Pause(Duration),
    Gone,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredDemand {
    /// The hash of the URL that has answered. Another URL is not bound by it.
    url: String,
    /// The end of the pause, in milliseconds since 1970.
    until: u64,
    pub(super) is_gone: bool,
    /// The error of the last test, unless the webhook has accepted a request since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) failed_test: Option<DeliveryError>,
}

impl StoredDemand {
    /// The rest of the pause. An end beyond the longest pause comes from a wrong clock.
    pub(super) fn pause(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.until.saturating_sub(now().0)))
            .filter(|left| !left.is_zero() && *left <= PAUSE_MAX)
    }
}

/// The demand of one webhook, as one node knows it.
pub(super) struct Demands {
    name: String,
    url: String,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    stored: StoredDemand,
    read_at: Option<Instant>,
    /// A node drops events only after its own request has shown that the webhook is gone. So a
    /// webhook that is added again loses none.
    has_seen_gone: bool,
}

impl Demands {
    pub(super) fn new(webhook: &Webhook) -> Self {
        Self {
            name: webhook.name.clone(),
            url: event_id(&webhook.name, &webhook.url),
            known: Mutex::default(),
        }
    }

    pub(super) async fn current(&self, store: &impl Store) -> Result<Option<Demand>, StoreError> {
        let mut known = self.known.lock().await;
        // No event is dropped after a successful test, so that demand is always read again.
        if known.has_seen_gone || known.read_at.is_none_or(|at| at.elapsed() >= READ_INTERVAL) {
            let stored = WEBHOOK_PAUSES.get(&self.name).read(store).await?;
            known.stored = stored.unwrap_or_default();
            known.read_at = Some(Instant::now());
            known.has_seen_gone &= known.stored.is_gone;
        }

        Ok(if known.stored.url != self.url {
            None
        } else if known.has_seen_gone {
            Some(Demand::Gone)
        } else {
            known.stored.pause().map(Demand::Pause)
        })
    }

    /// Records the demand of a response. A pause never shortens an earlier one.
    pub(super) async fn record(
        &self,
        store: &impl Store,
        demand: Demand,
    ) -> Result<(), StoreError> {
        let mut known = self.known.lock().await;
        let earlier = known
            .stored
            .pause()
            .filter(|_| known.stored.url == self.url);
        let until = match demand {
            Demand::Pause(pause) if Some(pause) <= earlier => return Ok(()),
            Demand::Pause(pause) => now().0 + pause.min(PAUSE_MAX).as_millis() as u64,
            Demand::Gone => 0,
        };

        known.has_seen_gone = demand == Demand::Gone;
        let stored = StoredDemand {
            url: self.url.clone(),
            until,
            is_gone: known.has_seen_gone,
            failed_test: None,
        };
        self.replace(store, &mut known, stored).await
    }

    /// Records an accepted request. A pause goes on, because that request can be older.
    pub(super) async fn record_success(&self, store: &impl Store) -> Result<(), StoreError> {
        let mut known = self.known.lock().await;
        let mut stored = StoredDemand::default();
        if known.stored.url == self.url && !known.stored.is_gone {
            stored = known.stored.clone();
            stored.failed_test = None;
        }
        self.replace(store, &mut known, stored).await
    }

    async fn replace(
        &self,
        store: &impl Store,
        known: &mut Known,
        stored: StoredDemand,
    ) -> Result<(), StoreError> {
        if known.stored == stored {
            return Ok(());
        }
        known.stored = stored;
        let write = WEBHOOK_PAUSES.put(&self.name, &known.stored);
        store.write(vec![write]).await
    }
}
