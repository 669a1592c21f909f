//! The events of sessions. Each session gets its `unavailable` and `disconnected` once, also if it
//! is lost with all its copies.
//!
//! An account stores the sessions that still owe such an event, in the batch of their events. After
//! its load, it ends the stored sessions that it does not have. The owner of a slot finds the other
//! accounts in [`ANNOUNCED`].

use std::collections::BTreeMap;

use jid::BareJid;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{EventKind, is_wanted, prepare};
use crate::entities::hooks::{Cx, State};
use crate::entities::machine::SessionId;
use crate::entities::session::{Change, sleeping};
use crate::store::Write;
use crate::store::catalogue::Damaged;

crate::store::table! {
    /// The accounts with sessions that owe an event, with the records and fields of
    /// [`sleeping::SLEEPING`].
    pub ANNOUNCED: Map<str, ()> = "announced-by-slot", Codec::EMPTY,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Paged, Unordered];
}

/// The sessions of an account that owe an event, by their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AnnouncedSessions(BTreeMap<SessionId, AnnouncedSession>);

/// One of the [`AnnouncedSessions`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AnnouncedSession {
    /// The name of the resource.
    client: String,
    /// The session owes `unavailable`.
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
    let is_available = kind == EventKind::Available && is_wanted(cx, EventKind::Unavailable);
    let owes =
        is_available || kind != EventKind::Disconnected && is_wanted(cx, EventKind::Disconnected);
    let session = owes.then(|| AnnouncedSession {
        client: client.into(),
        is_available,
    });
    let mut writes = vec![];
    if announced(cx).and_then(|all| all.get(&sid)) != session.as_ref() {
        let was_listed = announced(cx).is_some();
        cx.change::<AnnouncedSessions>(&(sid, session));
        let account = &cx.session.address;
        let is_listed = announced(cx).is_some();
        writes.extend((is_listed != was_listed).then(|| index_write(account, is_listed)));
        writes.push(cx.session.features.write(account, AnnouncedSessions::NAME));
    }
    if let Some((change, event)) = prepare(
        kind,
        &cx.session.address,
        &cx.session.features,
        |_| true,
        || json!({ "client": client }),
        cx.step,
    ) {
        writes.extend(event);
        cx.commit(Change::Feature(change));
    }
    if !writes.is_empty() {
        cx.step.persist(writes);
    }
}

/// Writes the last events of the sessions that were lost with their nodes.
pub(crate) fn end_lost(cx: &mut Cx<'_, '_>) {
    let lost = announced(cx)
        .into_iter()
        .flatten()
        .filter(|(sid, _)| cx.session.resources.get(**sid).is_none());
    for (sid, session) in lost
        .map(|(sid, session)| (*sid, session.clone()))
        .collect::<Vec<_>>()
    {
        if session.is_available {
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
