//! The elements that enable a managed stream (XEP-0198), and the ids by which clients resume it.

use base64::{Engine, engine::general_purpose::STANDARD};
use jid::BareJid;
use minidom::Element;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use crate::entities::machine::{ClusterTime, SessionId};
use crate::entities::session::SmEvent;
use crate::model::sasl::Hash;
use crate::model::sasl::device_passwords::ID_START;
use crate::ns;
use crate::stanza::Condition;
use crate::xml::{Build, el};

/// Separates the parts of a guest's resumption id. No other id contains it.
pub(super) const GUEST_SEPARATOR: char = '.';
/// The number of expired sessions that are remembered for one account.
const EXPIRED_MAX: usize = 4;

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

/// The managed sessions of an account that have expired recently, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ExpiredResources(Vec<ExpiredResource>);

impl ExpiredResources {
    /// Remembers a session that can no longer be resumed, until its `until`.
    pub(super) fn add(&mut self, expired: ExpiredResource) {
        self.0.push(expired);
        self.0.drain(..self.0.len().saturating_sub(EXPIRED_MAX));
    }

    /// Removes the entries whose time has passed.
    pub(super) fn prune(&mut self, now: ClusterTime) {
        self.0.retain(|expired| expired.until > now);
    }

    /// The time at which the next entry must be removed. `None`: the list is empty.
    pub(super) fn next_timer(&self) -> Option<ClusterTime> {
        self.0.iter().map(|expired| expired.until).min()
    }

    /// The number of handled stanzas of the session with this resumption id.
    pub(super) fn handled(&self, id: &str) -> Option<u32> {
        let named = parse_resumption_id(id)?;
        let expired = self.0.iter().find(|it| (it.sid, it.nonce) == named)?;
        Some(expired.handled)
    }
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

/// Reads `<enable/>`.
pub(crate) fn parse_enable(element: &Element) -> Option<SmEvent> {
    let resume = match element.attr("resume") {
        None | Some("false" | "0") => false,
        Some("true" | "1") => true,
        Some(_) => return None,
    };

    let max = match element.attr("max").map(str::trim) {
        None => None,
        Some(max) if !max.is_empty() && max.bytes().all(|byte| byte.is_ascii_digit()) => {
            Some(max.parse().unwrap_or(u32::MAX))
        }
        Some(_) => return None,
    };

    Some(SmEvent::Enable { resume, max })
}

/// The answer to a client whose stream is managed from now on. With an id, the session can be
/// resumed within this number of seconds.
pub(crate) fn enabled(id: Option<String>, max: u32) -> Element {
    let resume = id.is_some().then_some("true");
    let max = id.is_some().then(|| max.to_string());

    el("enabled", ns::SM)
        .with_some("resume", resume)
        .with_some("id", id)
        .with_some("max", max)
}

/// Builds `<failed/>`, with the number of the client's handled stanzas if it is known.
pub(crate) fn failed(h: Option<u32>, condition: Condition) -> Element {
    let failed = el("failed", ns::SM).with_some("h", h.map(|h| h.to_string()));
    failed.child(el(condition.name(), ns::STANZAS))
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
