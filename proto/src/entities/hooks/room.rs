//! The hooks of rooms: requests, filters, events, presence, the configuration form and
//! service discovery.

use jid::BareJid;
use minidom::Element;

use super::registry::{RequestKey, first_decision, matches_request};
use super::{AddressKind, Features, Hooks, IqAnswer, Verdict};
use crate::entities::machine::Step;
use crate::entities::room::Room;
use crate::entities::room::config::Config;
use crate::entities::room::occupants::Occupant;
use crate::form::Field;
use crate::stanza::{Facts, IqType, Stanza};

/// The context of a hook at a room.
pub struct RoomCx<'a, 'e> {
    /// The room.
    pub room: &'a mut Room,
    /// The time, the settings, and the changes and effects so far.
    pub step: &'a mut Step<'e, Room>,
}

/// Where a feature may change, drop or refuse a stanza at a room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RoomFilter {
    /// The stanza has arrived at the room.
    Incoming,
    /// The room reflects the message to its occupants. `from` is the occupant.
    Outgoing,
}

/// The kinds of [`RoomEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum RoomHookPoint {
    Joining,
    Joined,
    Left,
    MessageSent,
    Replaced,
    AffiliationChanged,
    Configured,
    AccountRemoved,
    Destroying,
    Timer,
}

/// An event of a room.
#[derive(Clone, Copy, Debug)]
pub enum RoomEvent<'a> {
    /// The room has admitted a client of this user, which sent this presence. No occupant
    /// has been told yet.
    Joining(&'a BareJid, &'a Stanza),
    /// A client of this occupant has entered, and has been sent the presences, the
    /// history and the subject.
    Joined(&'a Occupant),
    /// A client of this user has left or was removed. A room that is destroyed
    /// does not report this.
    Left(&'a BareJid),
    /// The room has sent a message to all occupants. Changes of the subject are not reported.
    MessageSent {
        /// The message as occupants got it.
        message: &'a Stanza,
        /// Whether the message was added to the history.
        is_kept: bool,
    },
    /// Tombstones have replaced archived messages, or all messages were erased.
    Replaced,
    /// The affiliation of this user or domain was set or removed.
    AffiliationChanged(&'a BareJid),
    /// The room has a new configuration in place of this one.
    Configured(&'a Config),
    /// This account was removed. A later account with the same address must inherit nothing.
    AccountRemoved(&'a BareJid),
    /// The room ends. Its state is cleared after this event.
    Destroying,
    /// A timer has fired. It may belong to another feature, so the hook must check its own
    /// [`super::State::next_timer`].
    Timer,
}

impl RoomEvent<'_> {
    fn hook_point(&self) -> RoomHookPoint {
        match self {
            Self::Joining(..) => RoomHookPoint::Joining,
            Self::Joined(_) => RoomHookPoint::Joined,
            Self::Left(_) => RoomHookPoint::Left,
            Self::MessageSent { .. } => RoomHookPoint::MessageSent,
            Self::AffiliationChanged(_) => RoomHookPoint::AffiliationChanged,
            Self::Configured(_) => RoomHookPoint::Configured,
            Self::AccountRemoved(_) => RoomHookPoint::AccountRemoved,
            Self::Replaced => RoomHookPoint::Replaced,
            Self::Destroying => RoomHookPoint::Destroying,
            Self::Timer => RoomHookPoint::Timer,
        }
    }
}

/// How a room relays one kind of IQ between its occupants (XEP-0045 §17.4).
#[derive(Clone, Copy)]
pub struct RelayRule {
    /// Whether a request of type `get` goes to the account of the occupant instead of its client.
    pub is_for_account: bool,
    /// Reduces the payload of a result for a requester who may not see real addresses.
    pub anonymous: fn(&Element) -> Element,
}

type OnRoomIq = Box<dyn Fn(&mut RoomCx<'_, '_>, &Stanza) -> IqAnswer + Send + Sync>;
type OnRoomStanza = Box<dyn Fn(&mut RoomCx<'_, '_>, &mut Stanza) -> Verdict + Send + Sync>;
type OnRoomEvent = Box<dyn Fn(&mut RoomCx<'_, '_>, &RoomEvent<'_>) + Send + Sync>;
type Setting = (Field, fn(&str) -> bool);

/// The registrations for rooms.
#[derive(Default)]
pub(crate) struct RoomHooks {
    pub(super) requests: Vec<(RequestKey, OnRoomIq)>,
    filters: [Vec<OnRoomStanza>; 2],
    events: [Vec<OnRoomEvent>; RoomHookPoint::Timer as usize + 1],
    pub(crate) author: Option<fn(&Room, &BareJid) -> String>,
    pub(crate) presence: Vec<fn(&Room, &Occupant, &mut Stanza)>,
    pub(crate) settings: Vec<Setting>,
    pub(crate) info: Vec<fn(&Room, bool) -> Option<Field>>,
    pub(crate) commands: Vec<(&'static str, &'static str)>,
    reserved: Vec<(&'static str, &'static str)>,
    /// The facts of the reserved elements.
    reserved_facts: Facts,
    relayed: Vec<((&'static str, &'static str), RelayRule)>,
}

impl RoomHooks {
    /// Removes the elements that only the room may add.
    pub(crate) fn remove_reserved(&self, stanza: &mut Stanza) {
        stanza.remove(self.reserved_facts, |child| {
            self.reserved.iter().any(|(name, ns)| child.is(name, *ns))
        });
    }

    /// The rule for IQs with this payload.
    pub(crate) fn relayed(&self, name: &str, ns: &str) -> Option<RelayRule> {
        self.relayed
            .iter()
            .find(|(payload, _)| *payload == (name, ns))
            .map(|(_, rule)| *rule)
    }
}

impl Hooks {
    /// Answers a request to a room.
    pub fn room_iq<F>(&mut self, kind: IqType, ns: &'static str, name: &'static str, answer: F)
    where
        F: Fn(&mut RoomCx<'_, '_>, &Stanza) -> IqAnswer + Send + Sync + 'static,
    {
        self.room
            .requests
            .push(((AddressKind::Room, kind, ns, name), Box::new(answer)));
    }

    /// Registers a filter, which may change, drop or refuse each stanza.
    pub fn room_filter<F>(&mut self, filter: RoomFilter, hook: F)
    where
        F: Fn(&mut RoomCx<'_, '_>, &mut Stanza) -> Verdict + Send + Sync + 'static,
    {
        self.room.filters[filter as usize].push(Box::new(hook));
    }

    /// Runs after each event of this kind in a room.
    pub fn on_room<F>(&mut self, point: RoomHookPoint, hook: F)
    where
        F: Fn(&mut RoomCx<'_, '_>, &RoomEvent<'_>) + Send + Sync + 'static,
    {
        self.room.events[point as usize].push(Box::new(hook));
    }

    /// Sets the element, as XML, that identifies a user in messages and presence. The first
    /// registration wins.
    pub fn room_author(&mut self, element: fn(&Room, &BareJid) -> String) {
        self.room.author.get_or_insert(element);
    }

    /// Reserves an element for the room, which removes it from the messages and the
    /// presence of occupants.
    pub fn room_reserve(&mut self, ns: &'static str, name: &'static str) {
        self.room.reserved.push((name, ns));
        self.room.reserved_facts |= Facts::of(name, ns);
    }

    /// Sets how the room relays IQs with this payload between occupants.
    pub fn room_relay(&mut self, ns: &'static str, name: &'static str, rule: RelayRule) {
        self.room.relayed.push(((name, ns), rule));
    }

    /// Changes each presence of an occupant that the room sends. A client that enters causes one
    /// call for each occupant.
    pub fn room_presence(&mut self, build: fn(&Room, &Occupant, &mut Stanza)) {
        self.room.presence.push(build);
    }

    /// Adds a field with one value to the configuration form (XEP-0045 §10.2). The value of
    /// `field` is the default.
    ///
    /// The room checks booleans, options and the length of a submitted value; `is_valid` checks the
    /// rest. The room replicates and stores the value, and [`Room::setting`] reads it.
    pub fn room_setting(&mut self, field: Field, is_valid: fn(&str) -> bool) {
        self.room.settings.push((field, is_valid));
    }

    /// Adds a field to disco#info of a room (XEP-0045 §6.4). The flag says whether the requester
    /// may see the room's content.
    pub fn room_info(&mut self, field: fn(&Room, bool) -> Option<Field>) {
        self.room.info.push(field);
    }

    /// Lists ad-hoc commands of rooms in disco#items (XEP-0050 §2.2): nodes and names.
    pub fn room_commands(&mut self, commands: &[(&'static str, &'static str)]) {
        self.room.commands.extend(commands);
    }
}

impl Features {
    /// Answers a request to a room; `None` if no feature does.
    pub fn answer_for_room(&self, cx: &mut RoomCx<'_, '_>, iq: &Stanza) -> Option<IqAnswer> {
        let mut all = self.hooks.room.requests.iter();
        let (_, answer) =
            all.find(|(request, _)| matches_request(request, AddressKind::Room, iq))?;
        Some(answer(cx, iq))
    }

    /// Runs the filters of one kind on a stanza at a room.
    pub fn room_filter(
        &self,
        filter: RoomFilter,
        cx: &mut RoomCx<'_, '_>,
        stanza: &mut Stanza,
    ) -> Verdict {
        let verdicts = self.hooks.room.filters[filter as usize]
            .iter()
            .map(|hook| hook(cx, stanza));
        first_decision(verdicts)
    }

    /// Runs the hooks for an event of a room.
    pub(crate) fn run_room_hooks(&self, cx: &mut RoomCx<'_, '_>, event: &RoomEvent<'_>) {
        for hook in self.hooks.room.events[event.hook_point() as usize].iter() {
            hook(cx, event);
        }
    }

    /// The registrations for rooms.
    pub(crate) fn room(&self) -> &RoomHooks {
        &self.hooks.room
    }
}
