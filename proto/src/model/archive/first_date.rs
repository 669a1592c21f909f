//! The [`AcceptedDate`] with which a node or a command begins. If the store has none, its newest
//! data tells that date.

use std::time::Duration;

use super::last_sweep::{self, STEP};
use super::{ARCHIVE, HISTORY, is_possible_id, next_id, time_of};
use crate::base::time::{Clocks, Timestamp};
use crate::model::lists::{ACCOUNTS, ROOMS};
use crate::model::options::Options;
use crate::model::retention_clock::{
    ACCEPTED_DATE, AcceptedDate, RetentionClock, TOLERANCE, distance,
};
use crate::model::upload::UPLOADS;
use crate::store::{CLUSTER, FieldRange, Page, Store, StoreError};

/// The search for the newest data ends after this number of addresses.
const SAMPLE_MAX: usize = 1_024;

impl RetentionClock {
    /// Advances the accepted date in the store, and copies it. Returns the difference between that
    /// date and the wall clock.
    ///
    /// # Errors
    /// The store has failed. Without further calls, the date for deletions stops within an hour.
    pub async fn synchronize(
        &self,
        store: &(impl Store + ?Sized),
        options: &Options,
        clocks: Clocks,
    ) -> Result<Duration, StoreError> {
        let read_first = AcceptedDate::read(store, options, clocks.date);
        self.advance(store, read_first, clocks).await
    }
}

impl AcceptedDate {
    /// The date for a deletion by a command. Unlike a node, a command does not advance the date.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn for_command(
        store: &(impl Store + ?Sized),
        options: &Options,
        now: Timestamp,
    ) -> Result<Timestamp, StoreError> {
        let accepted = Self::read(store, options, now).await?;
        Ok(now.min(accepted.latest()))
    }

    /// An upgraded or restored store has no accepted date, but shows when it was last used. Only a
    /// store that shows nothing trusts `now`.
    async fn read(
        store: &(impl Store + ?Sized),
        options: &Options,
        now: Timestamp,
    ) -> Result<Self, StoreError> {
        if let Some(stored) = ACCEPTED_DATE.get(CLUSTER).read(store).await? {
            return Ok(stored);
        }

        let used = match last_sweep::last_start(store, options).await? {
            None => newest_data(store, options, now).await?,
            start => start,
        };
        Ok(Self::agreed(used.unwrap_or(now)))
    }
}

/// The date of the newest message or upload before `now`, among the first accounts and rooms of
/// each domain.
async fn newest_data(
    store: &(impl Store + ?Sized),
    options: &Options,
    now: Timestamp,
) -> Result<Option<Timestamp>, StoreError> {
    let first = || FieldRange {
        limit: STEP,
        ..FieldRange::default()
    };
    let last = || Page {
        before: Some(next_id(0, now)),
        limit: 1,
        newest: true,
        ..Page::default()
    };
    let mut newest = None;
    let mut sampled = 0;

    for domain in options.domains.iter() {
        let accounts = ACCOUNTS.names(&domain.name, first()).read(store).await?;
        let rooms = ROOMS.name_set().names(&domain.conference, first());
        let rooms = rooms.read(store).await?;

        let users = accounts.iter().chain([&domain.name]);
        let uploads = users.map(|it| UPLOADS.size(it, last()));
        let archives = accounts.iter().map(|it| ARCHIVE.size(it, last()));
        let histories = rooms.iter().map(|it| HISTORY.size(it, last()));
        for select in Vec::from_iter(uploads.chain(archives).chain(histories)) {
            let size = select.read(store).await?;
            if size.entries > 0 && is_possible_id(size.first, now) {
                newest = newest.max(Some(time_of(size.first)));
            }
            if newest.is_some_and(|it| distance(it, now) <= TOLERANCE) {
                return Ok(newest);
            }
        }

        sampled += 1 + accounts.len() + rooms.len();
        if sampled >= SAMPLE_MAX {
            break;
        }
    }
    Ok(newest)
}
