//! The handled inputs of a tracker in the store. Only a
//! [maintenance](muster_proto::maintenance) stores them.
//!
//! A maintenance ends an entity while an import or a restore writes its records. The next entity
//! needs the keys to recognise repeated inputs.

use muster_cluster::Incarnation;
use muster_proto::machine::Timestamp;
use serde::{Deserialize, Serialize};

use super::{DeliveryTracker, SOURCES_MAX, Source, TrackerTime, VALID_SECONDS, range_of, seconds};

/// The idempotency keys of an entity that has ended. They expire as they do in a tracker.
#[derive(Serialize, Deserialize)]
pub struct StoredKeys {
    /// The node that has run the entity: see
    /// [`KeySource::Received`](crate::delivery::key_source::KeySource::Received).
    pub owner: Incarnation,
    /// The date of the write. The cluster time can begin again after the death of all nodes.
    date: Timestamp,
    /// At most [`SOURCES_MAX`] entries.
    sources: Vec<Source>,
    /// The XML of the stanzas that wait for the end of the maintenance. They do not expire.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<String>,
}

impl StoredKeys {
    /// Whether no key and no stanza is left.
    pub fn is_empty(&self) -> bool {
        self.sources.is_empty() && self.kept.is_empty()
    }

    /// Removes the sources that have been silent for longer than the retention. Called when
    /// the keys are loaded. All sources go if the record is so old that their numbers can
    /// have wrapped around.
    pub fn expire(&mut self, time: TrackerTime, date: Timestamp) {
        let age_seconds = date.since(self.date).as_secs();
        let is_valid =
            age_seconds <= u64::from(VALID_SECONDS.saturating_add(time.retention_seconds));

        // `horizon` is the present cluster time less the retention, in seconds.
        self.sources
            .retain(|source| is_valid && source.at >= time.horizon());
        // The cluster time can have begun again, so a stored time can be in the future.
        for source in &mut self.sources {
            source.at = source.at.min(seconds(time.now));
        }
    }

    /// Removes the keys that can be
    /// [single](crate::delivery::completion::IdempotencyKey::is_single).
    pub fn remove_single(&mut self) {
        self.sources.retain(|source| !source.numbers.has_only(1));
    }
}

impl DeliveryTracker {
    /// The newest sources within the retention. `owner` is the node that has handled their inputs.
    pub fn stored_keys(
        &self,
        owner: Incarnation,
        time: TrackerTime,
        date: Timestamp,
    ) -> StoredKeys {
        // `large` has the further sources of an entity that fans out, beyond `SOURCES_MAX`.
        let all = self
            .sources
            .iter()
            .chain(self.large.iter().flat_map(|large| large.sources.values()));
        let mut sources = Vec::from_iter(all.filter(|source| source.at >= time.horizon()).cloned());

        sources.sort_by_key(|source| std::cmp::Reverse(source.at));
        sources.truncate(SOURCES_MAX);
        StoredKeys {
            owner,
            date,
            sources,
            kept: Vec::new(),
        }
    }

    /// Gives stored keys to a tracker that has recorded nothing. Its records do not count as
    /// complete for that earlier time.
    pub fn restore_keys(&mut self, keys: StoredKeys) {
        self.sources = keys.sources;
        // The tracker finds a source by this order. `range_of` is equal for adjacent sources, which
        // can share an entry.
        self.sources.sort_by_key(|source| range_of(source.name));
    }
}
