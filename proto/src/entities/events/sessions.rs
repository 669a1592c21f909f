//! The events of sessions. Each session gets its `unavailable` and `disconnected` once, also if it
//! is lost with all its copies.
//!
//! An account stores the sessions that still owe such an event, in the batch of their events. After
//! its load, it ends the stored sessions that it does not have. The owner of a slot finds the other
//! accounts in [`ANNOUNCED`].
//!
//! The event `presence` has the same promise, also for a published presence.

use std::collections::BTreeMap;

use jid::BareJid;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{EventKind, is_wanted, prepare};
use crate::entities::hooks::{Cx, State};
use crate::entities::machine::SessionId;
use crate::entities::session::published_presence::RESOURCE;
use crate::entities::session::{Change, sleeping};
use crate::stanza::{Kind, PresenceType, Stanza};
use crate::store::Write;
use crate::store::catalogue::Damaged;

crate::store::table! {
    /// The accounts with sessions that owe an event, with the records and fields of
    /// [`sleeping::SLEEPING`].
    pub ANNOUNCED: Map<str, ()> = "announced-by-slot", Codec::EMPTY,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Paged, Unordered];
}

/// The published presence among the [`AnnouncedSessions`]. No session has this number.
const PUBLISHED: SessionId = SessionId(0);

/// The sessions of an account that owe an event, by their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AnnouncedSessions(BTreeMap<SessionId, AnnouncedSession>);

/// One of the [`AnnouncedSessions`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AnnouncedSession {
    /// The name of the resource.
    client: String,
    /// The session owes `unavailable`, or its last event `presence`.
    is_available: bool,
}

impl State for AnnouncedSessions {
    type Change = (SessionId, Option<AnnouncedSession>);
    const NAME: &'static str = "announced-sessions";
    const DAMAGED: Damaged = Damaged::Skip;

    fn apply(&mut self, (sid, session): Self::Change) {
        self.0.remove(&sid);
        self.0.extend(session.map(|session| (sid, session)));
    }
}

/// Adds an account to [`ANNOUNCED`], or removes it.
pub fn index_write(account: &BareJid, is_listed: bool) -> Write {
    let (partition, field) = sleeping::index_entry(account);
    ANNOUNCED.set_or_remove(partition, field.as_str(), is_listed.then_some(&()))
}

fn announced<'a>(cx: &'a Cx<'_, '_>) -> Option<&'a BTreeMap<SessionId, AnnouncedSession>> {
    Some(&cx.session.features.get::<AnnouncedSessions>()?.0).filter(|all| !all.is_empty())
}

/// Writes an event of a session, together with the events that the session owes afterwards.
pub(super) fn announce(cx: &mut Cx<'_, '_>, kind: EventKind, sid: SessionId, client: &str) {
    let is_available = kind == EventKind::Available
        && (is_wanted(cx, EventKind::Unavailable) || is_wanted(cx, EventKind::Presence));
    let owes =
        is_available || kind != EventKind::Disconnected && is_wanted(cx, EventKind::Disconnected);
    let session = owes.then(|| AnnouncedSession {
        client: client.into(),
        is_available,
    });

    let writes = set_announced(cx, sid, session);
    persist_event(cx, kind, || json!({ "client": client }), writes);
}

/// Records the events that a session owes. Returns the writes for the batch of its present event.
fn set_announced(
    cx: &mut Cx<'_, '_>,
    sid: SessionId,
    session: Option<AnnouncedSession>,
) -> Vec<Write> {
    let mut writes = vec![];
    if announced(cx).and_then(|all| all.get(&sid)) != session.as_ref() {
        let was_listed = announced(cx).is_some();
        cx.change::<AnnouncedSessions>(&(sid, session));
        let account = &cx.session.address;
        let is_listed = announced(cx).is_some();
        writes.extend((is_listed != was_listed).then(|| index_write(account, is_listed)));
        writes.push(cx.session.features.write(account, AnnouncedSessions::NAME));
    }
    writes
}

/// Persists these writes, and the event if a receiver wants it.
fn persist_event(
    cx: &mut Cx<'_, '_>,
    kind: EventKind,
    details: impl FnOnce() -> Value,
    mut writes: Vec<Write>,
) {
    let session = &*cx.session;
    let event = prepare(
        kind,
        &session.address,
        &session.features,
        |_| true,
        details,
        cx.step,
    );
    if let Some((change, event)) = event {
        writes.extend(event);
        cx.commit(Change::Feature(change));
    }
    if !writes.is_empty() {
        cx.step.persist(writes);
    }
}

/// The members of the event `presence`.
fn presence_details(client: &str, presence: &Stanza) -> Value {
    let text = |name| presence.child_text(name).filter(|text| !text.is_empty());
    json!({
        "client": client,
        "available": presence.kind == Kind::Presence(PresenceType::Available),
        "show": text("show"),
        "status": text("status"),
    })
}

/// Writes the event `presence` for a broadcast, unless the presence `before` it has the same show
/// and status.
pub(crate) fn announce_presence(cx: &mut Cx<'_, '_>, before: Option<&Stanza>, presence: &Stanza) {
    let client = presence.from.as_ref().and_then(|from| from.resource());
    let client = client.map_or("", |name| name.as_str());
    let has_receiver = is_wanted(cx, EventKind::Presence);

    let mut writes = vec![];
    if client == RESOURCE {
        let owes = has_receiver && presence.kind == Kind::Presence(PresenceType::Available);
        let session = owes.then(|| AnnouncedSession {
            client: client.into(),
            is_available: true,
        });
        writes = set_announced(cx, PUBLISHED, session);
    }

    let details = has_receiver.then(|| presence_details(client, presence));
    let is_new = |new: &Value| before.is_none_or(|old| presence_details(client, old) != *new);
    match details.filter(is_new) {
        Some(details) => persist_event(cx, EventKind::Presence, || details, writes),
        None if writes.is_empty() => {}
        None => cx.step.persist(writes),
    }
}

/// Writes the last events of the sessions that were lost with their nodes.
pub(crate) fn end_lost(cx: &mut Cx<'_, '_>) {
    let is_lost = |sid: SessionId| match sid {
        PUBLISHED => cx.session.publication().is_none(),
        sid => cx.session.resources.get(sid).is_none(),
    };
    let lost = announced(cx)
        .into_iter()
        .flatten()
        .filter(|(sid, _)| is_lost(**sid))
        .map(|(sid, session)| (*sid, session.clone()));

    for (sid, session) in Vec::from_iter(lost) {
        let gone = || {
            let presence = Stanza::presence(PresenceType::Unavailable);
            presence_details(&session.client, &presence)
        };
        if sid == PUBLISHED {
            let writes = set_announced(cx, sid, None);
            persist_event(cx, EventKind::Presence, gone, writes);
            continue;
        }

        if session.is_available {
            persist_event(cx, EventKind::Presence, gone, vec![]);
            announce(cx, EventKind::Unavailable, sid, &session.client);
        }
        announce(cx, EventKind::Disconnected, sid, &session.client);
    }
}

/// Removes an account without such sessions from [`ANNOUNCED`].
pub(crate) fn check_index(cx: &mut Cx<'_, '_>) {
    if announced(cx).is_none() {
        cx.step
            .persist(vec![index_write(&cx.session.address, false)]);
    }
}
