//! The second copy of a session's deferred changes, on the node of its connection. The owner limits
//! their number and size.
//!
//! A copy outlives its socket until the session has replicated the end of the connection.
//!
//! A session does not replicate some steps, such as presence, to its backup node. It sends
//! their *output* to the node of the client's socket, which keeps it until the client acknowledges
//! it. After a failover, the new owner reads this copy.
//!
//! The copy also records the client's acknowledgements (XEP-0198), so the socket can delay them and
//! send the session only one for many stanzas.
//!
//! Stanzas for the client have consecutive numbers, and `h` is the number of the last one that the
//! client has acknowledged. These numbers wrap around, so `is_ahead` compares them.

use std::time::Duration;

use actix::Context;
use muster_cluster::{Incarnation, clock};
use muster_proto::machine::{ClusterTime, SocketCopy, UnreplicatedOutput};
use muster_proto::options::Limits;
use muster_proto::sm_queue::is_ahead;

use super::Socket;
use super::registry::SocketRegistry;
use crate::runtime::mailbox::later;

/// How long a socket keeps an acknowledgement that only frees memory at the session.
const ACK_DELAY_MAX: Duration = Duration::from_secs(5);
/// Such an acknowledgement covers at most the limits of the session's queue,
/// divided by this number.
const QUEUE_DIVISOR: usize = 16;
/// It also covers at most so many bytes.
const ACK_BYTES_MAX: usize = 32 * 1024;

/// The copy of one connection.
#[derive(Default)]
pub(super) struct KeptCopy {
    copy: SocketCopy,
    /// See [`UnreplicatedOutput::replicated`].
    replicated: u64,
    /// The number of the newest stanza of all outputs.
    newest: Option<u32>,
    /// The last owner whose successor has read the copy.
    dead_owner: Option<Incarnation>,
    /// The reports of the connection's end that are not safe yet.
    pub(super) open_reports: u32,
    /// The stanzas that the client has acknowledged, while the session lacks that acknowledgement.
    delayed: DelayedStanzas,
    is_timer_set: bool,
    /// The session has asked for the next acknowledgement.
    is_ack_awaited: bool,
}

/// The amount that a delayed acknowledgement covers.
#[derive(Default)]
struct DelayedStanzas {
    count: usize,
    bytes: usize,
}

impl KeptCopy {
    /// Adds an output of that owner to the copy. Returns `false`, and adds nothing, if the owner
    /// is dead and its successor has read the copy. The successor may have given the same
    /// numbers to other stanzas.
    pub(super) fn add(
        &mut self,
        owner: Incarnation,
        output: &UnreplicatedOutput,
        now: ClusterTime,
    ) -> bool {
        if self.is_sealed(owner) {
            return false;
        }

        let SocketCopy {
            keys,
            stanzas,
            handled,
            ..
        } = &mut self.copy;
        *handled = output
            .handled
            .filter(|new| is_newer(*new, *handled))
            .or(*handled);

        // After a handover, the outputs of the new owner can overtake those of the old one.
        if let Some(&(last, _)) = output
            .stanzas
            .last()
            .filter(|(last, _)| is_newer(*last, self.newest))
        {
            if std::mem::replace(&mut self.replicated, output.replicated) != output.replicated {
                // The owner has replicated again, so its backup node has the earlier stanzas.
                (*keys, *stanzas) = Default::default();
            }
            self.newest = Some(last);
            keys.extend(output.key);
            stanzas.extend(
                output
                    .stanzas
                    .iter()
                    .map(|(number, stanza)| (*number, now, stanza.clone())),
            );
        }

        true
    }

    /// Whether the successor of that owner has read the copy.
    pub(super) fn is_sealed(&self, owner: Incarnation) -> bool {
        self.dead_owner == Some(owner)
    }

    /// Returns the copy for the successor of that owner. From now on, the copy refuses late outputs
    /// of the dead owner.
    pub(super) fn seal(&mut self, dead_owner: Incarnation) -> SocketCopy {
        self.dead_owner = Some(dead_owner);
        self.copy.clone()
    }

    /// Records an acknowledgement of the client. Returns whether the session may get it later.
    ///
    /// The acknowledged stanzas leave the copy. The session gets the acknowledgement at once
    /// if it has asked for it, or if too much is delayed already. The same holds if the
    /// acknowledgement covers a stanza that was not in the copy.
    fn acknowledge(&mut self, h: u32, limits: &Limits) -> bool {
        if !is_newer(h, self.copy.acked) {
            return false;
        }

        // `covered` reaches `h` only if the copy had each stanza since the
        // previous acknowledgement.
        let mut covered = self.copy.acked.replace(h);
        while let Some((number, _, stanza)) =
            self.copy.stanzas.pop_front_if(|it| !is_ahead(it.0, h))
        {
            covered = covered
                .map(|last| last.wrapping_add(1))
                .filter(|next| *next == number);
            self.delayed.count += 1;
            self.delayed.bytes += stanza.bytes();
        }
        if self.copy.stanzas.is_empty() {
            self.copy.stanzas.shrink_to_fit();
        }

        let may_wait = !std::mem::take(&mut self.is_ack_awaited)
            && covered == Some(h)
            && self.delayed.count <= limits.resume_queue_max / QUEUE_DIVISOR
            && self.delayed.bytes
                <= ACK_BYTES_MAX.min(limits.resume_queue_bytes_max / QUEUE_DIVISOR);
        if !may_wait {
            self.delayed = DelayedStanzas::default();
        }

        may_wait
    }
}

fn is_newer(number: u32, known: Option<u32>) -> bool {
    known.is_none_or(|known| is_ahead(number, known))
}

impl Socket {
    /// Edits the copy of this connection. Only a managed client has one, and only in a
    /// cluster of several nodes.
    fn with_copy<R>(&self, edit: impl FnOnce(&mut KeptCopy) -> R) -> Option<R> {
        let has_copy = self.stream.is_client()
            && self.stream.is_managed()
            && !self.context.membership.is_alone();
        has_copy.then(|| SocketRegistry::of(&self.context).with_copy(self.id.number, edit))?
    }

    /// Records an acknowledgement of the client. Returns whether a timer will send
    /// it to the session.
    pub(super) fn delay_ack(&mut self, h: u32, ctx: &mut Context<Self>) -> bool {
        // The client acknowledges more than was written. That goes to the session at once.
        if is_newer(h, self.stream.last_written()) {
            return false;
        }

        let limits = &self.context.options.load().limits;
        let delay = |kept: &mut KeptCopy| {
            kept.acknowledge(h, limits)
                .then(|| std::mem::replace(&mut kept.is_timer_set, true))
        };
        let Some(is_timer_set) = self.with_copy(delay).flatten() else {
            return false;
        };

        // A delayed acknowledgement skips `send_event`, so it is charged to the read rate here.
        self.read_rate.element(clock::now());
        if !is_timer_set {
            later(ctx, ACK_DELAY_MAX, |socket: &mut Self, _| {
                socket.send_delayed_ack(true, |kept| kept.is_timer_set = false)
            });
        }

        true
    }

    /// Sends the delayed acknowledgement, and does not delay the next one.
    pub(super) fn hasten_acks(&self) {
        self.send_delayed_ack(false, |kept| kept.is_ack_awaited = true);
    }

    /// Applies `edit` to the copy, and sends the delayed acknowledgement to the
    /// session if there is one.
    /// `may_wait` lets it wait for other traffic on the link to the session's node.
    pub(super) fn send_delayed_ack(&self, may_wait: bool, edit: fn(&mut KeptCopy)) {
        let h = self.with_copy(|kept| {
            edit(kept);
            kept.copy
                .acked
                .filter(|_| std::mem::take(&mut kept.delayed).count > 0)
        });
        self.send_ack(h.flatten(), may_wait);
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::stanza::{PresenceType, Stanza};

    use super::*;

    fn add(kept: &mut KeptCopy, owner: u64, replicated: u64, number: u32) -> bool {
        let stanzas = vec![(number, Stanza::presence(PresenceType::Available))];
        let output = UnreplicatedOutput {
            replicated,
            stanzas,
            key: Some((1, number)),
            handled: Some(number),
            receipt: None,
        };
        kept.add(Incarnation(owner), &output, ClusterTime::from_millis(1))
    }

    #[test]
    fn late_outputs_of_former_owners_do_not_change_a_copy() {
        let mut kept = KeptCopy::default();
        assert!(add(&mut kept, 1, 9, 1) && add(&mut kept, 2, 1, 3) && add(&mut kept, 1, 9, 2));
        let copy = kept.seal(Incarnation(2));
        assert_eq!(
            (&copy.keys[..], copy.stanzas.len(), copy.handled),
            (&[(1, 3)][..], 1, Some(3))
        );
        assert!(!add(&mut kept, 2, 1, 4));
        assert_eq!(kept.seal(Incarnation(2)), copy);
    }

    #[test]
    fn the_acknowledgement_of_a_replicated_stanza_is_not_delayed() {
        let mut kept = KeptCopy::default();
        assert!(
            [2, 4, 5]
                .into_iter()
                .all(|number| add(&mut kept, 1, 1, number))
        );
        assert_eq!(
            [1, 2, 4, 5, 6].map(|h| kept.acknowledge(h, &Limits::default())),
            [false, true, false, true, false]
        );
    }
}
