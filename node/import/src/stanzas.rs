//! Brings the messages, requests and times of all formats into the form of the model.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::account::filled;
use crate::input::Parsed;
use crate::model::{Address, Archived, Form, Offline, Record, Request};
use crate::xml::{Child, Element};

/// A time of XEP-0082, in microseconds.
pub fn timestamp(text: &str) -> Option<i64> {
    i64::try_from(
        OffsetDateTime::parse(text, &Rfc3339)
            .ok()?
            .unix_timestamp_nanos()
            / 1000,
    )
    .ok()
}

/// Seconds as microseconds. Returns `None` outside the years 1970 to 9999.
pub fn seconds(seconds: f64) -> Option<i64> {
    (0.0..253_402_300_800.0)
        .contains(&seconds)
        .then(|| (seconds * 1e6).round() as i64)
}

/// Sets a field that has one value.
pub fn set(form: &mut Form, prefix: &str, name: &str, value: impl ToString) {
    form.insert(format!("{prefix}{name}"), vec![value.to_string()]);
}

/// A message of a room's archive, without the real address of its sender. `nick` replaces
/// the stored sender.
pub fn in_room(mut archived: Archived, nick: Option<&str>) -> Parsed<Record> {
    let mut message = Element::parse(&archived.xml)?;
    if message.name != "message" {
        return Err("It is not a message.");
    }
    let is_user = |it: &Element| it.name == "x" && &*it.ns == "http://jabber.org/protocol/muc#user";
    // The room adds its element last. A client could have added others.
    let stored = message
        .remove(is_user)
        .and_then(|user| filled(user.child("item")?.attribute("jid")));
    message
        .children
        .retain(|child| !matches!(child, Child::Element(it) if is_user(it)));
    let room = archived.owner.to_string();
    let from = match (nick, message.attribute("from")) {
        (Some(nick), _) if !nick.is_empty() => format!("{room}/{nick}"),
        (_, Some(from)) if Address::of(from) == archived.owner => from.to_owned(),
        _ => room,
    };
    message
        .attributes
        .retain(|(name, _)| name != "from" && name != "to");
    message.attributes.push(("from".to_owned(), from));
    (archived.is_room, archived.peer, archived.xml) =
        (true, archived.peer.or(stored), message.to_xml());
    Ok(Record::Archived(archived))
}

/// An offline message. Without a time, the `<delay/>` of the old server has it (XEP-0160 §2).
pub fn offline(owner: Address, time: Option<i64>, mut message: Element) -> Parsed<Record> {
    if message.name != "message" {
        return Err("It is not a message.");
    }

    let is_delay = |it: &Element| it.name == "delay" && &*it.ns == "urn:xmpp:delay";
    let own = message.remove(|it| is_delay(it) && it.attribute("from") == Some(&owner.domain));
    let delay = own.or_else(|| {
        message.remove(|it| time.is_none() && is_delay(it) && it.attribute("from").is_none())
    });
    let time = time.or_else(|| timestamp(delay?.attribute("stamp")?));
    Ok(Record::Offline(Offline {
        owner,
        time,
        xml: message.to_xml(),
    }))
}

/// A subscription request with the texts of its stanza.
pub fn request(from: &str, presence: Option<&Element>) -> Request {
    let text = |name| filled(Some(&presence?.child(name)?.text()));
    Request {
        from: Address::of(from).to_string(),
        status: text("status"),
        nick: text("nick"),
    }
}
