//! Recognises an input when it is repeated, also on another node or in another session.
//!
//! A crash log records these hashes. The quarantine refuses an input whose hash was recorded at two
//! crashes.

use std::num::NonZeroU64;

use jid::{BareJid, Jid};
use muster_cluster::hash64;
use muster_proto::stanza::{Kind, Stanza};
use serde::{Deserialize, Serialize};

/// A hash of the sender of an input and of the parts that a repetition does not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fingerprint(pub(super) NonZeroU64);

impl Fingerprint {
    /// The fingerprint of a stanza at the entity with this address. All copies of a message or a
    /// presence have the same one.
    pub fn of_stanza(address: &BareJid, stanza: &Stanza) -> Self {
        // A stanza that comes from a client has no `from` yet. Its sender is the
        // account at `address`.
        let sender = stanza
            .from
            .as_ref()
            .map_or_else(|| address.clone(), Jid::to_bare);
        let sender = sender.as_str().as_bytes();
        let kind = stanza.kind.type_name().unwrap_or_default().as_bytes();
        // `extra` has the namespace declarations and foreign attributes of the stanza's element.
        // `inner` has its children as bytes.
        let extra = stanza.extra.as_deref().unwrap_or_default().as_bytes();

        match (stanza.kind, &stanza.id) {
            // A room adds another archive id to the content each time, so only the length of
            // the content counts.
            (Kind::Message(_), Some(id)) => Self::of(&[
                sender,
                kind,
                id.as_bytes(),
                &(stanza.inner.len() as u64).to_le_bytes(),
            ]),
            // Clients repeat requests and presence with new ids after each login.
            (Kind::Iq(_), _) => {
                let to = stanza.to.as_ref().map_or("", Jid::as_str);
                Self::of(&[sender, kind, to.as_bytes(), extra, &stanza.inner])
            }
            _ => Self::of(&[
                sender,
                kind,
                stanza.kind.name().as_bytes(),
                extra,
                &stanza.inner,
            ]),
        }
    }

    /// The fingerprint of an event without a stanza at the entity with this address.
    pub fn of_event(address: &BareJid, event: &impl Serialize) -> Self {
        Self::of(&[
            address.as_str().as_bytes(),
            &serde_json::to_vec(event).unwrap_or_default(),
        ])
    }

    fn of(parts: &[&[u8]]) -> Self {
        let add = |hash: u64, part: &&[u8]| {
            hash64([hash, hash64(part)].map(u64::to_le_bytes).as_flattened())
        };
        Self(NonZeroU64::new(parts.iter().fold(0, add)).unwrap_or(NonZeroU64::MIN))
    }
}
