//! Journals: receivers whose events never expire, and whose full queue refuses messages.
//!
//! A *record* is an event with a number and the hash of the previous record. Each address has its
//! own *chain* of records. The owner of the address replicates the *head* of the chain, and stores
//! it in one batch with each record. Records and heads have different signatures, so an attacker
//! with only the store cannot make a head from a record.

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use super::{EventKind, Members, Receiver};
use crate::base::secret::derive;
use crate::model::sasl::Hash;
use crate::stanza::{Condition, ErrorType, StanzaError};
use crate::store::table;

table! {
    /// The heads of an address, by the name of the journal. A later account or room with this
    /// address continues the chains.
    pub JOURNAL_HEADS: Map<str, Head> = "journal-heads", Codec::JSON,
    owner: Address, removal: Keep, moved: Yes, readers: None, damaged: Skip, flags: [Collected];
}

/// The default of [`Receiver::journal_max`].
pub const QUEUE_MAX: u64 = 1_000_000;

/// A key that signs records and heads.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningKey([u8; 32]);

impl SigningKey {
    /// The key of a server secret.
    pub fn of(server_secret: &[u8]) -> Self {
        Self(derive(server_secret, "journal"))
    }

    /// The signature of the record with this hash.
    pub(super) fn sign(&self, hash: &str) -> String {
        HEXLOWER.encode(&Hash::Sha256.hmac(&self.0, hash.as_bytes()))
    }

    /// See [`Head::signature`].
    pub(super) fn sign_head(&self, journal: &str, address: &str, head: &Head) -> String {
        self.sign(&format!(
            "head {journal} {address} {} {} {}",
            head.chain, head.number, head.hash
        ))
    }
}

/// The last record of a chain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The time of the first record, in microseconds since 1970. An address without a stored head
    /// begins a new chain.
    pub chain: u64,
    /// The number of the record. The first is 1.
    pub number: u64,
    /// The SHA-256 of the record, in hexadecimal. Empty before the first record.
    pub hash: String,
    /// The position of the record in its queue. It keeps the order after a clock was set back.
    #[serde(default)]
    pub id: u64,
    /// The signature of the head. It never leaves the store, and the next record has only its hash.
    #[serde(default)]
    pub signature: String,
}

impl Head {
    /// Makes an event the next record.
    pub(crate) fn append(
        &mut self,
        journal: &str,
        address: &str,
        id: u64,
        key: SigningKey,
        event: &mut Members,
    ) {
        let chain = if self.number == 0 { id } else { self.chain };
        let number = self.number.saturating_add(1);
        event.extend([
            ("journal".into(), journal.into()),
            ("chain".into(), chain.into()),
            ("number".into(), number.into()),
            ("previous".into(), std::mem::take(&mut self.hash).into()),
            (
                "previous_head".into(),
                digest(self.signature.as_bytes()).into(),
            ),
        ]);

        (self.chain, self.number, self.hash, self.id) = (chain, number, hash(event), id);
        self.signature = key.sign_head(journal, address, self);
        event.insert("hash".into(), self.hash.as_str().into());
        event.insert("signature".into(), key.sign(&self.hash).into());
    }
}

/// The hash of a record without `hash` and `signature`. A record has only text, integers and null,
/// so this JSON is that of RFC 8785.
pub(super) fn hash(record: &Members) -> String {
    digest(&serde_json::to_vec(record).expect("a record is plain data"))
}

pub(super) fn digest(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Hash::Sha256.digest(bytes))
}

impl Receiver {
    /// A journal of these addresses, with the default limit.
    pub fn journal(name: &str, addresses: &[&str]) -> Self {
        use EventKind::{
            Affiliation, Joined, Left, Message, MessageSent, RoomMessage, RoomPrivateMessage, Text,
        };
        Self {
            name: name.to_owned(),
            kinds: vec![
                Message,
                MessageSent,
                RoomMessage,
                RoomPrivateMessage,
                Joined,
                Left,
                Affiliation,
                Text,
            ],
            addresses: addresses.iter().map(ToString::to_string).collect(),
            journal_max: Some(QUEUE_MAX),
            has_push_content: false,
        }
    }
}

/// The error for a stanza that a full journal cannot take (RFC 6120 §8.3.3.18).
pub(crate) fn refusal() -> StanzaError {
    let text =
        "This was not delivered, because the server cannot record it now. Please try again later.";
    Condition::ResourceConstraint
        .text(text)
        .of_type(ErrorType::Wait)
}
