//! Loads the registry from the store, and follows the logs in which the other nodes of this site
//! note their changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use muster_actors::now;
use muster_actors::tasks::Next;
use muster_proto::machine::Timestamp;
use muster_proto::site::homes::stored::{
    self, HOME_CHANGES, HOME_PROGRESS, HOME_WRITERS, HomeChanges, LogEnd, Progress,
};
use muster_proto::store::{CLUSTER, Page, StoreError};

use super::Homes;

/// The interval at which a node reads the changes that it was not told.
const INTERVAL: Duration = Duration::from_secs(2);
/// A log without new entries is removed after this time. Its writer begins
/// another one after half of that time.
pub(super) const LOG_IDLE_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// A node that could not read the logs for this time reads the whole index again.
///
/// The wall clock measures it, because that clock also ends the logs, and advances while a
/// machine is suspended.
const LAG_MAX: Duration = Duration::from_secs(60 * 60);
const RECORDS_PER_PAGE: usize = 4_096;
const ENTRIES_PER_PAGE: usize = 256;
const BUCKETS_AT_ONCE: usize = 8;

/// The id of the last applied entry of each log.
type Cursors = BTreeMap<String, u64>;

/// How far this node has read the logs.
#[derive(Default)]
pub(super) struct ReadPosition {
    /// `None`: the node must read the whole index.
    cursors: Option<Cursors>,
    read_at: Timestamp,
}

/// Keeps the registry of this node up to date while the node runs.
pub(super) fn start(homes: Arc<Homes>) {
    homes.tasks.clone().every("homes", INTERVAL, async move || {
        homes.read_changes().await?;
        Ok(Next::Interval)
    });
}

impl Homes {
    /// Reads all changes that were stored before this call. It also works during a stop, when
    /// the task has ended.
    pub(super) async fn read_changes(self: &Arc<Self>) -> Result<(), StoreError> {
        let mut position = self.position.lock().await;
        let began = now();
        if Duration::from_millis(began.0.abs_diff(position.read_at.0)) > LAG_MAX {
            position.cursors = None;
        }

        self.follow_homes(&mut position.cursors).await?;
        position.read_at = began;

        if !self.is_loaded.swap(true, Ordering::AcqRel) {
            self.exchange_due.request(None);
        }
        Ok(())
    }

    /// Applies the new entries of all logs. Reads the whole index instead if this node has no
    /// cursors, or is too far behind a log.
    async fn follow_homes(
        self: &Arc<Self>,
        cursors: &mut Option<Cursors>,
    ) -> Result<(), StoreError> {
        // The progress is read first, because the records that it describes were written before it.
        let progress = HOME_PROGRESS
            .get(CLUSTER)
            .read(&*self.storage)
            .await?
            .unwrap_or_default();
        let ends = BTreeMap::from_iter(HOME_WRITERS.all(CLUSTER).read(&*self.storage).await?);

        let has_gap = |cursors: &Cursors| {
            let missed = |(writer, end): (_, &LogEnd)| {
                end.records
                    .saturating_sub(*cursors.get(writer).unwrap_or(&0))
            };
            ends.iter()
                .map(missed)
                .any(|missed| missed > HomeChanges::KEPT_MAX / 2)
        };

        match cursors.as_mut().filter(|cursors| !has_gap(cursors)) {
            Some(cursors) => {
                cursors.retain(|writer, _| ends.contains_key(writer));
                for (writer, end) in &ends {
                    self.follow_log(writer, *end, cursors.entry(writer.clone()).or_default())
                        .await?;
                }
            }
            None => {
                self.read_index().await?;
                *cursors = Some(
                    ends.iter()
                        .map(|(writer, end)| (writer.clone(), end.records))
                        .collect(),
                );
            }
        }

        self.set_progress(progress);
        Ok(())
    }

    /// Notes progress that the store has. Progress never goes back.
    pub(super) fn set_progress(&self, new: Progress) {
        let known = &mut *self.progress.lock();
        *known = Progress {
            is_adopted: known.is_adopted || new.is_adopted,
            merged: known.merged.max(new.merged),
            served: known.served.max(new.served),
        };

        let is_adopting = self
            .options
            .sites
            .table()
            .is_some_and(|table| known.is_adopting(&table));
        self.options.sites.homes().set_adopting(is_adopting);
    }

    /// Applies the entries of one writer's log after `cursor`, and removes the log if it
    /// has long been idle.
    async fn follow_log(
        self: &Arc<Self>,
        writer: &str,
        end: LogEnd,
        cursor: &mut u64,
    ) -> Result<(), StoreError> {
        let owner = HomeChanges::owner(writer);
        while *cursor < end.records {
            let page = Page {
                after: Some(*cursor),
                limit: ENTRIES_PER_PAGE,
                ..Page::default()
            };
            let entries = HOME_CHANGES
                .raw()
                .page(&owner, page)
                .read(&*self.storage)
                .await?;
            if entries.is_empty() {
                break;
            }

            for (id, json) in entries {
                let changes = HOME_CHANGES.decode_value(&owner, &id, json)?;
                self.apply_home_changes(&changes.unwrap_or_default());
                *cursor = id;
            }
        }

        if now().since(end.at) > LOG_IDLE_MAX {
            self.write_unfenced(vec![
                HOME_CHANGES.clear(owner),
                HOME_WRITERS.remove(CLUSTER, writer),
            ])
            .await?;
        }
        Ok(())
    }

    /// Reads all records of the index into the memory of this node.
    async fn read_index(self: &Arc<Self>) -> Result<(), StoreError> {
        let registry = self.options.sites.homes();
        registry.begin_pass();
        let read_bucket = async |bucket| {
            let mut pages = stored::pages(bucket, RECORDS_PER_PAGE);
            while let Some(entries) = pages.next_names(&*self.storage).await? {
                for entry in entries.iter() {
                    self.learn_record(entry);
                }
            }
            Ok::<_, StoreError>(())
        };

        stream::iter(0..=u8::MAX)
            .map(Ok)
            .try_for_each_concurrent(BUCKETS_AT_ONCE, &read_bucket)
            .await?;
        registry.end_pass();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jid::BareJid;
    use muster_proto::site::SiteId;
    use muster_proto::site::homes::{HomeEntry, HomeRecord, HomeState};

    use super::*;

    #[test]
    fn a_second_load_reads_a_change_that_this_node_was_not_told() {
        actix_rt::System::new().block_on(async {
            let local = crate::testing::site().await;
            let address = BareJid::new("nurse@capulet.lit").unwrap();
            let record = HomeRecord {
                version: 2,
                home: SiteId(1),
                state: HomeState::Moving,
            };
            let kept = vec![HomeEntry {
                address: address.clone(),
                is_room: false,
                record,
            }];
            let changes = HomeChanges {
                kept,
                ..HomeChanges::default()
            };
            local.homes.load_homes().await;

            let writes = changes.append("other", &mut LogEnd::default(), now());
            local
                .homes
                .write_unfenced(Vec::from_iter(writes))
                .await
                .unwrap();
            local.homes.load_homes().await;

            assert_eq!(local.homes.record_in_use(&address), Some(record));
        });
    }
}
