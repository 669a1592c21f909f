//! Turns sorted facts into records.

use std::collections::{HashMap, VecDeque};
use std::path::PathBuf;
use std::{fmt, io};

use crate::account::Builder;
use crate::collector::{Fact, skipped};
use crate::model::{Address, Archived, Damage, Group, Node, Record, Room};
use crate::sorter::{self, Sorted};
use crate::{Coverage, Error, Progress, subscribers};

/// The size of all parts of one account, group, room or node, in bytes. Messages and
/// items do not count.
const PARTS_BYTES_MAX: usize = 32 << 20;

/// The records of a source. An error means that a temporary file failed, and it ends the sequence.
pub struct Records {
    sorted: Sorted,
    ready: VecDeque<Record>,
    progress: Progress,
    has_failed: bool,
    /// The last archived message, without its origin.
    previous: Option<Archived>,
    /// The owner and the name of the last node.
    node: Option<(Address, String)>,
    /// A room service, and the nicknames that users have reserved in all its rooms.
    nicknames: (String, HashMap<String, String>),
    uploaders: HashMap<String, Option<Address>>,
    directory: PathBuf,
    coverage: Coverage,
}

impl Records {
    pub(crate) fn new(
        sorted: Sorted,
        total: u64,
        uploaders: HashMap<String, Option<Address>>,
        directory: PathBuf,
        coverage: Coverage,
    ) -> Self {
        let (ready, has_failed, previous, node, nicknames) = Default::default();
        let progress = Progress { done: 0, total };
        Self {
            sorted,
            ready,
            progress,
            has_failed,
            previous,
            node,
            nicknames,
            uploaders,
            directory,
            coverage,
        }
    }

    /// The rows of the source's databases that the read has covered.
    pub fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// How far the iteration has come. The unit is close to one record, and the total is exact.
    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// Processes the next fact and those that belong to it. Returns `false` at the end.
    fn step(&mut self) -> io::Result<bool> {
        let Some((key, value)) = self.sorted.pop()? else {
            return Ok(false);
        };
        self.progress.done += 1;
        let prefix = sorter::prefix(&key);
        match serde_json::from_slice(&value)? {
            Fact::Account(address, part) => {
                let mut builder = Builder::default();
                builder.add(part);
                for fact in self.parts(prefix, &address)? {
                    let Fact::Account(_, part) = fact else {
                        continue;
                    };
                    builder.add(part);
                }
                self.note_uploader(&address);
                self.ready.extend(builder.finish(address));
            }
            Fact::Record(Record::Group(group)) => self.group(prefix, group)?,
            Fact::Record(Record::Room(room)) => self.room(prefix, room)?,
            Fact::Record(Record::Node(node)) => self.node(&[prefix, &[0]].concat(), node)?,
            Fact::Item(owner, name, item) => {
                if !self
                    .node
                    .as_ref()
                    .is_some_and(|node| node.0 == owner && node.1 == name)
                {
                    self.node(
                        &[prefix, &[0]].concat(),
                        Box::new(Node {
                            owner,
                            name,
                            ..Node::default()
                        }),
                    )?;
                }
                self.ready.push_back(Record::Item(item));
            }
            Fact::Nickname(service, jid, nick) if service.name.is_empty() => {
                let others =
                    self.parts(prefix, &service)?
                        .into_iter()
                        .filter_map(|fact| match fact {
                            Fact::Nickname(_, jid, nick) => Some((jid, nick)),
                            _ => None,
                        });
                let reason = "Each nickname stays reserved only in the rooms where its user has an affiliation.";
                self.ready.push_back(skipped(
                    Damage::None,
                    "nicknames for a whole service",
                    &service,
                    reason,
                ));
                self.nicknames = (service.domain, others.chain([(jid, nick)]).collect());
            }
            Fact::Member(group, jid) => {
                self.ready.push_back(skipped(
                    Damage::None,
                    format_args!("member {jid}"),
                    group,
                    "The group does not exist.",
                ));
            }
            Fact::Subscriber(room, subscriber) => {
                self.ready.push_back(skipped(
                    Damage::None,
                    format_args!("subscription of {}", subscriber.jid),
                    room,
                    "The room does not exist.",
                ));
            }
            Fact::RoomVcard(room, _) | Fact::Nickname(room, ..) => {
                self.ready.push_back(skipped(
                    Damage::None,
                    "avatar or nickname of a room",
                    room,
                    "The room does not exist.",
                ));
            }
            Fact::Record(Record::Upload(mut upload)) => {
                let directory = upload.url_path.split('/').nth(2);
                upload.uploader = upload
                    .uploader
                    .or_else(|| self.uploaders.get(directory?)?.clone());
                self.ready.push_back(Record::Upload(upload));
            }
            // ejabberd's `export2sql` repeats the archive of each room for each domain.
            Fact::Record(Record::Archived(message)) => {
                let content = Some(Archived {
                    origin: None,
                    ..message.clone()
                });
                if content != self.previous {
                    self.previous = content;
                    self.ready.push_back(Record::Archived(message));
                }
            }
            Fact::Record(record) => self.ready.push_back(record),
        }
        Ok(true)
    }

    /// The further facts whose keys have this prefix.
    fn parts(&mut self, prefix: &[u8], owner: &Address) -> io::Result<Vec<Fact>> {
        let mut facts = Vec::new();
        let mut bytes = 0;
        while let Some((_, value)) = self.sorted.pop_within(prefix)? {
            self.progress.done += 1;
            bytes += value.len();
            if bytes <= PARTS_BYTES_MAX {
                facts.push(serde_json::from_slice(&value)?);
            }
        }
        if bytes > PARTS_BYTES_MAX {
            self.ready.push_back(skipped(
                Damage::of(owner),
                "further lists and settings",
                owner,
                "They exceed 32 MiB together.",
            ));
        }
        Ok(facts)
    }

    /// ejabberd names the directory of a user's uploads by the SHA-1 of the address, or
    /// by the local part.
    fn note_uploader(&mut self, address: &Address) {
        if self.uploaders.is_empty() {
            return;
        }
        let hash =
            data_encoding::HEXLOWER.encode(&openssl::sha::sha1(address.to_string().as_bytes()));
        for directory in [&hash, &address.name] {
            if let Some(uploader) = self.uploaders.get_mut(directory) {
                uploader.get_or_insert_with(|| address.clone());
            }
        }
    }

    fn group(&mut self, prefix: &[u8], mut group: Group) -> io::Result<()> {
        for fact in self.parts(prefix, &Address::new(&group.id, &group.domain))? {
            let Fact::Member(_, jid) = fact else { continue };
            group.members.push(jid);
        }
        group.members.sort();
        group.members.dedup();
        self.ready.push_back(Record::Group(group));
        Ok(())
    }

    fn room(&mut self, prefix: &[u8], mut room: Box<Room>) -> io::Result<()> {
        let mut subscriber_rows = Vec::new();
        for fact in self.parts(prefix, &room.address)? {
            match fact {
                Fact::Subscriber(_, subscriber) => subscriber_rows.push(subscriber),
                Fact::RoomVcard(_, xml) => room.vcard = Some(xml),
                Fact::Nickname(_, jid, nick) => room.nicknames.push((jid, nick)),
                _ => self.ready.push_back(skipped(
                    Damage::of(&room.address),
                    "room",
                    &room.address,
                    "The source has it twice.",
                )),
            }
        }
        self.ready
            .extend(subscribers::complete(&mut room, subscriber_rows));
        if self.nicknames.0 == room.address.domain {
            let users = room
                .affiliations
                .iter()
                .filter(|it| it.affiliation != "outcast");
            let reserved = users.filter_map(|user| self.nicknames.1.get_key_value(&user.jid));
            room.nicknames
                .extend(reserved.map(|(jid, nick)| (jid.clone(), nick.clone())));
        }
        room.nicknames.sort_by(|a, b| a.0.cmp(&b.0));
        room.nicknames.dedup_by(|a, b| a.0 == b.0);
        room.affiliations.sort_by(|a, b| a.jid.cmp(&b.jid));
        self.ready.push_back(Record::Room(room));
        Ok(())
    }

    fn node(&mut self, prefix: &[u8], mut node: Box<Node>) -> io::Result<()> {
        for fact in self.parts(prefix, &node.owner)? {
            let Fact::Record(Record::Node(more)) = fact else {
                continue;
            };
            node.config.extend(more.config);
            node.affiliations.extend(more.affiliations);
            node.subscribers.extend(more.subscribers);
        }
        if !node.config.contains_key("pubsub#access_model") {
            let model = access_without_configuration(&node.name);
            node.config
                .insert("pubsub#access_model".to_owned(), vec![model.to_owned()]);
            let reason =
                format_args!("The source has none. The node gets the access model {model}.");
            self.ready.push_back(skipped(
                Damage::None,
                format_args!("configuration of node {}", node.name),
                &node.owner,
                reason,
            ));
        }
        node.affiliations.sort_by(|a, b| a.jid.cmp(&b.jid));
        node.affiliations.dedup_by(|a, b| a.jid == b.jid);
        node.subscribers.sort();
        node.subscribers.dedup();
        self.node = Some((node.owner.clone(), node.name.clone()));
        self.ready.push_back(Record::Node(node));
        Ok(())
    }
}

/// A node may be private, unless its specification makes it public (XEP-0384 §5.3,
/// XEP-0084, XEP-0172).
fn access_without_configuration(node: &str) -> &'static str {
    let begins = |prefixes: [&str; 2]| prefixes.iter().any(|prefix| node.starts_with(prefix));
    if begins(["eu.siacs.conversations.axolotl.", "urn:xmpp:omemo:"]) {
        "open"
    } else if begins(["urn:xmpp:avatar:", "http://jabber.org/protocol/nick"]) {
        "presence"
    } else {
        "whitelist"
    }
}

impl Iterator for Records {
    type Item = Result<Record, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.ready.is_empty() && !self.has_failed {
            match self.step() {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    self.has_failed = true;
                    self.ready.clear();
                    return Some(Err(Error::temporary(&self.directory, &error)));
                }
            }
        }
        self.ready.pop_front().map(Ok)
    }
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Records").field(&self.progress).finish()
    }
}
