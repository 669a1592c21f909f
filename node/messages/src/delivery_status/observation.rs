//! Reduces a stanza to the facts that a delivery status needs. No other part of the stanza
//! leaves this module.

use data_encoding::HEXLOWER;
use jid::{BareJid, Jid};
use muster_proto::classify::{Content, classify};
use muster_proto::ns;
use muster_proto::session::offline::QUEUE_FULL;
use muster_proto::stanza::{Condition, Facts, Kind, MessageType, Stanza};
use openssl::sha::sha256;
use serde::{Deserialize, Serialize};

use super::WaitingQueue;

/// The length of the longest id that is shown, in bytes.
const ID_BYTES_MAX: usize = 64;

/// One fact about a message, from one stanza in an archive or a queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Observation {
    /// When the stanza entered the archive or the queue, in microseconds since 1970.
    pub(super) at: u64,
    /// Whether the owner of the archive or the queue has sent the stanza.
    pub(super) is_outgoing: bool,
    /// The id of the message that the fact is about.
    pub(super) id: Option<MessageId>,
    pub(super) fact: Fact,
}

/// The role of a stanza: it is the message itself, or an answer to that message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Fact {
    /// The stanza is the message, and an archive has it.
    Archived,
    /// The stanza is the message, and it waits.
    Queued(WaitingQueue),
    /// The stanza is an error for the message.
    Refused(Refusal),
    /// The stanza is a receipt (XEP-0184).
    Received,
    /// The stanza is a marker (XEP-0333). It also covers earlier messages.
    Displayed,
}

/// An error without its text, which can quote the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Refusal {
    pub(super) condition: Condition,
    pub(super) is_offline_queue_full: bool,
}

/// The id that a sender gave a message. An id that could be a sentence or a URL is replaced by its
/// hash, which is never shown.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct MessageId(String);

impl MessageId {
    fn new(id: &str) -> Self {
        if is_opaque(id) {
            Self(id.to_owned())
        } else {
            Self(format!(
                "#{}",
                HEXLOWER.encode(&sha256(id.as_bytes())[..16])
            ))
        }
    }

    /// The id, unless it is hidden. The check also applies to the ids that another site has sent.
    pub(super) fn shown(&self) -> Option<String> {
        is_opaque(&self.0).then(|| self.0.clone())
    }
}

/// Whether an id looks like a number, a UUID or a random word.
fn is_opaque(id: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_+=".contains(&byte);
    (1..=ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(is_allowed)
}

/// The two addresses, as one of them sees the conversation.
#[derive(Clone, Copy)]
pub(super) struct Conversation<'a> {
    /// The account or the room whose archive and queues are read.
    pub(super) owner: &'a BareJid,
    pub(super) contact: &'a BareJid,
}

impl Conversation<'_> {
    /// The facts in an entry of an account's archive.
    pub(super) fn of_account_entry(self, stanza: &Stanza, at: u64) -> Vec<Observation> {
        let is_outgoing =
            is_of(stanza.from.as_ref(), self.owner) && is_of(stanza.to.as_ref(), self.contact);
        if is_outgoing || is_of(stanza.from.as_ref(), self.contact) {
            observe(stanza, at, is_outgoing, Fact::Archived)
        } else {
            vec![]
        }
    }

    /// The facts in an entry of a room's archive, if the contact is its real author
    /// (XEP-0313 §6.1.2).
    pub(super) fn of_room_entry(self, stanza: &Stanza, at: u64) -> Vec<Observation> {
        let author = || {
            let extension = stanza.child("x", ns::MUC_USER)?;
            Jid::stored(extension.get_child("item", ns::MUC_USER)?.attr("jid")?).ok()
        };
        if is_of(author().as_ref(), self.contact) {
            observe(stanza, at, false, Fact::Archived)
        } else {
            vec![]
        }
    }

    /// Whether a stanza in a queue of the owner belongs to the conversation. It does
    /// not parse the stanza.
    pub(super) fn is_queued(self, stanza: &Stanza, queue: WaitingQueue) -> bool {
        let from = stanza.from.as_ref();
        let to = stanza.to.as_ref();
        matches!(stanza.kind, Kind::Message(_))
            && if queue.is_outgoing() {
                is_of(from, self.owner) && is_of(to, self.contact)
            } else {
                is_of(from, self.contact)
            }
    }

    /// The facts in a stanza that waits in a queue of the owner.
    pub(super) fn of_queued(
        self,
        stanza: &Stanza,
        at: u64,
        queue: WaitingQueue,
    ) -> Vec<Observation> {
        let class = classify(stanza);
        let is_other_error = class.content == Content::Error && !class.is_bounce();
        if self.is_queued(stanza, queue) && !is_other_error {
            observe(stanza, at, queue.is_outgoing(), Fact::Queued(queue))
        } else {
            vec![]
        }
    }
}

fn is_of(address: Option<&Jid>, user: &BareJid) -> bool {
    address.is_some_and(|address| address.as_bare_str() == user.as_str())
}

/// The facts in a stanza. `place` is the fact that applies if the stanza is a message of its own,
/// and not only an answer to one.
fn observe(stanza: &Stanza, at: u64, is_outgoing: bool, place: Fact) -> Vec<Observation> {
    let own_fact = match classify(stanza).content {
        Content::Error => Some(Fact::Refused(refusal(stanza))),
        Content::Receipt | Content::Typing | Content::Event | Content::Empty => None,
        Content::RoomStatus | Content::Carbon | Content::ArchiveResult => None,
        _ => Some(place),
    };
    let id = stanza.id.as_deref().map(MessageId::new);
    let own = own_fact.map(|fact| Observation {
        at,
        is_outgoing,
        id,
        fact,
    });
    own.into_iter()
        .chain(confirmation(stanza, at, is_outgoing))
        .collect()
}

/// The receipt or the marker in a message. Those in rooms are for other
/// occupants, and do not count.
fn confirmation(stanza: &Stanza, at: u64, is_outgoing: bool) -> Option<Observation> {
    const ELEMENTS: [(&str, &str, Fact); 4] = [
        ("displayed", ns::MARKERS, Fact::Displayed),
        ("acknowledged", ns::MARKERS, Fact::Displayed),
        ("received", ns::RECEIPTS, Fact::Received),
        ("received", ns::MARKERS, Fact::Received),
    ];

    let is_direct = matches!(
        stanza.kind,
        Kind::Message(MessageType::Chat | MessageType::Normal)
    );
    if !is_direct || !stanza.facts.intersects(Facts::RECEIPT | Facts::MARKER) {
        return None;
    }
    ELEMENTS.into_iter().find_map(|(name, namespace, fact)| {
        let id = MessageId::new(stanza.child(name, namespace)?.attr("id")?);
        Some(Observation {
            at,
            is_outgoing,
            id: Some(id),
            fact,
        })
    })
}

/// Reads an error (RFC 6120 §8.3.2). A condition that the RFC does not define becomes
/// `undefined-condition`.
fn refusal(stanza: &Stanza) -> Refusal {
    let error = stanza.child("error", ns::CLIENT);
    let condition = error
        .iter()
        .flat_map(|error| error.children())
        .filter(|child| child.has_ns(ns::STANZAS))
        .find_map(|child| Condition::parse(child.name()));
    Refusal {
        condition: condition.unwrap_or(Condition::UndefinedCondition),
        is_offline_queue_full: error.is_some_and(|it| it.has_child(QUEUE_FULL, ns::MUSTER_ERRORS)),
    }
}
