//! Reads the text that `ejabberdctl dump` writes: a list of the tables, and then one
//! term for each record.

use std::collections::HashMap;
use std::path::Path;

use super::joins::{Joined, Joins};
use super::term::{self, Term};
use super::{RosterRow, TRANSIENT};
use crate::account::{Part, Rule};
use crate::collector::{Collector, Fact};
use crate::input::{self, Cursor, Parsed, Window};
use crate::model::{Address, Archived, Damage, Item, Node, Record, shortened};
use crate::xml::Element;
use crate::{Error, stanzas};

/// The number of fields that a dump can name for a table.
const FIELDS_MAX: usize = 64;

/// The fields of each record in ejabberd 23.01. A dump names its own, which take precedence.
const FIELDS: [(&str, &str); 17] = [
    ("passwd", "us password"),
    ("last_activity", "us timestamp status"),
    (
        "roster",
        "usj us jid name subscription ask groups askmessage xs",
    ),
    ("vcard", "us vcard"),
    ("private_storage", "usns xml"),
    ("privacy", "us default lists"),
    ("archive_prefs", "us default always never"),
    (
        "archive_msg",
        "us id timestamp peer bare_peer packet nick type",
    ),
    ("offline_msg", "us timestamp expire from to packet"),
    ("push_session", "us timestamp service node xml"),
    ("sr_group", "group_host opts"),
    ("sr_user", "us group_host"),
    ("muc_room", "name_host opts"),
    ("muc_registered", "us_host nick"),
    ("pubsub_node", "nodeid id parents type owners options"),
    (
        "pubsub_state",
        "stateid nodeidx items affiliation subscriptions",
    ),
    (
        "pubsub_item",
        "itemid nodeidx creation modification payload",
    ),
];

/// Whether a file that begins with these bytes is a text dump.
pub fn is_dump(head: &[u8]) -> bool {
    let mut input = Cursor(head);
    term::space(&mut input);
    input.eat("{") && input.token("tables") && input.token(",")
}

/// A record with the names of its fields.
struct Fields<'a> {
    names: &'a [String],
    record: &'a Term<'a>,
}

impl<'a> Fields<'a> {
    fn get(&self, name: &str) -> &'a Term<'a> {
        self.names
            .iter()
            .position(|it| it == name)
            .map_or(&Term::Other, |index| self.record.at(index + 1))
    }
}

/// The address in the first two elements of a key.
fn address(key: &Term<'_>) -> Parsed<Address> {
    Ok(Address::new(key.at(0).text()?, key.at(1).text()?))
}

/// Reads a dump.
///
/// # Errors
/// The source cannot be read, or a temporary file cannot be written.
pub fn read(path: &Path, out: &mut Collector<'_>) -> Result<(), Error> {
    let unreadable = |error| Error::unreadable(path, &error);
    let mut window = Window::open(path).map_err(unreadable)?;
    let split = |(table, names): (&'static str, &str)| {
        (table, names.split(' ').map(str::to_owned).collect())
    };
    let mut tables: HashMap<&str, Vec<String>> = FIELDS.into_iter().map(split).collect();
    let mut joins = Joins::new(&out.directory);
    out.progress.total += input::size(path);
    // The offset of the next line that begins with a brace, which only a record does. Many records
    // can precede that line, so one search serves them all.
    let mut end = 0;
    while !window.view().is_empty() {
        let before = window.offset;
        let text = if end > before {
            Ok(&window.view()[..(end - before) as usize])
        } else {
            window.until(b"\n{")
        };
        let mut key = None;
        let mut length = None;
        let result = text.and_then(|text| {
            end = before + text.len() as u64;
            let mut input = Cursor(text);
            term::space(&mut input);
            if input.0.len() == text.len() {
                let record = term::record(&mut input)?;
                length = Some(text.len() - input.0.len());
                let result = dispatch(&record, &mut tables, &mut joins, out);
                return result.inspect_err(|_| key = address(record.at(1)).ok());
            }
            length = Some(text.len() - input.0.len());
            Ok(())
        });
        if let Err(reason) = result {
            let table = Cursor(&window.view()[1..])
                .take_while(|byte| byte.is_ascii_lowercase() || byte == b'_');
            let table = String::from_utf8_lossy(if window.view()[0] == b'{' {
                table
            } else {
                b"?"
            });
            let suffix = key
                .as_ref()
                .map(|it| format!(" for {it}"))
                .unwrap_or_default();
            let owner = key.map(|key| match &*table {
                // The key of a node has the service first, and then the name of the node.
                "pubsub_node" => key.name,
                _ => key.to_string(),
            });
            out.skip(
                super::table_damage(&table, owner.as_deref()),
                format_args!("record of table {table}{suffix}"),
                format_args!("{}:{}", path.display(), window.line),
                reason,
            );
        }
        match length {
            Some(length) => window.advance(length),
            None => window.advance(1).and_then(|()| window.seek(b"\n{")),
        }
        .map_err(unreadable)?;
        out.advance(window.offset - before)?;
    }
    joins
        .finish(&path.display().to_string(), out)
        .map_err(|error| Error::temporary(&out.directory, &error))
}

fn dispatch(
    record: &Term<'_>,
    tables: &mut HashMap<&str, Vec<String>>,
    joins: &mut Joins,
    out: &mut Collector<'_>,
) -> Parsed<()> {
    let table = record.at(0).text()?;
    if table == "tables" {
        for definition in record.at(1).items() {
            let names = definition.at(1).get("attributes").items();
            if let Some(known) = tables
                .get_mut(definition.at(0).text()?)
                .filter(|_| !names.is_empty())
            {
                *known = names
                    .iter()
                    .take(FIELDS_MAX)
                    .map(|name| name.text().unwrap_or_default().to_owned())
                    .collect();
            }
        }
    } else if let Some(names) = tables.get(table) {
        let fields = Fields { names, record };
        if table.starts_with("pubsub_") {
            return pubsub(table, &fields, joins, out);
        }
        return of_service(table, &fields, out).unwrap_or_else(|| of_user(table, &fields, out));
    } else if !TRANSIENT.contains(&table) {
        let host = record.at(1).at(1).text().unwrap_or_default();
        super::report_table(table, host, "Mnesia", 1, out);
    }
    Ok(())
}

/// Reads a record whose key begins with the address of an account.
fn of_user(table: &str, fields: &Fields<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    let key = fields.record.at(1);
    let owner = address(key)?;
    let part = match table {
        "passwd" => match fields.get("password").items() {
            // Before 20.12, the record `scram` had no field for the hash.
            [_, stored, server, salt, .., count] => Part::base64_keys(
                [stored.text()?, server.text()?, salt.text()?],
                count.integer()?,
            )?,
            _ => Part::password(fields.get("password").text()?),
        },
        "last_activity" => {
            let status = fields.get("status").filled().unwrap_or_default();
            return super::last_seen(&owner, fields.get("timestamp").integer()?, status, out);
        }
        "vcard" => Part::Vcard(fields.get("vcard").to_xml()?),
        "private_storage" => Part::private(key.at(2).text()?, fields.get("xml").to_xml()?),
        "archive_prefs" => super::preferences(
            fields.get("default").text()?,
            fields.get("always"),
            fields.get("never"),
        )?,
        "push_session" => {
            let options = match fields.get("xml") {
                none if none.is("undefined") => String::new(),
                form => form.to_xml()?,
            };
            let time = fields.get("timestamp").time().ok();
            let service = fields.get("service").jid()?;
            Part::push(&service, fields.get("node").text()?, time, &options)?
        }
        "privacy" => {
            for list in fields.get("lists").items() {
                let rules = list.at(1).items().iter().map(rule).collect::<Parsed<_>>()?;
                out.part(
                    &owner,
                    Part::PrivacyList(list.at(0).text()?.to_owned(), rules),
                );
            }
            let Some(default) = fields.get("default").filled() else {
                return Ok(());
            };
            Part::PrivacyDefault(default)
        }
        "roster" => {
            let [name, subscription, ask, message] =
                ["name", "subscription", "ask", "askmessage"].map(|it| fields.get(it).text());
            let jid = &fields.get("jid").jid()?;
            let message = message.unwrap_or_default();
            let groups = fields
                .get("groups")
                .items()
                .iter()
                .filter_map(Term::filled)
                .collect();
            return RosterRow {
                jid,
                name: name?,
                subscription: subscription?,
                ask: ask?,
                message,
            }
            .read(&owner, groups, out);
        }
        "offline_msg" => {
            let time = fields.get("timestamp").time()?;
            let message = Element::parse(&fields.get("packet").to_xml()?)?;
            out.record(stanzas::offline(owner, Some(time), message)?, time);
            return Ok(());
        }
        _ => {
            let time = fields.get("timestamp").time()?;
            let xml = fields.get("packet").to_xml()?;
            let id = fields.get("id").filled().ok_or("It has no id.")?;
            let peer = fields.get("peer").jid().ok();
            let message = Archived {
                owner,
                is_room: false,
                id,
                time,
                peer,
                xml,
                origin: None,
            };
            let is_room = fields.get("type").is("groupchat");
            let nick = fields.get("nick").text().unwrap_or_default();
            out.record(
                if is_room {
                    stanzas::in_room(message, Some(nick))?
                } else {
                    Record::Archived(message)
                },
                time,
            );
            return Ok(());
        }
    };
    out.part(&owner, part);
    Ok(())
}

/// `{listitem, Type, Value, Action, Order, MatchesAll, Iq, Message, PresenceIn, PresenceOut}`
fn rule(item: &Term<'_>) -> Parsed<Rule> {
    let kind = if item.at(1).is("none") {
        ""
    } else {
        item.at(1).text()?
    };
    let value = if kind == "jid" {
        item.at(2).jid()?
    } else {
        item.at(2).text()?.to_owned()
    };
    let denies = item.at(3).is("deny");
    let order = item.at(4).integer()?;
    let covers_all = item.at(5).is("true");
    Ok(Rule {
        kind: kind.to_owned(),
        value,
        denies,
        order,
        covers_all,
        covers_incoming: (6..9).any(|index| item.at(index).is("true")),
    })
}

/// Reads a record of a group or a room. Returns `None` for other tables.
fn of_service(table: &str, fields: &Fields<'_>, out: &mut Collector<'_>) -> Option<Parsed<()>> {
    let key = fields.record.at(1);
    let member = || Ok(Fact::Member(address(fields.get("group_host"))?, key.jid()?));
    let nickname = || {
        Ok(Fact::Nickname(
            Address::of(key.at(1).text()?),
            key.at(0).jid()?,
            fields.get("nick").text()?.into(),
        ))
    };
    let fact = match table {
        "muc_room" => {
            return Some(
                address(key).and_then(|room| super::room::read(room, fields.get("opts"), out)),
            );
        }
        "muc_registered" => nickname(),
        "sr_group" => address(key).map(|key| Fact::Record(super::group(key, fields.get("opts")))),
        "sr_user" => member(),
        _ => return None,
    };
    Some(fact.map(|fact| out.push(fact, 0)))
}

fn pubsub(
    table: &str,
    fields: &Fields<'_>,
    joins: &mut Joins,
    out: &mut Collector<'_>,
) -> Parsed<()> {
    let key = fields.record.at(1);
    let mut node = Box::<Node>::default();
    match table {
        "pubsub_node" => {
            // The host is a binary for a service, and an address for PEP.
            node.owner = Address::of(&key.at(0).filled().map_or_else(|| key.at(0).jid(), Ok)?);
            node.name = key.at(1).text()?.to_owned();
            for option in fields.get("options").items() {
                super::node_option(option.at(0).text()?, option.at(1), &mut node.config);
            }
            joins.push(fields.get("id").integer()?, &Joined::Node(node));
        }
        "pubsub_state" => {
            let jid = shortened(key.at(0).jid()?);
            let number = key.at(1).integer()?;
            node.affiliations.extend(super::node_affiliation(
                jid.clone(),
                fields.get("affiliation").text()?,
            ));
            for subscription in fields.get("subscriptions").items() {
                if subscription.at(0).is("subscribed") {
                    node.subscribers = vec![jid.clone()];
                } else {
                    out.skip(
                        Damage::None,
                        format_args!("subscription to node {number}"),
                        &jid,
                        "It is not active.",
                    );
                }
            }
            joins.push(number, &Joined::NodePart(node));
        }
        _ => {
            let id = key.at(0).text()?.to_owned();
            let change = fields.get("modification");
            let payload = fields
                .get("payload")
                .items()
                .iter()
                .find(|child| !child.at(0).is("xmlcdata"));
            let xml = payload.map(Term::to_xml).transpose()?.unwrap_or_default();
            let item = Item {
                id,
                publisher: change.at(1).jid().ok(),
                time: change.at(0).time().ok(),
                xml,
            };
            joins.push(key.at(1).integer()?, &Joined::Item(item));
        }
    }
    Ok(())
}
