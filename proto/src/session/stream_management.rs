//! The events of managed streams (XEP-0198), and the ids by which clients resume them.

use base64::{Engine, engine::general_purpose::STANDARD};
use jid::BareJid;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use crate::machine::{ClusterTime, SessionId};
use crate::sasl::Hash;
use crate::sasl::device_passwords::ID_START;
use crate::stanza::Stanza;

/// Separates the parts of a guest's resumption id. No other id contains it.
pub(super) const GUEST_SEPARATOR: char = '.';

/// An event of a managed client, in the order of its stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SmEvent {
    /// The client requests stream management.
    Enable {
        /// Whether the client wants to resume.
        resume: bool,
        /// The requested time limit for resumption, in seconds.
        max: Option<u32>,
    },
    /// A stanza and its number.
    Stanza(u32, Stanza),
    /// The connection has handled the stanza with this number, and has produced this answer.
    Answered(u32, Option<Stanza>),
    /// The client has handled the server's stanzas up to that number.
    Acked(u32),
    /// The client requests an acknowledgement. The connection has read this number of its stanzas.
    AckRequested(u32),
    /// Whether the client is in use (XEP-0352). Clients without stream management send this too.
    Active(bool),
    /// All stanzas before [`ToSocket::ReportWritten`](crate::machine::ToSocket::ReportWritten) with
    /// this id were written to the connection. Clients without stream management report this too.
    Written(u64),
    /// The stream is about to end. Its connection waits until this event and all earlier ones are
    /// safe.
    Closing,
}

impl SmEvent {
    /// The number of the last stanza before this event, if the event tells it.
    pub fn earlier_stanza(&self) -> Option<u32> {
        match self {
            Self::Stanza(number, _) | Self::Answered(number, _) => Some(number.wrapping_sub(1)),
            Self::AckRequested(number) => Some(*number),
            Self::Enable { .. }
            | Self::Acked(_)
            | Self::Active(_)
            | Self::Written(_)
            | Self::Closing => None,
        }
    }
}

/// An expired resource, so that its client can still learn which stanzas were handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiredResource {
    /// The session's number.
    pub sid: SessionId,
    /// See [`SmQueue::nonce`](crate::sm_queue::SmQueue::nonce).
    pub nonce: u64,
    /// The number of handled stanzas of the client.
    pub handled: u32,
    /// The entry is removed at this time.
    pub until: ClusterTime,
}

/// The id for resumption. Clients do not interpret it, and it is only valid for this account.
pub fn resumption_id(sid: SessionId, nonce: u64) -> String {
    STANDARD.encode([sid.0.to_be_bytes(), nonce.to_be_bytes()].concat())
}

/// Extends a resumption id to `id.signature.localpart`. The result is a guest's only credential.
pub(crate) fn guest_id(id: &str, guest: &BareJid, secret: &[u8; 32]) -> String {
    let signature =
        STANDARD.encode(Hash::Sha256.hmac(secret, format!("guest {guest} {id}").as_bytes()));
    let name = guest.as_str().split('@').next().unwrap_or_default();
    format!("{id}{GUEST_SEPARATOR}{signature}{GUEST_SEPARATOR}{name}")
}

/// The guest of this domain for which [`guest_id`] has made the id.
pub(crate) fn guest_of(id: &str, domain: &str, secret: &[u8; 32]) -> Option<BareJid> {
    let (session, rest) = id.split_once(GUEST_SEPARATOR)?;
    let guest = BareJid::of(rest.split_once(GUEST_SEPARATOR)?.1, domain).ok()?;
    let is_signed = guest_id(session, &guest, secret)
        .as_bytes()
        .ct_eq(id.as_bytes());

    bool::from(is_signed).then_some(guest)
}

/// The number of the session and the nonce in an id. The id of a device password or the parts of
/// a guest can follow.
pub fn parse_resumption_id(id: &str) -> Option<(SessionId, u64)> {
    let bytes: [u8; 16] = STANDARD
        .decode(id.split([ID_START, GUEST_SEPARATOR]).next()?)
        .ok()?
        .try_into()
        .ok()?;

    let both = u128::from_be_bytes(bytes);
    Some((
        SessionId(u64::try_from(both >> 64).ok()?),
        u64::try_from(both & u128::from(u64::MAX)).ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_round_trips_and_malformed_ids_are_rejected() {
        assert_eq!(
            parse_resumption_id(&resumption_id(SessionId(5), u64::MAX)),
            Some((SessionId(5), u64::MAX))
        );
        for other in [
            "",
            "=",
            "AAAA",
            "juliet",
            &resumption_id(SessionId(1), 2)[1..],
            &format!("{}AA", resumption_id(SessionId(1), 2)),
        ] {
            assert_eq!(parse_resumption_id(other), None, "{other}");
        }
    }
}
