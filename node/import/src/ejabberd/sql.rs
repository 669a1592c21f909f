//! Reads ejabberd's tables, in the schema for one domain and in the schema with the
//! column `server_host`.

use std::io;
use std::path::Path;

use super::joins::{Joined, Joins};
use super::term::{self, Term};
use super::{RosterRow, compressed, node_affiliation};
use crate::account::{Part, Rule, filled};
use crate::collector::{Collector, Fact};
use crate::input::Parsed;
use crate::model::{Address, Archived, Damage, Item, Node, Record, shortened};
use crate::sql::{Row, Schema};
use crate::stanzas;
use crate::xml::Element;

/// The tables that are read.
pub const TABLES: [&str; 23] = [
    "archive",
    "archive_prefs",
    "last",
    "muc_registered",
    "muc_room",
    "muc_room_subscribers",
    "privacy_default_list",
    "privacy_list",
    "privacy_list_data",
    "private_storage",
    "pubsub_item",
    "pubsub_node",
    "pubsub_node_option",
    "pubsub_node_owner",
    "pubsub_state",
    "push_session",
    "rostergroups",
    "rosterusers",
    "spool",
    "sr_group",
    "sr_user",
    "users",
    "vcard",
];

/// The columns of the table `users`, in any version of ejabberd.
const USER_COLUMNS: [&str; 8] = [
    "created_at",
    "iterationcount",
    "password",
    "salt",
    "server_host",
    "serverkey",
    "type",
    "username",
];

/// The column which shows that a row of one of the [`TABLES`] is not ejabberd's.
///
/// MongooseIM has tables with the same names, and keeps the domain in `server`. In ejabberd, only
/// rosters have that column, for one letter. Any further column of a user could hold a domain, a
/// ban or the real password.
pub fn foreign_column<'a>(row: &Row<'a>) -> Option<&'a str> {
    let is_foreign = |column: &&str| match row.table {
        "users" => !USER_COLUMNS.contains(column),
        "rosterusers" => *column == "server" && row.lossy(column).trim().len() > 1,
        table => *column == "server" && TABLES.contains(&table),
    };
    row.columns().find(is_foreign)
}

/// Reads the schema and the domain from a row. Returns `None` for a row of another application.
pub fn schema(row: &Row<'_>) -> Option<Schema> {
    let has = |column| row.bytes(column).is_some();
    if !TABLES.contains(&row.table) || row.table == "users" && !(has("username") && has("password"))
    {
        return None;
    } else if has("server_host") {
        return Some(Schema::EjabberdWithHosts);
    }
    let owner = || match row.table {
        "pubsub_node" => {
            Some(Address::of(row.text("host").ok()?)).filter(|host| !host.name.is_empty())
        }
        "archive" | "spool" => {
            let message = Element::parse(row.text("xml").ok()?).ok()?;
            let [to, from] = ["to", "from"].map(|name| message.attribute(name).map(Address::of));
            let is_owner = |it: &Address| {
                it.name == row.lossy("username") && it.to_string() != row.lossy("bare_peer")
            };
            to.filter(is_owner)
                .or(from.filter(|from| row.table == "archive" && is_owner(from)))
        }
        _ => None,
    };
    Some(Schema::Ejabberd(owner().map(|owner| owner.domain)))
}

/// The host of the user, the room or the channel that owns a row of a table without a reader.
/// `domain` is that of rows without `server_host`.
pub fn owner_host<'a>(row: &'a Row<'_>, domain: &'a str) -> &'a str {
    let (column, default) = match row.table {
        "mix_channel" => ("service", ""),
        "mix_participant" | "mix_subscription" => ("domain", ""),
        _ => ("server_host", domain),
    };
    row.text(column)
        .ok()
        .filter(|host| !host.is_empty())
        .unwrap_or(default)
}

/// Reads the rows of one database.
pub struct Reader<'a> {
    /// The domain of rows without `server_host`.
    domain: &'a str,
    joins: Joins,
}

impl<'a> Reader<'a> {
    /// `directory` is for temporary files.
    pub fn new(domain: &'a str, directory: &Path) -> Self {
        Self {
            domain,
            joins: Joins::new(directory),
        }
    }

    /// Reads a row of one of the [`TABLES`].
    pub fn row(&mut self, row: &Row<'_>, out: &mut Collector<'_>) {
        let domain = row
            .text("server_host")
            .ok()
            .filter(|host| !host.is_empty())
            .unwrap_or(self.domain);
        let result = match row.bytes("username") {
            Some(_) => row
                .text("username")
                .and_then(|name| self.of_user(row, Address::new(name, domain), out)),
            None => self.of_service(row, domain, out),
        };
        if let Err(reason) = result {
            let owner = ["username", "name", "room"]
                .into_iter()
                .map(|column| row.lossy(column))
                .find(|it| !it.is_empty());
            let damage = super::table_damage(row.table, owner.as_deref());
            let owner = owner.map(|name| format!(" for {name}")).unwrap_or_default();
            out.skip(
                damage,
                format_args!("row of table {}{owner}", row.table),
                row,
                reason,
            );
        }
    }

    /// Reads the rows that had to wait for others.
    ///
    /// # Errors
    /// A temporary file cannot be written or read.
    pub fn finish(self, place: &str, out: &mut Collector<'_>) -> io::Result<()> {
        self.joins.finish(place, out)
    }

    fn of_user(&mut self, row: &Row<'_>, owner: Address, out: &mut Collector<'_>) -> Parsed<()> {
        if owner.domain.is_empty() {
            return Err("It names no domain.");
        }
        let owned = |column| row.text(column).map(str::to_owned);
        let created =
            || stanzas::timestamp(&format!("{}Z", row.lossy("created_at").replace(' ', "T")));
        let part = match row.table {
            "users" => {
                if let Some(time) = created() {
                    out.part(&owner, Part::Created(time));
                }
                credentials(row)?
            }
            "last" => {
                let status = owned("state").unwrap_or_default();
                return super::last_seen(&owner, row.integer("seconds")?, status, out);
            }
            "rostergroups" => Part::ContactGroup(owned("jid")?, owned("grp")?),
            "vcard" => Part::Vcard(owned("vcard")?),
            "private_storage" => Part::private(row.text("namespace")?, owned("data")?),
            "privacy_default_list" => Part::PrivacyDefault(owned("name")?),
            "push_session" => {
                let options = match row.text("xml").unwrap_or_default() {
                    "" => String::new(),
                    xml => Element::parse(xml)?.to_xml(),
                };
                let time = row.integer("timestamp").ok();
                Part::push(row.text("service")?, row.text("node")?, time, &options)?
            }
            "archive_prefs" => super::preferences(
                row.text("def")?,
                &term(row, "always")?,
                &term(row, "never")?,
            )?,
            "rosterusers" => {
                let subscription = word(row, "subscription", "N none T to F from B both")
                    .ok_or("The subscription state is unknown.")?;
                let ask = word(row, "ask", "I in O out B both S subscribe").unwrap_or("none");
                let jid = row.text("jid")?;
                let name = row.text("nick")?;
                let message = row.text("askmessage")?;
                return RosterRow {
                    jid,
                    name,
                    subscription,
                    ask,
                    message,
                }
                .read(&owner, Vec::new(), out);
            }
            "privacy_list" => {
                self.joins
                    .push(row.integer("id")?, &Joined::List(owner, owned("name")?));
                return Ok(());
            }
            "spool" => {
                let mut record = stanzas::offline(owner, None, Element::parse(row.text("xml")?)?)?;
                if let Record::Offline(message) = &mut record {
                    message.time = message.time.or_else(created);
                }
                out.record(record, row.integer("seq").unwrap_or_default());
                return Ok(());
            }
            "archive" => return archived(row, owner, out),
            _ => return Err("The table has unknown columns."),
        };
        out.part(&owner, part);
        Ok(())
    }

    fn of_service(&mut self, row: &Row<'_>, domain: &str, out: &mut Collector<'_>) -> Parsed<()> {
        let owned = |column| row.text(column).map(str::to_owned);
        match row.table {
            "muc_room" => super::room::read(
                Address::new(row.text("name")?, row.text("host")?),
                &term(row, "opts")?,
                out,
            )?,
            "muc_room_subscribers" => {
                let room = Address::new(row.text("room")?, row.text("host")?);
                let nodes = term(row, "nodes")?;
                let subscriber =
                    super::room::subscriber(row.text("jid")?, row.text("nick")?, &nodes)?;
                out.push(Fact::Subscriber(room, subscriber), 0);
            }
            "muc_registered" => out.push(
                Fact::Nickname(
                    Address::of(row.text("host")?),
                    owned("jid")?,
                    owned("nick")?,
                ),
                0,
            ),
            "sr_group" => out.record(
                super::group(Address::new(row.text("name")?, domain), &term(row, "opts")?),
                0,
            ),
            "sr_user" => out.push(
                Fact::Member(Address::new(row.text("grp")?, domain), owned("jid")?),
                0,
            ),
            "privacy_list_data" => {
                let is_set =
                    |column: &str| matches!(&*row.lossy(column), "1" | "t" | "true" | "TRUE");
                let rule = Rule {
                    kind: word(row, "t", "j jid g group s subscription")
                        .unwrap_or_default()
                        .to_owned(),
                    value: owned("value")?,
                    denies: row.text("action")? == "d",
                    order: row.integer("ord")?,
                    covers_all: is_set("match_all"),
                    covers_incoming: ["match_iq", "match_message", "match_presence_in"]
                        .into_iter()
                        .any(is_set),
                };
                self.joins.push(row.integer("id")?, &Joined::Rule(rule));
            }
            _ => self.joins.push(row.integer("nodeid")?, &pubsub(row, out)?),
        }
        Ok(())
    }
}

fn term<'a>(row: &'a Row<'_>, column: &str) -> Parsed<Term<'a>> {
    term::column(row.bytes(column).unwrap_or_default())
}

/// The word for the letter in a column. `words` has each letter followed by its word.
fn word(row: &Row<'_>, column: &str, words: &'static str) -> Option<&'static str> {
    let letter = row.text(column).ok()?;
    words.split(' ').skip_while(|it| *it != letter).nth(1)
}

/// With a salt, the column `password` has the stored key. Since 25.03, a user can have a
/// row for each hash.
fn credentials(row: &Row<'_>) -> Parsed<Part> {
    let password = row.text("password")?;
    let salt = row.text("salt").unwrap_or_default();
    if salt.is_empty() && row.lossy("serverkey").is_empty() {
        return Ok(Part::password(password));
    }
    let stored = password
        .split_once(':')
        .map_or(password, |(_hash, key)| key);
    Part::base64_keys(
        [stored, row.text("serverkey")?, salt],
        row.integer("iterationcount")?,
    )
}

/// The account or the room for the user of a row of `archive`, and whether it is a room.
pub fn archive_owner(user: Address) -> (Address, bool) {
    // A room has its whole address in the column `username`.
    if user.name.contains('@') {
        (Address::of(&user.name), true)
    } else {
        (user, false)
    }
}

fn archived(row: &Row<'_>, owner: Address, out: &mut Collector<'_>) -> Parsed<()> {
    let (owner, is_room) = archive_owner(owner);

    let xml = match row.bytes("xml") {
        Some(bytes @ [compressed::MARK, ..]) => {
            compressed::decode(bytes, &owner.to_string(), row.text("peer")?)?
        }
        _ => row.text("xml")?.to_owned(),
    };
    let time = row.integer("timestamp")?;
    let peer = filled(Some(row.text("peer")?));
    let message = Archived {
        owner,
        is_room: false,
        id: time.to_string(),
        time,
        peer,
        xml,
        origin: None,
    };

    let record = if is_room {
        stanzas::in_room(message, row.text("nick").ok())?
    } else {
        Record::Archived(message)
    };
    out.record(record, time);
    Ok(())
}

fn pubsub(row: &Row<'_>, out: &mut Collector<'_>) -> Parsed<Joined> {
    let mut node = Box::<Node>::default();
    match row.table {
        "pubsub_node" => {
            (node.owner, node.name) =
                (Address::of(row.text("host")?), row.text("node")?.to_owned());
            return Ok(Joined::Node(node));
        }
        "pubsub_item" => {
            let mut parts = row
                .text("modification")?
                .split(':')
                .map(|part| part.parse().ok());
            let mut time = || super::time([parts.next()??, parts.next()??, parts.next()??]).ok();
            let id = row.text("itemid")?.to_owned();
            let publisher = filled(Some(row.text("publisher")?));
            return Ok(Joined::Item(Item {
                id,
                publisher,
                time: time(),
                xml: row.text("payload")?.trim().to_owned(),
            }));
        }
        "pubsub_node_option" => {
            super::node_option(row.text("name")?, &term(row, "val")?, &mut node.config)
        }
        "pubsub_node_owner" => node
            .affiliations
            .extend(node_affiliation(row.text("owner")?.to_owned(), "owner")),
        "pubsub_state" => {
            let jid = row.text("jid")?;
            let affiliation = word(
                row,
                "affiliation",
                "o owner p publisher u publish-only m member c outcast",
            );
            node.affiliations.extend(node_affiliation(
                jid.to_owned(),
                affiliation.unwrap_or("none"),
            ));
            let jid = shortened(jid.to_owned());
            for subscription in row
                .text("subscriptions")?
                .split(',')
                .filter(|it| !it.is_empty())
            {
                if subscription.starts_with("s:") {
                    node.subscribers = vec![jid.clone()];
                } else {
                    out.skip(
                        Damage::None,
                        format_args!("subscription of {jid}"),
                        row,
                        "It is not active.",
                    );
                }
            }
        }
        _ => return Err("The table has unknown columns."),
    }
    Ok(Joined::NodePart(node))
}
