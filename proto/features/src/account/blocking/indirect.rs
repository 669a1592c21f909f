//! The occupants of rooms whose presence has shown a blocked real address.

use std::collections::BTreeSet;

use jid::Jid;
use minidom::Element;
use muster_proto::accounts::references::is_local;
use muster_proto::authorization::Requester;
use muster_proto::hooks::{Cx, IqAnswer, RoomCx, State};
use muster_proto::ns;
use muster_proto::session::Session;
use muster_proto::stanza::{Condition, Facts, IqType, Kind, PresenceType, Stanza};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

use super::{Blocked, is_blocked, sleep};

/// The number of blocked occupants that an account remembers. A new one replaces the oldest.
const OCCUPANTS_MAX: usize = 256;
/// The id of a query for the blocked occupants of a local room.
const FIND_ID: &str = "blocked-occupants";

/// Occupants whose presence has shown a blocked real address: the address in the
/// room, and the real one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BlockedOccupants(#[serde(deserialize_with = "super::prepared")] Vec<(Jid, Jid)>);

impl State for BlockedOccupants {
    type Change = (Jid, Option<Jid>);
    const NAME: &'static str = "blocked-occupants";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, (occupant, real): Self::Change) {
        self.0.retain(|(known, _)| *known != occupant);
        self.0.extend(real.map(|real| (occupant, real)));
        self.0.drain(..self.0.len().saturating_sub(OCCUPANTS_MAX));
    }
}

fn real_address<'a>(session: &'a Session, occupant: &Jid) -> Option<&'a Jid> {
    let occupants = session.features.get::<BlockedOccupants>()?;
    occupants
        .0
        .iter()
        .find(|(known, _)| known == occupant)
        .map(|(_, real)| real)
}

/// Whether the presence of this occupant has shown an address that is blocked now.
pub(super) fn is_blocked_occupant(session: &Session, occupant: &Jid) -> bool {
    real_address(session, occupant).is_some_and(|real| is_blocked(session, real))
}

/// The newest occupants of remote rooms whose presence has shown a real address. A later block
/// applies to them. Local rooms need no such list, because the account can ask them.
#[derive(Clone, Debug, Default)]
struct RemoteOccupants(BlockedOccupants);

/// Remembers the real address that the presence of an occupant shows (XEP-0045 §7.2.3).
pub(super) fn record_occupant(cx: &mut Cx<'_, '_>, presence: &Stanza) {
    let Some(occupant) = presence
        .from
        .as_ref()
        .filter(|_| presence.facts.contains(Facts::MUC_USER))
    else {
        return;
    };
    let is_remote = cx.step.options.host(occupant.domain().as_str()).is_none();
    if !is_remote && cx.session.features.get::<Blocked>().is_none()
        || cx.session.is_from_stranger(presence) && !sleep::is_of_room(cx.session, occupant)
    {
        return;
    }
    let real = shown_address(presence);
    if is_remote {
        let RemoteOccupants(known) = cx.session.transient().value();
        known.apply((occupant.clone(), real.clone()));
    }
    let real = real.filter(|real| is_blocked(cx.session, real));
    if real.as_ref() != real_address(cx.session, occupant) {
        cx.persist::<BlockedOccupants>(&(occupant.clone(), real));
    }
}

/// The real address in the presence of an occupant.
fn shown_address(presence: &Stanza) -> Option<Jid> {
    let shows_address = presence.kind == Kind::Presence(PresenceType::Available)
        && presence.inner.windows(3).any(|bytes| bytes == b"jid");
    let x = shows_address
        .then(|| presence.child("x", ns::MUC_USER))
        .flatten();
    x.as_ref().and_then(|x| addresses(x, "jid").next())
}

/// Selects the presence that [`record_occupant`] needs, for an account without an actor. It has the
/// sorted hashes of the blocked addresses and occupants. A collision only starts the actor.
pub(crate) struct OccupantFilter(Box<[u32]>);

impl OccupantFilter {
    pub(crate) fn of(session: &Session) -> Self {
        let blocked = session
            .features
            .get::<Blocked>()
            .into_iter()
            .flat_map(|it| &it.0);
        let occupants = session
            .features
            .get::<BlockedOccupants>()
            .into_iter()
            .flat_map(|it| &it.0);
        let all = blocked.chain(occupants.map(|(occupant, _)| occupant));
        Self(
            BTreeSet::from_iter(all.map(|jid| Self::hash(jid.as_str())))
                .into_iter()
                .collect(),
        )
    }

    /// Whether the stanza is a presence that can add or remove a blocked occupant.
    pub(crate) fn selects(&self, stanza: &Stanza, from: &Jid) -> bool {
        let has = |address: &str| self.0.binary_search(&Self::hash(address)).is_ok();
        let covers = |real: Jid| {
            has(real.as_str()) || has(real.as_bare_str()) || has(real.domain().as_str())
        };
        !self.0.is_empty()
            && matches!(stanza.kind, Kind::Presence(_))
            && (has(from.as_str()) || shown_address(stanza).is_some_and(covers))
    }

    fn hash(address: &str) -> u32 {
        crate::hash(address) as u32
    }
}

/// Finds the present occupants that new entries of the list cover. Local rooms are asked for them.
pub(super) fn block_known_occupants(cx: &mut Cx<'_, '_>, new: &Blocked) {
    let known = cx
        .session
        .transient()
        .existing()
        .into_iter()
        .flat_map(|RemoteOccupants(known)| &known.0);
    let covered = known
        .filter(|(_, real)| new.blocks(real))
        .cloned()
        .collect();
    record_all(cx, covered);
    let entered = cx
        .session
        .resources
        .iter()
        .flat_map(|client| &client.directed)
        .map(Jid::to_bare);
    let mut rooms: BTreeSet<_> = entered.chain(sleep::rooms(cx.session).cloned()).collect();
    rooms.retain(|room| {
        room.node().is_some() && cx.step.options.conference(room.domain().as_str()).is_some()
    });
    let items = new
        .0
        .iter()
        .map(|jid| el("item", ns::OCCUPANTS).with("jid", jid.as_str()));
    let query = Stanza::iq(
        IqType::Get,
        FIND_ID,
        Some(&el("find", ns::OCCUPANTS).children_of(items)),
    );
    cx.session.charge_work(
        (rooms.len() * (1 + query.content_bytes() / 1_024)) as u64,
        cx.step,
    );
    for room in rooms {
        cx.step.route(
            query
                .clone()
                .with_from(cx.session.address.clone())
                .with_to(room),
        );
    }
}

/// Answers an account with the occupants that some addresses cover. Their presence has shown the
/// user these addresses.
pub(super) fn find_in_room(cx: &mut RoomCx<'_, '_>, iq: &Stanza) -> IqAnswer {
    let user = iq
        .from
        .as_ref()
        .filter(|from| from.is_bare())
        .map(Jid::to_bare);
    let (Some(user), Some(find)) = (
        user.filter(|it| is_local(it, cx.step.options)),
        iq.child("find", ns::OCCUPANTS),
    ) else {
        return IqAnswer::Error(Condition::Forbidden.into());
    };
    let list = Blocked(addresses(&find, "jid").collect());
    let requester = Requester::of(&user);
    let found = cx
        .room
        .identified_occupants(&requester, cx.step)
        .filter(|it| list.blocks(&it.shown().jid));
    let items = found.take(OCCUPANTS_MAX).map(|occupant| {
        el("item", ns::OCCUPANTS)
            .with("nick", occupant.nick())
            .with("jid", occupant.shown().jid.as_str())
    });
    IqAnswer::Result(Some(el("find", ns::OCCUPANTS).children_of(items)))
}

/// Records the occupants in the answer of a local room to [`block_known_occupants`].
pub(super) fn record_found(cx: &mut Cx<'_, '_>, answer: &Stanza) {
    let is_room = |from: &&Jid| {
        from.is_bare() && cx.step.options.conference(from.domain().as_str()).is_some()
    };
    let room = answer
        .from
        .as_ref()
        .filter(|_| answer.id.as_deref() == Some(FIND_ID))
        .filter(is_room);
    let Some((room, found)) =
        room.and_then(|it| Some((it.to_bare(), answer.child("find", ns::OCCUPANTS)?)))
    else {
        return;
    };
    let read = |item: &Element| {
        Some((
            room.with_resource_str(item.attr("nick")?).ok()?.into(),
            Jid::new(item.attr("jid")?).ok()?,
        ))
    };
    record_all(cx, found.children().filter_map(read).collect());
}

/// Records occupants with their real addresses, with one write.
fn record_all(cx: &mut Cx<'_, '_>, mut occupants: Vec<(Jid, Jid)>) {
    let Some((last, real)) = occupants.pop() else {
        return;
    };
    for (occupant, real) in occupants {
        cx.change::<BlockedOccupants>(&(occupant, Some(real)));
    }
    cx.persist::<BlockedOccupants>(&(last, Some(real)));
}

/// Whether the user invites a blocked address through a room, or refuses its invitation.
pub(super) fn invites_blocked(session: &Session, message: &Stanza) -> bool {
    let x = message
        .facts
        .contains(Facts::INVITE)
        .then(|| message.child("x", ns::MUC_USER))
        .flatten();
    x.is_some_and(|x| addresses(&x, "to").any(|to| is_blocked(session, &to)))
}

/// The addresses in this attribute of the children of an element.
fn addresses<'a>(parent: &'a Element, attribute: &'static str) -> impl Iterator<Item = Jid> + 'a {
    parent
        .children()
        .filter_map(move |child| Jid::new(child.attr(attribute)?).ok())
}
