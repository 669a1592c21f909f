//! The recent changes of the block list of a subscriber (MucSub). The account reads missed messages
//! later, and applies the list of the time at which the room has sent each.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use jid::Jid;
use muster_proto::author;
use muster_proto::hooks::{Cx, State};
use muster_proto::machine::{Env, Timestamp};
use muster_proto::session::Session;
use muster_proto::stanza::Stanza;
use serde::{Deserialize, Serialize};

use super::{BLOCKED_BYTES_MAX, BLOCKED_MAX, Blocked};

/// An address has entered or left the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    at: Timestamp,
    jid: Jid,
    was_listed: bool,
}

/// Oldest first. It holds a full list that enters and leaves, and then forgets the oldest entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BlockHistory(VecDeque<Entry>);

impl State for BlockHistory {
    type Change = Vec<Entry>;
    const NAME: &'static str = "blocking-history";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, entries: Vec<Entry>) {
        self.0.extend(entries);

        let size = |entry: &Entry| entry.jid.as_str().len();
        let mut bytes: usize = self.0.iter().map(size).sum();
        while self.0.len() > 2 * BLOCKED_MAX || bytes > 2 * BLOCKED_BYTES_MAX {
            bytes -= self.0.pop_front().as_ref().map_or(0, size);
        }
    }
}

fn is_listed(session: &Session, jid: &Jid) -> bool {
    let blocked = session.features.get::<Blocked>();
    blocked.is_some_and(|it| it.0.contains(jid))
}

/// Records that these addresses enter or leave the list. If that change fails, the entries still
/// describe the past.
pub(super) fn record(cx: &mut Cx<'_, '_>, addresses: &Blocked, enters: bool) {
    if !cx.session.has_room_records() {
        return;
    }

    let changed = addresses.0.iter();
    let changed = changed.filter(|jid| is_listed(cx.session, jid) != enters);
    let entry = |jid: &Jid| Entry {
        at: cx.step.date,
        jid: jid.clone(),
        was_listed: !enters,
    };
    let entries: Vec<_> = changed.map(entry).collect();
    if !entries.is_empty() {
        cx.persist::<BlockHistory>(&entries);
    }
}

/// The times at which each address was on the list. The times of one address do not overlap.
pub(in crate::account) fn blocked_times(session: &Session) -> Vec<(&Jid, Range<u64>)> {
    let mut times = vec![];
    let mut changed = BTreeMap::new();
    let history = session.features.get::<BlockHistory>();
    for entry in history.into_iter().flat_map(|it| &it.0) {
        let start = changed.insert(&entry.jid, entry.at.0).unwrap_or(0);
        if entry.was_listed {
            times.push((&entry.jid, start..entry.at.0));
        }
    }

    let blocked = session.features.get::<Blocked>();
    for jid in blocked.into_iter().flat_map(|it| &it.0) {
        times.push((jid, changed.get(jid).copied().unwrap_or(0)..u64::MAX));
    }
    times.retain(|(jid, time)| !time.is_empty() && !session.is_own(jid));
    times
}

/// Whether the list of that time has the room or an author of this wrapper.
pub(super) fn was_blocked(
    at: Timestamp,
    session: &Session,
    wrapper: &Stanza,
    env: &Env<'_>,
) -> bool {
    let history = session.features.get::<BlockHistory>();
    if history.is_none() && session.features.get::<Blocked>().is_none() {
        return false;
    }

    let was_listed = |jid: &Jid| {
        let entries = history.into_iter().flat_map(|it| it.0.iter().rev());
        let later = entries.take_while(|it| it.at > at);
        let next = later.filter(|it| it.jid == *jid).last();
        next.map_or_else(|| is_listed(session, jid), |it| it.was_listed)
    };
    let authors = author::all(wrapper, env.options);
    let senders = authors.iter().chain(&wrapper.from);
    senders.filter(|jid| !session.is_own(jid)).any(|jid| {
        let bare = jid.to_bare();
        was_listed(jid) || was_listed(&bare) || was_listed(&bare.to_domain())
    })
}
