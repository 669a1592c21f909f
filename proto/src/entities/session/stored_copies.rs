//! Stored copies of the messages that wait in the queues of managed clients (XEP-0198).
//!
//! A single server has no replica of these queues, so a crash would lose them. It therefore stores
//! a copy of each waiting message, and removes that copy when a client has the message. After a
//! crash, the next load of the account turns the copies into offline messages.
//!
//! The copy is stored before the sender's acknowledgement, unless a connected client is getting the
//! message and the archive has it. Such a message gets its copy if that client stays silent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::bounces::without_content;
use super::unacked::delayed_original;
use super::{Change, Session};
use crate::base::write_queue::QueueState;
use crate::entities::hooks::{FEATURES, FeatureChange, State};
use crate::entities::machine::{ClusterTime, Input, Machine, Step};
use crate::entities::sm_queue::UnackedStanza;
use crate::model::classify::classify;
use crate::stanza::Stanza;
use crate::store::catalogue::Damaged;
use crate::store::{Select, Write};

/// The time after which a message for a connected client gets its copy. The client is asked for an
/// acknowledgement within a second.
const IN_TRANSIT_TIME_MAX: Duration = Duration::from_secs(2);

/// The copies of an account, by the `copy_group` of their messages. Each is a field of
/// [`FEATURES`], which every load reads anyway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredCopies {
    /// The copies of messages that are in a queue.
    queued: BTreeSet<u64>,
    /// The XML of the copies that the load has found. Their queues were lost.
    orphans: BTreeMap<u64, String>,
}

/// A change of [`StoredCopies`].
#[derive(Serialize, Deserialize)]
pub(super) enum CopyChange {
    Stored(Vec<u64>),
    Removed(Vec<u64>),
}

impl State for StoredCopies {
    type Change = CopyChange;
    const NAME: &'static str = "unacknowledged";
    const DAMAGED: Damaged = Damaged::Skip;

    fn apply(&mut self, change: CopyChange) {
        match change {
            CopyChange::Stored(groups) => self.queued.extend(groups),
            CopyChange::Removed(groups) => {
                for group in &groups {
                    self.queued.remove(group);
                    self.orphans.remove(group);
                }
            }
        }
    }

    fn from_fields(fields: &[(&str, &str)]) -> Option<Self> {
        let orphan = |(group, xml): &(&str, &str)| Some((group.parse().ok()?, (*xml).to_owned()));
        Some(Self {
            queued: BTreeSet::new(),
            orphans: fields.iter().map(orphan).collect::<Option<_>>()?,
        })
    }
}

/// The time at which unacknowledged messages get their copies.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CopyTimer(Option<ClusterTime>);

impl CopyTimer {
    pub(super) fn due(self) -> Option<ClusterTime> {
        self.0
    }

    /// Stores the copies of all waiting messages after [`IN_TRANSIT_TIME_MAX`], unless the clients
    /// acknowledge them first.
    pub(super) fn start(&mut self, since: ClusterTime) {
        self.0.get_or_insert(since.after(IN_TRANSIT_TIME_MAX));
    }

    fn stop(&mut self) {
        self.0 = None;
    }
}

/// The field of [`FEATURES`] that has a copy.
fn field(group: u64) -> String {
    format!("{}\n{group}", StoredCopies::NAME)
}

/// The writes that remove all copies of an account while no node runs.
pub(crate) fn removals(account: &BareJid) -> Select<Vec<Write>> {
    let account = account.clone();
    FEATURES.all_names(&account).map(move |fields| {
        let is_copy = |it: &&String| it.split('\n').next() == Some(StoredCopies::NAME);
        let copies = fields.iter().filter(is_copy);
        copies.map(|it| FEATURES.remove(&account, it)).collect()
    })
}

/// The message as the offline store would keep it. `None`: that store does not take it.
fn storable(message: Stanza) -> Option<Stanza> {
    let class = classify(&message);
    if class.is_bounce() {
        return Some(without_content(&message));
    }
    class.is_for_offline_store().then_some(message)
}

impl Session {
    /// Whether the store has a copy of this queued message.
    fn has_stored_copy(&self, queued: &UnackedStanza) -> bool {
        self.features
            .get::<StoredCopies>()
            .is_some_and(|copies| copies.queued.contains(&queued.copy_group))
    }

    /// Stores the copy of the message that this step has queued.
    pub(super) fn store_copy(&mut self, group: u64, step: &mut Step<'_, Self>) {
        let now = step.now;
        let of_this_step = self
            .resources
            .queues()
            .flat_map(|managed| managed.queue.iter().rev().take_while(|it| it.at == now));
        let copies = self.missing_copies(of_this_step.filter(|it| it.copy_group == group), step);
        self.write_copies(copies, step);
    }

    /// Stores the copies of the messages that have waited for `time_min` or longer.
    pub(super) fn store_copies(&mut self, time_min: Duration, step: &mut Step<'_, Self>) {
        self.transient.copy_timer.stop();
        if !step.out.is_unrecorded {
            return;
        }
        // These messages are acknowledged already, so their copies must not fill the queue of a
        // store that is behind.
        if step.queue != QueueState::Normal {
            return self.transient.copy_timer.start(step.now);
        }

        let (late, recent): (Vec<_>, Vec<_>) = self
            .resources
            .queues()
            .flat_map(|managed| &managed.queue)
            .filter(|it| it.is_undelivered())
            .partition(|it| step.now.since(it.at) >= time_min);
        let oldest_recent = recent.iter().map(|it| it.at).min();
        let copies = self.missing_copies(late.into_iter(), step);

        if let Some(sent_at) = oldest_recent {
            self.transient.copy_timer.start(sent_at);
        }
        self.write_copies(copies, step);
    }

    /// Handles the [`CopyTimer`].
    pub(super) fn store_due_copies(&mut self, step: &mut Step<'_, Self>) {
        if self
            .transient
            .copy_timer
            .due()
            .is_some_and(|at| at <= step.now)
        {
            self.store_copies(IN_TRANSIT_TIME_MAX, step);
        }
    }

    /// The copies that these queued stanzas need and lack, by their groups.
    fn missing_copies<'a>(
        &self,
        queued: impl Iterator<Item = &'a UnackedStanza>,
        step: &Step<'_, Self>,
    ) -> BTreeMap<u64, Stanza> {
        queued
            .filter(|it| !self.anonymous && it.copy_group != 0)
            .filter(|it| it.is_undelivered() && !self.has_stored_copy(it))
            .filter_map(|it| {
                let message = storable(delayed_original(it, &self.address, step.clocks())?)?;
                Some((it.copy_group, message))
            })
            .collect()
    }

    fn write_copies(&mut self, copies: BTreeMap<u64, Stanza>, step: &mut Step<'_, Self>) {
        if copies.is_empty() {
            return;
        }

        let table = FEATURES.with(crate::base::codecs::STANZA);
        let write = |(group, copy): (&u64, &Stanza)| table.set(&self.address, &field(*group), copy);
        step.persist(copies.iter().map(write).collect());
        self.change_copies(&CopyChange::Stored(copies.into_keys().collect()), step);
    }

    /// Removes the copies of the messages that wait no longer. The caller has removed stanzas from
    /// a queue, and has delivered them again where that is needed.
    pub(super) fn remove_copies(&mut self, step: &mut Step<'_, Self>) {
        if self.transient.copy_timer.due().is_some()
            && self.resources.queues().all(|it| it.queue.is_empty())
        {
            self.transient.copy_timer.stop();
        }
        let Some(copies) = self.features.get::<StoredCopies>() else {
            return;
        };

        // A message that another client has got is in no group any more.
        let waiting: BTreeSet<u64> = self
            .resources
            .queues()
            .flat_map(|managed| managed.queue.iter().map(|it| it.copy_group))
            .collect();
        let groups = copies.queued.difference(&waiting).copied().collect();
        self.erase_copies(groups, step);
    }

    /// Delivers the copies that the load has found before this input, as if their sessions had
    /// expired.
    pub(super) fn take_orphans(&mut self, input: &Input, step: &mut Step<'_, Self>) {
        let orphans = match self.features.get::<StoredCopies>() {
            Some(copies) if !copies.orphans.is_empty() => copies.orphans.clone(),
            _ => return,
        };

        // A planned stop has saved the same messages in a form that each version reads. They begin
        // to arrive with this input.
        let are_saved = matches!(input, Input::Undelivered(_));
        for (group, xml) in orphans.iter().filter(|_| !are_saved) {
            match Stanza::parse(xml.as_bytes()) {
                Ok(message) => self.redeliver_saved(message, step),
                Err(_) => drop(FEATURES.report_damage(self.address.as_str(), &field(*group))),
            }
        }

        // The store takes the writes in order, so it has the offline messages before this removal.
        self.erase_copies(orphans.into_keys().collect(), step);
    }

    fn erase_copies(&mut self, groups: Vec<u64>, step: &mut Step<'_, Self>) {
        if groups.is_empty() {
            return;
        }

        let removal = |group: &u64| FEATURES.remove(&self.address, &field(*group));
        step.persist(groups.iter().map(removal).collect());
        self.change_copies(&CopyChange::Removed(groups), step);
    }

    fn change_copies(&mut self, change: &CopyChange, step: &mut Step<'_, Self>) {
        let change = FeatureChange::new::<StoredCopies>(change);
        self.commit(Change::Feature(change), step);
    }
}
