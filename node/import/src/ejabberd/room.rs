//! The options of a room. An absent option has the default of ejabberd's record `config`.

use std::collections::HashMap;

use super::term::Term;
use super::values;
use crate::account::NO_ADDRESS;
use crate::collector::Collector;
use crate::hats::{self, Wearer};
use crate::input::Parsed;
use crate::model::{Address, Affiliation, Damage, Form, Hat, Record, Room, Subject, Subscriber};
use crate::stanzas::set;

const ROOM: &str = "muc#roomconfig_";

/// The switches that Muster lacks. Each has the value that differs from Muster, and the effect.
const MISSING_SWITCHES: [(&str, &str, &str); 6] = [
    (
        "allow_query_users",
        "false",
        "Occupants can send requests to each other.",
    ),
    (
        "allow_visitor_nickchange",
        "false",
        "Visitors can change their nicknames.",
    ),
    (
        "allow_visitor_status",
        "false",
        "Visitors can show a status text.",
    ),
    (
        "allow_voice_requests",
        "false",
        "Visitors can ask for voice.",
    ),
    (
        "captcha_protected",
        "true",
        "Users enter the room without a CAPTCHA.",
    ),
    (
        "public_list",
        "false",
        "Everybody can list the occupants of an open, public room.",
    ),
];

/// The other options that this module reads, and those that have no effect of their own.
const KNOWN: &str = "affiliations allow_change_subj allow_private_messages allow_private_messages_from_visitors \
    allow_subscription allow_user_invites allowpm anonymous captcha_whitelist description enable_hats hats_defs \
    hats_users hibernation_time lang logging mam max_users members_by_default members_only moderated password \
    password_protected persistent presence_broadcast public roles salt subject subject_author subscribers title vcard \
    vcard_xupdate voice_request_min_interval";

pub(super) fn read(address: Address, options: &Term<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    if !matches!(options, Term::List(_)) {
        return Err("It has no configuration.");
    }
    let mut room = Room {
        address,
        config: room_config(options),
        ..Room::default()
    };
    for entry in options.get("affiliations").items() {
        // The versions have `Word`, `{Word, Reason}` or `{affiliation, Word, Reason, Actor, Meta}`.
        let (word, reason) = match entry.at(1).items() {
            [tag, word, reason, ..] if tag.is("affiliation") => (word, reason.filled()),
            [word, reason] => (word, reason.filled()),
            _ => (entry.at(1), None),
        };
        match entry.at(0).jid().and_then(|jid| Ok((jid, word.text()?))) {
            Ok((_, "none")) => {}
            Ok((jid, word)) => room.affiliations.push(Affiliation {
                jid,
                affiliation: word.to_owned(),
                reason,
            }),
            Err(reason) => out.skip(
                Damage::of(&room.address),
                "affiliation",
                &room.address,
                reason,
            ),
        }
    }
    // The subject is a binary or a list of `{text, Language, Text}`. Since 23.10, the
    // author is `{Nick, Jid}`.
    let subject = options.get("subject");
    let author = options.get("subject_author");
    let nick = author.filled().or(author.at(0).filled());
    room.subject = subject
        .filled()
        .or(subject.at(0).at(2).filled())
        .map(|text| Subject {
            text,
            nick,
            time: None,
        });
    room.vcard = options.get("vcard").filled();
    room.occupant_id_salt = options.get("salt").filled();
    room.subscribers = subscribers(&room.address, options, out);
    room.hats = hats(&room.address, options, out);
    restrict_former_visitors(&mut room, options, out);
    report_options(&room.address, options, out);
    if is_moderated(options) {
        report_roles(&room, options, out);
    }
    out.record(Record::Room(Box::new(room)), 0);
    Ok(())
}

/// A subscriber. Older versions have stored the full address.
pub(super) fn subscriber(jid: &str, nick: &str, nodes: &Term<'_>) -> Parsed<Subscriber> {
    if jid.is_empty() {
        return Err(NO_ADDRESS);
    }

    let node = |node: &Term<'_>| node.text().map(str::to_owned);
    Ok(Subscriber {
        jid: Address::of(jid).to_string(),
        nick: nick.to_owned(),
        nodes: nodes.items().iter().map(node).collect::<Parsed<_>>()?,
    })
}

/// Reads the list of `{Jid, Nick, Nodes}`. SQL has a table instead, except in very old rooms.
fn subscribers(room: &Address, options: &Term<'_>, out: &mut Collector<'_>) -> Vec<Subscriber> {
    let read = |it: &Term<'_>| subscriber(&it.at(0).jid()?, it.at(1).text()?, it.at(2));
    readable(options.get("subscribers"), read, "subscription", room, out)
}

/// Since 25.10, `hats_defs` has `{Uri, {Title, Hue}}`, and `hats_users` has `{Jid, [Uri]}`.
/// Before, `hats_users` had `{Jid, [{Uri, Title}]}`.
fn hats(room: &Address, options: &Term<'_>, out: &mut Collector<'_>) -> Vec<Hat> {
    let hat = |entry: &Term<'_>| {
        Ok(Hat {
            uri: entry.at(0).text()?.to_owned(),
            title: entry.at(1).at(0).text()?.to_owned(),
            hue: entry.at(1).at(1).filled(),
            users: Vec::new(),
        })
    };
    let worn = |hat: &Term<'_>| {
        Ok(match hat.items() {
            [uri, title] => (uri.text()?.to_owned(), Some(title.text()?.to_owned())),
            _ => (hat.text()?.to_owned(), None),
        })
    };
    let wearer = |entry: &Term<'_>| {
        Ok(Wearer {
            user: Address::of(&entry.at(0).jid()?),
            hats: entry
                .at(1)
                .items()
                .iter()
                .map(worn)
                .collect::<Parsed<_>>()?,
        })
    };

    let defined = readable(options.get("hats_defs"), hat, "hat", room, out);
    let wearers = readable(options.get("hats_users"), wearer, "hat", room, out);
    let hats = hats::combine(room, defined, wearers, out);

    if options.get("enable_hats").is("false") && !hats.is_empty() {
        let reason = "The room has turned hats off, and Muster would show them.";
        out.skip(Damage::None, "hats", room, reason);
        return Vec::new();
    }
    hats
}

/// The entries of a list that can be read. The others are reported.
fn readable<T>(
    list: &Term<'_>,
    read: impl Fn(&Term<'_>) -> Parsed<T>,
    what: &str,
    room: &Address,
    out: &mut Collector<'_>,
) -> Vec<T> {
    let mut report = |reason| out.skip(Damage::of(room), what, room, reason);
    let entries = list.items().iter().map(read);
    entries
        .filter_map(|it| it.map_err(&mut report).ok())
        .collect()
}

fn room_config(options: &Term<'_>) -> Form {
    let mut form = Form::new();
    for (option, field, default) in [
        ("persistent", "persistentroom", true),
        ("public", "publicroom", true),
        ("members_only", "membersonly", false),
        ("allow_change_subj", "changesubject", true),
        ("password_protected", "passwordprotectedroom", false),
        ("allow_user_invites", "allowinvites", false),
        ("mam", "enablearchiving", false),
    ] {
        let value = options.get(option);
        set(
            &mut form,
            ROOM,
            field,
            u8::from(value.is("true") || default && !value.is("false")),
        );
    }
    set(
        &mut form,
        ROOM,
        "moderatedroom",
        u8::from(silences_strangers(options)),
    );
    set(&mut form, ROOM, "maxusers", 200);
    let allows_subscription = options.get("allow_subscription").is("true");
    set(
        &mut form,
        "",
        "allow_subscription",
        u8::from(allows_subscription),
    );
    set(
        &mut form,
        ROOM,
        "whois",
        if options.get("anonymous").is("false") {
            "anyone"
        } else {
            "moderators"
        },
    );
    match options.get("password").filled() {
        _ if !options.get("password_protected").is("true") => {}
        Some(password) => set(&mut form, ROOM, "roomsecret", password),
        // ejabberd asks for the empty password, and Muster would not ask at all.
        None => set(&mut form, ROOM, "membersonly", 1),
    }
    if options.get("allow_private_messages").is("false") {
        set(&mut form, ROOM, "allowpm", "none");
    }
    for (option, field) in [
        ("title", "roomname"),
        ("description", "roomdesc"),
        ("lang", "lang"),
        ("max_users", "maxusers"),
        ("logging", "enablelogging"),
        ("presence_broadcast", "presencebroadcast"),
        ("allowpm", "allowpm"),
    ] {
        form.extend(values(options.get(option)).map(|values| (format!("{ROOM}{field}"), values)));
    }

    // Muster cannot limit the receivers of visitors' private messages, so visitors send none.
    let of_visitors = options.get("allow_private_messages_from_visitors");
    let senders = form.get(&format!("{ROOM}allowpm"));
    if (of_visitors.is("nobody") || of_visitors.is("moderators"))
        && senders.is_none_or(|senders| *senders == ["anyone"])
    {
        set(&mut form, ROOM, "allowpm", "participants");
    }
    form
}

fn has_value(room: &Room, field: &str, value: &str) -> bool {
    let values = room.config.get(&format!("{ROOM}{field}"));
    values.is_some_and(|values| *values == [value])
}

/// Without `moderated` and `members_by_default`, strangers are visitors who can write. In Muster
/// they are participants, so all participants lose the rights that these visitors lacked.
fn restrict_former_visitors(room: &mut Room, options: &Term<'_>, out: &mut Collector<'_>) {
    if is_moderated(options)
        || !options.get("members_by_default").is("false")
        || has_value(room, "membersonly", "1")
    {
        return;
    }

    for (field, before, after, right) in [
        ("changesubject", "1", "0", "change the subject"),
        (
            "allowpm",
            "participants",
            "moderators",
            "send private messages",
        ),
    ] {
        if has_value(room, field, before) {
            set(&mut room.config, ROOM, field, after);
            out.skip(
                Damage::None,
                format_args!("setting {ROOM}{field}"),
                &room.address,
                format_args!("Muster has no visitors who can write. So only moderators can {right}, and members no longer can."),
            );
        }
    }
}

/// Whether a visitor has no voice, and an occupant keeps a role after leaving.
fn is_moderated(options: &Term<'_>) -> bool {
    !options.get("moderated").is("false")
}

/// Whether a user without an affiliation enters without voice. XEP-0045 calls that moderated.
fn silences_strangers(options: &Term<'_>) -> bool {
    is_moderated(options) && options.get("members_by_default").is("false")
}

/// Reports the options whose effect ends with the import.
fn report_options(address: &Address, options: &Term<'_>, out: &mut Collector<'_>) {
    for (option, value, effect) in MISSING_SWITCHES {
        if options.get(option).is(value) {
            let reason = format_args!("Muster has no such setting. {effect}");
            out.skip(
                Damage::None,
                format_args!("setting {option}"),
                address,
                reason,
            );
        }
    }

    for option in options.items() {
        let name = option.at(0).text().unwrap_or_default();
        let value = option.at(1);
        let is_known = KNOWN.split(' ').any(|known| known == name)
            || MISSING_SWITCHES.iter().any(|switch| switch.0 == name);
        if !is_known && !matches!(value.text(), Ok("" | "false" | "undefined")) {
            out.unknown(format_args!("room setting {name}"), &address.domain, 1);
        }
    }
}

/// Reports the users who enter with another role than their affiliation gives them.
fn report_roles(room: &Room, options: &Term<'_>, out: &mut Collector<'_>) {
    let pairs = room
        .affiliations
        .iter()
        .map(|it| (it.jid.as_str(), it.affiliation.as_str()));
    let affiliations: HashMap<_, _> = pairs.collect();
    let of_strangers = if silences_strangers(options) {
        "visitor"
    } else {
        "participant"
    };

    for entry in options.get("roles").items() {
        let (Ok(jid), Ok(role)) = (entry.at(0).jid(), entry.at(1).text()) else {
            continue;
        };
        let usual = match affiliations.get(jid.as_str()).copied() {
            Some("outcast") => continue,
            Some("owner" | "admin") => "moderator",
            Some(_) => "participant",
            None if has_value(room, "membersonly", "1") => continue,
            None => of_strangers,
        };
        let advice = if role == "visitor" {
            "This user can write again. Ban the user, or make the room moderated and give the user no affiliation."
        } else {
            "Give the user an affiliation instead."
        };
        if role != usual && role != "none" {
            out.skip(
                Damage::lost(&room.address),
                format_args!("role {role} of {jid}"),
                &room.address,
                format_args!("In Muster, a role ends when its user leaves the room. {advice}"),
            );
        }
    }
}
