//! Checks the repetitions of a client that has resumed while some of its stanzas were not
//! [safe](crate::delivery::completion) yet (XEP-0198 §5).
//!
//! The count `h` of such a resumption omits stanzas that the session has accepted. The session
//! ignores their numbers afterwards. A client need not repeat them, so a new stanza can have one of
//! these numbers. Its sender gets an error in place of a silent loss.
//!
//! The numbers wrap around, and `is_ahead(a, b)` says that `a` is later than `b`.

use std::collections::BTreeSet;

use muster_cluster::hash64;
use muster_proto::machine::SessionId;
use muster_proto::sm_queue::is_ahead;
use muster_proto::stanza::{Condition, Stanza};

use super::{EntityActor, EntityKind, State};
use crate::delivery::completion::{Completion, DeliveryContext};

/// The accepted stanzas of one session that a resumption has not acknowledged. The window of its
/// socket bounds them.
pub(super) struct ExpectedRepetitions {
    first: u32,
    last: u32,
    /// The [`digest`] and the number of each stanza. The digest is 0 if a socket has repeated only
    /// the number of an answered request.
    digests: BTreeSet<(u64, u32)>,
}

impl ExpectedRepetitions {
    pub(super) fn starting_at(number: u32) -> Self {
        Self {
            first: number,
            last: number,
            digests: BTreeSet::new(),
        }
    }

    pub(super) fn add(&mut self, number: u32, digest: u64) {
        if self.end_before(number) {
            self.last = number;
        }
        self.digests.insert((digest, number));
    }

    /// Whether that number is later than those of all expected repetitions.
    pub(super) fn end_before(&self, number: u32) -> bool {
        is_ahead(number, self.last)
    }

    /// Whether the session would ignore this stanza, although it has accepted no equal one.
    fn would_lose(&self, number: u32, digest: u64) -> bool {
        let has_used_number = !is_ahead(self.first, number) && !self.end_before(number);
        let is_known = self
            .digests
            .range((digest, 0)..=(digest, u32::MAX))
            .next()
            .is_some();

        has_used_number && !is_known && !self.digests.contains(&(0, number))
    }
}

/// A hash of a stanza that is the same for its repetition. A client can add a delay (XEP-0203) when
/// it repeats a stanza, so the content counts only if the stanza has no id.
pub(super) fn digest(stanza: &Stanza) -> u64 {
    let identity = stanza
        .id
        .as_ref()
        .map_or(&stanza.inner[..], |id| id.as_bytes());
    let to = stanza.to.as_ref().map_or("", |to| to.as_str());
    hash64(identity) ^ hash64(to.as_bytes()).rotate_left(1)
}

impl<M: EntityKind> EntityActor<M> {
    /// Refuses a new stanza that has the number of an expected repetition. `completion` belongs to
    /// the stanza's input.
    pub(super) fn refuse_unless_repeated(
        &self,
        sid: SessionId,
        number: u32,
        stanza: &Stanza,
        completion: &Completion,
    ) {
        let expected = self.duplicates.expected_repetitions(sid);
        if !expected.is_some_and(|expected| expected.would_lose(number, digest(stanza))) {
            return;
        }

        let State::Ready(machine) = &self.state else {
            return;
        };
        let Some(client) = machine
            .peers()
            .iter()
            .find_map(|peer| peer.client_of(sid))
            .cloned()
        else {
            return;
        };

        let text = "The server expected the repetition of an unacknowledged stanza. Send this stanza again.";
        if let Some(error) = stanza.error(Condition::UnexpectedRequest.text(text)) {
            self.context.route(
                error.with_to(client),
                DeliveryContext::new(completion.clone(), None),
            );
        }
    }
}
