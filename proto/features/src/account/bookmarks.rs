//! Bookmarks (XEP-0402): each is an item of a private node. Older clients keep them as one element, in private XML (XEP-0049) or in a
//! node of its own (XEP-0048 §3.1). They read and change the same items.

use std::collections::BTreeSet;

use minidom::Element;
use muster_proto::hooks::{AddressKind, Answer, Cx, Feature, Hooks, NodeHooks, Spec};
use muster_proto::machine::{Env, Out, store_error};
use muster_proto::ns;
use muster_proto::pubsub::{self, Access, Config, Edit, ITEMS_MAX, Nodes, SendLast};
use muster_proto::session::Session;
use muster_proto::stanza::{Condition, Stanza, StanzaError};
use muster_proto::store::{Query, Reply};
use muster_proto::xml::{self, Build, el};

use super::private;
use crate::server::interests;

/// The id of the item that has all bookmarks of older clients (XEP-0223 §3).
const OLDER_ITEM: &str = "current";
/// The maximum bytes of extensions in the bookmarks that an older client changes at once. All exist as trees meanwhile.
const EXTENSIONS_BYTES_MAX: usize = 64 * 1024;

/// XEP-0402.
pub struct Bookmarks;

impl Feature for Bookmarks {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0402", "1.2.0", "PEP Native Bookmarks")
    }

    fn register(&self, hooks: &mut Hooks) {
        // The last one says the same of the two older ways (XEP-0411).
        let conversions = [
            "urn:xmpp:bookmarks:1#compat",
            "urn:xmpp:bookmarks:1#compat-pep",
            "urn:xmpp:bookmarks-conversion:0",
        ];
        hooks.announce(AddressKind::Account, &conversions);
        let none = NodeHooks::default();
        hooks.node(ns::BOOKMARKS, NodeHooks { read: Some(convert_stored), changed: Some(changed), ..none });
        hooks.node(
            ns::STORAGE_BOOKMARKS,
            NodeHooks { read: Some(answer_older), publish: Some(publish_older), ..none },
        );
    }
}

/// Whether this is the element that older clients keep bookmarks in.
pub fn is_storage(element: &Element) -> bool {
    element.is("storage", ns::STORAGE_BOOKMARKS)
}

/// Whether two bookmarks say the same, whatever their order of attributes.
fn is_same(one: &Element, other: &Element) -> bool {
    let says = |bookmark: &Element| {
        let attributes = ["name", "autojoin"].map(|name| bookmark.attr(name).unwrap_or_default().to_owned());
        let children = ["nick", "password"].map(|name| {
            bookmark.children().find(|child| child.name() == name).map(Element::text).unwrap_or_default()
        });
        (attributes, children)
    };
    says(one) == says(other)
}

/// A bookmark in the other namespace. Only the new form has extensions.
fn convert(bookmark: &Element, to: &'static str, extensions: Option<&Element>) -> Element {
    let text = |name: &'static str| {
        let child = bookmark.children().find(|child| child.name() == name);
        child.map(|child| el(name, to).text_of(child.text()))
    };
    el("conference", to)
        .with_some("name", bookmark.attr("name"))
        .with_some("autojoin", bookmark.attr("autojoin"))
        .children_of(text("nick"))
        .children_of(text("password"))
        .children_of(extensions.cloned())
}

/// Goes on with the bookmarks of the node as the element of older clients, and with what else the stored element has.
fn collect<F>(cx: &mut Cx<'_, '_>, stored: Element, then: F)
where
    F: FnOnce(&mut Session, Result<Element, StanzaError>, &Env<'_>, &mut Out<Session>) + Send + 'static,
{
    let Some(items) = pubsub::all(cx.session, cx.env, ns::BOOKMARKS) else {
        return then(cx.session, Ok(stored), cx.env, cx.out);
    };
    pubsub::contents(cx, ns::BOOKMARKS, items, move |session, found, env, out| {
        let bookmark = |item: Element| {
            let bookmark = convert(item.children().next()?, ns::STORAGE_BOOKMARKS, None);
            Some(bookmark.with_some("jid", item.attr("id")))
        };
        let others = stored.children().filter(|child| child.name() != "conference").cloned();
        let storage = found.map(|found| {
            el("storage", ns::STORAGE_BOOKMARKS)
                .children_of(found.elements().filter_map(bookmark))
                .children_of(others)
        });
        then(session, storage, env, out);
    });
}

/// Answers a request for private XML.
pub fn answer_private(cx: &mut Cx<'_, '_>, iq: Stanza, stored: Element) {
    collect(cx, stored, move |_, storage, _, out| match storage {
        Ok(storage) => out.route(iq.result(Some(&el("query", ns::PRIVATE).child(storage)))),
        Err(error) => out.refuse(&iq, error),
    });
}

/// Goes on with the whole element of older clients.
fn collect_all<F>(cx: &mut Cx<'_, '_>, then: F)
where
    F: FnOnce(&mut Session, Result<Element, StanzaError>, &Env<'_>, &mut Out<Session>) + Send + 'static,
{
    let storage = el("storage", ns::STORAGE_BOOKMARKS);
    let query = Query::Field(private::key(cx.session.address.as_str()), private::field(&storage));
    cx.out.ask(query, move |session, reply, env, out| match reply {
        Ok(reply) => {
            let stored = match reply {
                Reply::Document(Some(stored)) => xml::parse(&stored),
                _ => None,
            };
            collect(&mut Cx::of_account(session, env, out), stored.unwrap_or(storage), then);
        }
        Err(error) => then(session, Err(store_error(&error)), env, out),
    });
}

/// Answers a request for the node of older clients, which has one item (XEP-0048 §3.1).
fn answer_older(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Option<Answer> {
    let iq = iq.clone();
    collect_all(cx, move |_, storage, _, out| match storage {
        Ok(storage) => {
            let item = el("item", ns::PUBSUB).with("id", OLDER_ITEM).child(storage);
            let items = el("items", ns::PUBSUB).with("node", ns::STORAGE_BOOKMARKS).child(item);
            out.route(iq.result(Some(&el("pubsub", ns::PUBSUB).child(items))));
        }
        Err(error) => out.refuse(&iq, error),
    });
    Some(Answer::Later)
}

/// An older client publishes its element.
///
/// # Errors
/// `bad-request` if there is no such element.
fn publish_older(cx: &mut Cx<'_, '_>, iq: &Stanza, request: &Element) -> Result<Answer, StanzaError> {
    let storage = request.children().flat_map(Element::children).find(|child| is_storage(child));
    let storage = storage.ok_or_else(|| Condition::BadRequest.text("The item has no bookmarks."))?;
    private::keep_bookmarks(cx, storage.clone(), iq.clone());
    Ok(Answer::Later)
}

/// The bookmarks have changed: the user's older clients are told.
fn changed(session: &mut Session, env: &Env<'_>, out: &mut Out<Session>) {
    if !interests::is_wanted(session, ns::STORAGE_BOOKMARKS) {
        return;
    }
    collect_all(&mut Cx::of_account(session, env, out), |session, storage, env, out| {
        if let Ok(storage) = storage {
            pubsub::tell_own_clients(session, ns::STORAGE_BOOKMARKS, OLDER_ITEM, storage, env, out);
        }
    });
}

/// Replaces the items of the node by those of an older client's element. Only differences are written.
pub fn replace(
    cx: &mut Cx<'_, '_>,
    storage: Element,
    then: impl FnOnce(&mut Cx<'_, '_>, Result<(), StanzaError>) + Send + 'static,
) {
    let items = pubsub::all(cx.session, cx.env, ns::BOOKMARKS).unwrap_or_default();
    pubsub::contents(cx, ns::BOOKMARKS, items, move |session, found, env, out| {
        let mut cx = Cx::of_account(session, env, out);
        let found = match found {
            Ok(found) => found,
            Err(error) => return then(&mut cx, Err(error)),
        };
        let wanted: Vec<_> = storage
            .children()
            .filter(|child| child.name() == "conference")
            .filter_map(|child| Some((jid::Jid::new(child.attr("jid")?).ok()?.to_string(), child)))
            .collect();
        let mut edit = Edit { node: ns::BOOKMARKS.to_owned(), config: config(), ..Edit::default() };
        edit.notifies_retract = true;
        let (mut seen, mut kept) = (BTreeSet::new(), Vec::new());
        for (id, bookmark) in wanted.iter().filter(|(id, _)| seen.insert(id.clone())) {
            let old = found.payload(id);
            if old.as_ref().is_none_or(|old| !is_same(old, bookmark)) {
                let extensions = old.as_ref().and_then(|old| old.get_child("extensions", ns::BOOKMARKS));
                extensions.iter().for_each(|it| xml::writer::element(it, ns::BOOKMARKS, &mut kept));
                if kept.len() > EXTENSIONS_BYTES_MAX {
                    let text = "These bookmarks have too much data of other apps. Change fewer at once.";
                    return then(&mut cx, Err(Condition::PolicyViolation.text(text)));
                }
                edit.published.push((id.clone(), Some(convert(bookmark, ns::BOOKMARKS, extensions))));
            }
        }
        let ids = found.ids();
        let gone = ids.filter(|id| !wanted.iter().any(|(wanted, _)| wanted == id));
        edit.retracted = gone.map(ToOwned::to_owned).collect();
        pubsub::edit(&mut cx, edit, move |session, saved, env, out| {
            then(&mut Cx::of_account(session, env, out), saved);
        });
    });
}

/// The node is for the user only, and keeps all bookmarks (XEP-0402 §3.3).
fn config() -> Config {
    Config {
        access: Access::Whitelist,
        items_max: ITEMS_MAX,
        send_last: SendLast::Never,
        ..Config::default()
    }
}

/// A client asks for the node and there is none: bookmarks of older clients may wait in private XML.
fn convert_stored(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Option<Answer> {
    if cx.session.features.get::<Nodes>().is_some_and(|nodes| nodes.get(ns::BOOKMARKS).is_some()) {
        return None;
    }
    let storage = el("storage", ns::STORAGE_BOOKMARKS);
    let query = Query::Field(private::key(cx.session.address.as_str()), private::field(&storage));
    let iq = iq.clone();
    cx.out.ask(query, move |session, reply, env, out| {
        let stored = match reply {
            Ok(Reply::Document(stored)) => stored.and_then(|stored| xml::parse(&stored)),
            Ok(_) => None,
            Err(error) => return out.refuse(&iq, store_error(&error)),
        };
        match stored.filter(|stored| stored.children().any(|child| child.name() == "conference")) {
            Some(stored) => {
                let mut cx = Cx::of_account(session, env, out);
                replace(&mut cx, stored, move |cx, saved| match saved {
                    Ok(()) => pubsub::answer_again(cx, &iq),
                    Err(error) => cx.out.refuse(&iq, error),
                });
            }
            None => out.refuse(&iq, Condition::ItemNotFound.text("There are no bookmarks.")),
        }
    });
    Some(Answer::Later)
}

#[cfg(test)]
mod tests {
    use muster_proto::ns;
    use muster_proto::store::{Key, Write, collection};

    use crate::testing::{Client, World};

    const ROOM: &str = "hall@conference.capulet.lit";

    fn asks(world: &mut World, client: Client, kind: &str, payload: &str) -> String {
        world.says(client, &format!("<iq id='x' type='{kind}'>{payload}</iq>"));
        let heard = world.hears(client).into_iter().find(|stanza| stanza.is_answer()).expect("an answer");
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
        let hall =
            format!("<conference jid='{ROOM}' name='Hall' autojoin='true'><nick>J</nick></conference>");
        let url = "<url name='x' url='https://capulet.lit'/>";
        let answer = asks(&mut world, juliet, "set", &private(&(hall.clone() + url)));
        assert!(answer.contains("type='result'"), "{answer}");
        let found = asks(&mut world, juliet, "get", &items);
        assert!(
            found.contains(&format!("<item id='{ROOM}'><conference")) && found.contains("<nick>J"),
            "{found}"
        );
        let tomb = "<item id='tomb@x'><conference xmlns='urn:xmpp:bookmarks:1' name='Tomb'/></item>";
        asks(
            &mut world,
            juliet,
            "set",
            &pubsub(&format!("<publish node='urn:xmpp:bookmarks:1'>{tomb}</publish>")),
        );
        let found = asks(&mut world, juliet, "get", &private(""));
        assert!(found.contains("jid='tomb@x'") && found.contains(ROOM) && found.contains("<url"), "{found}");
        asks(&mut world, juliet, "set", &private("<conference jid='tomb@x' name='Tomb'/>"));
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
            pubsub(&format!("<publish node='{node}'><item id='{id}'>{content}</item></publish>"))
        };
        let storage = format!(
            "<storage xmlns='storage:bookmarks'><conference jid='{ROOM}' name='Hall'/><url name='x' url='y'/></storage>"
        );
        let answer = asks(&mut world, juliet, "set", &publish("storage:bookmarks", "current", &storage));
        assert!(answer.contains("type='result'"), "{answer}");
        let found = asks(&mut world, juliet, "get", &pubsub("<items node='urn:xmpp:bookmarks:1'/>"));
        assert!(found.contains(&format!("<item id='{ROOM}'><conference")), "{found}");

        let desk = world.enter("juliet@capulet.lit/desk");
        let caps = "<c xmlns='http://jabber.org/protocol/caps' hash='sha-1' node='old' ver='1'/>";
        world.says(desk, &format!("<presence>{caps}</presence>"));
        let question = world.hears(desk).into_iter().find(|stanza| stanza.is_request()).expect("a question");
        let feature = "<feature var='storage:bookmarks+notify'/>";
        let info = format!("<query xmlns='http://jabber.org/protocol/disco#info'>{feature}</query>");
        let id = question.id.as_deref().unwrap();
        world.says(desk, &format!("<iq type='result' id='{id}' to='juliet@capulet.lit'>{info}</iq>"));
        world.hears(desk);
        let tomb = "<conference xmlns='urn:xmpp:bookmarks:1' name='Tomb'/>";
        asks(&mut world, juliet, "set", &publish("urn:xmpp:bookmarks:1", "tomb@x", tomb));
        let event = world.hears_xml(desk).concat();
        for expected in ["<items node='storage:bookmarks'><item id='current'>", "jid='tomb@x'", ROOM, "<url"]
        {
            assert!(event.contains(expected), "{expected} in {event}");
        }
        assert!(asks(&mut world, desk, "get", &older).contains("jid='tomb@x'"));
        let romeo = world.enter("romeo@montague.lit/orchard");
        world.says(romeo, &format!("<iq id='x' type='get' to='juliet@capulet.lit'>{older}</iq>"));
        assert!(world.hears_xml(romeo).concat().contains("item-not-found"), "they are private");
    }

    #[test]
    fn bookmarks_from_before_are_converted_when_a_newer_client_asks() {
        let mut world = crate::testing::new_world();
        let stored =
            format!("<storage xmlns='storage:bookmarks'><conference jid='{ROOM}' name='Hall'/></storage>");
        let key = Key::new(collection::PRIVATE, "juliet@capulet.lit");
        let field = "storage storage:bookmarks".to_owned();
        world.store.write(&[Write::SetField(key, field, stored.into_bytes())]).unwrap();
        let juliet = world.enter("juliet@capulet.lit/balcony");
        let found = asks(&mut world, juliet, "get", &pubsub("<items node='urn:xmpp:bookmarks:1'/>"));
        assert!(found.contains(&format!("<item id='{ROOM}'><conference")), "{found}");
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
            set(format!("<query xmlns='{}' queryid='{}'/>", ns::MAM, "q".repeat(999)))
                .contains("<bad-request")
        );

        let (node, extensions) = (ns::BOOKMARKS, "<y/>".repeat(20_000));
        let item = format!(
            "<item id='a@b'><conference xmlns='{node}'><extensions>{extensions}</extensions></conference></item>"
        );
        set(format!("<pubsub xmlns='{}'><publish node='{node}'>{item}</publish></pubsub>", ns::PUBSUB));
        let storage = "<storage xmlns='storage:bookmarks'><conference jid='a@b' name='new'/></storage>";
        assert!(
            set(format!("<query xmlns='{}'>{storage}</query>", ns::PRIVATE)).contains("<policy-violation")
        );
    }
}
