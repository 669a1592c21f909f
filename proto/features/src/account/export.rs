//! The data of features in an export (XEP-0227): the old formats of profiles and bookmarks, and the block list.

use minidom::Element;
use muster_proto::export::{self, PersonalNodes, Stored};
use muster_proto::hooks::State;
use muster_proto::machine::Timestamp;
use muster_proto::pubsub::Access;
use muster_proto::store::collection;
use muster_proto::xml::{self, Build, el};

use super::blocking::Blocked;
use super::conversion::to_xml;
use super::{bookmarks, private, vcard};

const PRIVACY: &str = "jabber:iq:privacy";
/// The name of the privacy list.
const LIST: &str = "blocked";

/// The receiver of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receiver {
    /// The user, who gets the whole vCard.
    User,
    /// Another server. It shows a vCard to anybody, so the vCard has only the parts from open nodes.
    Server,
}

/// Everything of an account except its keys and its messages.
pub fn contents(mut stored: Stored, receiver: Receiver, now: Timestamp) -> Vec<u8> {
    let nodes = PersonalNodes::take(&mut stored, now);
    let may_read = |name: &str| {
        receiver == Receiver::User || nodes.get(name).is_none_or(|node| node.config.access == Access::Open)
    };
    let mut replace = |collection, name: &str, view: &dyn Fn(Option<Element>) -> Option<Element>| {
        let fields = stored.entry(collection).or_default();
        let document = fields.iter().position(|(field, _)| field == name).map(|index| fields.remove(index).1);
        fields.extend(view(document.and_then(|it| xml::parse(&it))).map(|it| (name.to_owned(), to_xml(&it))));
    };
    replace(collection::VCARD, "", &|document| vcard::exported(document, &nodes, &may_read));
    replace(collection::PRIVATE, &private::field(&bookmarks::empty()), &|document| {
        bookmarks::exported(document, &nodes)
    });
    let blocked = privacy_list(&stored);
    export::contents(stored, &nodes, blocked)
}

/// The block list as the default privacy list (XEP-0227 §4.8, XEP-0191 §5).
fn privacy_list(stored: &Stored) -> Option<Element> {
    let (_, json) = stored.get(collection::FEATURES)?.iter().find(|(name, _)| name == Blocked::NAME)?;
    let blocked = serde_json::from_slice::<Vec<String>>(json).ok().filter(|all| !all.is_empty())?;
    let items = blocked.into_iter().zip(1_u32..).map(|(jid, order)| {
        el("item", PRIVACY)
            .with("type", "jid")
            .with("value", jid)
            .with("action", "deny")
            .with("order", order.to_string())
    });
    let named = |element| el(element, PRIVACY).with("name", LIST);
    Some(el("query", PRIVACY).child(named("default")).child(named("list").children_of(items)))
}
