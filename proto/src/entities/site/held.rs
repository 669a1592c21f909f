//! The stanzas and orders that one site holds for an address while it moves.
//!
//! The machine only appends them to a log, once and in order. A task of its node delivers and
//! removes them after the move.

use std::time::Duration;

use jid::BareJid;
use serde::{Deserialize, Serialize};

use crate::base::write_queue::{self, QueueState};
use crate::entities::machine::{ClusterTime, Input, Machine, Step, Timestamp, answers};
use crate::model::site::entry::{Class, Content};
use crate::stanza::{Condition, ErrorType, StanzaError};
use crate::store::{Page, Query, Reply, Select, Size, StoreError, Write, table};

table! {
    /// The stanzas and orders that this site holds while their receiver moves.
    pub MOVE_HELD: Log<HeldEntry> = "move-held", Codec::JSON,
    owner: Address, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// The number of stanzas that one site holds for one address.
pub const HELD_MAX: u64 = 20_000;
/// Their size in bytes.
pub const HELD_BYTES_MAX: u64 = 256 << 20;
/// A full log is measured again after this time.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// An entry of the log. Stored as JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HeldEntry {
    /// Its id in the log.
    pub id: u64,
    /// When it was written, by the clock of the holding site.
    pub at: Timestamp,
    /// A stanza or an order.
    pub content: Content,
    /// See [`crate::site::replay`].
    #[serde(default)]
    pub is_replay: bool,
}

/// The writer of one log. Serialised, it is its own snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldStanzas {
    address: BareJid,
    last_id: u64,
    /// Upper bounds of the number and the bytes of the entries.
    size: (u64, u64),
    #[serde(skip)]
    measured_at: ClusterTime,
}

/// Changes of [`HeldStanzas`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// An entry of this id and size was appended.
    Appended(u64, u64),
    /// The log has this number of entries and bytes. A refusal is also recorded in this way, so
    /// that it is not repeated.
    Measured(u64, u64),
}

/// The error for a stanza that cannot be held.
pub fn refusal() -> StanzaError {
    let text = "The recipient is moving to another site, and too many messages wait for it. Please try again later.";
    Condition::ResourceConstraint
        .text(text)
        .of_type(ErrorType::Wait)
}

fn size_query(address: &BareJid) -> Select<Size> {
    MOVE_HELD.size(
        address,
        Page {
            limit: 2 * HELD_MAX as usize,
            newest: true,
            ..Page::default()
        },
    )
}

impl Machine for HeldStanzas {
    type Input = Input;
    type Change = Change;

    fn load(address: &BareJid) -> Vec<Query> {
        vec![size_query(address).query]
    }

    fn new(address: BareJid) -> Self {
        Self {
            address,
            last_id: 0,
            size: (0, 0),
            measured_at: ClusterTime(0),
        }
    }

    fn restore(&mut self, replies: Vec<Reply>) -> Result<(), StoreError> {
        let [size] = answers(replies)?;
        let size = size.into_size()?;
        (self.last_id, self.size) = (size.last, (size.entries, size.bytes));
        Ok(())
    }

    fn handle(&mut self, input: Input, step: &mut Step<'_, Self>) {
        let content = match input {
            Input::Stanza(stanza) => Content::Stanza(stanza),
            Input::Order(order) => Content::Order {
                to: self.address.clone(),
                order,
            },
            _ => return,
        };
        if let Some(error) = self.refusal(content.class(step.options), step) {
            self.commit(Change::Measured(self.size.0, self.size.1), step);
            let refused = content.stanza().filter(|_| !step.is_replay());
            return refused
                .into_iter()
                .for_each(|stanza| step.refuse(stanza, error.clone()));
        }
        let id = crate::model::archive::next_id(self.last_id, step.date);
        let entry = MOVE_HELD.encode(&HeldEntry {
            id,
            at: step.arrival.map_or(step.date, |it| it.written_at),
            content,
            is_replay: step.is_replay(),
        });
        self.commit(Change::Appended(id, entry.len() as u64), step);
        let append = Write::Append(MOVE_HELD.key(&self.address), id, entry);
        step.persist(
            [append]
                .into_iter()
                .chain(step.options.name_check(&self.address, step.date))
                .collect(),
        );
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Appended(id, bytes) => {
                (self.last_id, self.size) = (id, (self.size.0 + 1, self.size.1 + bytes))
            }
            Change::Measured(entries, bytes) => self.size = (entries, bytes),
        }
    }

    fn is_idle(&self) -> bool {
        true
    }
}

impl HeldStanzas {
    /// Answers can use twice the limit, and orders have none.
    fn refusal(&mut self, class: Class, step: &mut Step<'_, Self>) -> Option<StanzaError> {
        let factor = match class {
            Class::Reserved => return None,
            Class::Answer => 2,
            _ if step.queue >= QueueState::Full => return Some(write_queue::refusal()),
            _ => 1,
        };
        if self.size.0 < factor * HELD_MAX && self.size.1 < factor * HELD_BYTES_MAX {
            return None;
        }
        // The entries of an earlier move can be gone.
        if step.now.since(self.measured_at) >= MEASURE_INTERVAL {
            self.measured_at = step.now;
            step.query(size_query(&self.address), |held, reply, step| {
                if let Ok(size) = reply {
                    held.commit(Change::Measured(size.entries, size.bytes), step);
                }
            });
        }
        Some(refusal())
    }
}
