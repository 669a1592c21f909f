//! Reads ejabberd's data. Mnesia and SQL have the same Erlang terms for the options of
//! rooms, nodes and groups.

mod compressed;
mod joins;
pub mod mnesia;
mod room;
pub mod sql;
mod term;

use crate::account::{self, Part, filled};
use crate::collector::Collector;
use crate::input::Parsed;
use crate::model::{
    Address, Affiliation, ArchivePreferences, Damage, Form, Group, Record, Request,
};
use term::Term;

/// Tables that hold only indexes, caches, or state of the running server.
pub const TRANSIENT: [&str; 16] = [
    "bosh",
    "caps_features",
    "local_config",
    "muc_online_room",
    "muc_online_users",
    "proxy65",
    "pubsub_index",
    "pubsub_last_item",
    "pubsub_orphan",
    "roster_version",
    "route",
    "schema",
    "schema_version",
    "session",
    "sm",
    "vcard_search",
];

/// Whether users miss a table that has no reader. They miss their channels.
pub fn is_missed(table: &str) -> bool {
    table.starts_with("mix_")
}

/// Reports rows of a table that has no reader. `host` is that of their owner, or empty.
pub fn report_table(table: &str, host: &str, place: &str, rows: u64, out: &mut Collector<'_>) {
    let what = format_args!("table {table}");
    // Muster has no service for MIX, so a channel counts for the domain above its service.
    let host = match table {
        "mix_channel" => host.split_once('.').map_or("", |(_, domain)| domain),
        _ => host,
    };
    if !is_missed(table) {
        out.unknown(what, place, rows);
    } else if host.is_empty() {
        out.unsupported(Damage::lost_at(host), what, place, rows);
    } else {
        out.unsupported(
            Damage::lost_at(host),
            what,
            format_args!("{host} in {place}"),
            rows,
        );
    }
}

/// Reads a row of `mod_last`. That module also writes one when an account is registered.
fn last_seen(owner: &Address, seconds: i64, status: String, out: &mut Collector<'_>) -> Parsed<()> {
    if status != "Registered but didn't login" {
        out.part(owner, Part::LastSeen(time([0, seconds, 0])?, status));
    }
    Ok(())
}

/// The damage of a bad record in a table. `owner` is the address or the name that the record shows.
pub fn table_damage(table: &str, owner: Option<&str>) -> Damage {
    match (table, owner) {
        ("archive" | "archive_msg", _) => Damage::archive(owner.unwrap_or_default()),
        // These records show a member or an option, but belong to a group or a node.
        ("sr_user" | "pubsub_node_option", Some(_)) => Damage::UnknownOwner,
        ("privacy", None) => Damage::UnknownOwner,
        (_, None) => Damage::Unknown,
        (_, Some(owner)) => Damage::of(owner),
    }
}

/// Erlang's megaseconds, seconds and microseconds as microseconds.
fn time(parts: [i64; 3]) -> Parsed<i64> {
    let sum = parts.into_iter().try_fold(0_i64, |sum, part| {
        sum.checked_mul(1_000_000)?.checked_add(part)
    });
    sum.filter(|time| *time >= 0).ok_or("It has no valid time.")
}

/// A row of a roster.
struct RosterRow<'a> {
    jid: &'a str,
    name: &'a str,
    subscription: &'a str,
    /// The direction of open requests: `none`, `in`, `out` or `both`.
    ask: &'a str,
    /// The text of a received request.
    message: &'a str,
}

impl RosterRow<'_> {
    fn read(&self, owner: &Address, groups: Vec<String>, out: &mut Collector<'_>) -> Parsed<()> {
        let mut contact = account::contact(self.jid, Some(self.name), self.subscription)?;
        (contact.ask, contact.groups) = (matches!(self.ask, "out" | "both" | "subscribe"), groups);
        if matches!(self.ask, "in" | "both") {
            let request = Request {
                from: self.jid.to_owned(),
                status: filled(Some(self.message)),
                nick: None,
            };
            out.part(owner, Part::Request(request));
        }
        // ejabberd keeps a request from a stranger as a row that the roster does not show.
        if !(self.subscription == "none"
            && self.ask == "in"
            && self.name.is_empty()
            && contact.groups.is_empty())
        {
            out.part(owner, Part::Contact(contact));
        }
        Ok(())
    }
}

fn preferences(default: &str, always: &Term<'_>, never: &Term<'_>) -> Parsed<Part> {
    let jids = |list: &Term<'_>| list.items().iter().map(Term::jid).collect::<Parsed<_>>();
    Ok(Part::Preferences(ArchivePreferences {
        default: filled(Some(default)),
        always: jids(always)?,
        never: jids(never)?,
    }))
}

/// A group of `mod_shared_roster`. The id is in the place of the user.
fn group(key: Address, options: &Term<'_>) -> Record {
    Record::Group(Group {
        domain: key.domain,
        id: key.name,
        name: options
            .get("label")
            .filled()
            .or(options.get("name").filled()),
        description: options.get("description").filled(),
        has_all_users: options.get("all_users").is("true")
            || options.get("online_users").is("true"),
        members: Vec::new(),
        displayed: options
            .get("displayed_groups")
            .items()
            .iter()
            .filter_map(Term::filled)
            .collect(),
    })
}

/// The values of a form field. Returns `None` for a term that a form cannot show.
fn values(term: &Term<'_>) -> Option<Vec<String>> {
    Some(match term {
        Term::Integer(number) => vec![number.to_string()],
        Term::List(terms) => terms
            .iter()
            .filter_map(|it| filled(it.text().ok()))
            .collect(),
        _ if term.is("true") || term.is("false") => vec![u8::from(term.is("true")).to_string()],
        _ if term.is("undefined") => return None,
        _ => vec![filled(term.text().ok())?],
    })
}

/// Sets an option of a node. Options have the names of XEP-0060, except for internal ones.
fn node_option(name: &str, value: &Term<'_>, form: &mut Form) {
    let values = if value.is("unlimited") {
        Some(vec!["max".to_owned()])
    } else {
        values(value)
    };
    if let Some(values) =
        values.filter(|values| !values.is_empty() && name != "sql" && name != "rsm")
    {
        form.insert(format!("pubsub#{name}"), values);
    }
}

/// An affiliation with a node, unless it is `none`.
fn node_affiliation(jid: String, word: &str) -> Option<Affiliation> {
    (word != "none").then(|| Affiliation {
        jid,
        affiliation: word.replace('_', "-"),
        reason: None,
    })
}
