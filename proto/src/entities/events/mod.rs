//! Writes the [events](crate::events) of an account or a room in the step that causes them.

mod accounts;
pub(crate) mod heads;
pub mod refusals;
pub(crate) mod rooms;
pub mod sessions;

use std::collections::BTreeMap;

use jid::BareJid;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::entities::hooks::{Feature, FeatureChange, HookPoint, Hooks, Spec, State, States};
use crate::entities::machine::{Machine, Step};
use crate::model::archive;
use crate::model::events::event;
use crate::model::events::journal::{self, Head};
use crate::model::receivers::{EventKind, Receiver};
use crate::store::Write;
pub(crate) use accounts::{admit_received, admits_login, is_wanted_offline, on_stale_presence};
pub use accounts::{admit_sent, emit, emit_for, is_wanted, is_wanted_by, on_received};

/// The feature that writes the events of accounts for
/// [`Options::receivers`](crate::options::Options::receivers).
pub struct Events;

impl Feature for Events {
    fn spec(&self) -> Spec {
        Spec {
            name: "Muster events",
            version: "1",
            title: "Events for programs",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        use HookPoint::{Available, Bound, Closed, Delivered, Sent, Subscription, Unavailable};
        for point in [
            Sent,
            Delivered,
            Bound,
            Closed,
            Available,
            Unavailable,
            Subscription,
        ] {
            hooks.on(point, |cx, event| {
                if !cx.step.options.receivers.is_empty() {
                    accounts::on_event(cx, event);
                }
            });
        }
    }
}

/// The last event of an address. Each event changes this state, so its step is replicated and a new
/// owner does not repeat it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastEvent {
    /// Its position in the queues, in microseconds since 1970.
    pub(super) id: u64,
    /// The last record in each journal.
    pub(super) heads: BTreeMap<String, Head>,
}

impl State for LastEvent {
    type Change = Self;
    const NAME: &'static str = "last-event";
    // The heads have their own table, which outlives the account or the room.
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, new: Self) {
        *self = new;
    }
}

/// The states that remain after the removal of an account or a room.
pub(crate) fn surviving(states: &States) -> States {
    let mut kept = States::default();
    if let Some(last) = states.get() {
        kept.apply(FeatureChange::new::<LastEvent>(last));
    }
    kept
}

/// Writes an event for the receivers that want it and pass `filter`. The caller must commit
/// the returned change.
pub(super) fn write<M: Machine>(
    kind: EventKind,
    address: &BareJid,
    states: &States,
    filter: impl Fn(&Receiver) -> bool,
    details: impl FnOnce() -> Value,
    step: &mut Step<'_, M>,
) -> Option<FeatureChange> {
    let (change, writes) = prepare(kind, address, states, filter, details, step)?;
    step.persist(writes);
    Some(change)
}

/// As [`write()`], for a caller that persists the returned writes together with others.
pub(super) fn prepare<M: Machine>(
    kind: EventKind,
    address: &BareJid,
    states: &States,
    filter: impl Fn(&Receiver) -> bool,
    details: impl FnOnce() -> Value,
    step: &Step<'_, M>,
) -> Option<(FeatureChange, Vec<Write>)> {
    let options = step.env.options;
    let mut receivers = options
        .receivers
        .iter()
        .filter(|it| it.wants(kind, address, options) && filter(it))
        .peekable();
    receivers.peek()?;
    let mut event = event(kind, address, step.date, details());
    let mut writes = vec![];
    let mut last = states.get::<LastEvent>().cloned().unwrap_or_default();
    last.id = archive::next_id(last.id, step.date);
    while let Some(receiver) = receivers.next() {
        let copy = match receivers.peek() {
            Some(_) => event.clone(),
            None => std::mem::take(&mut event),
        };
        let write = receiver.enqueue(
            address,
            options,
            &format!("{:016}", last.id),
            copy,
            |record| {
                if receiver.journal_max.is_some() {
                    let head = last.heads.entry(receiver.name.clone()).or_default();
                    let key = journal::SigningKey::of(&options.server_secret.current());
                    head.append(&receiver.name, address.as_str(), last.id, key, record);
                    writes.push(journal::JOURNAL_HEADS.set(address, &receiver.name, head));
                }
            },
        );
        writes.push(write);
    }
    Some((FeatureChange::new::<LastEvent>(&last), writes))
}
