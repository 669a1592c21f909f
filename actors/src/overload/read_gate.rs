//! Decides whether a socket takes more input, and counts each wait by its reason. Input that waits
//! stays in the kernel, so TCP slows down the sender.
//!
//! A *quantum* is the permission for one socket to read a little. On an overloaded thread, sockets
//! wait for it. A wait must not cause further work, or the overload would sustain itself:
//!
//! - A quantum covers a few stanzas, and all acknowledgements between them. So an ordinary client
//!   waits for one quantum.
//! - Acknowledgements (XEP-0198 §4) do not wait. A session keeps and replicates the stanzas whose
//!   acknowledgement is unread.
//!
//! A quantum costs read credit of the [pacer](crate::overload::pacer). A *batch* is a few stanzas
//! that are parsed in one step. If a client sends more than its quantum covers, that is a *burst*,
//! and each further batch costs *bulk* credit.

use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use muster_metrics::Counter;
use muster_proto::token_bucket::{Rate, TokenBucket};

use super::pacer::{Pacer, has_read_credit};
use crate::runtime::metrics::WAIT_REASONS;

/// The budget of a quantum. Each read, batch and stanza costs one unit, and each new
/// acknowledgement returns one.
const QUANTUM_UNITS: u8 = 8;
/// The budget of a quantum for acknowledgements. Its last read finds nothing.
const ACK_QUANTUM_UNITS: u8 = 2;
/// The batches of a new session that need no credit for bulk work. Its client sends
/// many requests at once.
const FIRST_BATCHES: u8 = 32;

/// Why a socket takes no input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// The server works on the login of the peer.
    Login,
    /// The client has exceeded its [`ReadRate`].
    ConnectionRateLimit,
    /// The account or the remote domain has exceeded a rate limit.
    AccountRateLimit,
    /// The session has not handled earlier stanzas yet.
    SessionBacklog,
    /// The peer does not read its output.
    SlowReader,
    /// The client sends a burst, and the pacer has no credit for bulk work.
    Burst,
    /// The pacer has no credit for reads.
    NodeOverload,
}

/// The state of a socket that wants to take input.
#[derive(Clone, Copy, Default)]
pub struct SocketStatus {
    /// The input is the next batch of an earlier read. It waits only for the session
    /// and for bulk credit.
    pub has_unparsed: bool,
    /// See [`WaitReason::Login`].
    pub awaits_login: bool,
    /// See [`WaitReason::SessionBacklog`].
    pub is_window_full: bool,
    /// See [`WaitReason::SlowReader`].
    pub is_output_full: bool,
    /// The login of the socket has ended, and the kernel has data for it. The admission
    /// queue paces logins.
    pub needs_read_credit: bool,
}

/// The state of a socket at the pacer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Credit {
    /// The next input is no part of a burst, or has its credit for bulk work.
    #[default]
    Free,
    /// The next input is part of a burst.
    NeedsBulk,
    AwaitsBulk,
    AwaitsQuantum,
}

/// The overload state of one socket.
#[derive(Default)]
pub struct ReadGate {
    credit: Credit,
    /// The remaining budget of the present quantum.
    units_left: u8,
    /// The rest of [`FIRST_BATCHES`].
    free_batches: u8,
    /// The last quantum without credit has brought no acknowledgement yet.
    owes_ack: bool,
    pause: Option<WaitReason>,
    /// The result of the last check.
    last: Option<WaitReason>,
}

impl ReadGate {
    /// Returns why the socket must wait. `None`: it may take one read or one batch.
    ///
    /// When a wait for the pacer begins, `spawn` gets a future. The socket calls [`Self::admit`]
    /// after that future.
    pub fn check(
        &mut self,
        socket: SocketStatus,
        pacer: &Arc<Pacer>,
        spawn: impl FnOnce(Pin<Box<dyn Future<Output = ()>>>),
    ) -> Option<WaitReason> {
        let reads = !socket.has_unparsed;
        let reason = if reads && self.pause.is_some() {
            self.pause
        } else if reads && socket.awaits_login {
            Some(WaitReason::Login)
        } else if socket.is_window_full {
            Some(WaitReason::SessionBacklog)
        } else if reads && socket.is_output_full {
            Some(WaitReason::SlowReader)
        } else {
            self.take_credit(reads && socket.needs_read_credit, pacer, spawn)
        };

        // A wait counts once, when it begins.
        if let Some(reason) = reason.filter(|_| reason != self.last) {
            static WAITS: LazyLock<[Counter; WAIT_REASONS.len()]> = LazyLock::new(|| {
                WAIT_REASONS.map(crate::runtime::metrics::muster_read_waits_total)
            });
            WAITS[reason as usize].increment(1);
        }

        self.last = reason;
        reason
    }

    /// Takes the pacer's credit for the next input: bulk credit during a burst, and then a new
    /// quantum if the last one is used up. Returns the reason if the socket must wait for either.
    fn take_credit(
        &mut self,
        needs_quantum: bool,
        pacer: &Arc<Pacer>,
        spawn: impl FnOnce(Pin<Box<dyn Future<Output = ()>>>),
    ) -> Option<WaitReason> {
        match self.credit {
            Credit::AwaitsBulk => return Some(WaitReason::Burst),
            Credit::AwaitsQuantum => return Some(WaitReason::NodeOverload),
            Credit::Free => {}
            Credit::NeedsBulk => {
                if let Some(admitted) = pacer.pace(1) {
                    self.credit = Credit::AwaitsBulk;
                    spawn(Box::pin(admitted));
                    return Some(WaitReason::Burst);
                }
            }
        }

        self.credit = Credit::Free;
        if needs_quantum && self.units_left == 0 {
            if let Some(admitted) = pacer.pace_read() {
                self.credit = Credit::AwaitsQuantum;
                spawn(Box::pin(admitted));
                return Some(WaitReason::NodeOverload);
            }
            self.units_left = QUANTUM_UNITS;
        }

        self.charge();
        None
    }

    /// A new session has begun. The admission queue has paced it, so its first
    /// requests are no burst.
    pub fn begin_session(&mut self) {
        self.free_batches = FIRST_BATCHES;
    }

    /// Ends a wait for the pacer.
    pub fn admit(&mut self) {
        if std::mem::take(&mut self.credit) == Credit::AwaitsQuantum {
            self.units_left = QUANTUM_UNITS;
        }
    }

    /// Begins a quantum without credit if the socket would have to wait for one, and its input
    /// seems to be only acknowledgements. The next such quantum needs [`Self::note_ack`], so a
    /// client gets at most one for each stanza that it receives.
    pub fn admit_acks(&mut self, has_only_acks: impl FnOnce() -> bool) {
        let would_wait = self.units_left == 0 && self.credit == Credit::Free && !has_read_credit();
        if would_wait && !self.owes_ack && has_only_acks() {
            self.units_left = ACK_QUANTUM_UNITS;
            self.owes_ack = true;
        }
    }

    /// The peer has acknowledged further stanzas.
    pub fn note_ack(&mut self) {
        self.owes_ack = false;
        self.units_left += u8::from(self.units_left > 0 && self.units_left < QUANTUM_UNITS);
    }

    /// Spends one unit of the quantum.
    pub fn charge(&mut self) {
        self.units_left = self.units_left.saturating_sub(1);
    }

    /// Gives up the rest of the quantum.
    pub fn end_quantum(&mut self) {
        self.units_left = 0;
    }

    /// Makes the next input cost credit for bulk work, unless the quantum covers it or
    /// the session is new. The socket calls this after a full read, and for the further batches of
    /// a read.
    pub fn note_burst(&mut self) {
        if self.free_batches > 0 {
            self.free_batches -= 1;
        } else if self.units_left == 0 {
            self.credit = Credit::NeedsBulk;
        }
    }

    /// Stops reads until [`Self::resume`]. Returns false if they are stopped already.
    pub fn pause(&mut self, reason: WaitReason) -> bool {
        let is_new = self.pause.is_none();
        self.pause.get_or_insert(reason);
        is_new
    }

    /// Ends a pause.
    pub fn resume(&mut self) {
        self.pause = None;
    }

    /// Whether the socket waits for the end of a pause or for the pacer.
    pub fn is_closed(&self) -> bool {
        self.pause.is_some() || matches!(self.credit, Credit::AwaitsBulk | Credit::AwaitsQuantum)
    }
}

/// 1 MiB in a second, and twice as much at once.
const READ_RATE: Rate = Rate {
    tokens: 2 * 1024 * 1024,
    period: Duration::from_secs(2),
};
/// The cost of a byte before login.
const UNAUTHENTICATED_FACTOR: u64 = 16;
/// The cost of an element that is no stanza, in bytes. The session has to handle it.
const ELEMENT_BYTES: u64 = 256;

/// Limits the input of a client that its account does not pay for: spaces, acknowledgements,
/// incomplete stanzas, and everything before login.
#[derive(Default)]
pub struct ReadRate(TokenBucket);

impl ReadRate {
    /// Charges bytes that were read. Returns the time for which the socket must pause.
    pub fn read(&mut self, bytes: usize, has_session: bool, now: Duration) -> Duration {
        let cost_per_byte = if has_session {
            1
        } else {
            UNAUTHENTICATED_FACTOR
        };
        self.0.charge(bytes as u64 * cost_per_byte, &READ_RATE, now);
        self.0.wait_time(0, &READ_RATE, now)
    }

    /// Refunds the bytes of a complete stanza, because its account pays for it.
    pub fn stanza(&mut self, bytes: usize) {
        self.0.refund(bytes as u64, &READ_RATE);
    }

    /// Charges an element that is no stanza.
    pub fn element(&mut self, now: Duration) {
        self.0.charge(ELEMENT_BYTES, &READ_RATE, now);
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::hooks::Features;
    use muster_proto::options::Limits;

    use super::*;
    use crate::overload::pacer::stop_reads;
    use crate::testing;

    #[actix::test]
    async fn the_gate_names_the_reason_of_each_wait() {
        let context = testing::context(Features::new(vec![]), Limits::default()).await;
        let check = |gate: &mut ReadGate, socket| gate.check(socket, &context.overload.pacer, drop);
        let gate = &mut ReadGate::default();
        let idle = SocketStatus::default();
        let batch = SocketStatus {
            has_unparsed: true,
            is_output_full: true,
            ..idle
        };
        for (socket, reason) in [
            (
                SocketStatus {
                    awaits_login: true,
                    ..idle
                },
                WaitReason::Login,
            ),
            (
                SocketStatus {
                    is_output_full: true,
                    ..idle
                },
                WaitReason::SlowReader,
            ),
            (
                SocketStatus {
                    is_window_full: true,
                    ..batch
                },
                WaitReason::SessionBacklog,
            ),
        ] {
            assert_eq!(check(gate, socket), Some(reason));
        }
        assert!(
            gate.pause(WaitReason::AccountRateLimit)
                && !gate.pause(WaitReason::ConnectionRateLimit)
        );
        assert_eq!(
            [check(gate, idle), check(gate, batch)],
            [Some(WaitReason::AccountRateLimit), None]
        );
        gate.resume();

        // No barrier runs, because this test does not yield. Credit does not expire
        // while a producer waits.
        while context.overload.pacer.pace(1).is_none() {}
        let session = SocketStatus {
            needs_read_credit: true,
            ..idle
        };
        assert_eq!(
            check(gate, session),
            None,
            "an ordinary read does not wait for bulk credit"
        );
        gate.end_quantum();
        gate.note_burst();
        assert_eq!(check(gate, batch), Some(WaitReason::Burst));
        gate.admit();
        stop_reads();
        assert_eq!(
            check(gate, idle),
            None,
            "a login does not wait for read credit"
        );
        assert_eq!(check(gate, session), Some(WaitReason::NodeOverload));
        gate.admit();
        for _ in 0..QUANTUM_UNITS {
            assert_eq!(check(gate, session), None);
        }
        assert_eq!(check(gate, session), Some(WaitReason::NodeOverload));
    }

    #[test]
    fn input_without_stanzas_is_read_slowly_and_more_slowly_before_login() {
        let start = Duration::from_secs(1_000);
        for (has_session, seconds) in [(true, 8), (false, 158)] {
            let mut rate = ReadRate::default();
            let mut now = start;
            for _ in 0..640 {
                now += rate.read(16 * 1024, has_session, now);
            }
            assert_eq!(now - start, Duration::from_secs(seconds), "for 10 MiB");
        }
        let mut rate = ReadRate::default();
        for _ in 0..100 {
            assert_eq!(
                rate.read(250_000, true, start),
                Duration::ZERO,
                "stanzas do not count"
            );
            rate.stanza(250_000);
        }
        for _ in 0..8_000 {
            rate.element(start);
        }
        assert_eq!(rate.read(0, true, start), Duration::ZERO);
        assert!(rate.read(64_000, true, start) > Duration::ZERO);
    }
}
