//! The outbox of one partition: it numbers the entries for another site and appends them to
//! a log in the store.
//!
//! The machine holds positions and counters, but no backlog. A task on its node reads its
//! [`Status`], sends the written entries, and passes on the confirmations of the other site.

mod log;
mod maintenance;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use jid::BareJid;
use serde::{Deserialize, Serialize};

pub use self::log::{Backlog, Segment, Status};
use self::log::{Log, PRODUCER_GAP};
use crate::base::write_queue::QueueState;
use crate::entities::machine::{ClusterTime, Env, Machine, Step, Timestamp, answers};
use crate::model::site::entry::{Class, Header, REQUEST_AGE_MAX, Refusal};
pub use crate::model::site::outbox_input::{Append, Input};
use crate::model::site::{Partition, SiteId};
use crate::store::{Page, Query, Reply, StoreError, Write, table};

// queue: Outbox for another site | `link_bytes_max` and `sender_bytes_max` | FIFO | sent again on the next connection | The sender gets an error. Old requests expire unsent.

table! {
    /// The entries of an outbox. Each is a [`Header`] and a
    /// [`Content`](crate::site::entry::Content).
    pub SITE_LOG: Log<Vec<u8>> = "site-log", Codec::BYTES,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// The producers of an outbox and the positions in its log. Without them, the whole
    /// log is sent again.
    SITE_OUTBOX: Document<Log> = "site-outbox", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// The number of senders whose waiting bytes are counted. A further sender replaces the one
/// with the fewest bytes.
const SENDERS_MAX: usize = 1_024;
/// The number of newest entries that are read on loading. The newest readable one has the totals.
const LOADED_ENTRIES: usize = 4;

/// The outbox for one partition of the link to one site. Serialised, it is its own snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Outbox {
    site: SiteId,
    partition: Partition,
    log: Log,
    /// Whether the last segment of the log began after the machine was loaded.
    has_producer: bool,
    /// By the hash of a sender: an upper bound of its waiting bytes, and the number
    /// of its last entry.
    senders: BTreeMap<u64, (u64, u64)>,
    requests: Option<WaitingRequests>,
    #[serde(skip)]
    progress: Progress,
}

/// The range of the log that can contain unconfirmed requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingRequests {
    /// The range begins after this number.
    after: u64,
    /// The number of the last request.
    last: u64,
    /// No request in the range times out before this time.
    due: Timestamp,
}

/// The state that belongs to one owner. It is not replicated.
#[derive(Debug, Default)]
struct Progress {
    /// All entries up to this number are in the store. `None`: writes of the previous owner
    /// are being repeated.
    written: Option<u64>,
    /// The last number of the previous owner.
    inherited: Option<u64>,
    /// Whether the head of the log describes the first waiting entry.
    is_head_current: bool,
    /// Whether the stored document lacks a confirmation.
    is_dirty: bool,
    open_queries: u8,
    timer: Option<ClusterTime>,
    /// The time at which confirmed entries age by one step.
    replay_at: Option<ClusterTime>,
    events: Vec<Event>,
}

impl Clone for Progress {
    /// A copy is a replica, so it begins without progress.
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for Progress {
    /// All values are equal, because a replica has none.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// A report of an outbox to its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The store has an entry, so it can be sent.
    Written {
        /// The number of the entry before.
        previous: u64,
        /// Its number.
        number: u64,
        /// Its bytes.
        entry: Vec<u8>,
    },
    /// An entry was refused or has expired.
    Refused(Refusal),
    /// The entry of that number was set aside.
    Unreadable(u64),
}

/// The changes of an outbox. Variants are only appended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// A new producer has begun.
    Began(Segment),
    /// An entry was appended.
    Appended {
        /// Its number.
        number: u64,
        /// The time of writing.
        at: Timestamp,
        /// Its class.
        class: Class,
        /// The hash of its sender.
        sender: u64,
        /// The size of its content.
        bytes: u64,
    },
    /// An entry was refused. The change only replicates its idempotency key.
    InputRecorded,
    /// The other site has all entries up to this number.
    Confirmed(u64),
    /// The positions in the log have changed.
    Log(Box<Log>),
    /// Requests have timed out, and these remain.
    Requests(Option<WaitingRequests>),
}

/// The address of the outbox for that site and partition. It is also the owner of its records.
pub fn address(site: SiteId, partition: Partition) -> BareJid {
    BareJid::stored(&format!("outbox-{}-{}.site.invalid", site.0, partition.0))
        .expect("a valid domain name")
}

fn parse_address(address: &BareJid) -> Option<(SiteId, Partition)> {
    let numbers = address
        .as_str()
        .strip_prefix("outbox-")?
        .strip_suffix(".site.invalid")?;
    let (site, partition) = numbers.split_once('-')?;
    Some((
        SiteId(site.parse().ok()?),
        Partition(partition.parse().ok()?),
    ))
}

impl Machine for Outbox {
    type Input = Input;
    type Change = Change;

    fn load(address: &BareJid) -> Vec<Query> {
        let newest = Page {
            limit: LOADED_ENTRIES,
            newest: true,
            ..Page::default()
        };
        vec![
            SITE_OUTBOX.get(address).query,
            SITE_LOG.page(address, newest).query,
        ]
    }

    fn new(address: BareJid) -> Self {
        let (site, partition) = parse_address(&address).unwrap_or((SiteId(u8::MAX), Partition(0)));
        let log = Log::default();
        let progress = Progress {
            written: Some(log.last),
            ..Progress::default()
        };
        Self {
            site,
            partition,
            log,
            has_producer: false,
            senders: BTreeMap::new(),
            requests: None,
            progress,
        }
    }

    fn restore(&mut self, replies: Vec<Reply>) -> Result<(), StoreError> {
        let [positions, newest] = answers(replies)?;
        self.log = Log::read(
            SITE_OUTBOX.decode(self.address().as_str(), positions)?,
            &newest.into_page()?,
        );
        self.progress.written = Some(self.log.last);
        Ok(())
    }

    fn handle(&mut self, input: Input, step: &mut Step<'_, Self>) {
        match input {
            Input::Append(append) => match self.admit(&append, step) {
                Ok(()) => self.append(&append, step),
                Err(refusal) => self.refuse(&append, refusal, step),
            },
            Input::Confirmed(number) if number.min(self.log.last) != self.log.confirmed => {
                self.commit(Change::Confirmed(number.min(self.log.last)), step);
                (self.progress.is_head_current, self.progress.is_dirty) = (false, true);
            }
            Input::LossReported(slots) => {
                let mut log = self.log.clone();
                log.lost_slots.retain(|slot| !slots.contains(slot));
                self.store(log, vec![], step);
            }
            Input::Confirmed(_) | Input::Wake => {}
        }
        self.schedule(step);
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Began(segment) => {
                self.log.segments.push(segment);
                self.has_producer = true;
            }
            Change::Appended {
                number,
                at,
                class,
                sender,
                bytes,
            } => {
                self.log.push(number, at, bytes);
                self.charge(sender, bytes, number);
                if class == Class::Request {
                    let due = at.after(REQUEST_AGE_MAX);
                    let first = WaitingRequests {
                        after: number - 1,
                        last: number,
                        due,
                    };
                    self.requests.get_or_insert(first).last = number;
                }
            }
            Change::InputRecorded => {}
            Change::Confirmed(number) => {
                self.log.confirm(number);
                self.release();
            }
            Change::Log(log) => {
                self.log = *log;
                self.release();
            }
            Change::Requests(requests) => self.requests = requests,
        }
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.progress
            .timer
            .filter(|_| self.progress.open_queries == 0)
    }

    fn on_timer(&mut self, step: &mut Step<'_, Self>) {
        self.progress.timer = None;
        self.maintain(step);
        self.schedule(step);
    }

    fn on_takeover(&mut self, writes: usize, step: &mut Step<'_, Self>) {
        let inherited = *self.progress.inherited.get_or_insert(self.log.last);
        match writes {
            0 => self.progress.written = self.progress.written.max(Some(inherited)),
            // A repeated write can put an older document back.
            _ => self.progress.is_dirty = true,
        }
        self.schedule(step);
    }

    /// An outbox stays in memory, because its connection waits for a peer that needs entries again.
    fn is_idle(&self) -> bool {
        false
    }
}

impl Outbox {
    /// The receiving site and the partition.
    pub fn destination(&self) -> (SiteId, Partition) {
        (self.site, self.partition)
    }

    /// The positions in the log. `None`: the machine does not know yet which
    /// entries are in the store.
    pub fn status(&self) -> Option<Status> {
        Some(self.log.status(self.progress.written?))
    }

    /// The events since the last call.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.progress.events)
    }

    fn address(&self) -> BareJid {
        address(self.site, self.partition)
    }

    fn is_removed(&self, env: &Env<'_>) -> bool {
        env.options
            .sites
            .table()
            .is_some_and(|table| table.get(self.site).is_some_and(|site| site.is_removed))
    }

    fn admit(&self, append: &Append, env: &Env<'_>) -> Result<(), Refusal> {
        let limits = &env.options.links;
        let bytes = append.content.len() as u64;
        let waiting = self.log.waiting_bytes() + bytes;
        let waiting_max = limits.partition_bytes_max();
        let of_sender = self
            .senders
            .get(&append.sender)
            .map_or(0, |(bytes, _)| *bytes)
            + bytes;
        match append.class {
            _ if self.is_removed(env) => Err(Refusal::Removed),
            Class::Reserved => Ok(()),
            Class::Answer if waiting > waiting_max.saturating_mul(2) => Err(Refusal::Full),
            Class::Answer if env.queue == QueueState::Overfull => Err(Refusal::Busy),
            Class::Answer => Ok(()),
            _ if env.queue >= QueueState::Full => Err(Refusal::Busy),
            _ if waiting > waiting_max => Err(Refusal::Full),
            _ if of_sender > limits.sender_bytes_max => Err(Refusal::Share),
            _ => Ok(()),
        }
    }

    /// The store joins the writes that wait for one slot, so a busy outbox writes
    /// many entries at once.
    fn append(&mut self, append: &Append, step: &mut Step<'_, Self>) {
        let address = self.address();
        let previous = self.log.last;
        let mut writes = Vec::with_capacity(1);
        let number = previous + if self.has_producer { 1 } else { PRODUCER_GAP };
        if !self.has_producer {
            self.commit(
                Change::Began(Segment {
                    producer: step.random,
                    first: number,
                }),
                step,
            );
            writes.push(SITE_OUTBOX.put(&address, &self.log));
        }
        let Append {
            class,
            slot,
            sender,
            ref content,
            ..
        } = *append;
        let entry = Header {
            at: step.date,
            class,
            slot,
            before: self.log.tail,
        }
        .encode(content);
        writes.push(SITE_LOG.append(&address, number, &entry));
        self.commit(
            Change::Appended {
                number,
                at: step.date,
                class,
                sender,
                bytes: content.len() as u64,
            },
            step,
        );
        step.persist_then(writes, move |outbox, _| {
            outbox.progress.written = outbox.progress.written.max(Some(number));
            outbox.progress.events.push(Event::Written {
                previous,
                number,
                entry,
            });
        });
    }

    fn refuse(&mut self, append: &Append, refusal: Refusal, step: &mut Step<'_, Self>) {
        self.commit(Change::InputRecorded, step);
        self.progress.events.push(Event::Refused(refusal));
        if let Some(error) = append.error(refusal, step.options) {
            step.route(error);
        }
        if append.class.needs_repair() && !self.log.lost_slots.contains(&append.slot) {
            let mut log = self.log.clone();
            log.lost_slots.insert(append.slot);
            self.store(log, vec![], step);
        }
    }

    /// Replaces the positions, and stores them together with these writes.
    fn store(&mut self, log: Log, mut writes: Vec<Write>, step: &mut Step<'_, Self>) {
        writes.push(SITE_OUTBOX.put(self.address(), &log));
        self.progress.is_dirty = false;
        self.commit(Change::Log(Box::new(log)), step);
        step.persist(writes);
    }

    fn charge(&mut self, sender: u64, bytes: u64, number: u64) {
        if self.senders.len() >= SENDERS_MAX && !self.senders.contains_key(&sender) {
            let smallest = self
                .senders
                .iter()
                .min_by_key(|(_, (bytes, _))| *bytes)
                .map(|(other, _)| *other);
            self.senders.retain(|other, _| Some(*other) != smallest);
        }
        let usage = self.senders.entry(sender).or_default();
        *usage = (usage.0 + bytes, number);
    }

    /// Forgets the senders and requests that have no waiting entries.
    fn release(&mut self) {
        let start = self.log.start();
        let waiting = self.log.waiting_bytes();
        self.senders.retain(|_, (bytes, last)| {
            *bytes = waiting.min(*bytes);
            *last > start
        });
        self.requests.take_if(|requests| requests.last <= start);
    }
}
