//! The filter `with` of a query (XEP-0313 §4.1.1).

use jid::Jid;
use minidom::Element;

use super::{ARCHIVE, conversation};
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
pub(super) fn is_with(xml: &[u8], with: &Jid, archive: &Key) -> bool {
    let names = |name| {
        matches(
            &conversation::attribute(xml, name).unwrap_or_default(),
            with,
        )
    };
    if with.as_str() == &*archive.owner && archive.collection == ARCHIVE.name {
        names("from") && names("to")
    } else {
        names("from") || names("to")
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
