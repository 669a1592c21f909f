//! Finds all versions of some messages of one chat in an account's archive, and deletes their
//! copies that wait for a client.

use data_encoding::HEXLOWER;
use jid::{BareJid, Jid};
use minidom::Element;
use muster_proto::accounts::references::is_local;
use muster_proto::archive::{ARCHIVE, attribute, conversation, next_id};
use muster_proto::hooks::{Cx, Event};
use muster_proto::machine::Timestamp;
use muster_proto::names::{self, Name};
use muster_proto::session::offline::OFFLINE;
use muster_proto::stanza::{Facts, Kind, MessageType, Stanza};
use muster_proto::store::{Page, StoreError};
use muster_proto::{codecs, datetime, ns};
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

use super::versions::{self, Collector, Links, Target, Version};
use super::{pending, retracted_id};

/// Messages that are read from the store at once.
pub(super) const PAGE_SIZE: usize = 250;
/// Begins the name that stands for an id in the archive. No sender can choose such a name.
const ENTRY_MARK: char = '#';

/// The bare addresses of the author and the receiver of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Parties([String; 2]);

impl Parties {
    pub fn of(message: &Stanza, account: &BareJid) -> Self {
        Self(addresses(message, account).map(str::to_owned))
    }

    fn have_entry(&self, xml: &[u8], account: &BareJid) -> bool {
        let is = |(name, user): (&str, &String)| {
            let address = attribute(xml, name);
            let address = address.as_deref().unwrap_or(account.as_str());
            address.split('/').next() == Some(user.as_str())
        };
        ["from", "to"].into_iter().zip(&self.0).all(is)
    }
}

fn addresses<'a>(message: &'a Stanza, account: &'a BareJid) -> [&'a str; 2] {
    [&message.from, &message.to].map(|it| it.as_ref().map_or(account.as_str(), Jid::as_bare_str))
}

/// Whether the message belongs to a chat of two users.
pub(super) fn is_direct(message: &Stanza) -> bool {
    matches!(
        message.kind,
        Kind::Message(MessageType::Normal | MessageType::Chat)
    )
}

/// The name of an id of this message's author. All occupants of a room share its bare address, so
/// the occupant id tells them apart, or else the nickname does (XEP-0424 §6).
pub(super) fn name(message: &Stanza, account: &BareJid, id: &str) -> String {
    let [from, to] = addresses(message, account);
    let is_private = message.facts.contains(Facts::MUC_USER) && from != account.as_str();
    let occupant_id = (from != account.as_str() && message.facts.contains(Facts::OCCUPANT))
        .then(|| message.child("occupant-id", ns::OCCUPANT_ID))
        .flatten();
    let occupant = match occupant_id.as_ref().and_then(|it| it.attr("id")) {
        // A nickname cannot contain this character.
        Some(id) => format!("\t{id}"),
        None => (message.from.as_ref().and_then(|it| it.resource()))
            .filter(|_| is_private)
            .map_or_else(String::new, |nick| nick.as_str().to_owned()),
    };
    HEXLOWER.encode(&Sha1::digest([from, &occupant, to, id].join("\n"))[..8])
}

/// Whether the name stands for an id in the archive.
pub(super) fn is_entry_name(name: &str) -> bool {
    name.starts_with(ENTRY_MARK)
}

/// The links of a message. `entry` is its id in the archive, or `None` for a waiting copy.
pub(super) fn links(message: &Stanza, account: &BareJid, entry: Option<u64>) -> Links {
    let element = message.to_element();
    let stanza_id = versions::stanza_id(&element, account.as_str())
        .map(str::to_owned)
        .or_else(|| entry.map(|id| id.to_string()));
    let arrival = || {
        let delays = element.children().filter(|it| it.is("delay", ns::DELAY));
        let date = datetime::parse(delays.last()?.attr("stamp")?)?;
        Some(date.0.saturating_mul(1_000))
    };
    let position = entry
        .or_else(|| stanza_id.as_ref()?.parse().ok())
        .or_else(arrival);

    // A retraction stays, unless an administrator removes it (XEP-0424 §6).
    let is_retraction = retracted_id(message).is_some();
    let named = |id: &str| name(message, account, id);
    let own = versions::own_ids(&element).filter(|_| !is_retraction);
    Links {
        position: position.unwrap_or_default(),
        names: own
            .map(named)
            .chain(stanza_id.map(|id| format!("{ENTRY_MARK}{id}")))
            .collect(),
        corrects: versions::corrected(&element)
            .filter(|_| !is_retraction)
            .map(named),
    }
}

/// A message in the archive or in the offline store.
pub(super) struct Entry {
    pub id: u64,
    /// The parts that its tombstone keeps: its attributes, and the ids that servers gave it.
    pub head: Stanza,
    pub is_tombstone: bool,
}

impl Entry {
    fn new(id: u64, message: &Stanza, account: &BareJid) -> Self {
        let children = message.children();
        let is_id = |child: &&Element| {
            child.is("stanza-id", ns::SID) && child.attr("by") == Some(account.as_str())
                || child.is("occupant-id", ns::OCCUPANT_ID)
        };
        let mut head = message.clone();
        head.set_children(children.iter().filter(is_id));
        let is_mark = |child: &Element| child.is("retracted", ns::RETRACT);
        Self {
            id,
            head,
            is_tombstone: children.iter().any(is_mark)
                && children.iter().all(|it| is_mark(it) || is_id(&it)),
        }
    }
}

type Continuation =
    Box<dyn FnOnce(&mut Cx<'_, '_>, Result<Vec<Version<Entry>>, StoreError>) + Send>;

/// Deletes the waiting copies of the targets, and continues with their versions in the archive.
/// `budget` pays for the reads of an author. An administrator has none.
pub(super) fn start(
    cx: &mut Cx<'_, '_>,
    parties: Parties,
    targets: Vec<Target>,
    budget: Option<pending::Budget>,
    then: impl FnOnce(&mut Cx<'_, '_>, Result<Vec<Version<Entry>>, StoreError>) + Send + 'static,
) {
    let search = Search {
        parties,
        collector: Collector::new(targets.clone()),
        targets,
        archived: None,
        since: 0,
        budget,
        then: Box::new(then),
    };
    // The messages themselves may still wait for the store.
    cx.step.persist_then(vec![], move |session, step| {
        search.begin(&mut Cx::of_account(session, step));
    });
}

/// A search reads the archive and then the offline store, each from its newest message backwards.
struct Search {
    parties: Parties,
    targets: Vec<Target>,
    collector: Collector<Entry>,
    /// The versions in the archive. `None`: the search still reads there.
    archived: Option<Vec<Version<Entry>>>,
    /// Messages before this position are those of an earlier holder of the author's name.
    since: u64,
    budget: Option<pending::Budget>,
    then: Continuation,
}

impl Search {
    /// If the author is another user of this server, this first reads when that user got the name.
    fn begin(mut self, cx: &mut Cx<'_, '_>) {
        let author = BareJid::new(&self.parties.0[0]).ok().filter(|author| {
            self.budget.is_some()
                && *author != cx.session.address
                && is_local(author, cx.step.options)
        });
        let Some(author) = author else {
            return self.read(None, cx);
        };

        let query = names::reuse_time(&Name::Address(author));
        cx.step.query(query, move |session, reply, step| {
            let cx = &mut Cx::of_account(session, step);
            let time = match reply {
                Ok(time) => time.map(Timestamp),
                Err(error) => return (self.then)(cx, Err(error)),
            };

            // A time in the future comes from a wrong clock, and must not stop retractions.
            let time = time.filter(|time| *time <= cx.step.date);
            self.since = time.map_or(0, |time| next_id(0, time));
            self.read(None, cx);
        });
    }

    fn read(mut self, before: Option<u64>, cx: &mut Cx<'_, '_>) {
        if let Some(budget) = self.budget {
            pending::charge_read(cx, budget);
        }

        let page = Page {
            before,
            limit: PAGE_SIZE,
            newest: true,
            ..Page::default()
        };
        let account = &cx.session.address;
        let query = if self.archived.is_none() {
            let [from, to] = &self.parties.0;
            let tag = conversation::between(account.as_str(), from, to);
            ARCHIVE.raw().tagged(account, page, tag)
        } else {
            OFFLINE.raw().page(account, page)
        };

        cx.step.query(query, move |session, reply, step| {
            let cx = &mut Cx::of_account(session, step);
            let entries = match reply {
                Ok(entries) => entries,
                Err(error) => return (self.then)(cx, Err(error)),
            };

            self.examine(&entries, &cx.session.address);
            if entries.len() == PAGE_SIZE && !self.collector.is_complete() {
                self.read(Some(entries[0].0), cx);
            } else {
                self.end_table(cx);
            }
        });
    }

    fn examine(&mut self, entries: &[(u64, Vec<u8>)], account: &BareJid) {
        let is_archive = self.archived.is_none();
        let table = if is_archive { ARCHIVE } else { OFFLINE };
        for (id, xml) in entries.iter().rev() {
            if self.collector.is_complete() {
                return;
            }
            if self.parties.have_entry(xml, account)
                && let Some(message) = codecs::examined(&table, account, *id, xml)
            {
                let links = links(&message, account, is_archive.then_some(*id));
                if links.position >= self.since {
                    self.collector
                        .add_older(links, || Entry::new(*id, &message, account));
                }
            }
        }
    }

    fn end_table(mut self, cx: &mut Cx<'_, '_>) {
        let found = std::mem::replace(&mut self.collector, Collector::new([])).finish();
        // A waiting push notification or answer of the archive can have the text.
        if found.iter().any(|it| !it.data.is_tombstone) {
            cx.step.features.run_hooks(cx, &Event::Erased);
            let account = cx.session.address.clone();
            cx.session.withdraw_answers(&account, cx.step);
        }

        if let Some(archived) = self.archived.take() {
            // The account may have sent a stored message to a client during the search.
            self.remove_queued(cx);
            let ids = found.iter().map(|it| it.data.id);
            cx.session.remove_offline(ids, cx.step);
            return (self.then)(cx, Ok(archived));
        }

        // A waiting copy has the id of its entry, also if the versions that link it are delivered.
        let names = found.iter().flat_map(|it| &it.links.names);
        let entry_names = names.filter(|name| is_entry_name(name));
        self.targets
            .extend(entry_names.map(|name| (name.clone(), u64::MAX)));
        // The queues come first, because the end of a session moves its queue to the offline store.
        self.remove_queued(cx);
        if cx.session.offline.is_empty() {
            return (self.then)(cx, Ok(found));
        }

        self.collector = Collector::new(self.targets.clone());
        self.archived = Some(found);
        self.read(None, cx);
    }

    fn remove_queued(&self, cx: &mut Cx<'_, '_>) {
        let account = cx.session.address.clone();
        cx.session.remove_queued(cx.step, |queue| {
            let mut collector = Collector::new(self.targets.clone());
            for (index, message) in queue.iter().rev() {
                if !collector.is_complete() && self.parties.0 == addresses(message, &account) {
                    collector.add_older(links(message, &account, None), || *index);
                }
            }
            collector.finish().into_iter().map(|it| it.data).collect()
        });
    }
}
