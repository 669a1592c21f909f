//! Streams of Redis. Each event is an entry with the fields `id`, `address` and `event`.

use arc_swap::ArcSwap;
use muster_actors::redis_stream;
use muster_config as config;

use super::{Event, RESPONSE_TIME_MAX};

pub(super) struct RedisStream {
    pub(super) name: String,
    settings: config::RedisStream,
    stream: ArcSwap<redis_stream::RedisStream>,
}

impl RedisStream {
    pub(super) fn new(stream: &config::RedisStream) -> Option<Self> {
        let opened = stream
            .client()
            .map_err(|error| {
                tracing::error!(error, "a redis_stream cannot be used and gets no events")
            })
            .ok()?;
        Some(Self {
            name: stream.name.clone(),
            settings: stream.clone(),
            stream: ArcSwap::from_pointee(opened),
        })
    }

    /// Adds all events or none.
    pub(super) async fn send(&self, events: &[Event]) -> Result<(), String> {
        let ids: Vec<_> = events
            .iter()
            .map(|event| muster_proto::events::event_id(&self.name, &event.field))
            .collect();
        let entries = events.iter().zip(&ids).map(|(event, id)| {
            vec![
                ("id", id.as_bytes()),
                ("address", event.address.as_bytes()),
                ("event", &event.json[..]),
            ]
        });
        let entries: Vec<_> = entries.collect();
        let added = self
            .stream
            .load_full()
            .add(&entries, RESPONSE_TIME_MAX)
            .await;
        if added.is_err() {
            // The password may have changed.
            self.stream.store(self.settings.client()?.into());
        }
        added
    }
}
