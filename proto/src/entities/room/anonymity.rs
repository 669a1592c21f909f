//! Removes the real address of an occupant from stanzas that the room relays
//! (XEP-0045 §14, "Anonymity").
//!
//! Clients repeat ids, node names and whole requests in their answers. Such parts are
//! always kept or always removed. Otherwise a sender could guess an address and see whether
//! the room removes it.

use jid::{BareJid, Jid};
use minidom::Element;

use crate::entities::machine::Env;
use crate::ns;
use crate::stanza::{Condition, Facts, IqType, Kind, Stanza};
use crate::xml::{Build, el};

/// Attributes in which clients and servers name the sender, as in `<delay/>`, in Jingle and in
/// items of service discovery.
const ADDRESS_ATTRIBUTES: [&str; 7] = [
    "by",
    "from",
    "initiator",
    "jid",
    "publisher",
    "responder",
    "to",
];

/// Replaces the address of `user`, or of its server, by the occupant JID `alias`. Text that
/// the user wrote stays.
pub(super) fn hide_sender(stanza: &mut Stanza, user: &BareJid, alias: &Jid) {
    // A `<stanza-id/>` that the user's account or server has added is removed, not
    // rewritten. `Facts` are flags for the kinds of children that a stanza has, so other
    // stanzas are not searched.
    stanza.remove(Facts::STANZA_ID, |child| {
        child.is("stanza-id", ns::SID) && child.attr("by").is_some_and(|by| names(by, user))
    });

    // Most stanzas do not contain the domain, and are not parsed.
    if memchr::memmem::find(&stanza.inner, user.domain().as_str().as_bytes()).is_none() {
        return;
    }

    let mut children = stanza.children();
    let replaced: usize = children
        .iter_mut()
        .map(|child| replace(child, user, alias))
        .sum();
    if replaced > 0 {
        stanza.set_children(&children);
    }
}

/// Hides the real address of `user` in the answer to an IQ that the room relays between occupants.
/// An error keeps only its condition. A feature can register a function that reduces a payload to
/// its anonymous parts; any other payload goes through `hide_sender`.
pub(super) fn hide_answerer(answer: &mut Stanza, user: &BareJid, alias: &Jid, env: &Env<'_>) {
    // `relayed` finds the feature that has registered this payload for relaying between occupants.
    let reduce = |child: &Element| {
        Some((env
            .features
            .room()
            .relayed(child.name(), &child.ns())?
            .anonymous)(child))
    };

    if answer.kind == Kind::Iq(IqType::Error) {
        let error = condition_only(answer.child("error", ns::CLIENT).as_ref());
        answer.set_children([&error]);
    } else if let Some(reduced) = answer.children().iter().find_map(reduce) {
        answer.set_children([&reduced]);
    } else {
        hide_sender(answer, user, alias);
    }
}

/// Replaces addresses outside the room in the time stamps of a stored message. The room may have
/// become anonymous since.
pub(super) fn hide_stamps(message: &mut Stanza) {
    if !message.facts.contains(Facts::DELAY) {
        return;
    }
    let Some(alias) = message.from.clone() else {
        return;
    };

    let mut children = message.children();
    hide_stamps_in(children.iter_mut(), &alias);
    message.set_children(&children);
}

/// The same for the children of a message from the occupant JID `alias`.
pub(super) fn hide_stamps_in<'a>(children: impl Iterator<Item = &'a mut Element>, alias: &Jid) {
    for stamp in children.filter(|child| child.is("delay", ns::DELAY)) {
        let from = stamp
            .attr("from")
            .and_then(|from| Jid::new(from).ok())
            .map(Jid::into_bare);
        if let Some(user) = from.filter(|user| *user != alias.to_bare()) {
            replace(stamp, &user, alias);
        }
    }
}

/// Whether `text` is an address of the user, or of the user's server.
fn names(text: &str, user: &BareJid) -> bool {
    Jid::new(text).is_ok_and(|jid| {
        jid.domain() == user.domain() && (jid.node().is_none() || jid.node() == user.node())
    })
}

/// Replaces the addresses of `user` by `alias` in the attributes of an element and its descendants.
/// Returns the number of replaced attributes.
pub(super) fn replace(element: &mut Element, user: &BareJid, alias: &Jid) -> usize {
    let mut count = 0;
    for ((_, name), value) in element.attrs_mut().iter_mut() {
        if ADDRESS_ATTRIBUTES.contains(&name.as_str()) && names(value, user) {
            *value = alias.to_string();
            count += 1;
        }
    }

    count
        + element
            .children_mut()
            .map(|child| replace(child, user, alias))
            .sum::<usize>()
}

/// The `by` attribute, the text and the new address in `<gone/>` can all name the occupant
/// (RFC 6120 §8.3.2).
fn condition_only(error: Option<&Element>) -> Element {
    let condition = error.and_then(|error| {
        error
            .children()
            .find_map(|child| Condition::parse(child.name()))
    });

    el("error", ns::CLIENT)
        .with(
            "type",
            error
                .and_then(|error| error.attr("type"))
                .unwrap_or("cancel"),
        )
        .child(el(
            condition.unwrap_or(Condition::ServiceUnavailable).name(),
            ns::STANZAS,
        ))
        .child(el("text", ns::STANZAS).text_of("This occupant did not accept the request."))
}
