//! Groups the records of a source into chunks of limited size. This runs on the thread
//! that reads the source.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::mem::discriminant;

use muster_import::{
    Account, Archived, Coverage, Group, Item, Node, Offline, Progress, Record, Records, Room,
    Skipped, Tombstone, Upload,
};
use muster_proto::pubsub::ITEMS_MAX;
use tokio::sync::mpsc::Sender;

use super::Result;

/// The weight at which a chunk is full. A record weighs its bytes and a fixed amount.
const CHUNK_WEIGHT_MAX: usize = 2 << 20;
/// The fixed weight of a message, of a record that needs several queries, and of an open file.
const MESSAGE_WEIGHT: usize = 512;
const OWNER_WEIGHT: usize = 8 << 10;
const FILE_WEIGHT: usize = 64 << 10;
/// The weight of the nodes, or of the offline messages, of one owner.
const PART_WEIGHT_MAX: usize = 48 << 20;

/// A node with its items, oldest first.
pub(crate) type FullNode = (Box<Node>, VecDeque<Item>);

/// Records that are imported together.
pub(crate) enum Part {
    Account(Box<Account>),
    Group(Group),
    Room(Box<Room>),
    /// All nodes of an account, or one node of a service.
    Nodes(Vec<FullNode>),
    /// Consecutive messages of one archive.
    Archive(Vec<Archived>),
    /// All offline messages of an account.
    Offline(Vec<Offline>),
    /// An uploaded file. The reading thread opens it, because only that thread keeps
    /// the rights of root.
    Upload(Upload, io::Result<File>),
    Tombstone(Tombstone),
}

/// Parts of one kind, each for another owner.
#[derive(Default)]
pub(crate) struct Chunk {
    pub(crate) skipped: Vec<Skipped>,
    pub(crate) parts: Vec<Part>,
    /// The progress after this chunk.
    pub(crate) position: Progress,
    /// Only the last chunk of a read has this.
    pub(crate) coverage: Option<Coverage>,
    weight: usize,
    /// The weight of the last part.
    part_weight: usize,
}

/// Sends all records, until the receiver has gone.
pub(crate) fn send_all(mut records: Records, chunks: &Sender<Result<Chunk>>) {
    let mut chunk = Chunk::default();
    while let Some(record) = records.next() {
        let full = match record {
            Ok(record) => chunk.add(record).map(|full| {
                Ok(Chunk {
                    position: records.progress(),
                    ..full
                })
            }),
            Err(error) => return drop(chunks.blocking_send(Err(error.into()))),
        };
        if full.is_some_and(|full| chunks.blocking_send(full).is_err()) {
            return;
        }
    }
    drop(chunks.blocking_send(Ok(Chunk {
        position: records.progress(),
        coverage: Some(records.coverage().clone()),
        ..chunk
    })));
}

fn weight(record: &Record) -> usize {
    let length = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    match record {
        Record::Account(account) => {
            let entries = account.roster.len() + account.requests.len() + account.blocked.len();
            let private: usize = account.private.iter().map(String::len).sum();
            let push: usize = account.push.iter().map(|it| it.xml.len()).sum();
            OWNER_WEIGHT + entries * MESSAGE_WEIGHT + private + push + length(&account.vcard)
        }
        Record::Room(room) => {
            let hats: usize = room.hats.iter().map(|hat| 1 + hat.users.len()).sum();
            let entries = room.affiliations.len() + room.subscribers.len() + hats;
            OWNER_WEIGHT + entries * MESSAGE_WEIGHT + length(&room.vcard)
        }
        Record::Group(group) => OWNER_WEIGHT + group.members.len() * MESSAGE_WEIGHT,
        Record::Node(node) => OWNER_WEIGHT + node.subscribers.len() * MESSAGE_WEIGHT,
        Record::Item(Item { xml, .. }) | Record::Archived(Archived { xml, .. }) => {
            MESSAGE_WEIGHT + xml.len()
        }
        Record::Offline(message) => MESSAGE_WEIGHT + message.xml.len(),
        Record::Skipped(_) => MESSAGE_WEIGHT,
        Record::Upload(_) => FILE_WEIGHT,
        Record::Tombstone(_) => OWNER_WEIGHT,
    }
}

impl Chunk {
    /// Adds a record. Returns the previous content if the record begins a new chunk.
    fn add(&mut self, record: Record) -> Option<Self> {
        let weight = weight(&record);
        let is_full = self.weight >= CHUNK_WEIGHT_MAX;
        if let Record::Skipped(skipped) = record {
            // The last part may continue, so it stays.
            let is_flooded = self.skipped.len() * weight >= CHUNK_WEIGHT_MAX;
            let full = is_flooded.then(|| Self {
                skipped: std::mem::take(&mut self.skipped),
                ..Self::default()
            });
            self.skipped.push(skipped);
            return full;
        }
        self.part_weight += weight;
        let Some(part) = self.extend_part(record, is_full) else {
            self.weight += weight;
            return None;
        };
        let is_other_kind = self
            .parts
            .last()
            .is_some_and(|last| discriminant(last) != discriminant(&part));
        let full = (is_full || is_other_kind).then(|| std::mem::take(self));
        self.parts.push(part);
        (self.weight, self.part_weight) = (self.weight + weight, weight);
        full
    }

    /// Adds a record to the last part, or returns the part that the record begins.
    fn extend_part(&mut self, record: Record, is_full: bool) -> Option<Part> {
        let fits = self.part_weight <= PART_WEIGHT_MAX;
        let mut leave_out = |what: String, owner: &muster_import::Address, reason: &str| {
            self.skipped.push(Skipped {
                what,
                place: owner.to_string(),
                reason: reason.to_owned(),
                damage: muster_import::Damage::of(owner),
            });
        };
        let too_much = "The owner has more than 48 MiB of this kind of data.";
        match (self.parts.last_mut(), record) {
            (Some(Part::Archive(list)), Record::Archived(new))
                if !is_full && list[0].owner == new.owner =>
            {
                list.push(new);
            }
            (Some(Part::Offline(list)), Record::Offline(new)) if list[0].owner == new.owner => {
                if fits {
                    list.push(new)
                } else {
                    leave_out("offline message".to_owned(), &new.owner, too_much)
                }
            }
            (Some(Part::Nodes(list)), Record::Node(new))
                if list[0].0.owner == new.owner && !new.owner.name.is_empty() =>
            {
                list.push((new, VecDeque::new()));
            }
            (Some(Part::Nodes(list)), Record::Item(item)) => {
                let (node, items) = list.last_mut()?;
                items.push_back(item);
                if items.len() > ITEMS_MAX || !fits {
                    let oldest = items.pop_front()?;
                    self.part_weight -= MESSAGE_WEIGHT + oldest.xml.len();
                    let reason = if fits {
                        "A node keeps its newest 1,000 items."
                    } else {
                        too_much
                    };
                    leave_out(
                        format!("item {:?} in node {:?}", oldest.id, node.name),
                        &node.owner,
                        reason,
                    );
                }
            }
            (_, Record::Account(account)) => return Some(Part::Account(account)),
            (_, Record::Group(group)) => return Some(Part::Group(group)),
            (_, Record::Room(room)) => return Some(Part::Room(room)),
            (_, Record::Node(node)) => return Some(Part::Nodes(vec![(node, VecDeque::new())])),
            (_, Record::Archived(message)) => return Some(Part::Archive(vec![message])),
            (_, Record::Offline(message)) => return Some(Part::Offline(vec![message])),
            (_, Record::Upload(upload)) => {
                let file = File::open(&upload.file);
                return Some(Part::Upload(upload, file));
            }
            (_, Record::Tombstone(tombstone)) => return Some(Part::Tombstone(tombstone)),
            // An item always follows its node.
            (_, Record::Item(_) | Record::Skipped(_)) => {}
        }
        None
    }
}
