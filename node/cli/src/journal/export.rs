//! `muster journal export`: the records that name a user, and the messages of rooms while the user
//! was an occupant or a member.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use muster_config::{addresses, dates};
use serde::Serialize;
use serde_json::{Value, json};

use super::texts::Text;
use super::{Input, Journal, page, records, require_intact, stamp, texts};
use crate::{Failure, output};

/// What an export cannot contain, although all its records are verified. Its reader may
/// not have the manual.
const OMISSIONS: [&str; 6] = [
    "Earlier messages that the user has read later: the history that a room sends on joining, and messages from archives. \
     The export can lack them, so it does not prove that the user has never seen a message.",
    "The time before the journal covered the user, and rooms whose membership is older or comes from a shared group.",
    "The text of encrypted messages.",
    "The content of files and calls. A message has only the link to a file.",
    "The status, profile and published items of other users whom the journal covers. The exports of these users have them.",
    "The records of other sites, unless the command was given them.",
];

#[derive(Args)]
pub(crate) struct Export {
    #[command(flatten)]
    input: Input,
    /// The address of the user
    #[arg(long, value_name = "JID")]
    user: String,
    /// The earliest time, such as 2026-01-31 or 2026-01-31T08:00Z
    #[arg(long, value_name = "TIME", value_parser = |text: &str| dates::parse(text).map(|it| *it.start()))]
    start: Option<u64>,
    /// The latest time. Default: now
    #[arg(long, value_name = "TIME", value_parser = |text: &str| dates::parse(text).map(|it| *it.end()))]
    end: Option<u64>,
    /// Print a page for a browser, in place of JSON
    #[arg(long)]
    html: bool,
}

/// The result of an export. The records stay JSON, because their hashes cover all their members.
#[derive(Serialize)]
pub(super) struct UserRecords<'a> {
    pub(super) journal: &'a str,
    pub(super) user: &'a str,
    pub(super) start: String,
    pub(super) end: String,
    pub(super) problems: &'a [String],
    pub(super) omissions: &'a [&'a str],
    pub(super) records: Vec<&'a Value>,
    /// The texts of each record, by its hash.
    texts: BTreeMap<&'a str, Vec<Text>>,
}

/// The members of a record that decide whether an export has it. A missing or malformed text is
/// empty, because only the verification may refuse a record.
struct Record<'a> {
    json: &'a Value,
    chain: Option<u64>,
    number: Option<u64>,
    hash: &'a str,
    at: Option<u64>,
    event: &'a str,
    address: &'a str,
    from: &'a str,
    to: &'a str,
    sender: &'a str,
    user: &'a str,
    client: &'a str,
    affiliation: &'a str,
}

impl<'a> Record<'a> {
    fn of(json: &'a Value) -> Self {
        let text = |name: &str| json[name].as_str().unwrap_or_default();
        Self {
            json,
            chain: json["chain"].as_u64(),
            number: json["number"].as_u64(),
            hash: text("hash"),
            at: json["at"].as_u64(),
            event: text("event"),
            address: text("address"),
            from: text("from"),
            to: text("to"),
            sender: text("sender"),
            user: text("user"),
            client: text("client"),
            affiliation: text("affiliation"),
        }
    }

    fn names(&self, user: &str) -> bool {
        [self.address, self.from, self.to, self.sender, self.user]
            .iter()
            .any(|it| it.split('/').next() == Some(user))
    }
}

impl Export {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let name = &self.input.name;
        let domains = self.input.file.load()?.options.domains.clone();
        let user = addresses::account(&self.user, None, &domains).map_err(crate::to_failure)?;
        let user = user.as_bare_str();
        let start = self.start.unwrap_or(0);
        let end = self.end.unwrap_or(muster_actors::now().0);
        let journal = Journal::open(name, &self.input.file, Some(user))?;
        let is_covered = journal.coverage.covers(user, &journal.config.options);
        let mut rooms = BTreeSet::new();
        records::read(&self.input, &journal.config, |json| {
            let record = Record::of(&json);
            rooms.extend((record.user == user).then(|| record.address.to_owned()));
        })?;
        let is_in_period =
            |record: &Record<'_>| record.at.is_some_and(|at| (start..=end).contains(&at));
        // The key removes duplicates, and sorts each chain.
        let mut found = BTreeMap::new();
        let collect = |json: &Value| {
            let record = Record::of(json);
            let is_in_room =
                matches!(record.event, "room_message" | "text") && rooms.contains(record.address);
            if record.user == user || is_in_period(&record) && (record.names(user) || is_in_room) {
                let key = (record.chain, record.number, json["hash"].to_string());
                found.insert(key, json.clone());
            }
        };
        let mut report = journal.verify(&self.input, collect)?;
        report
            .problems
            .extend((!is_covered).then(|| format!("{user}: the journal does not cover this user")));
        // For each room: the user's clients in it, and an empty name for a membership.
        let mut rooms = BTreeMap::<_, BTreeSet<_>>::new();
        let mut records = Vec::from_iter(found.values().map(Record::of));
        records.retain(|record| {
            let clients = rooms.entry(record.address).or_default();
            match (record.event, record.affiliation) {
                _ if record.user != user => {}
                ("left", _) | (_, "none" | "outcast") => _ = clients.remove(record.client),
                ("joined" | "affiliation", _) => _ = clients.insert(record.client),
                _ => {}
            }
            is_in_period(record) && (record.names(user) || !clients.is_empty())
        });
        records.sort_by_key(|record| record.at);
        let texts = BTreeMap::from_iter(
            records
                .iter()
                .map(|it| (it.hash, texts::of_record(it.json))),
        );
        let all = UserRecords {
            journal: name,
            user,
            start: stamp(start),
            end: stamp(end),
            problems: &report.problems,
            omissions: &OMISSIONS,
            records: records.iter().map(|record| record.json).collect(),
            texts,
        };
        output::print(&all, || {
            say!(
                "{}",
                if self.html {
                    page::render(&all).into_string()
                } else {
                    format!("{:#}", json!(all))
                }
            )
        });
        require_intact(name, &report)
    }
}
