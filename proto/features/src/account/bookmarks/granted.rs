//! Bookmarks for the rooms that shared groups grant. They are ordinary items, so the user can
//! change and delete them.
//!
//! An account gets and loses them while it has a client, so a change of a group causes no work
//! for offline members.

use std::collections::BTreeMap;

use jid::{BareJid, Jid};
use minidom::Element;
use muster_proto::hooks::{Cx, Event, State};
use muster_proto::ns;
use muster_proto::pubsub::{self, Config, Edit};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

use super::{load, node, replace, room_of, rooms, view};

/// The granted rooms that the account has handled. `true`: the server has added the bookmark,
/// and removes it again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GrantedRooms(BTreeMap<BareJid, bool>);

impl State for GrantedRooms {
    type Change = Self;
    const NAME: &'static str = "granted-rooms";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, new: Self) {
        *self = new;
    }
}

fn handled(cx: &Cx<'_, '_>) -> GrantedRooms {
    cx.session
        .features
        .get::<GrantedRooms>()
        .cloned()
        .unwrap_or_default()
}

/// Brings the bookmarks up to date. After a failure the next login tries again.
pub(super) fn follow_groups(cx: &mut Cx<'_, '_>, _: &Event<'_>) {
    if handled(cx)
        .0
        .keys()
        .eq(&cx.step.options.groups.rooms_of(&cx.session.address))
    {
        return;
    }
    if node(cx.session, ns::BOOKMARKS).is_some() {
        return update(cx);
    }
    // A new node would hide the bookmarks that an older client has stored, so these
    // are converted first.
    load(cx, |cx, snapshot| {
        let Ok(snapshot) = snapshot else { return };
        let storage = view(cx, &snapshot);
        let has_rooms = storage.children().any(|child| room_of(child).is_some());
        if has_rooms && node(cx.session, ns::BOOKMARKS).is_none() {
            replace(cx, &snapshot, &storage, |_, _| {});
        }
        if cx.session.exists && (!has_rooms || node(cx.session, ns::BOOKMARKS).is_some()) {
            update(cx);
        }
    });
}

/// Gives the user name to the granted bookmarks without a nickname, because older clients do
/// not enter a room without one. The items stay without it, so that newer clients use the
/// user's display name.
pub(super) fn with_nicknames(cx: &Cx<'_, '_>, mut storage: Element) -> Element {
    let granted = handled(cx);
    let name = cx.session.address.node().map_or("", |name| name.as_str());
    for bookmark in storage
        .children_mut()
        .filter(|it| !it.has_child("nick", ns::STORAGE_BOOKMARKS))
    {
        if room_of(bookmark).is_some_and(|room| granted.0.get(&room.into_bare()) == Some(&true)) {
            bookmark.append_child(el("nick", ns::STORAGE_BOOKMARKS).text_of(name));
        }
    }
    storage
}

fn update(cx: &mut Cx<'_, '_>) {
    let before = handled(cx);
    let mut after = GrantedRooms::default();
    let items: BTreeMap<Jid, &str> = rooms(cx).collect();
    let config = Config::default().for_node(ns::BOOKMARKS);
    let mut edit = Edit {
        node: ns::BOOKMARKS.to_owned(),
        config,
        ..Edit::default()
    };
    for room in cx.step.options.groups.rooms_of(&cx.session.address) {
        let is_new = !before.0.contains_key(&room) && !items.contains_key::<Jid>(&room);
        if is_new {
            edit.published.push((
                room.to_string(),
                Some(el("conference", ns::BOOKMARKS).with("autojoin", "true")),
            ));
        }
        after
            .0
            .insert(room.clone(), is_new || before.0.get(&room) == Some(&true));
    }
    let ended = before
        .0
        .iter()
        .filter(|(room, is_added)| **is_added && !after.0.contains_key(*room));
    edit.retracted = ended
        .filter_map(|(room, _)| Some((*items.get::<Jid>(room)?).to_owned()))
        .collect();
    if after != before {
        cx.persist::<GrantedRooms>(&after);
    }
    if edit.published.is_empty() && edit.retracted.is_empty() {
        return;
    }
    pubsub::edit(cx, edit, move |session, saved, step| {
        let cx = &mut Cx::of_account(session, step);
        if saved.is_err() && cx.session.exists && handled(cx) == after {
            cx.persist::<GrantedRooms>(&before);
        }
    });
}
