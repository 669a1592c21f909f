//! The records within a `<user/>` (XEP-0227 §4.2 to §4.11).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::Container;
use crate::account::{self, NO_ADDRESS, Part, Rule, filled};
use crate::collector::{Collector, Fact};
use crate::input::{Parsed, utf8};
use crate::model::{
    Address, Affiliation, ArchivePreferences, Archived, Damage, Item, Node, Record,
};
use crate::stanzas;
use crate::xml::{CLIENT, Element};

/// The beginning of the namespaces of Tigase's extensions.
const TIGASE: &str = "tigase:xep-0227:";
/// The values of `tigase:status` with which Tigase lets a user log in.
const ACTIVE: [&str; 4] = ["active", "vip", "paid", "undefined_active"];

/// Whether the extensions of Tigase or Prosody say that a user cannot log in. An unknown
/// state counts as such.
fn is_disabled(user: &Element) -> bool {
    let keeps_out = |(name, value): &(String, String)| match name.split_once(':') {
        Some(("xmlns", _)) => false,
        Some((_, "status")) => !ACTIVE.contains(&value.as_str()),
        Some((_, "disabled")) => value != "false",
        _ => false,
    };
    user.attributes.iter().any(keeps_out)
}

/// Reads the attributes of a user.
pub(super) fn begin(owner: &Address, user: &Element, out: &mut Collector<'_>) {
    out.part(owner, Part::Exists);
    if is_disabled(user) {
        out.part(owner, Part::Disabled);
    }

    let Some(password) = user.attribute("password").filter(|it| !it.is_empty()) else {
        return;
    };
    // Before 21.07, ejabberd wrote `scram:[HASH,]STORED,SERVER,SALT,COUNT` here.
    let fields: Vec<_> = password
        .strip_prefix("scram:")
        .map(|it| it.split(',').collect())
        .unwrap_or_default();
    let part = match fields[..] {
        [.., stored, server, salt, count] => {
            Part::base64_keys([stored, server, salt], count.parse().unwrap_or(0))
        }
        // Openfire writes the name if it has only keys, or if a directory has the password.
        _ if password == owner.name => Ok(Part::NoPassword),
        _ => Ok(Part::password(password)),
    };
    out.parsed(owner, "password", part);
}

/// Reads a child of a container.
pub(super) fn record(
    container: &Container,
    mut element: Element,
    out: &mut Collector<'_>,
) -> Parsed<()> {
    match (container, element.name.as_str()) {
        (Container::User(owner), _) => of_user(owner, &element, out)?,
        (Container::Offline(owner), _) => {
            element.move_to(&CLIENT.into());
            out.record(stanzas::offline(owner.clone(), None, element)?, 0);
        }
        (Container::Archive(owner), "result") => out.record(archived(owner, element)?, 0),
        (Container::Pubsub(owner), "configure" | "affiliations" | "subscriptions") => {
            node(owner, &element, out)?
        }
        // Tigase keeps the notifications of each node.
        (Container::Pubsub(owner), "archive") => {
            let entries = element.elements().count() as u64;
            if entries > 0 {
                out.unknown("earlier items of nodes", &owner.domain, entries);
            }
        }
        (Container::Host(domain), name) if element.ns.starts_with(TIGASE) => out.skip(
            Damage::lost(domain),
            format_args!("element <{name}>"),
            domain,
            "Muster does not import Tigase's rooms and services.",
        ),
        (Container::Items(owner, node), "item") => {
            let id = filled(element.attribute("id")).ok_or("It has no id.")?;
            let xml = element
                .elements()
                .next()
                .map(Element::to_xml)
                .unwrap_or_default();
            let item = Item {
                id,
                publisher: filled(element.attribute("publisher")),
                time: None,
                xml,
            };
            out.push(Fact::Item(owner.clone(), node.clone(), item), 0);
        }
        (Container::Document, "user") => {
            return Err("No <host/> includes this file, so its domain is unknown.");
        }
        _ => return Err("XEP-0227 has no such element here."),
    }
    Ok(())
}

fn of_user(owner: &Address, element: &Element, out: &mut Collector<'_>) -> Parsed<()> {
    match (element.name.as_str(), &*element.ns) {
        ("scram-credentials", _) => {
            let text = |name| element.child(name).map(Element::text).unwrap_or_default();
            let iterations = text("iter-count").trim().parse().unwrap_or(0);
            out.part(
                owner,
                Part::base64_keys(
                    [&text("stored-key"), &text("server-key"), &text("salt")],
                    iterations,
                )?,
            );
        }
        ("plain-credentials", ns) if ns.starts_with(TIGASE) => {
            let text = element.child("password").map(Element::text);
            let password = STANDARD.decode(text.unwrap_or_default().trim());
            let password = password.map_err(|_| "The password is not base64.")?;
            out.part(owner, Part::password(utf8(&password)?));
        }
        ("query", "jabber:iq:roster") => {
            for item in element.all("item") {
                let jid = item.attribute("jid").unwrap_or_default();
                out.parsed(owner, format_args!("contact {jid}"), contact(jid, item));
            }
        }
        ("query", "jabber:iq:private") => {
            for child in element.elements() {
                out.part(owner, Part::private(&child.ns, child.to_xml()));
            }
        }
        ("query", "jabber:iq:privacy") => privacy(owner, element, out),
        ("blocklist", "urn:xmpp:blocking") => {
            let mut blocked = Vec::new();
            for item in element.all("item") {
                match filled(item.attribute("jid")) {
                    Some(jid) => blocked.push(jid),
                    None => out.skip(Damage::of(owner), "blocked address", owner, NO_ADDRESS),
                }
            }
            out.part(owner, Part::Blocked(blocked));
        }
        ("prefs", ns) if ns.starts_with("urn:xmpp:mam:") => {
            let jids = |name| {
                element
                    .all(name)
                    .flat_map(|list| list.all("jid"))
                    .map(Element::text)
                    .collect()
            };
            let default = filled(element.attribute("default"));
            out.part(
                owner,
                Part::Preferences(ArchivePreferences {
                    default,
                    always: jids("always"),
                    never: jids("never"),
                }),
            );
        }
        ("vCard" | "vcard", "vcard-temp") => out.part(owner, Part::Vcard(element.to_xml())),
        ("presence", _) if element.attribute("type") == Some("subscribe") => {
            let from = element.attribute("from").ok_or("It has no sender.")?;
            out.part(owner, Part::Request(stanzas::request(from, Some(element))));
        }
        (name, ns) => out.unknown(
            format_args!("element <{name} xmlns='{ns}'>"),
            &owner.domain,
            1,
        ),
    }
    Ok(())
}

fn contact(jid: &str, item: &Element) -> Parsed<Part> {
    let mut contact = account::contact(
        jid,
        item.attribute("name"),
        item.attribute("subscription").unwrap_or("none"),
    )?;
    contact.ask = item.attribute("ask") == Some("subscribe");
    contact.approved = matches!(item.attribute("approved"), Some("true" | "1"));
    contact.groups = item.all("group").map(Element::text).collect();
    Ok(Part::Contact(contact))
}

fn privacy(owner: &Address, query: &Element, out: &mut Collector<'_>) {
    let text = |element: &Element, name| element.attribute(name).unwrap_or_default().to_owned();
    let rule = |item: &Element| Rule {
        kind: text(item, "type"),
        value: text(item, "value"),
        denies: item.attribute("action") == Some("deny"),
        order: text(item, "order").parse().unwrap_or(0),
        covers_all: item.elements().next().is_none(),
        covers_incoming: item.elements().any(|kind| kind.name != "presence-out"),
    };
    for list in query.all("list") {
        out.part(
            owner,
            Part::PrivacyList(text(list, "name"), list.all("item").map(rule).collect()),
        );
    }
    if let Some(default) = query.child("default") {
        out.part(owner, Part::PrivacyDefault(text(default, "name")));
    }
}

fn archived(owner: &Address, mut result: Element) -> Parsed<Record> {
    let id = filled(result.attribute("id")).ok_or("It has no id.")?;
    let mut forwarded = result
        .remove(|it| it.name == "forwarded")
        .ok_or("It has no message.")?;
    let mut message = forwarded
        .remove(|it| it.name == "message")
        .ok_or("It has no message.")?;
    let time = forwarded
        .child("delay")
        .and_then(|delay| stanzas::timestamp(delay.attribute("stamp")?));
    let time = time.ok_or("It has no valid time.")?;
    message.move_to(&CLIENT.into());
    Ok(Record::Archived(Archived {
        owner: owner.clone(),
        is_room: false,
        id,
        time,
        peer: None,
        xml: message.to_xml(),
        origin: None,
    }))
}

/// Reads the configuration, the affiliations or the subscriptions of a node.
fn node(owner: &Address, element: &Element, out: &mut Collector<'_>) -> Parsed<()> {
    let name = filled(element.attribute("node")).ok_or("It names no node.")?;
    let mut node = Node {
        owner: owner.clone(),
        name,
        ..Node::default()
    };
    if element.name == "configure" {
        // Prosody leaves out the values that are its defaults.
        stanzas::set(&mut node.config, "pubsub#", "access_model", "presence");
    }
    for field in element.all("x").flat_map(|form| form.all("field")) {
        let Some(name) = field.attribute("var").filter(|name| *name != "FORM_TYPE") else {
            continue;
        };
        let is_boolean = field.attribute("type").is_none_or(|kind| kind == "boolean");
        let value = |value: &Element| match value.text() {
            text if is_boolean && (text == "true" || text == "false") => {
                u8::from(text == "true").to_string()
            }
            text => text,
        };
        let values: Vec<_> = field
            .all("value")
            .map(value)
            .filter(|value| !value.is_empty())
            .collect();
        if !values.is_empty() {
            node.config.insert(name.to_owned(), values);
        }
    }
    for entry in element.elements() {
        let Some(jid) = filled(entry.attribute("jid")) else {
            continue;
        };
        match (entry.name.as_str(), entry.attribute(&entry.name)) {
            (_, None | Some("none")) => {}
            ("affiliation", Some(word)) => {
                node.affiliations.push(Affiliation {
                    jid,
                    affiliation: word.to_owned(),
                    reason: None,
                });
            }
            ("subscription", Some("subscribed")) => node.subscribers.push(jid),
            _ => out.skip(
                Damage::None,
                format_args!("subscription of {jid} to {}", node.name),
                owner,
                "It is not active.",
            ),
        }
    }
    out.record(Record::Node(Box::new(node)), 0);
    Ok(())
}
