//! All sources of idempotency keys. Nodes of adjacent versions must compute equal keys, so the
//! numbers here never change.

use muster_cluster::{Incarnation, hash64};
use muster_proto::machine::SessionId;

/// The source of an idempotency key. An `entity` is the hash of an address and its kind.
///
/// The first group numbers its own messages. The second group derives its keys from the key of an
/// input, and keeps that number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum KeySource {
    /// The stanzas of a session with stream management. Their numbers continue after a resumption.
    ManagedStream { entity: u64, sid: SessionId },
    /// The events of a session that only its socket numbers.
    Socket { entity: u64, sid: SessionId },
    /// The steps of an entity that have pending effects. Each load from the store begins
    /// a new `generation`.
    PendingEffects { entity: u64, generation: u32 },
    /// A source with this name and only one message, such as a request of the API.
    Single(u64),
    /// The entries that one producer of another site has written.
    SiteLog { producer: u64, site: u64 },
    /// A page of the stanzas that a site has held during a move. `first` is the id
    /// of its first entry.
    HeldStanzas { log: u64, first: u64 },

    /// An effect of the input. `name` tells it from the other effects of that actor.
    Effect { actor: u64, name: u64 },
    /// The error for a refused input, or for the refused stanza with this number in the input.
    Refusal(u64),
    /// The entry for another site with this part of a fan-out.
    SiteFanout(u64),
    /// The record that the input has reached the client of this session.
    Delivered { sid: SessionId },
    /// The record that the replica has the response to a socket's request, or the request itself.
    Settled,
    /// The record that this owner has got a routed input. Its successor ignores the record.
    Received { owner: Incarnation },
    /// The record that a maintenance has refused the input.
    RefusedInMaintenance,
}

impl KeySource {
    /// The only effect of an input at this address.
    pub fn at(address: &str) -> Self {
        Self::Effect {
            actor: hash64(address.as_bytes()),
            name: 0,
        }
    }

    /// The two numbers from which a key is hashed.
    /// Their values have no meaning beyond telling the sources apart.
    pub(super) fn numbers(self) -> (u64, u64) {
        match self {
            Self::ManagedStream { entity, sid } => (entity, sid.0 << 1 | 1),
            Self::Socket { entity, sid } => (entity, sid.0 << 1),
            Self::PendingEffects { entity, generation } => (entity, !u64::from(generation)),
            Self::Single(name) => (name, 0),
            Self::SiteLog { producer, site } => (producer, site),
            Self::HeldStanzas { log, first } => (log, first),
            Self::Effect { actor, name } => (actor, name),
            Self::Refusal(number) => (0, number),
            Self::SiteFanout(part) => (1, part),
            Self::Delivered { sid } => (u64::MAX - 1, sid.0),
            Self::Settled => (u64::MAX, 0),
            Self::Received { owner } => (u64::MAX - 2, owner.0),
            Self::RefusedInMaintenance => (u64::MAX - 3, 0),
        }
    }
}
