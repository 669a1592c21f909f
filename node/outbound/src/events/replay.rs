//! Keeps the accepted events of webhooks for a day, and puts those of a period back
//! into their queues.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use muster_actors::System;
use muster_actors::tasks::{Next, Singleton};
use muster_proto::accounts::AccountEnvironment;
use muster_proto::events::{self, EVENTS, QUEUES, parse_field};
use muster_proto::store::{Store, StoreError, Write, table};

use super::{DAY, Event, PAGE};

table! {
    /// The accepted events, by the number of their queue. A field has the time, the receiver, and
    /// the field in the queue.
    pub SENT_EVENTS: Map<str, Vec<u8>> = "sent-events", Codec::BYTES,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Paged];
}

const TASK: Singleton = Singleton {
    name: "sent-events",
    interval: Duration::from_secs(60),
    takes_turns: false,
};
/// The number of events in one replay.
pub const REPLAY_MAX: usize = 100_000;
/// The number of names in one read.
const NAMES: usize = 1_000;

fn owner(queue: u8) -> String {
    format!("sent-events.{queue}")
}

/// The write that keeps an accepted event.
pub(super) fn keep(receiver: &str, queue: u8, event: &Event) -> Write {
    let at = parse_field(&event.field).map_or(0, |(_, at)| at.0);
    SENT_EVENTS.set(
        owner(queue),
        &format!("{at:020} {receiver} {}", event.original_field()),
        &event.json,
    )
}

/// Removes the events that are older than a day, also those of removed webhooks.
pub(super) fn start(system: System) {
    let owners = || (0..QUEUES).map(owner).collect();
    system
        .on_owner_of_partition()
        .for_each(TASK, Arc::default(), owners, move |assignment| {
            let system = system.clone();
            async move || {
                let store = system.accounts();
                let owner: &String = &assignment.work;
                let end = format!(
                    "{:020}",
                    system
                        .options()
                        .retention_clock
                        .date(store.clocks())
                        .0
                        .saturating_sub(DAY)
                );
                let mut names = SENT_EVENTS
                    .pages(owner, NAMES)
                    .next_names(&store)
                    .await?
                    .unwrap_or_default();
                names.retain(|name| *name < end);
                if !names.is_empty() {
                    store
                        .write(
                            names
                                .iter()
                                .map(|name| SENT_EVENTS.remove(owner, name))
                                .collect(),
                        )
                        .await?;
                }
                Ok(if names.len() < NAMES {
                    Next::Interval
                } else {
                    Next::After(Duration::ZERO)
                })
            }
        });
}

/// Queues the kept events of a period again, and returns their number. `None`: they exceed
/// [`REPLAY_MAX`], and none is queued.
///
/// # Errors
/// The store has failed.
pub async fn replay(
    store: &impl Store,
    receiver: &str,
    period: RangeInclusive<u64>,
) -> Result<Option<usize>, StoreError> {
    let start = format!("{:020}", period.start());
    let end = format!("{:020}!", period.end());
    let mut found = vec![];
    for queue in 0..QUEUES {
        let mut pages = SENT_EVENTS.pages(owner(queue), NAMES).after(&start);
        while let Some(mut names) = pages
            .next_names(store)
            .await?
            .filter(|it| it.first() < Some(&end))
        {
            names.retain(|name| *name < end && name.split(' ').nth(1) == Some(receiver));
            found.extend(names.into_iter().map(|name| (queue, name)));
            if found.len() > REPLAY_MAX {
                return Ok(None);
            }
        }
    }

    super::status::retry_now(store, receiver).await?;
    for page in found
        .chunk_by(|one, next| one.0 == next.0)
        .flat_map(|queue| queue.chunks(PAGE))
    {
        let kept = SENT_EVENTS
            .get_many(owner(page[0].0), page.iter().map(|it| &it.1))
            .read(store)
            .await?;
        let queue = events::queue(receiver, page[0].0);
        let writes = kept
            .iter()
            .filter_map(|(name, json)| Some(EVENTS.set(&queue, name.splitn(3, ' ').nth(2)?, json)));
        store.write(writes.collect()).await?;
    }
    Ok(Some(found.len()))
}
