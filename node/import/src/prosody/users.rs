//! The documents of an account.

use super::lua::Value;
use crate::account::{self, Part, Rule, filled};
use crate::collector::Collector;
use crate::input::Parsed;
use crate::model::{Address, ArchivePreferences, Record, Tombstone};
use crate::stanzas;
use crate::xml::Element;

fn time(value: &Value<'_>) -> Option<i64> {
    stanzas::seconds(value.number()?)
}

/// The password or the SCRAM keys. The keys are hexadecimal, and the salt is text.
pub fn account(owner: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    let key = |name| {
        let hex = data
            .get(name)
            .bytes()
            .ok_or("It has neither a password nor complete keys.")?;
        data_encoding::HEXLOWER_PERMISSIVE
            .decode(hex)
            .map_err(|_| "A key is not hexadecimal.")
    };
    let part = match data
        .get("password")
        .text()
        .filter(|password| !password.is_empty())
    {
        Some(password) => Part::password(password),
        None => {
            let salt = data.get("salt").bytes().unwrap_or_default().to_vec();
            let iterations = data.get("iteration_count").number().unwrap_or_default() as i64;
            Part::keys(key("stored_key")?, key("server_key")?, salt, iterations)?
        }
    };
    out.part(owner, part);
    details(owner, data, out)
}

/// Times and the mark of a disabled account, from any store that has them.
pub fn details(owner: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    let created = time(data.get("registered"))
        .or(time(data.get("created")))
        .map(Part::Created);
    // Contacts can query this time, so a login does not count. `mod_lastlog` has only one event.
    let last_seen = time(data.get("timestamp"))
        .filter(|_| data.get("event").text() == Some("logout"))
        .max(time(data.get("logout").get("timestamp")))
        .map(|time| Part::LastSeen(time, String::new()));
    let disabled = data.get("disabled").is_true().then_some(Part::Disabled);
    for part in [created, last_seen, disabled].into_iter().flatten() {
        out.part(owner, part);
    }
    Ok(())
}

pub fn roster(owner: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    let mut pending = vec![data.metadata().get("pending")];
    for (jid, item) in data.entries() {
        // Before 0.10, the requests were an entry of the roster.
        if jid == "pending" && item.get("subscription").text().is_none() {
            pending.push(item);
            continue;
        }
        let subscription = item
            .get("subscription")
            .text()
            .unwrap_or(if item.is_table() { "none" } else { "" });
        let contact =
            account::contact(&jid, item.get("name").text(), subscription).map(|mut contact| {
                contact.ask = item.get("ask").is_true();
                contact.approved = item.get("approved").is_true();
                contact.groups = item.get("groups").keys().collect();
                Part::Contact(contact)
            });
        out.parsed(owner, format_args!("contact {jid}"), contact);
    }
    for (from, stanza) in pending.into_iter().flat_map(Value::entries) {
        let presence = stanza
            .to_xml(false)
            .and_then(|xml| Element::parse(&xml))
            .ok();
        out.part(
            owner,
            Part::Request(stanzas::request(&from, presence.as_ref())),
        );
    }
    Ok(())
}

pub fn block_list(owner: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    out.part(owner, Part::Blocked(data.keys().collect()));
    Ok(())
}

/// Privacy lists from before 0.10.
pub fn privacy(owner: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    let rule = |item: &Value<'_>| Rule {
        kind: item.get("type").text().unwrap_or_default().to_owned(),
        value: item.get("value").text().unwrap_or_default().to_owned(),
        denies: item.get("action").text() == Some("deny"),
        order: item.get("order").number().unwrap_or_default() as i64,
        covers_all: !["message", "iq", "presence-in", "presence-out"]
            .iter()
            .any(|it| item.get(it).is_true()),
        covers_incoming: ["message", "iq", "presence-in"]
            .iter()
            .any(|it| item.get(it).is_true()),
    };
    for (name, list) in data.get("lists").entries() {
        out.part(
            owner,
            Part::PrivacyList(
                name.into_owned(),
                list.get("items").list().iter().map(rule).collect(),
            ),
        );
    }
    if let Some(name) = filled(data.get("default").text()) {
        out.part(owner, Part::PrivacyDefault(name));
    }
    Ok(())
}

pub fn preferences(owner: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    let default = match data.metadata() {
        Value::Boolean(true) => Some("always"),
        Value::Boolean(false) => Some("never"),
        other => other.text(),
    };
    let never = data
        .entries()
        .filter(|(_, value)| !value.is_true())
        .map(|(jid, _)| jid.into_owned())
        .collect();
    let preferences = ArchivePreferences {
        default: filled(default),
        always: data.keys().collect(),
        never,
    };
    out.part(owner, Part::Preferences(preferences));
    Ok(())
}

pub fn vcard(owner: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    out.part(owner, Part::Vcard(data.to_xml(false)?));
    Ok(())
}

pub fn private(owner: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    for (key, element) in data.entries() {
        out.parsed(
            owner,
            format_args!("private XML {key}"),
            element.to_xml(false).map(Part::Private),
        );
    }
    Ok(())
}

/// The names of deleted accounts, each with the time of its deletion.
pub fn tombstones(host: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    for (name, deleted) in data.entries().filter(|(_, deleted)| deleted.is_true()) {
        let tombstone = Tombstone {
            address: Address::new(name, &host.domain),
            time: time(deleted).unwrap_or_default(),
        };
        out.record(Record::Tombstone(tombstone), 0);
    }
    Ok(())
}
