//! The documents of rooms, nodes and groups.

use super::lua::Value;
use crate::account::filled;
use crate::collector::{Collector, Fact};
use crate::hats::{self, Wearer};
use crate::input::Parsed;
use crate::model::{Address, Affiliation, Damage, Form, Group, Item, Node, Record, Room, Subject};
use crate::stanzas::{self, set};

const ROOM: &str = "muc#roomconfig_";
const NODE: &str = "pubsub#";

/// The keys of a room's configuration that the import reads. The report names all others.
const ROOM_KEYS: [&str; 20] = [
    "allow_member_invites",
    "allow_pm",
    "archiving",
    "changesubject",
    "description",
    "hidden",
    "history_length",
    "language",
    "members_only",
    "moderated",
    "name",
    "occupant_id_salt",
    "password",
    "persistent",
    "presence_broadcast",
    "slow_mode_duration",
    "subject",
    "subject_from",
    "subject_time",
    "whois",
];

/// The values of a form field. Returns `None` for nil.
fn values(value: &Value<'_>) -> Option<Vec<String>> {
    Some(match value {
        Value::Boolean(value) => vec![u8::from(*value).to_string()],
        Value::Number(number) if number.is_infinite() => vec!["max".to_owned()],
        Value::Number(number) => vec![number.to_string()],
        Value::Table(list, _) => {
            let mut values: Vec<_> = list
                .iter()
                .filter_map(|it| filled(it.text()))
                .chain(value.keys())
                .collect();
            values.sort();
            values
        }
        other => vec![other.text()?.to_owned()],
    })
}

fn affiliations(table: &Value<'_>) -> Vec<Affiliation> {
    let entries = table
        .entries()
        .filter(|(key, _)| key != "_jid" && key != "jid");
    let entries =
        entries.filter_map(|(jid, word)| Some((jid, word.text().filter(|word| *word != "none")?)));
    entries
        .map(|(jid, word)| Affiliation {
            jid: jid.into(),
            affiliation: word.into(),
            reason: None,
        })
        .collect()
}

pub fn room(address: &Address, frozen: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    let data = frozen.get("_data");
    if !data.is_table() {
        return Err("It has no configuration.");
    } else if data.get("destroyed").is_true() {
        out.skip(Damage::None, "room", address, "The room was destroyed.");
        return Ok(());
    }
    let mut room = Room {
        address: address.clone(),
        config: room_config(data),
        ..Room::default()
    };
    let senders = private_senders(data).unwrap_or_else(|| {
        let reason = "Muster lacks its value, so only moderators can send private messages.";
        out.skip(Damage::None, "setting allow_pm", address, reason);
        "moderators"
    });
    set(&mut room.config, ROOM, "allowpm", senders);
    for key in data.keys().filter(|key| !ROOM_KEYS.contains(&key.as_str())) {
        out.unknown(format_args!("room setting {key}"), &address.domain, 1);
    }
    // Before 0.11, the affiliations had a table of their own.
    room.affiliations = [frozen, frozen.get("_affiliations")]
        .into_iter()
        .flat_map(affiliations)
        .collect();
    let mut reasons = std::collections::HashMap::new();
    let mut wearers = Vec::new();
    for (jid, details) in frozen.get("_affiliation_data").entries() {
        room.nicknames.extend(
            filled(details.get("reserved_nickname").text()).map(|nick| (jid.to_string(), nick)),
        );
        wearers.push(wearer(&jid, details.get("hats")));
        reasons.extend(filled(details.get("reason").text()).map(|reason| (jid, reason)));
    }
    room.hats = hats::combine(address, Vec::new(), wearers, out);
    for it in room.affiliations.iter_mut() {
        it.reason = reasons.remove(it.jid.as_str());
    }
    room.subject = filled(data.get("subject").text()).map(|text| Subject {
        text,
        nick: data
            .get("subject_from")
            .text()
            .and_then(|from| filled(Some(from.split_once('/')?.1))),
        time: data.get("subject_time").number().and_then(stanzas::seconds),
    });
    room.occupant_id_salt = filled(data.get("occupant_id_salt").text());
    out.record(Record::Room(Box::new(room)), 0);
    Ok(())
}

/// The hats of a user. Prosody shows only the active ones, and also those without a title.
fn wearer(user: &str, hats: &Value<'_>) -> Wearer {
    let active = hats
        .entries()
        .filter(|(_, hat)| hat.get("active").is_true());
    let titled = active.map(|(uri, hat)| {
        let title = hat.get("title").text().unwrap_or(&uri).to_owned();
        (uri.into_owned(), Some(title))
    });
    Wearer {
        user: Address::of(user),
        hats: titled.collect(),
    }
}

/// The value of `muc#roomconfig_allowpm`. Prosody 13 names the lowest role, and its earlier
/// module has other words. `None`: the form has no such value.
fn private_senders(data: &Value<'_>) -> Option<&'static str> {
    Some(match data.get("allow_pm").text().unwrap_or("visitor") {
        "visitor" | "everyone" | "anyone" => "anyone",
        "affiliated" | "members" if data.get("members_only").is_true() => "anyone",
        "participant" | "participants" => "participants",
        "moderator" | "moderators" => "moderators",
        "none" => "none",
        _ => return None,
    })
}

fn room_config(data: &Value<'_>) -> Form {
    let mut form = Form::new();
    let is = |key| data.get(key).is_true();
    let password = filled(data.get("password").text());
    for (field, value) in [
        ("persistentroom", is("persistent")),
        ("publicroom", !is("hidden")),
        ("membersonly", is("members_only")),
        ("moderatedroom", is("moderated")),
        ("changesubject", is("changesubject")),
        ("passwordprotectedroom", password.is_some()),
        (
            "allowinvites",
            is("allow_member_invites") || !is("members_only"),
        ),
    ] {
        set(&mut form, ROOM, field, u8::from(value));
    }
    set(
        &mut form,
        ROOM,
        "whois",
        data.get("whois").text().unwrap_or("moderators"),
    );
    if let Some(password) = password {
        set(&mut form, ROOM, "roomsecret", password);
    }
    for (key, field) in [
        ("name", "roomname"),
        ("description", "roomdesc"),
        ("language", "lang"),
        ("archiving", "enablearchiving"),
        ("history_length", "historylength"),
        ("presence_broadcast", "presencebroadcast"),
        ("slow_mode_duration", "slow_mode_duration"),
    ] {
        form.extend(values(data.get(key)).map(|values| (format!("{ROOM}{field}"), values)));
    }
    form
}

pub fn room_vcard(room: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    out.push(Fact::RoomVcard(room.clone(), data.to_xml(false)?), 0);
    Ok(())
}

/// A node. Prosody stores only the settings that differ from `defaults`.
fn node(owner: &Address, name: &str, data: &Value<'_>, defaults: [(&str, &str); 3]) -> Record {
    let mut config = Form::new();
    for (field, value) in defaults
        .into_iter()
        .chain([("persist_items", "1"), ("publish_model", "publishers")])
    {
        set(&mut config, NODE, field, value);
    }
    for (key, value) in data.get("config").entries() {
        let field = match &*key {
            "payload_type" => "type",
            "notify_items" => "deliver_notifications",
            "include_payload" => "deliver_payloads",
            other => other,
        };
        config.extend(
            values(value)
                .filter(|_| !key.starts_with('_'))
                .map(|it| (format!("{NODE}{field}"), it)),
        );
    }
    let affiliations = affiliations(data.get("affiliations"));
    let subscribers = data.get("subscribers").keys().collect();
    Record::Node(Box::new(Node {
        owner: owner.clone(),
        name: name.to_owned(),
        config,
        affiliations,
        subscribers,
    }))
}

pub fn pep(owner: &Address, nodes: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    let defaults = [
        ("access_model", "presence"),
        ("max_items", "1"),
        ("send_last_published_item", "on_sub_and_presence"),
    ];
    for (name, data) in nodes.entries() {
        out.record(node(owner, &name, data, defaults), 0);
        // `mod_pep_simple` stores the id and the last `<item/>` instead of a configuration.
        let [id, item] = data.list() else { continue };
        match item
            .list()
            .iter()
            .find(|child| child.is_table())
            .unwrap_or(&Value::Nil)
            .to_xml(false)
        {
            Ok(xml) => {
                let item = Item {
                    id: id.text().unwrap_or("current").to_owned(),
                    xml,
                    ..Item::default()
                };
                out.push(Fact::Item(owner.clone(), name.into_owned(), item), 0);
            }
            Err(reason) => out.skip(
                Damage::of(owner),
                format_args!("item in node {name}"),
                owner,
                reason,
            ),
        }
    }
    Ok(())
}

/// A node of a pubsub service. The name of the node is in the place of the user.
pub fn service_node(key: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    data.get("config")
        .is_table()
        .then_some(())
        .ok_or("It has no configuration.")?;
    let defaults = [
        ("access_model", "open"),
        ("max_items", "20"),
        ("send_last_published_item", "never"),
    ];
    out.record(
        node(&Address::new("", &key.domain), &key.name, data, defaults),
        0,
    );
    Ok(())
}

/// A group of `mod_groups_internal`. Its members see each other.
pub fn group(key: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    let domain = key.domain.clone();
    let id = key.name.clone();
    let name = filled(data.get("name").text());
    out.record(
        Record::Group(Group {
            domain,
            displayed: vec![id.clone()],
            id,
            name,
            ..Group::default()
        }),
        0,
    );
    Ok(())
}

pub fn members(group: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    for name in data.keys() {
        out.push(
            Fact::Member(group.clone(), format!("{name}@{}", group.domain)),
            0,
        )
    }
    Ok(())
}
