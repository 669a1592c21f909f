//! An account decides by the [class](crate::classify) of a stanza whether it wakes a phone, and
//! whether it can wait.

use crate::entities::session::Session;
use crate::model::classify::{Class, Content, Urgency, Wake, classify};
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, Stanza};

/// The push notification that the stanza needs at this account. A carbon copy counts as its
/// original. The user's own messages, headlines and the history of a room need none.
pub fn wake(class: Class<'_>, account: &Session) -> Wake {
    let needed = match class.content {
        Content::Text | Content::Call | Content::Invitation | Content::ContactRequest => {
            Wake::Alert
        }
        Content::CallUpdate | Content::Amendment => Wake::Silent,
        Content::Carbon => {
            return carbon_original(class, account)
                .map_or(Wake::No, |original| wake(classify(&original), account));
        }
        _ => return Wake::No,
    };
    let is_headline = class.stanza.kind == Kind::Message(MessageType::Headline);
    if is_headline || is_own(class, account) || class.is_room_history() {
        Wake::No
    } else {
        needed
    }
}

/// When an inactive client of this account gets the stanza. The offline store takes no
/// stanza that can wait.
pub fn urgency(class: Class<'_>, account: &Session) -> Urgency {
    let can_wait = match (class.content, class.stanza.kind) {
        (Content::Typing, _) => return Urgency::Never,
        (Content::Presence, _) => !class.is_self_presence(),
        // The user's own markers and events remove notifications from the phone
        // (XEP-0333, XEP-0490).
        (Content::Event, Kind::Message(MessageType::Headline))
        | (Content::Receipt, Kind::Message(MessageType::Groupchat)) => !is_own(class, account),
        _ => false,
    };
    if can_wait {
        Urgency::Later
    } else {
        Urgency::Now
    }
}

/// Whether the user has sent the stanza: from any client, or under the nickname that any
/// client has in a room.
pub fn is_own(class: Class<'_>, account: &Session) -> bool {
    let Some(from) = &class.stanza.from else {
        return true;
    };
    let is_from_room = class.stanza.kind == Kind::Message(MessageType::Groupchat)
        || class.stanza.facts.contains(Facts::MUC_USER);
    account.is_own(from)
        || is_from_room
            && from.is_full()
            && account
                .resources
                .iter()
                .any(|client| client.directed.contains(from))
}

/// The message in a carbon copy, sent or received. Only the account itself can make
/// copies (XEP-0280 §11).
pub fn carbon_original(class: Class<'_>, account: &Session) -> Option<Stanza> {
    if class.content != Content::Carbon || *class.stanza.from.as_ref()? != account.address {
        return None;
    }
    let copy = class
        .stanza
        .children()
        .into_iter()
        .find(|child| child.has_ns(ns::CARBONS))?;
    Stanza::from_element(
        copy.get_child("forwarded", ns::FORWARD)?
            .get_child("message", ns::CLIENT)?,
    )
    .ok()
}
