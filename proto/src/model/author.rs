//! The author of a stanza that a service sends for a user, such as an invitation or a
//! request for approval.
//!
//! The service adds one internal element for each address of the author. The account of the
//! receiver reads them with [`all`], and needs no knowledge of the payload. Streams remove internal
//! elements, so clients and other servers neither see nor forge them.
//!
//! The receiver must not be able to identify an anonymous author by blocking one
//! address after another:
//!
//! | the receiver | the service calls |
//! |---|---|
//! | may know the address | [`add`] |
//! | may not know it, and cannot notice a missing stanza | [`add_once`] |
//! | may not know it, and can notice a missing stanza | neither |

use jid::Jid;
use memchr::memmem;
use minidom::Element;

use crate::model::accounts::references::is_local;
use crate::model::archive::attribute;
use crate::model::foreign_authors;
use crate::model::registries::Registries;
use crate::ns;
use crate::stanza::{Facts, Stanza};
use crate::xml::{Build, el};

fn element(author: &Jid) -> Element {
    el("author", ns::AUTHOR).with("jid", author.as_str())
}

/// Adds an address that the receiver may know. It stays in a waiting message, so a
/// later block applies.
pub fn add(message: &mut Stanza, author: &Jid) {
    message.push(&element(author));
}

/// Adds an address that applies only on arrival, if the receiver is a local account. That
/// account calls [`expire`].
pub fn add_once(stanza: &mut Stanza, author: &Jid, receiver: &Jid, registries: &Registries) {
    if is_local(&receiver.to_bare(), registries) {
        stanza.push(&element(author).with("once", "true"));
    }
}

/// Names the user who has made the receiver a member of the sending room or node. The receiver's
/// account calls [`take_inviter`].
pub fn add_inviter(stanza: &mut Stanza, inviter: &Jid) {
    stanza.push(&el("author", ns::AUTHOR).with("inviter", inviter.as_str()));
}

/// Removes and returns the address of [`add_inviter`], whose element follows all other authors. The
/// stanza is not parsed.
pub fn take_inviter(stanza: &mut Stanza) -> Option<Jid> {
    let inner = stanza
        .facts
        .contains(Facts::AUTHOR)
        .then_some(&stanza.inner)?;
    let (before, rest) = inner.split_at(memmem::rfind(inner, b"<author ")?);
    let (element, after) = rest.split_at(memmem::find(rest, b"/>")? + 2);
    // The resource of an author can contain text that looks like the attribute.
    let element = Some(element).filter(|it| memmem::find(it, b" jid=").is_none())?;
    let inviter = Jid::stored(&attribute(element, "inviter")?).ok()?;
    let has_authors = memmem::find(before, ns::AUTHOR.as_bytes()).is_some();
    stanza.inner = [before, after].concat().into();
    stanza.facts.set(Facts::AUTHOR, has_authors);
    Some(inviter)
}

fn is_once(child: &Element) -> bool {
    child.has_ns(ns::AUTHOR) && child.attr("once").is_some()
}

/// Whether the stanza has an address of [`add_once`], which its receiver may not know.
pub(crate) fn is_anonymous(stanza: &Stanza) -> bool {
    stanza.facts.contains(Facts::AUTHOR) && stanza.children().iter().any(is_once)
}

/// Removes the addresses of [`add_once`], before any queue, archive or notification has the stanza.
pub fn expire(stanza: &mut Stanza) {
    stanza.remove(Facts::AUTHOR, is_once);
}

/// The addresses of the author: first that in a room, then the real one. Empty: no service
/// has named an author.
///
/// Other servers and components cannot send the internal element, so the payload of
/// their messages counts.
pub fn all(stanza: &Stanza, registries: &Registries) -> Vec<Jid> {
    // An error repeats the children of the refused stanza.
    if stanza.is_answer() {
        return vec![];
    }
    if !stanza.facts.contains(Facts::AUTHOR) {
        return foreign_authors::of(stanza, registries);
    }
    let authors = stanza
        .children()
        .into_iter()
        .filter(|child| child.has_ns(ns::AUTHOR));
    authors
        .filter_map(|author| Jid::stored(author.attr("jid")?).ok())
        .collect()
}

/// The last address of [`add`]. The events of the stanza count for that user's share.
pub(crate) fn known(stanza: &Stanza) -> Option<Jid> {
    let children =
        (stanza.facts.contains(Facts::AUTHOR) && !stanza.is_answer()).then(|| stanza.children())?;
    let mut authors = children
        .iter()
        .rev()
        .filter(|child| child.has_ns(ns::AUTHOR) && !is_once(child));
    authors.find_map(|author| Jid::stored(author.attr("jid")?).ok())
}

/// A stored message without its authors, for an export.
pub(crate) fn removed_from(mut message: Element) -> Element {
    while message.remove_child("author", ns::AUTHOR).is_some() {}
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stanza::MessageType;

    #[test]
    fn no_resource_turns_an_author_into_an_inviter() {
        let [author, inviter] = ["a@b/x inviter=", "c@d"].map(|it| it.parse::<Jid>().unwrap());
        let mut stanza =
            Stanza::message(MessageType::Chat).with(&element(&author).with("once", "true"));
        add_inviter(&mut stanza, &inviter);
        assert_eq!(
            [(); 2].map(|()| take_inviter(&mut stanza)),
            [Some(inviter), None]
        );
        assert!(is_anonymous(&stanza));
    }
}
