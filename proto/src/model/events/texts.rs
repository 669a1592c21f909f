//! The texts that a user can pass to another outside of a message: a status, a nickname, a reason,
//! a profile. A journal records each stanza with such a text as [`EventKind::Text`].
//!
//! A sender chooses the elements, so any character data counts, also in an unknown element.

use jid::{BareJid, Jid};
use minidom::Element;
use serde_json::Value;

use super::{EventKind, Receiver, message};
use crate::model::classify::classify;
use crate::model::options::{HostKind, Options};
use crate::ns;
use crate::stanza::{Facts, IqType, Kind, PresenceType, Stanza};

/// The attributes that apps show to their users: links, images, labels, names and reasons.
pub const SHOWN_ATTRIBUTES: [&str; 11] = [
    "href", "src", "alt", "title", "uri", "url", "target", "label", "reason", "name", "nick",
];
/// The namespaces whose `<data/>` is the content of a file.
const FILES: [&str; 3] = [
    ns::AVATAR_DATA,
    "http://jabber.org/protocol/ibb",
    "urn:xmpp:bob",
];
/// The beginnings of the names of publish-subscribe nodes with a user's private data or with keys.
const PRIVATE_NODES: [&str; 6] = [
    ns::BOOKMARKS,
    ns::STORAGE_BOOKMARKS,
    "urn:xmpp:mds:",
    "urn:xmpp:omemo:",
    "urn:xmpp:openpgp:",
    "eu.siacs.conversations.axolotl.",
];

/// Whether the content of an element is a secret or a file. A record keeps such an element empty.
fn is_omitted(element: &Element) -> bool {
    let names_secret =
        |var: &str| (["password", "secret", "token"].iter()).any(|word| var.contains(word));
    match element.name() {
        "password" | "BINVAL" => true,
        "data" => FILES.iter().any(|it| element.has_ns(*it)),
        "field" => {
            element.attr("type") == Some("text-private")
                || element.attr("var").is_some_and(names_secret)
        }
        _ => false,
    }
}

fn shows_text(element: &Element) -> bool {
    let text = element.text();
    let is_value = match element.name() {
        "show" => matches!(text.trim(), "away" | "chat" | "dnd" | "xa"),
        "priority" => text.trim().parse::<i8>().is_ok(),
        "photo" => text.trim().bytes().all(|it| it.is_ascii_hexdigit()),
        _ => false,
    };
    !is_omitted(element)
        && (!is_value && !text.trim().is_empty()
            || SHOWN_ATTRIBUTES
                .iter()
                .any(|it| element.attr(*it).is_some())
            || element.children().any(shows_text))
}

/// Whether the stanza has a text. This parses the stanza.
pub(crate) fn has_text(stanza: &Stanza) -> bool {
    !stanza.inner.is_empty() && stanza.children().iter().any(shows_text)
}

/// Whether a presence or an IQ has a text for other users. `peer` is the address with which the
/// user exchanges it. No other user gets a query of an archive, or the content of a private node.
pub(crate) fn passes_text(stanza: &Stanza, peer: Option<&Jid>) -> bool {
    let is_private_node = |child: &Element| {
        let node = child.attr("node").unwrap_or_default();
        PRIVATE_NODES.iter().any(|it| node.starts_with(it))
    };
    let is_private = || match stanza.payload.as_ref().map(|it| &*it.ns) {
        Some(ns::MAM | ns::HTTP_UPLOAD | ns::EXTERNAL_SERVICES) => true,
        Some(ns::PUBSUB | ns::PUBSUB_OWNER) => (stanza.children().iter())
            .any(|pubsub| pubsub.children().next().is_some_and(is_private_node)),
        _ => false,
    };
    match stanza.kind {
        Kind::Message(_) => false,
        Kind::Iq(_) if peer.is_none_or(Jid::is_bare) && is_private() => false,
        Kind::Presence(_) | Kind::Iq(_) => has_text(stanza),
    }
}

/// Whether the address is this server or one of its services, and passes on nothing of users.
fn is_server(address: &Jid, options: &Options) -> bool {
    options.is_host_address(address)
        && options.host(address.domain().as_str()) != Some(HostKind::PubSub)
}

impl Receiver {
    /// Whether it gets this presence or IQ that the account sends.
    pub(crate) fn takes_sent_text(
        &self,
        stanza: &Stanza,
        account: &BareJid,
        options: &Options,
    ) -> bool {
        let is_publication = || {
            stanza.kind == Kind::Iq(IqType::Set)
                && matches!(
                    stanza.payload.as_ref().map(|it| &*it.ns),
                    Some(ns::VCARD | ns::VCARD4 | ns::PUBSUB | ns::PUBSUB_OWNER)
                )
        };
        let reaches_others = |to: &Jid| {
            if to.as_bare_str() == account.as_str() {
                is_publication()
            } else {
                !is_server(to, options)
            }
        };
        self.has_any(&[EventKind::Text])
            && stanza.to.as_ref().is_none_or(reaches_others)
            && passes_text(stanza, stanza.to.as_ref())
    }

    /// Whether it gets this presence or IQ that an account receives. One status goes to many
    /// contacts, so the receiver has no record if the sender has one.
    pub(crate) fn takes_received_text(&self, stanza: &Stanza, options: &Options) -> bool {
        // The address in the presence of an occupant has its nickname.
        let shows_nickname = || {
            stanza.kind == Kind::Presence(PresenceType::Available)
                && stanza.facts.contains(Facts::MUC_USER)
                && !classify(stanza).is_self_presence()
        };
        let is_unrecorded =
            |from: &Jid| !is_server(from, options) && !self.has_records_of(from, options);
        self.has_any(&[EventKind::Text])
            && stanza.from.as_ref().is_some_and(is_unrecorded)
            && (shows_nickname() || passes_text(stanza, stanza.from.as_ref()))
    }

    /// Whether the address belongs to an account or a room that writes to this receiver itself.
    pub(super) fn has_records_of(&self, address: &Jid, options: &Options) -> bool {
        address.node().is_some()
            && options.host(address.domain().as_str()).is_some()
            && options.is_here(address)
            && self.covers(&address.to_bare(), options)
    }
}

fn empty_omitted(element: &mut Element) {
    if is_omitted(element) {
        element.take_nodes();
    }
    element.children_mut().for_each(empty_omitted);
}

/// The members of [`EventKind::Text`].
pub(crate) fn details(stanza: &Stanza) -> Value {
    let mut children = stanza.children();
    children.iter_mut().for_each(empty_omitted);
    let mut recorded = stanza.clone();
    recorded.set_children(&children);

    let mut details = message(&recorded, None);
    details["type"] = stanza.kind.type_name().unwrap_or("available").into();
    details
}
