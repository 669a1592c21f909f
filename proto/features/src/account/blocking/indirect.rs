//! Stanzas that a blocked user sends through a room: invitations and their refusals, private messages, requests, voice
//! requests and mentions. Messages to all occupants pass, unless the user has blocked the address in the room.

use jid::Jid;
use minidom::Element;
use muster_proto::form::Form;
use muster_proto::hooks::{Cx, State};
use muster_proto::ns;
use muster_proto::options::Options;
use muster_proto::room::SealedSender;
use muster_proto::session::Session;
use muster_proto::stanza::{Facts, Kind, MessageType, PresenceType, Stanza};
use serde::{Deserialize, Serialize};

use super::{Blocked, is_blocked};

/// The number of blocked occupants that an account remembers. A new one replaces the oldest.
const OCCUPANTS_MAX: usize = 256;

/// Occupants whose presence has shown a blocked real address: the address in the room, and the real one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BlockedOccupants(Vec<(Jid, Jid)>);

impl State for BlockedOccupants {
    type Change = (Jid, Option<Jid>);
    const NAME: &'static str = "blocked-occupants";

    fn apply(&mut self, (occupant, real): Self::Change) {
        self.0.retain(|(known, _)| *known != occupant);
        self.0.extend(real.map(|real| (occupant, real)));
        self.0.drain(..self.0.len().saturating_sub(OCCUPANTS_MAX));
    }
}

fn real_address<'a>(session: &'a Session, occupant: &Jid) -> Option<&'a Jid> {
    let occupants = session.features.get::<BlockedOccupants>()?;
    occupants.0.iter().find(|(known, _)| known == occupant).map(|(_, real)| real)
}

/// Whether the presence of this occupant has shown an address that is blocked now.
pub(super) fn is_blocked_occupant(session: &Session, occupant: &Jid) -> bool {
    real_address(session, occupant).is_some_and(|real| is_blocked(session, real))
}

/// The newest occupants of remote rooms whose presence has shown a real address. A later block applies to them.
/// Local rooms need no such list, because they mark each private message with its sender.
#[derive(Clone, Debug, Default)]
struct RemoteOccupants(BlockedOccupants);

/// Remembers the real address that the presence of an occupant shows (XEP-0045 §7.2.3).
pub(super) fn record_occupant(cx: &mut Cx<'_, '_>, presence: &Stanza) {
    let Some(occupant) = presence.from.as_ref().filter(|_| presence.facts.contains(Facts::MUC_USER)) else {
        return;
    };
    let is_remote = cx.env.options.host(occupant.domain().as_str()).is_none();
    if !is_remote && cx.session.features.get::<Blocked>().is_none() || cx.session.is_from_stranger(presence) {
        return;
    }
    let shows_address = presence.kind == Kind::Presence(PresenceType::Available)
        && presence.inner.windows(3).any(|bytes| bytes == b"jid");
    let x = shows_address.then(|| presence.child("x", ns::MUC_USER)).flatten();
    let real = x.as_ref().and_then(|x| addresses(x, "jid").next());
    if is_remote {
        let RemoteOccupants(known) = cx.session.transient().value();
        known.apply((occupant.clone(), real.clone()));
    }
    let real = real.filter(|real| is_blocked(cx.session, real));
    if real.as_ref() != real_address(cx.session, occupant) {
        cx.change::<BlockedOccupants>(&(occupant.clone(), real));
    }
}

/// Records the occupants of remote rooms that new entries of the list cover.
pub(super) fn block_known_occupants(cx: &mut Cx<'_, '_>, new: &Blocked) {
    let Some(RemoteOccupants(known)) = cx.session.transient().existing() else { return };
    let covered: Vec<_> = known.0.iter().filter(|(_, real)| new.blocks(real)).cloned().collect();
    for (occupant, real) in covered {
        cx.change::<BlockedOccupants>(&(occupant, Some(real)));
    }
}

/// Whether a room relays the stanza for a blocked user.
pub(super) fn has_blocked_author(
    session: &Session,
    blocked: &Blocked,
    stanza: &Stanza,
    options: &Options,
) -> bool {
    let Some(from) = &stanza.from else { return false };
    let kind = match stanza.kind {
        Kind::Presence(_) | Kind::Message(MessageType::Groupchat) => return false,
        _ if is_blocked_occupant(session, from) => return true,
        Kind::Iq(_) => return false,
        Kind::Message(kind) => kind,
    };
    let may_be_of_room = kind == MessageType::Normal && from.is_bare() && stanza.facts.contains(Facts::OTHER);
    if !may_be_of_room && !stanza.facts.contains(Facts::MUC_USER) {
        return false;
    }
    let children = stanza.children();
    let is_sealed_blocked = |sender: SealedSender| blocked.0.iter().any(|jid| sender.matches(jid, options));
    children.iter().flat_map(|child| named_authors(from, child)).any(|author| is_blocked(session, &author))
        || SealedSender::read(from, &children, options).is_some_and(is_sealed_blocked)
}

/// The authors that a child of a room's message names.
fn named_authors(from: &Jid, child: &Element) -> Vec<Jid> {
    match (child.name(), child.ns().as_str()) {
        // An invitation or a refusal (XEP-0045 §7.8.2).
        ("x", ns::MUC_USER) if from.is_bare() => addresses(child, "from").collect(),
        // Some rooms add the real address to private messages.
        ("x", ns::MUC_USER) => addresses(child, "jid").collect(),
        ("x", ns::DATA) => {
            let form = Form::parse(child).ok().filter(|form| form.form_type() == Some(ns::MUC_REQUEST));
            form.and_then(|form| Jid::new(form.value("muc#jid")?).ok()).into_iter().collect()
        }
        ("mentions", ns::MENTIONS) => {
            child.children().flat_map(|forwarded| addresses(forwarded, "from")).collect()
        }
        _ => vec![],
    }
}

/// Whether the user invites a blocked address through a room, or refuses its invitation.
pub(super) fn invites_blocked(session: &Session, message: &Stanza) -> bool {
    let x = message.facts.contains(Facts::INVITE).then(|| message.child("x", ns::MUC_USER)).flatten();
    x.is_some_and(|x| addresses(&x, "to").any(|to| is_blocked(session, &to)))
}

/// The addresses in this attribute of the children of an element.
fn addresses<'a>(parent: &'a Element, attribute: &'static str) -> impl Iterator<Item = Jid> + 'a {
    parent.children().filter_map(move |child| Jid::new(child.attr(attribute)?).ok())
}
