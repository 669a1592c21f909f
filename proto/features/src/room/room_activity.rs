//! Room Activity Indicators (XEP-0437): a client is told that there are new messages in rooms that
//! it has not entered.
//!
//! The client subscribes at the service of rooms. The session of its account then registers the
//! client with each room that lists the user as a member or more. The room tells the client
//! about the next message, once. So a message costs nothing more in rooms without such clients,
//! and little in others.

use std::collections::{BTreeMap, BTreeSet};

use jid::{BareJid, Jid};
use muster_proto::authorization::Requester;
use muster_proto::hooks::{
    AddressKind, Cx, Feature, Filter, HookPoint, Hooks, IqAnswer, RoomCx, RoomEvent, RoomHookPoint,
    Spec, State, Verdict,
};
use muster_proto::machine::{Env, Step, store_error};
use muster_proto::ns;
use muster_proto::pubsub::Nodes;
use muster_proto::room::affiliations::Affiliation;
use muster_proto::room::{MEMBERSHIPS, Room, deliver};
use muster_proto::stanza::{Condition, IqType, Kind, MessageType, PresenceType, Stanza};
use muster_proto::store::catalogue::Damaged;
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

/// The number of rooms with which one client is registered.
const ROOMS_MAX: usize = 500;
/// The number of clients of one user that a room remembers. Beyond it the room forgets the oldest.
const CLIENTS_MAX: usize = 8;

/// XEP-0437.
pub struct RoomActivity;

/// Whether a client has subscribed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscribed(bool);

/// The users whose clients are registered with a room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watchers(BTreeMap<BareJid, Watcher>);

/// A user whose clients are registered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watcher {
    /// The newest message when the user was last in the room.
    seen: u64,
    /// The clients, oldest first.
    clients: Vec<Client>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Client {
    resource: Box<str>,
    /// Whether the client was notified of new messages.
    told: bool,
}

/// Changes of [`Watchers`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Change {
    /// The clients of a user; `None`: the user may not read the room any more.
    Set(BareJid, Option<Watcher>),
    /// These clients were notified of new messages.
    Told(Vec<Jid>),
    /// Removes all watchers.
    Reset,
}

impl State for Subscribed {
    type Change = bool;
    const NAME: &'static str = "hears-room-activity";

    fn apply(&mut self, is_subscribed: bool) {
        self.0 = is_subscribed;
    }
}

impl State for Watchers {
    type Change = Change;
    const NAME: &'static str = "activity";
    const DAMAGED: Damaged = Damaged::Skip;

    fn apply(&mut self, change: Change) {
        match change {
            Change::Set(user, Some(watcher)) => drop(self.0.insert(user, watcher)),
            Change::Set(user, None) => drop(self.0.remove(&user)),
            Change::Told(clients) => {
                for jid in &clients {
                    let user = self.0.get_mut(&jid.to_bare());
                    let all = user.into_iter().flat_map(|user| &mut user.clients);
                    for client in all.filter(|client| is_at(client, jid)) {
                        client.told = true;
                    }
                }
            }
            Change::Reset => self.0.clear(),
        }
    }

    fn from_fields(fields: &[(&str, &str)]) -> Option<Self> {
        let read = |(user, json): &(&str, &str)| {
            Some((
                BareJid::stored(user).ok()?,
                serde_json::from_str(json).ok()?,
            ))
        };
        fields.iter().map(read).collect::<Option<_>>().map(Self)
    }
}

fn is_at(client: &Client, jid: &Jid) -> bool {
    jid.resource()
        .is_some_and(|resource| resource.as_str() == &*client.resource)
}

impl Feature for RoomActivity {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0437", "0.2.0", "Room Activity Indicators")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.state::<Subscribed>();
        hooks.state::<Watchers>();
        hooks.announce(AddressKind::Rooms, &[ns::RAI]);
        hooks.filter(Filter::FromClient, |cx, stanza| {
            if cx.address_kind == AddressKind::Rooms && matches!(stanza.kind, Kind::Presence(_)) {
                presence(cx, stanza);
            }
            Verdict::Pass
        });
        hooks.filter(Filter::ToClient, only_for_subscribers);
        hooks.on(HookPoint::Unavailable, |cx, _| {
            if let Some(sid) = cx.sid {
                cx.change_client::<Subscribed>(sid, &false);
            }
        });
        hooks.room_iq(IqType::Set, ns::RAI, "watch", watch);
        hooks.on_room(RoomHookPoint::MessageSent, on_event);
        hooks.on_room(RoomHookPoint::Left, on_event);
        hooks.on_room(RoomHookPoint::Configured, on_event);
        hooks.on_room(RoomHookPoint::AccountRemoved, on_event);
    }
}

fn on_event(RoomCx { room, step }: &mut RoomCx<'_, '_>, event: &RoomEvent<'_>) {
    let Some(watchers) = room.features.get::<Watchers>() else {
        return;
    };
    match *event {
        RoomEvent::MessageSent { is_kept: true, .. } => notify_watchers(room, step),
        RoomEvent::Left(user) => on_left(room, user, step),
        // The store has nothing of a room that is not persistent any more.
        RoomEvent::Configured(_) if !room.is_persistent() => {
            room.change_state::<Watchers>(&Change::Reset, step)
        }
        RoomEvent::AccountRemoved(user) if watchers.0.contains_key(user) => {
            set(room, user.clone(), None, step)
        }
        _ => {}
    }
}

/// A client subscribes with `<rai/>`, and unsubscribes with unavailable presence (§3.1, §3.2).
fn presence(cx: &mut Cx<'_, '_>, stanza: &Stanza) {
    let Some(sid) = cx.sid else { return };
    match stanza.kind {
        Kind::Presence(PresenceType::Available) if stanza.child("rai", ns::RAI).is_some() => {
            cx.change_client::<Subscribed>(sid, &true);
            register(cx, stanza);
        }
        Kind::Presence(PresenceType::Unavailable) => cx.change_client::<Subscribed>(sid, &false),
        _ => {}
    }
}

/// Registers a client with the rooms of its user.
fn register(cx: &mut Cx<'_, '_>, stanza: &Stanza) {
    let stanza = stanza.clone();
    cx.step.query(
        MEMBERSHIPS.all_names(&cx.session.address),
        move |session, reply, step| {
            let rooms = match reply {
                Ok(rooms) => rooms,
                Err(error) => return step.refuse(&stanza, store_error(&error)),
            };
            let (Some(from), Some(service)) = (&stanza.from, &stanza.to) else {
                return;
            };
            let client = from.resource().map(|resource| resource.as_str().to_owned());
            let payload = el("watch", ns::RAI).with_some("client", client);
            let mut here: Vec<_> = rooms
                .into_iter()
                .filter(|room| room.domain() == service.domain())
                .collect();
            if here.len() > ROOMS_MAX {
                // Strangers can grant memberships, but only the user adds bookmarks.
                let node = session
                    .features
                    .get::<Nodes>()
                    .and_then(|nodes| nodes.get(ns::BOOKMARKS));
                let bookmarks: BTreeSet<_> = node
                    .into_iter()
                    .flat_map(|node| &node.items)
                    .map(|item| item.id.as_str())
                    .collect();
                here.sort_by_key(|room| !bookmarks.contains(room.as_str()));
                here.truncate(ROOMS_MAX);
            }
            session.charge_work(here.len() as u64, step);
            for room in here {
                let iq = Stanza::iq(IqType::Set, "watch", Some(&payload))
                    .with_from(session.address.clone());
                step.route(iq.with_to(room));
            }
        },
    );
}

/// Rooms do not know when a client unsubscribes.
fn only_for_subscribers(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let is_from_service = stanza
        .from
        .as_ref()
        .is_some_and(|from| from.node().is_none());
    let is_indicator =
        || matches!(stanza.kind, Kind::Message(_)) && stanza.child("rai", ns::RAI).is_some();
    let client = cx.sid.and_then(|sid| cx.session.resources.get(sid));
    let is_subscribed =
        || client.is_some_and(|client| client.features.get::<Subscribed>().is_some());
    if is_from_service && is_indicator() && !is_subscribed() {
        Verdict::Drop
    } else {
        Verdict::Pass
    }
}

/// The account of a member registers a client.
fn watch(cx: &mut RoomCx<'_, '_>, iq: &Stanza) -> IqAnswer {
    let client = iq
        .child("watch", ns::RAI)
        .and_then(|watch| watch.attr("client").map(Box::<str>::from));
    let (Some(from), Some(resource)) = (iq.from.as_ref().filter(|from| from.is_bare()), client)
    else {
        let text = "Subscribe to the activity of rooms at their service, not at the room.";
        return IqAnswer::Error(Condition::NotAllowed.text(text));
    };
    let user = from.to_bare();
    if !cx.room.is_persistent() || !may_read(cx.room, &user, cx.step) {
        return IqAnswer::Error(Condition::Forbidden.into());
    }
    let newest = cx.room.newest_message_id();
    let known = cx
        .room
        .features
        .get::<Watchers>()
        .and_then(|watchers| watchers.0.get(&user));
    let mut watcher = known.cloned().unwrap_or(Watcher {
        seen: newest,
        clients: vec![],
    });
    if cx.room.has_user(&user) {
        watcher.seen = newest;
    }
    let told = newest > watcher.seen;
    watcher.clients.retain(|client| client.resource != resource);
    let jid = user.with_resource_str(&resource).map(Jid::from);
    watcher.clients.push(Client { resource, told });
    watcher
        .clients
        .drain(..watcher.clients.len().saturating_sub(CLIENTS_MAX));
    set(cx.room, user, Some(watcher), cx.step);
    if told {
        deliver(indicator(cx.room), jid.into_iter().collect(), cx.step);
    }
    IqAnswer::Result(None)
}

/// A message was added to the history of a room. Notifies the clients that are not in
/// the room, once (§4).
fn notify_watchers(room: &mut Room, step: &mut Step<'_, Room>) {
    let Some(watchers) = room.features.get::<Watchers>() else {
        return;
    };
    let mut told = vec![];
    let mut gone = vec![];
    for (user, watcher) in &watchers.0 {
        let waiting = watcher.clients.iter().filter(|client| !client.told);
        let jids = waiting.filter_map(|client| user.with_resource_str(&client.resource).ok());
        let absent: Vec<_> = jids
            .map(Jid::from)
            .filter(|jid| !room.has_client(jid))
            .collect();
        if absent.is_empty() || may_read(room, user, step) {
            told.extend(absent)
        } else {
            gone.push(user.clone())
        }
    }
    for user in gone {
        set(room, user, None, step);
    }
    if !told.is_empty() {
        room.change_state::<Watchers>(&Change::Told(told.clone()), step);
        deliver(indicator(room), told, step);
    }
}

/// A client of this user has left the room. The user has seen all messages so far, so the next one
/// causes a notification.
fn on_left(room: &mut Room, user: &BareJid, step: &mut Step<'_, Room>) {
    let known = room
        .features
        .get::<Watchers>()
        .and_then(|watchers| watchers.0.get(user));
    if let Some(mut watcher) = known.cloned() {
        watcher.seen = room.newest_message_id();
        for client in watcher.clients.iter_mut() {
            client.told = false;
        }
        set(room, user.clone(), Some(watcher), step);
    }
}

fn set(room: &mut Room, user: BareJid, watcher: Option<Watcher>, step: &mut Step<'_, Room>) {
    let json = watcher
        .as_ref()
        .and_then(|watcher| serde_json::to_string(watcher).ok());
    let field = user.to_string();
    room.persist_field::<Watchers>(&Change::Set(user, watcher), &field, json, step);
}

fn may_read(room: &Room, user: &BareJid, env: &Env<'_>) -> bool {
    let user = &Requester::of(user);
    room.affiliation(user, env) >= Affiliation::Member && room.shows_content(user, env)
}

/// The message for clients. It comes from the service.
fn indicator(room: &Room) -> Stanza {
    let activity = el("activity", ns::RAI).text_of(room.address.as_str());
    let from = room.address.to_domain();
    let message = Stanza::message(MessageType::Normal).with_from(from);
    // An old indicator is useless, so it is not stored.
    message
        .with(&el("rai", ns::RAI).child(activity))
        .with(&el("no-store", ns::HINTS))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, World};

    const ROOM: &str = "hall@conference.capulet.lit";

    /// A persistent room of Juliet's, with Romeo as a member.
    fn world() -> (World, testing::Client, testing::Client) {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let romeo = world.enter("romeo@montague.lit/phone");
        world.says(juliet, &enter("J"));
        let field = "<field var='muc#roomconfig_persistentroom'><value>1</value></field>";
        let form = format!("<x xmlns='jabber:x:data' type='submit'>{field}</x>");
        let set = |query: String| format!("<iq to='{ROOM}' type='set' id='c'>{query}</iq>");
        world.says(
            juliet,
            &set(format!("<query xmlns='{}'>{form}</query>", ns::MUC_OWNER)),
        );
        let item = "<item affiliation='member' jid='romeo@montague.lit'/>";
        world.says(
            juliet,
            &set(format!("<query xmlns='{}'>{item}</query>", ns::MUC_ADMIN)),
        );
        world.hears(romeo);
        (world, juliet, romeo)
    }

    fn enter(nick: &str) -> String {
        format!(
            "<presence to='{ROOM}/{nick}'><x xmlns='{}'/></presence>",
            ns::MUC
        )
    }

    fn says(world: &mut World, client: testing::Client) {
        world.says(
            client,
            &format!("<message to='{ROOM}' type='groupchat'><body>Hist!</body></message>"),
        );
    }

    fn subscribes(world: &mut World, client: testing::Client) {
        let rai = format!("<rai xmlns='{}'/>", ns::RAI);
        world.says(
            client,
            &format!("<presence to='conference.capulet.lit'>{rai}</presence>"),
        );
    }

    /// The number of indicators that a client got, and nothing else.
    fn indicators(world: &mut World, client: testing::Client) -> usize {
        let heard = world.hears_xml(client);
        let is_indicator = |heard: &&String| {
            heard.contains("from='conference.capulet.lit'")
                && heard.contains(&format!(
                    "<rai xmlns='{}'><activity>{ROOM}</activity></rai>",
                    ns::RAI
                ))
        };
        assert_eq!(
            heard.iter().filter(is_indicator).count(),
            heard.len(),
            "{heard:?}"
        );
        heard.len()
    }

    #[test]
    fn a_member_hears_once_that_there_is_something_new() {
        let (mut world, juliet, romeo) = world();
        says(&mut world, juliet);
        assert_eq!(indicators(&mut world, romeo), 0, "he has not subscribed");
        subscribes(&mut world, romeo);
        assert_eq!(indicators(&mut world, romeo), 0);
        says(&mut world, juliet);
        says(&mut world, juliet);
        assert_eq!(indicators(&mut world, romeo), 1);
        // In the room he hears the messages themselves; after that the next message is news again.
        world.says(romeo, &enter("R"));
        says(&mut world, juliet);
        world.says(
            romeo,
            &format!("<presence to='{ROOM}/R' type='unavailable'/>"),
        );
        assert!(!world.hears_xml(romeo).concat().contains(ns::RAI));
        says(&mut world, juliet);
        assert_eq!(indicators(&mut world, romeo), 1);
    }

    #[test]
    fn a_new_subscription_tells_what_was_missed_and_an_ended_one_nothing() {
        let (mut world, juliet, romeo) = world();
        subscribes(&mut world, romeo);
        world.says(
            romeo,
            "<presence to='conference.capulet.lit' type='unavailable'/>",
        );
        says(&mut world, juliet);
        assert_eq!(indicators(&mut world, romeo), 0);
        subscribes(&mut world, romeo);
        assert_eq!(indicators(&mut world, romeo), 1);
        // A user who may not read the room any more is not told.
        subscribes(&mut world, romeo);
        world.hears(romeo);
        let item = "<item affiliation='none' jid='romeo@montague.lit'/>";
        let query = format!("<query xmlns='{}'>{item}</query>", ns::MUC_ADMIN);
        world.says(
            juliet,
            &format!("<iq to='{ROOM}' type='set' id='c'>{query}</iq>"),
        );
        world.says(romeo, &enter("R"));
        world.says(
            romeo,
            &format!("<presence to='{ROOM}/R' type='unavailable'/>"),
        );
        world.hears(romeo);
        says(&mut world, juliet);
        assert_eq!(indicators(&mut world, romeo), 0);
        subscribes(&mut world, romeo);
        assert_eq!(indicators(&mut world, romeo), 0);
    }

    #[test]
    fn nobody_registers_with_a_room_directly() {
        let (mut world, _, romeo) = world();
        let watch = format!("<watch xmlns='{}' client='phone'/>", ns::RAI);
        world.says(
            romeo,
            &format!("<iq to='{ROOM}' type='set' id='w'>{watch}</iq>"),
        );
        assert!(world.hears_xml(romeo).concat().contains("<not-allowed "));
    }

    #[test]
    fn other_memberships_do_not_displace_a_bookmarked_room() {
        let (mut world, juliet, romeo) = world();
        for number in 0..ROOMS_MAX {
            let room = format!("a{number}@conference.capulet.lit");
            world
                .store
                .set_field(&MEMBERSHIPS, "romeo@montague.lit", &room, vec![]);
        }
        let item = format!(
            "<item id='{ROOM}'><conference xmlns='{}'/></item>",
            ns::BOOKMARKS
        );
        let publish = format!("<publish node='{}'>{item}</publish>", ns::BOOKMARKS);
        world.says(
            romeo,
            &format!(
                "<iq type='set' id='b'><pubsub xmlns='{}'>{publish}</pubsub></iq>",
                ns::PUBSUB
            ),
        );
        subscribes(&mut world, romeo);
        world.hears(romeo);
        says(&mut world, juliet);
        assert_eq!(indicators(&mut world, romeo), 1);
    }
}
