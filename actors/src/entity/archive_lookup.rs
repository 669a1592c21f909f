//! Decides by the archive whether a repeated message is a duplicate, if the
//! [tracker](crate::delivery::tracker) of the account cannot know it.
//!
//! That happens when the account has lost both its copies, or has removed the source of the
//! message from its tracker.
//!
//! A source keeps its order. So after one message that the archive lacks, its later messages are
//! new too, and need no search. The tracker does not record a message that the archive has. So each
//! further repetition of that message needs a search too. An input that no archive keeps, such as a
//! chat state, proves nothing. Its source stays *unverified*, although the tracker now has it.
//!
//! The input waits in `questions` during the search.
//!
//! A tracker's records are complete only from a certain time on. `is_before_records` is true for a
//! repetition whose first attempt is not later than that. `may_have_missed` also requires that the
//! tracker has nothing of the source, or only later inputs.

use std::time::Duration;

use jid::BareJid;
use muster_backoff::Backoff;
use muster_cluster::simulation;
use muster_proto::archive::{ARCHIVE, conversation, next_id};
use muster_proto::classify::classify;
use muster_proto::machine::{Input, SKEW_MAX};
use muster_proto::stanza::Stanza;
use muster_proto::store::{Page, StoreError};

use super::{EntityActor, EntityKind, State};
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::storage::{Pending, Retry, Storage};

// queue: Repeated messages that wait for a search of the archive | the mailbox; one search for each sender | FIFO for each sender | {RETRY} | Senders get errors.

/// The number of entries that one query reads.
const PAGE_ENTRIES: usize = 100;
/// The pause after a failed search. It grows with the age of the message.
const RETRY: Backoff = Backoff::millis(250, 2_000);

impl<M: EntityKind> EntityActor<M> {
    /// The message that the archive may have already, with the cluster time of its first
    /// attempt in seconds.
    pub(super) fn uncertain_message<'a>(
        &self,
        input: &'a Input,
        delivery: &DeliveryContext,
    ) -> Option<(&'a Stanza, u32)> {
        let key = delivery
            .key
            .filter(|key| M::IS_ACCOUNT && self.duplicates.is_uncertain(*key, &self.tracker))?;
        if !matches!(self.state, State::Ready(_)) {
            return None;
        }

        searchable(input).zip(key.first_sent())
    }

    /// Whether the archive has the message. `None`: the store has failed, and the
    /// caller must ask again.
    pub(super) fn search_archive(
        &self,
        message: Stanza,
        first_sent: u32,
    ) -> impl Future<Output = Option<bool>> + use<M> {
        // After this write, the store refuses the late writes of the former owner. No entry
        // has the id 0. The write names the archive, because a separate store for archives
        // has its own fence.
        let fence = self.write(vec![ARCHIVE.remove(&self.address, 0)], Retry::UntilTimeout);
        search(
            &self.context,
            self.address.clone(),
            fence,
            message,
            first_sent,
        )
    }
}

/// Searches the archive of an account when the write `fence` has succeeded.
fn search(
    context: &NodeContext,
    account: BareJid,
    fence: Pending<()>,
    message: Stanza,
    first_sent: u32,
) -> impl Future<Output = Option<bool>> + use<> {
    let clocks = context.clocks();
    let age = clocks
        .now
        .since_origin()
        .saturating_sub(Duration::from_secs(first_sent.into()));

    // The search begins at the date of the first attempt, less the possible skew of the clocks.
    let earliest = clocks.date.before(age + SKEW_MAX);
    // The ids of an archive derive from the time of their entries, so this is the
    // first id of that date.
    let after = next_id(0, earliest);

    let storage = context.storage.clone();
    async move {
        if fence.await.is_ok()
            && let Ok(found) = is_archived(&*storage, &account, &message, after).await
        {
            return Some(found);
        }
        tokio::time::sleep(RETRY.pause_after(age, simulation::random())).await;
        None
    }
}

/// The message of an input, if a search can find it. A message without an id cannot be told from an
/// equal one, so it counts as new.
pub(super) fn searchable(input: &Input) -> Option<&Stanza> {
    let Input::Stanza(message) = input else {
        return None;
    };
    (message.id.is_some() && classify(message).is_for_account_archive()).then_some(message)
}

/// Reads the conversation with the sender, from the entry after that id on.
async fn is_archived(
    store: &dyn Storage,
    account: &BareJid,
    message: &Stanza,
    mut after: u64,
) -> Result<bool, StoreError> {
    let tag = conversation::with(
        message
            .from
            .as_ref()
            .map_or(account.as_str(), |from| from.as_bare_str()),
    );

    loop {
        let page = Page {
            after: Some(after),
            limit: PAGE_ENTRIES,
            ..Page::default()
        };
        let entries = ARCHIVE.tagged(account, page, tag).read(store).await?;
        let Some((last, _)) = entries.last() else {
            return Ok(false);
        };

        if entries.iter().any(|(_, entry)| is_entry_of(entry, message)) {
            return Ok(true);
        }
        after = *last;
    }
}

/// Whether an entry of the archive is this message. The entry can have more children, because the
/// archive adds some, such as its own id (XEP-0313 §3.5).
fn is_entry_of(entry: &Stanza, message: &Stanza) -> bool {
    entry.id == message.id
        && entry.from == message.from
        && entry.to == message.to
        && entry.children().starts_with(&message.children())
}
