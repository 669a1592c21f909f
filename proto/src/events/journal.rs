//! Journals: receivers whose events never expire, and whose full queue refuses messages.
//!
//! A *record* is an event with a number and the hash of the previous record. Each address has its own *chain* of records.
//! The owner of the address replicates the *head* of the chain, and stores it in one batch with each record.

use std::collections::BTreeMap;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use jid::BareJid;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{EventKind, LastEvent, Members, Receiver, members};
use crate::hooks::{FeatureChange, States};
use crate::options::Options;
use crate::sasl::Hash;
use crate::stanza::{Condition, ErrorType, StanzaError};
use crate::store::{QueueState, Reply, StoreError, Write, table};

table! {
    /// The heads of an address, by the name of the journal. A later account or room with this address continues the chains.
    pub JOURNAL_HEADS: Map<str, Head> = "journal-heads", Codec::JSON,
    owner: Address, removal: Keep, moved: Yes, readers: None, damaged: Skip;
}

/// The default of [`Receiver::journal_max`].
pub const QUEUE_MAX: u64 = 1_000_000;

/// The number of waiting records of each journal, as this node has last read it.
pub type Backlogs = Arc<RwLock<BTreeMap<String, u64>>>;

/// The last record of a chain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The time of the first record, in microseconds since 1970. An address without a stored head begins a new chain.
    pub chain: u64,
    /// The number of the record. The first is 1.
    pub number: u64,
    /// The SHA-256 of the record, in hexadecimal. Empty before the first record.
    pub hash: String,
    /// The position of the record in its queue. It keeps the order after a clock was set back.
    #[serde(default)]
    pub id: u64,
}

impl Head {
    /// Makes an event the next record.
    pub(super) fn append(&mut self, journal: &str, id: u64, event: &mut Members) {
        let (chain, number) = (if self.number == 0 { id } else { self.chain }, self.number.saturating_add(1));
        event.extend(members(
            json!({ "journal": journal, "chain": chain, "number": number, "previous": self.hash }),
        ));
        *self = Self { chain, number, hash: hash(event), id };
        event.insert("hash".into(), self.hash.clone().into());
    }
}

/// The hash of a record without its member `hash`. A record has only text, integers and null, so this JSON is that of RFC 8785.
pub(super) fn hash(record: &Members) -> String {
    HEXLOWER.encode(&Hash::Sha256.digest(&serde_json::to_vec(record).expect("a record is plain data")))
}

impl Receiver {
    /// A journal of these addresses, with the default limit.
    pub fn journal(name: &str, addresses: &[&str]) -> Self {
        use EventKind::{Affiliation, Joined, Left, Message, MessageSent, RoomMessage, RoomPrivateMessage};
        Self {
            name: name.to_owned(),
            kinds: vec![Message, MessageSent, RoomMessage, RoomPrivateMessage, Joined, Left, Affiliation],
            addresses: addresses.iter().map(ToString::to_string).collect(),
            journal_max: Some(QUEUE_MAX),
        }
    }
}

/// Adds the stored [`JOURNAL_HEADS`] to the states of a loaded account or room.
pub(crate) fn restore(states: &mut States, owner: &str, heads: Reply) -> Result<(), StoreError> {
    let heads = BTreeMap::from_iter(JOURNAL_HEADS.decode(owner, heads)?);
    if let Some(id) = heads.values().map(|head| head.id).max() {
        states.apply(FeatureChange::new::<LastEvent>(&LastEvent { id, heads }));
    }
    Ok(())
}

/// The writes of the heads after a failover. A new owner repeats only unfinished steps, and those can contain older heads.
pub(crate) fn after_takeover(
    address: &BareJid,
    states: &States,
    repeated_writes: usize,
) -> Option<Vec<Write>> {
    let last = states.get::<LastEvent>().filter(|last| repeated_writes > 0 && !last.heads.is_empty())?;
    Some(last.heads.iter().map(|(name, head)| JOURNAL_HEADS.set(address, name, head)).collect())
}

/// The worst state among the journals of an address that pass `filter`.
pub(crate) fn queue_state(
    address: &BareJid,
    options: &Options,
    filter: impl Fn(&Receiver) -> bool,
) -> QueueState {
    let state = |receiver: &Receiver| {
        let (max, waiting) = (receiver.journal_max?, *options.journal_backlogs.read().get(&receiver.name)?);
        let state = if waiting / 2 >= max { QueueState::Overfull } else { QueueState::Full };
        (waiting >= max && receiver.covers(address, options) && filter(receiver)).then_some(state)
    };
    options.receivers.iter().filter_map(state).max().unwrap_or_default()
}

/// The error for a stanza that a full journal cannot take (RFC 6120 §8.3.3.18).
pub(crate) fn refusal() -> StanzaError {
    let text = "This was not delivered, because the server cannot record it now. Please try again later.";
    Condition::ResourceConstraint.text(text).of_type(ErrorType::Wait)
}
