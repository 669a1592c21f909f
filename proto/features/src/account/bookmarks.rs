//! Bookmarks (XEP-0402): each is an item of a private node. Older clients keep them as one element,
//! in private XML (XEP-0049) or in a node of its own (XEP-0048 §3.1). That element is a view of the
//! same items: see [`super::conversion`].

mod granted;

use std::collections::{BTreeMap, BTreeSet};

use jid::{BareJid, Jid};
use minidom::Element;
use muster_proto::codecs::to_xml;
use muster_proto::export::PersonalNodes;
use muster_proto::hooks::{
    AddressKind, Cx, Feature, Handler, HookPoint, Hooks, IqAnswer, NodeChange, NodeHooks, Spec,
};
use muster_proto::machine::SessionId;
use muster_proto::ns;
use muster_proto::profile::PRIVATE;
use muster_proto::pubsub::{self, Config, Edit, requests};
use muster_proto::stanza::{Condition, IqType, Kind, Stanza, StanzaError};
use muster_proto::store::Write;
use muster_proto::xml::{Build, el};

use super::conversion::{self, Snapshot, Source, node, with_children};
use super::private;
use crate::is_own;
use crate::server::interests;

/// The id of the item that has all bookmarks of older clients (XEP-0223 §3).
const LEGACY_ITEM_ID: &str = "current";
/// The attributes and the children of a bookmark that both formats have.
const ATTRIBUTES: [&str; 2] = ["name", "autojoin"];
const CHILDREN: [&str; 2] = ["nick", "password"];
/// Bytes of bookmarks that are read for one point of `limits.work_per_minute_max`.
const BYTES_PER_POINT: usize = 64 * 1024;

const SOURCE: Source = Source {
    document: |account| PRIVATE.get(account, &private::field(&empty())),
    nodes: &[ns::BOOKMARKS],
};

/// XEP-0402.
pub struct Bookmarks;

impl Feature for Bookmarks {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0402", "1.2.0", "PEP Native Bookmarks")
    }

    fn register(&self, hooks: &mut Hooks) {
        // The last feature announces the conversion between the two older formats (XEP-0411).
        let conversions = [
            "urn:xmpp:bookmarks:1#compat",
            "urn:xmpp:bookmarks:1#compat-pep",
            "urn:xmpp:bookmarks-conversion:0",
        ];
        hooks.announce(AddressKind::Account, &conversions);
        hooks.intercept_iq(Handler {
            at_session: intercept,
            at_host: |_, _| None,
        });
        hooks.state::<granted::GrantedRooms>();
        hooks.on(HookPoint::Groups, granted::follow_groups);
        let deleted: fn(&BareJid) -> Write = |account| document(account, &empty());
        let none = NodeHooks::default();
        hooks.node(
            ns::BOOKMARKS,
            NodeHooks {
                deleted: Some(deleted),
                changed: Some(on_change),
                ..none
            },
        );
        hooks.node(
            ns::STORAGE_BOOKMARKS,
            NodeHooks {
                last_item: Some(send_last_item),
                ..none
            },
        );
    }
}

pub(super) fn empty() -> Element {
    el("storage", ns::STORAGE_BOOKMARKS)
}

/// Whether this is the element that older clients keep bookmarks in.
pub(super) fn is_storage(element: &Element) -> bool {
    element.is("storage", ns::STORAGE_BOOKMARKS)
}

/// The write that stores the element of older clients.
pub(super) fn document(account: &BareJid, storage: &Element) -> Write {
    PRIVATE.set_or_remove(
        account,
        &private::field(storage),
        storage.children().next().map(|_| storage),
    )
}

/// The room of a child of `<storage/>`. `None`: the child is something else, for example the
/// bookmark of a web page.
pub(super) fn room_of(child: &Element) -> Option<Jid> {
    Jid::new(
        child
            .attr("jid")
            .filter(|_| child.is("conference", ns::STORAGE_BOOKMARKS))?,
    )
    .ok()
}

/// The rooms that the node has, with the ids of their items.
fn rooms<'a>(cx: &'a Cx<'_, '_>) -> impl Iterator<Item = (Jid, &'a str)> {
    let items = node(cx.session, ns::BOOKMARKS)
        .into_iter()
        .flat_map(|node| &node.items);
    items.filter_map(|item| Some((Jid::new(&item.id).ok()?, item.id.as_str())))
}

/// Whether two bookmarks agree in all that both formats can express.
fn is_same(one: &Element, other: &Element) -> bool {
    let shared = |bookmark: &Element| {
        let text = |name| {
            bookmark
                .get_child(name, &*bookmark.ns())
                .map(Element::text)
                .unwrap_or_default()
        };
        let autojoin = matches!(bookmark.attr("autojoin"), Some("1" | "true"));
        (
            bookmark.attr("name").unwrap_or_default().to_owned(),
            autojoin,
            CHILDREN.map(text),
        )
    };
    shared(one) == shared(other)
}

/// A bookmark in the other format. It keeps what only its previous version in that
/// format can express.
pub(super) fn convert(bookmark: &Element, to: &'static str, previous: Option<&Element>) -> Element {
    let mut new = el("conference", to);
    let is_shared = |child: &&Element| CHILDREN.iter().any(|name| child.is(*name, to));
    for ((namespace, name), value) in previous
        .into_iter()
        .flat_map(|previous| previous.attrs().iter())
    {
        if !ATTRIBUTES.contains(&name.as_str()) {
            new.attrs_mut()
                .insert(namespace.clone(), name.clone(), value.clone());
        }
    }
    let text = |name| {
        bookmark
            .get_child(name, &*bookmark.ns())
            .map(|child| el(name, to).text_of(child.text()))
    };
    let others = previous
        .into_iter()
        .flat_map(Element::children)
        .filter(|child| !is_shared(child));
    let new = ATTRIBUTES
        .into_iter()
        .fold(new, |new, name| new.with_some(name, bookmark.attr(name)));
    new.children_of(CHILDREN.into_iter().filter_map(text))
        .children_of(others.cloned())
}

/// The element of older clients: the bookmarks of the node, in the order and with the additions
/// that such a client has stored.
fn view(cx: &Cx<'_, '_>, snapshot: &Snapshot) -> Element {
    let none = empty();
    let stored = snapshot.document.as_ref().unwrap_or(&none);
    if node(cx.session, ns::BOOKMARKS).is_none() {
        return stored.clone();
    }
    granted::with_nicknames(
        cx,
        merge(stored, rooms(cx).collect(), |id| {
            snapshot.payload(ns::BOOKMARKS, id)
        }),
    )
}

/// The [`view`] for an export. `None`: there are no bookmarks.
pub(super) fn exported(stored: Option<Element>, nodes: &PersonalNodes) -> Option<Element> {
    let Some(node) = nodes.get(ns::BOOKMARKS) else {
        return stored;
    };
    let rooms = node
        .items
        .iter()
        .filter_map(|item| Some((Jid::new(&item.id).ok()?, item.id.as_str())));
    let view = merge(&stored.unwrap_or_else(empty), rooms.collect(), |id| {
        nodes.payload(ns::BOOKMARKS, id)
    });
    Some(view).filter(|view| view.children().next().is_some())
}

/// The stored element with the bookmarks of these rooms. `payload` reads the item with an id.
fn merge(
    stored: &Element,
    rooms: Vec<(Jid, &str)>,
    payload: impl Fn(&str) -> Option<Element>,
) -> Element {
    let mut remaining: BTreeMap<_, _> = rooms.iter().cloned().collect();
    let mut bookmark = |room: Jid, previous: Option<&Element>| {
        let published = payload(remaining.remove(&room)?)?;
        Some(
            match previous.filter(|previous| is_same(previous, &published)) {
                Some(previous) => previous.clone(),
                None => {
                    convert(&published, ns::STORAGE_BOOKMARKS, previous).with("jid", room.as_str())
                }
            },
        )
    };
    let known = stored.children().filter_map(|child| match room_of(child) {
        Some(room) => bookmark(room, Some(child)),
        None => Some(child.clone()),
    });
    let known: Vec<_> = known.collect();
    with_children(
        stored,
        known.into_iter().chain(
            rooms
                .into_iter()
                .filter_map(|(room, _)| bookmark(room, None)),
        ),
    )
}

/// Reads all bookmarks, and charges the work to the user's rate limit.
fn load(
    cx: &mut Cx<'_, '_>,
    then: impl FnOnce(&mut Cx<'_, '_>, Result<Snapshot, StanzaError>) + Send + 'static,
) {
    let items = node(cx.session, ns::BOOKMARKS)
        .into_iter()
        .flat_map(|node| &node.items);
    let points = items.map(|item| item.bytes).sum::<usize>() / BYTES_PER_POINT;
    cx.session.charge_work(points as u64, cx.step);
    let select = |cx: &Cx<'_, '_>| {
        rooms(cx)
            .map(|(_, id)| (ns::BOOKMARKS, id.to_owned()))
            .collect()
    };
    conversion::read(cx, SOURCE, select, then);
}

/// Answers a request of an older client. `wrap` builds the payload of the result
/// around its element.
pub(super) fn read(cx: &mut Cx<'_, '_>, iq: &Stanza, wrap: fn(Element) -> Element) -> IqAnswer {
    let iq = iq.clone();
    load(cx, move |cx, snapshot| match snapshot {
        Ok(snapshot) => {
            let payload = wrap(view(cx, &snapshot));
            cx.step.route(iq.result(Some(&payload)));
        }
        Err(error) => cx.step.refuse(&iq, error),
    });
    IqAnswer::Deferred
}

/// Replaces all bookmarks by the element of an older client, and answers its request with `result`.
pub(super) fn write(
    cx: &mut Cx<'_, '_>,
    iq: &Stanza,
    storage: Element,
    result: Option<Element>,
) -> IqAnswer {
    let iq = iq.clone();
    load(cx, move |cx, snapshot| match snapshot {
        Ok(snapshot) => replace(cx, &snapshot, &storage, move |cx, saved| match saved {
            Ok(()) => cx.step.route(iq.result(result.as_ref())),
            Err(error) => cx.step.refuse(&iq, error),
        }),
        Err(error) => cx.step.refuse(&iq, error),
    });
    IqAnswer::Deferred
}

/// Publishes and retracts the differences, and stores the element (XEP-0402 §5.3.2).
fn replace(
    cx: &mut Cx<'_, '_>,
    snapshot: &Snapshot,
    storage: &Element,
    then: impl FnOnce(&mut Cx<'_, '_>, Result<(), StanzaError>) + Send + 'static,
) {
    let config = Config::default().for_node(ns::BOOKMARKS);
    let mut edit = Edit {
        node: ns::BOOKMARKS.to_owned(),
        config,
        ..Edit::default()
    };
    let ids = rooms(cx).collect::<BTreeMap<_, _>>();
    let mut wanted = BTreeSet::new();
    let mut bytes = 0;
    for (room, bookmark) in storage
        .children()
        .filter_map(|child| Some((room_of(child)?, child)))
    {
        let id = ids.get(&room).copied().unwrap_or(room.as_str());
        let previous = snapshot.payload(ns::BOOKMARKS, id);
        if !wanted.insert(room.clone())
            || previous.as_ref().is_some_and(|old| is_same(old, bookmark))
        {
            continue;
        }
        // All changed bookmarks exist as trees at the same time, so a small request must not
        // change many large ones.
        bytes += previous
            .as_ref()
            .map_or(0, |previous| to_xml(previous).len());
        if bytes > cx.step.options.limits.stanza_bytes_max {
            let text = "These bookmarks have too much data of other apps. Change fewer at once.";
            return then(cx, Err(Condition::PolicyViolation.text(text)));
        }
        edit.published.push((
            id.to_owned(),
            Some(convert(bookmark, ns::BOOKMARKS, previous.as_ref())),
        ));
    }
    edit.retracted = rooms(cx)
        .filter(|(room, _)| !wanted.contains(room))
        .map(|(_, id)| id.to_owned())
        .collect();
    let writes = vec![document(&cx.session.address, storage)];
    conversion::save(cx, vec![edit], writes, |cx, saved| {
        // The element can change without any item.
        if saved.is_ok() {
            on_change(cx, NodeChange::Published);
        }
        then(cx, saved);
    });
}

/// Answers the user's requests for the node of older clients, which does not exist as a node.
fn intercept(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Option<IqAnswer> {
    const WORD: &[u8] = b"bookmarks";
    let namespace = iq.payload.as_ref().map(|payload| &*payload.ns);
    let namespace =
        namespace.filter(|namespace| [ns::PUBSUB, ns::PUBSUB_OWNER].contains(namespace))?;
    let is_for_bookmarks = || iq.inner.windows(WORD.len()).any(|bytes| bytes == WORD);
    if cx.address_kind != AddressKind::Account || !is_own(cx, iq) || !is_for_bookmarks() {
        return None;
    }
    let pubsub = iq.child("pubsub", namespace)?;
    let request = pubsub.children().next()?;
    let of_node = |name, namespace| el(name, namespace).with("node", ns::STORAGE_BOOKMARKS);
    Some(
        match (
            request.attr("node")?,
            iq.kind == Kind::Iq(IqType::Set),
            request.name(),
        ) {
            (ns::BOOKMARKS, false, "items") if node(cx.session, ns::BOOKMARKS).is_none() => {
                convert_stored(cx, iq)
            }
            (ns::STORAGE_BOOKMARKS, false, "items") => read(cx, iq, legacy_items),
            (ns::STORAGE_BOOKMARKS, true, "publish") => {
                let storage = request
                    .children()
                    .flat_map(Element::children)
                    .find(|child| is_storage(child));
                let published = of_node("publish", ns::PUBSUB)
                    .child(el("item", ns::PUBSUB).with("id", LEGACY_ITEM_ID));
                match storage {
                    Some(storage) => write(
                        cx,
                        iq,
                        storage.clone(),
                        Some(el("pubsub", ns::PUBSUB).child(published)),
                    ),
                    None => {
                        IqAnswer::Error(Condition::BadRequest.text("The item has no bookmarks."))
                    }
                }
            }
            (ns::STORAGE_BOOKMARKS, true, "retract" | "purge" | "delete") => {
                write(cx, iq, empty(), None)
            }
            // The configuration is fixed.
            (ns::STORAGE_BOOKMARKS, true, "create" | "configure") => IqAnswer::Result(None),
            (ns::STORAGE_BOOKMARKS, false, "configure") => {
                let form = Config::default()
                    .for_node(ns::STORAGE_BOOKMARKS)
                    .form()
                    .to_element();
                let configure = of_node("configure", ns::PUBSUB_OWNER).child(form);
                IqAnswer::Result(Some(el("pubsub", ns::PUBSUB_OWNER).child(configure)))
            }
            _ => return None,
        },
    )
}

/// The node of older clients has one item, unless there are no bookmarks (XEP-0048 §3.1).
fn legacy_items(storage: Element) -> Element {
    let is_used = storage.children().next().is_some();
    let item = is_used.then(|| {
        el("item", ns::PUBSUB)
            .with("id", LEGACY_ITEM_ID)
            .child(storage)
    });
    el("pubsub", ns::PUBSUB).child(
        el("items", ns::PUBSUB)
            .with("node", ns::STORAGE_BOOKMARKS)
            .children_of(item),
    )
}

/// A client asks for the node and there is none. Bookmarks from before the conversion existed may
/// be in private XML.
fn convert_stored(cx: &mut Cx<'_, '_>, iq: &Stanza) -> IqAnswer {
    let iq = iq.clone();
    let answer = move |cx: &mut Cx<'_, '_>, converted: Result<(), StanzaError>| match converted
        .and_then(|()| requests::read(cx, &iq))
    {
        Ok(IqAnswer::Result(result)) => cx.step.route(iq.result(result.as_ref())),
        Ok(IqAnswer::Error(error)) | Err(error) => cx.step.refuse(&iq, error),
        Ok(IqAnswer::Deferred) => {}
    };
    load(cx, |cx, snapshot| match snapshot {
        Ok(
            snapshot @ Snapshot {
                document: Some(_), ..
            },
        ) => {
            let storage = view(cx, &snapshot);
            replace(cx, &snapshot, &storage, answer);
        }
        other => answer(cx, other.map(drop)),
    });
    IqAnswer::Deferred
}

/// Older clients do not request their bookmarks at login if the server converts them. They wait for
/// the last item (XEP-0411 §3).
fn send_last_item(cx: &mut Cx<'_, '_>, sid: SessionId) {
    load(cx, move |cx, snapshot| {
        let storage = snapshot.ok().map(|snapshot| view(cx, &snapshot));
        if let Some(storage) = storage.filter(|storage| storage.children().next().is_some()) {
            pubsub::notify_own_clients(
                cx,
                Some(sid),
                ns::STORAGE_BOOKMARKS,
                LEGACY_ITEM_ID,
                storage,
            );
        }
    });
}

/// The work that waits for a read of the bookmarks. Changes that overlap share one read.
#[derive(Clone, Debug, Default)]
struct PendingUpdate {
    is_reading: bool,
    has_removals: bool,
}

/// Notifies the user's older clients (XEP-0402 §5.3.1), and removes deleted bookmarks from
/// the stored element.
fn on_change(cx: &mut Cx<'_, '_>, change: NodeChange) {
    let is_wanted = |cx: &Cx<'_, '_>| interests::is_wanted(cx.session, ns::STORAGE_BOOKMARKS);
    if change == NodeChange::Configured || change == NodeChange::Published && !is_wanted(cx) {
        return;
    }
    let pending = cx.session.transient().value::<PendingUpdate>();
    pending.has_removals |= change == NodeChange::Removed;
    if std::mem::replace(&mut pending.is_reading, true) {
        return;
    }
    load(cx, move |cx, snapshot| {
        let pending = std::mem::take(cx.session.transient().value::<PendingUpdate>());
        let Ok(snapshot) = snapshot else { return };
        let storage = view(cx, &snapshot);
        if pending.has_removals && snapshot.document.is_some() {
            conversion::update(cx, None, vec![document(&cx.session.address, &storage)]);
        }
        if is_wanted(cx) {
            pubsub::notify_own_clients(cx, None, ns::STORAGE_BOOKMARKS, LEGACY_ITEM_ID, storage);
        }
    });
}

#[cfg(test)]
mod tests {
    use muster_proto::ns;
    use muster_proto::profile::PRIVATE;

    use crate::testing::{Client, World};

    const ROOM: &str = "hall@conference.capulet.lit";

    fn asks(world: &mut World, client: Client, kind: &str, payload: &str) -> String {
        world.says(client, &format!("<iq id='x' type='{kind}'>{payload}</iq>"));
        let heard = world
            .hears(client)
            .into_iter()
            .find(|stanza| stanza.is_answer())
            .expect("an answer");
        String::from_utf8(heard.to_xml()).unwrap()
    }

    fn private(content: &str) -> String {
        format!(
            "<query xmlns='jabber:iq:private'><storage xmlns='storage:bookmarks'>{content}</storage></query>"
        )
    }

    fn pubsub(content: &str) -> String {
        format!("<pubsub xmlns='http://jabber.org/protocol/pubsub'>{content}</pubsub>")
    }

    #[test]
    fn older_and_newer_clients_have_the_same_bookmarks() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let items = pubsub("<items node='urn:xmpp:bookmarks:1'/>");
        assert!(asks(&mut world, juliet, "get", &items).contains("item-not-found"));
        let hall = format!(
            "<conference jid='{ROOM}' name='Hall' autojoin='true'><nick>J</nick></conference>"
        );
        let url = "<url name='x' url='https://capulet.lit'/>";
        let answer = asks(&mut world, juliet, "set", &private(&(hall.clone() + url)));
        assert!(answer.contains("type='result'"), "{answer}");
        let found = asks(&mut world, juliet, "get", &items);
        assert!(
            found.contains(&format!("<item id='{ROOM}'><conference")) && found.contains("<nick>J"),
            "{found}"
        );
        let tomb =
            "<item id='tomb@x'><conference xmlns='urn:xmpp:bookmarks:1' name='Tomb'/></item>";
        asks(
            &mut world,
            juliet,
            "set",
            &pubsub(&format!(
                "<publish node='urn:xmpp:bookmarks:1'>{tomb}</publish>"
            )),
        );
        let found = asks(&mut world, juliet, "get", &private(""));
        assert!(
            found.contains("jid='tomb@x'") && found.contains(ROOM) && found.contains("<url"),
            "{found}"
        );
        asks(
            &mut world,
            juliet,
            "set",
            &private("<conference jid='tomb@x' name='Tomb'/>"),
        );
        let found = asks(&mut world, juliet, "get", &items);
        assert!(found.contains("tomb@x") && !found.contains(ROOM), "{found}");
    }

    /// XEP-0402 §7: `#compat-pep`.
    #[test]
    fn clients_that_publish_all_bookmarks_as_one_item_have_the_same() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let older = pubsub("<items node='storage:bookmarks'/>");
        let publish = |node: &str, id: &str, content: &str| {
            pubsub(&format!(
                "<publish node='{node}'><item id='{id}'>{content}</item></publish>"
            ))
        };
        let storage = format!(
            "<storage xmlns='storage:bookmarks'><conference jid='{ROOM}' name='Hall'/><url name='x' url='y'/></storage>"
        );
        let answer = asks(
            &mut world,
            juliet,
            "set",
            &publish("storage:bookmarks", "current", &storage),
        );
        assert!(answer.contains("type='result'"), "{answer}");
        let found = asks(
            &mut world,
            juliet,
            "get",
            &pubsub("<items node='urn:xmpp:bookmarks:1'/>"),
        );
        assert!(
            found.contains(&format!("<item id='{ROOM}'><conference")),
            "{found}"
        );

        let desk = world.enter("juliet@capulet.lit/desk");
        let caps = "<c xmlns='http://jabber.org/protocol/caps' hash='sha-1' node='old' ver='1'/>";
        world.says(desk, &format!("<presence>{caps}</presence>"));
        let question = world
            .hears(desk)
            .into_iter()
            .find(|stanza| stanza.is_request())
            .expect("a question");
        let feature = "<feature var='storage:bookmarks+notify'/>";
        let info =
            format!("<query xmlns='http://jabber.org/protocol/disco#info'>{feature}</query>");
        let id = question.id.as_deref().unwrap();
        world.says(
            desk,
            &format!("<iq type='result' id='{id}' to='juliet@capulet.lit'>{info}</iq>"),
        );
        world.hears(desk);
        let tomb = "<conference xmlns='urn:xmpp:bookmarks:1' name='Tomb'/>";
        asks(
            &mut world,
            juliet,
            "set",
            &publish("urn:xmpp:bookmarks:1", "tomb@x", tomb),
        );
        let event = world.hears_xml(desk).concat();
        for expected in [
            "<items node='storage:bookmarks'><item id='current'>",
            "jid='tomb@x'",
            ROOM,
            "<url",
        ] {
            assert!(event.contains(expected), "{expected} in {event}");
        }
        assert!(asks(&mut world, desk, "get", &older).contains("jid='tomb@x'"));
        let romeo = world.enter("romeo@montague.lit/orchard");
        world.says(
            romeo,
            &format!("<iq id='x' type='get' to='juliet@capulet.lit'>{older}</iq>"),
        );
        assert!(
            world.hears_xml(romeo).concat().contains("item-not-found"),
            "they are private"
        );
    }

    #[test]
    fn bookmarks_from_before_are_converted_when_a_newer_client_asks() {
        let mut world = crate::testing::new_world();
        let stored = format!(
            "<storage xmlns='storage:bookmarks'><conference jid='{ROOM}' name='Hall'/></storage>"
        );
        let field = "storage storage:bookmarks".to_owned();
        world
            .store
            .set_field(&PRIVATE, "juliet@capulet.lit", &field, stored);
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let found = asks(
            &mut world,
            juliet,
            "get",
            &pubsub("<items node='urn:xmpp:bookmarks:1'/>"),
        );
        assert!(
            found.contains(&format!("<item id='{ROOM}'><conference")),
            "{found}"
        );
    }

    #[test]
    fn small_requests_do_not_multiply_large_content() {
        let mut world = crate::testing::new_world();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let mut set = |payload: String| {
            world.says(juliet, &format!("<iq type='set' id='1'>{payload}</iq>"));
            world.hears_xml(juliet).concat()
        };
        assert!(
            set(format!(
                "<query xmlns='{}' queryid='{}'/>",
                ns::MAM,
                "q".repeat(999)
            ))
            .contains("<bad-request")
        );

        let node = ns::BOOKMARKS;
        let extensions = "y".repeat(150_000);
        for id in ["a@b", "c@d"] {
            let item = format!(
                "<item id='{id}'><conference xmlns='{node}'><extensions>{extensions}</extensions></conference></item>"
            );
            set(format!(
                "<pubsub xmlns='{}'><publish node='{node}'>{item}</publish></pubsub>",
                ns::PUBSUB
            ));
        }
        let rooms = "<conference jid='a@b' name='new'/><conference jid='c@d' name='new'/>";
        let storage = format!("<storage xmlns='storage:bookmarks'>{rooms}</storage>");
        assert!(
            set(format!("<query xmlns='{}'>{storage}</query>", ns::PRIVATE))
                .contains("<policy-violation")
        );
    }
}
