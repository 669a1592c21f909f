//! Finds the events that a client wants. Its capabilities name the nodes with `+notify` (XEP-0115, XEP-0163 §4.3.2).
//!
//! The server asks a client once for capabilities that the account has not seen before, and holds events for it until it answers.

use minidom::Element;
use muster_proto::hooks::{AddressKind, Cx, Event, Filter, HookPoint, Hooks, Responder, State, Verdict};
use muster_proto::machine::{Effect, Env, Out};
use muster_proto::ns;
use muster_proto::session::Session;
use muster_proto::stanza::{Facts, IqType, Kind, PresenceType, Stanza};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

/// Capabilities that are remembered for one account.
const KNOWN_MAX: usize = 16;
/// The number of nodes for which a client can request notifications.
const WANTED_MAX: usize = 256;
/// The maximum length of their names together, and of the name of the capabilities, in bytes.
const WANTED_BYTES_MAX: usize = 16 * 1024;
const VER_BYTES_MAX: usize = 1_024;
/// The number of events that are held back for the clients of one account.
const HELD_MAX: usize = 512;

/// Events for clients that have not announced their interests yet, by session.
#[derive(Clone, Debug, Default)]
struct HeldEvents(Vec<(u64, Stanza)>);

/// Capabilities of the user's clients: what `<c/>` said, and the nodes that such a client wants. The newest is last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapsCache(Vec<(String, Vec<String>)>);

impl State for CapsCache {
    type Change = (String, Vec<String>);
    const NAME: &'static str = "capabilities";

    fn apply(&mut self, seen: Self::Change) {
        self.0.retain(|(ver, _)| *ver != seen.0);
        self.0.push(seen);
        self.0.drain(..self.0.len().saturating_sub(KNOWN_MAX));
    }
}

/// The hash in the `<c/>` element of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapsHash(String);

impl State for CapsHash {
    type Change = String;
    const NAME: &'static str = "client-capabilities";

    fn apply(&mut self, ver: String) {
        self.0 = ver;
    }
}

/// The part of [`super::caps::Caps`] that concerns clients.
pub(crate) fn register(hooks: &mut Hooks) {
    hooks.state::<CapsCache>();
    hooks.state::<CapsHash>();
    hooks.on(HookPoint::Sent, presence);
    hooks.filter(Filter::ToClient, filter);
}

/// A client has sent presence to all contacts. It may announce its capabilities for the first time, or changed ones.
fn presence(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let (Event::Sent(stanza), Some(sid)) = (event, cx.sid) else { return };
    let is_broadcast = stanza.kind == Kind::Presence(PresenceType::Available) && stanza.to.is_none();
    if !is_broadcast || !stanza.facts.contains(Facts::CAPS) {
        return;
    }
    let Some(caps) = stanza.child("c", ns::CAPS) else { return };
    let ver = format!("{}#{}", caps.attr("node").unwrap_or_default(), caps.attr("ver").unwrap_or_default());
    let says = cx.session.resource(sid).and_then(|client| client.features.get::<CapsHash>());
    if ver.len() > VER_BYTES_MAX || says.is_some_and(|says| says.0 == ver) {
        return;
    }
    // A client that comes online gets the last items anyway.
    let before = says.map(|says| wanted(cx.session, &says.0).unwrap_or_default().to_vec());
    cx.change_client::<CapsHash>(sid, &ver);
    if wanted(cx.session, &ver).is_some() {
        return ask_for_new(cx, sid, &ver, before);
    }
    let Some(client) = cx.session.resource(sid).map(|client| client.jid.clone()) else { return };
    let query = el("query", ns::DISCO_INFO).with("node", ver.clone());
    cx.session.request(
        IqType::Get,
        client.into(),
        &query,
        cx.env,
        cx.out,
        move |session, answer, env, out| {
            answered(session, sid, &ver, answer, env, out);
            ask_for_new(&mut Cx::of_account(session, env, out), sid, &ver, before);
        },
    );
}

/// The nodes for which clients with these capabilities request notifications, if that is known.
fn wanted<'a>(session: &'a Session, ver: &str) -> Option<&'a [String]> {
    let seen = session.features.get::<CapsCache>()?;
    seen.0.iter().find(|(known, _)| known == ver).map(|(_, wanted)| wanted.as_slice())
}

/// Whether a client of the user requests notifications of a node.
pub fn is_wanted(session: &Session, node: &str) -> bool {
    session
        .available()
        .filter_map(|client| client.features.get::<CapsHash>())
        .any(|says| wanted(session, &says.0).is_some_and(|wanted| wanted.iter().any(|wanted| wanted == node)))
}

/// A client that is online wants more than before: the account itself and contacts send the last items (XEP-0163 §4.3.4). Other
/// servers see that for themselves in the client's presence.
fn ask_for_new(cx: &mut Cx<'_, '_>, sid: u64, ver: &str, before: Option<Vec<String>>) {
    let (Some(before), Some(client)) = (before, cx.session.resource(sid)) else { return };
    let all = wanted(cx.session, ver).unwrap_or_default().iter();
    let new: Vec<_> = all.filter(|node| !before.contains(node)).collect();
    if new.is_empty() {
        return;
    }
    let nodes = new.into_iter().map(|node| el("node", ns::INTERESTS).text_of(node));
    let interests = el("interests", ns::INTERESTS).children_of(nodes);
    let probe = Stanza::presence(PresenceType::Probe).with_from(client.jid.clone()).with(&interests);
    let contacts = cx
        .session
        .roster
        .iter()
        .filter(|(contact, item)| item.to && cx.env.options.domain(contact.domain().as_str()).is_some());
    let contacts = contacts.map(|(contact, _)| contact.clone().into());
    let to = contacts.chain([cx.session.address.clone().into()]).collect();
    cx.out.effects.push(Effect::Fanout { stanza: probe, to });
}

/// A client that does not answer wants nothing.
fn answered(
    session: &mut Session,
    sid: u64,
    ver: &str,
    answer: Option<&Stanza>,
    env: &Env<'_>,
    out: &mut Out<Session>,
) {
    let query = answer.and_then(|answer| answer.child("query", ns::DISCO_INFO));
    let features = query.iter().flat_map(Element::children).filter_map(|feature| feature.attr("var"));
    let wanted = features.filter_map(|var| var.strip_suffix("+notify")).take(WANTED_MAX);
    let mut bytes = 0;
    let wanted = wanted.take_while(|node| {
        bytes += node.len();
        bytes <= WANTED_BYTES_MAX
    });
    let wanted = wanted.map(ToOwned::to_owned).collect();
    let mut cx = Cx { place: AddressKind::Account, session, sid: Some(sid), env, out };
    cx.persist::<CapsCache>(&(ver.to_owned(), wanted));
    let Some(HeldEvents(held)) = cx.session.transient().existing() else { return };
    for (_, event) in held.extract_if(.., |(of, _)| *of == sid).collect::<Vec<_>>() {
        cx.deliver(sid, event);
    }
}

/// Holds an event back until the client has answered. Events above the limit are dropped: clients can request them.
fn hold(session: &mut Session, sid: u64, event: &Stanza) {
    let is_foreign =
        session.is_from_stranger(event) && !event.from.as_ref().is_some_and(|from| session.is_own(from));
    let HeldEvents(held) = session.transient().value();
    if held.len() < if is_foreign { HELD_MAX / 2 } else { HELD_MAX } {
        held.push((sid, event.clone()));
    }
}

fn filter(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    // Events of a service, not of an account, were subscribed to.
    if !stanza.facts.contains(Facts::PUBSUB_EVENT)
        || stanza.from.as_ref().is_none_or(|from| from.node().is_none())
    {
        return Verdict::Pass;
    }
    // So were events with the id of a subscription (XEP-0060 §12.20).
    if stanza.child("headers", ns::SHIM).is_some() {
        return Verdict::Pass;
    }
    let Some(client) = cx.sid.and_then(|sid| cx.session.resource(sid)) else { return Verdict::Drop };
    let Some(CapsHash(ver)) = client.features.get() else { return Verdict::Drop };
    let Some(wanted) = wanted(cx.session, ver) else {
        let sid = client.sid;
        hold(cx.session, sid, stanza);
        return Verdict::Drop;
    };
    let event = stanza.child("event", ns::PUBSUB_EVENT);
    let node = event.as_ref().and_then(|event| event.children().next()).and_then(|items| items.attr("node"));
    match node.is_some_and(|node| wanted.iter().any(|wanted| wanted == node)) {
        true => Verdict::Pass,
        false => Verdict::Drop,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Client, World};

    const PRESENCE: &str = "<presence><c xmlns='http://jabber.org/protocol/caps' hash='sha-1' node='urn:client' ver='x'/></presence>";

    /// The question that the server asked, answered with interest in moods.
    fn answer(world: &mut World, client: Client) -> bool {
        let asked = world.hears(client).into_iter().find(|stanza| stanza.kind == Kind::Iq(IqType::Get));
        let Some(asked) = asked else { return false };
        assert_eq!(asked.child("query", ns::DISCO_INFO).unwrap().attr("node"), Some("urn:client#x"));
        let feature = "<feature var='http://jabber.org/protocol/mood+notify'/>";
        let id = asked.id.as_deref().unwrap();
        let query = format!("<query xmlns='http://jabber.org/protocol/disco#info'>{feature}</query>");
        let to = asked.from.clone().unwrap();
        world.says(client, &format!("<iq id='{id}' type='result' to='{to}'>{query}</iq>"));
        true
    }

    #[test]
    fn a_client_is_asked_once_and_gets_what_it_wants() {
        let mut world = crate::testing::new_world();
        let juliet = world.bind("juliet@capulet.lit/balcony");
        let publish = |world: &mut World, node: &str| {
            let item = "<item id='current'><mood xmlns='urn:mood'/></item>";
            let publish = format!("<publish node='http://jabber.org/protocol/{node}'>{item}</publish>");
            let pubsub = format!("<pubsub xmlns='http://jabber.org/protocol/pubsub'>{publish}</pubsub>");
            world.says(juliet, &format!("<iq id='p' type='set'>{pubsub}</iq>"));
        };
        world.says(juliet, PRESENCE);
        publish(&mut world, "mood");
        publish(&mut world, "tune");
        assert!(answer(&mut world, juliet));
        let events = world.hears_xml(juliet);
        assert!(
            events.len() == 1 && events[0].contains("protocol/mood"),
            "held until it answered: {events:?}"
        );
        world.says(juliet, &PRESENCE.replace("'x'", "'y'"));
        let asked = world.hears(juliet).into_iter().find(Stanza::is_request).unwrap();
        let features =
            ["mood", "tune"].map(|node| format!("<feature var='http://jabber.org/protocol/{node}+notify'/>"));
        let query = format!("<query xmlns='{}'>{}</query>", ns::DISCO_INFO, features.concat());
        let (id, to) = (asked.id.clone().unwrap(), asked.from.clone().unwrap());
        world.says(juliet, &format!("<iq id='{id}' type='result' to='{to}'>{query}</iq>"));
        let heard = world.hears_xml(juliet);
        assert!(heard.len() == 1 && heard[0].contains("protocol/tune"), "what it wants now: {heard:?}");
        let phone = world.bind("juliet@capulet.lit/phone");
        world.says(phone, PRESENCE);
        let heard = world.hears_xml(phone);
        assert!(heard.iter().any(|event| event.contains("protocol/mood")), "the last item: {heard:?}");
        assert!(!heard.iter().any(|heard| heard.contains("disco#info")), "it is not asked again");
    }
}
