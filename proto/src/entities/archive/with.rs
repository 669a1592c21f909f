//! The filter `with` of a query (XEP-0313 §4.1.1).

use std::borrow::Cow;

use jid::Jid;
use minidom::Element;

use crate::model::archive::{ARCHIVE, conversation};
use crate::ns;
use crate::store::Key;

/// A bare address matches all its resources.
fn matches(address: &str, with: &Jid) -> bool {
    match with.resource() {
        Some(_) => address == with.as_str(),
        None => address.split('/').next() == Some(with.as_str()),
    }
}

/// Whether the message is from or to this address. For an account, its own address means messages
/// to oneself. Messages of a room have no receiver, and all are from the room.
///
/// A match has the tag of this address, so the result does not depend on the index of a store.
pub(super) fn is_with(xml: &[u8], with: &Jid, archive: &Key) -> bool {
    let [from, to] = ["from", "to"].map(|name| conversation::attribute(xml, name));
    let names =
        |address: &Option<Cow<'_, str>>| address.as_ref().is_some_and(|it| matches(it, with));
    if archive.collection != ARCHIVE.name {
        return names(&from) || names(&to);
    }

    let owner = &*archive.owner;
    let [sender, receiver] = [&from, &to].map(|it| {
        let bare = it.as_ref().and_then(|it| it.split('/').next());
        bare.unwrap_or(owner)
    });
    let peer = if sender == owner { receiver } else { sender };
    peer == with.as_bare_str()
        && if with.as_str() == owner {
            names(&from) && names(&to)
        } else {
            names(&from) || names(&to)
        }
}

/// Whether a message of a room names this address as its real author.
pub(super) fn is_author(message: &Element, with: &Jid) -> bool {
    let item = message
        .get_child("x", ns::MUC_USER)
        .and_then(|x| x.get_child("item", ns::MUC_USER));
    item.and_then(|item| item.attr("jid"))
        .is_some_and(|author| matches(author, with))
}
