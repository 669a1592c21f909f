//! The planned close of a stream, after which both sides agree on the stanzas that have arrived.
//!
//! The stream writes no further stanza, and the session keeps those for the next connection. The
//! peer confirms the written ones. Then it gets its last acknowledgement (XEP-0198 §4) and the
//! closing tag. The stream reads until the peer's tag (RFC 6120 §4.4).
//!
//! No acknowledgement can follow the closing tag, so a peer with stream management repeats or
//! returns its later stanzas. The stream ignores those. A managed client only needs its
//! acknowledgement, because a resumption settles the rest.
//!
//! A client without stream management repeats nothing. It gets the closing tag at once, and the
//! stream takes its stanzas until it answers with its own tag.

use std::time::Duration;

use super::framing::{Framing, StreamStep};
use super::relay::{self, RelayFrame};
use super::{Effect, Input, Profile, State, Stream, StreamError};
use crate::entities::machine::ClusterTime;
use crate::entities::session::SmEvent;

// queue: Stanzas for a server or component during a planned close | {CONFIRM_TIME_MAX} for its confirmation | FIFO | on the next connection | The stream closes, and unconfirmed stanzas can repeat.

/// The time in which the peer must confirm the written stanzas.
const CONFIRM_TIME_MAX: Duration = Duration::from_secs(5);
/// The time for which the stream waits for a moment at which all stanzas of the
/// peer are acknowledged.
const PAUSE_TIME_MAX: Duration = Duration::from_secs(1);
/// The time in which the session must acknowledge a further stanza of another server. An overloaded
/// session can need longer for all.
const ACK_TIME_MAX: Duration = Duration::from_secs(3);
/// The time in which the session must acknowledge all stanzas of a client, which gets no
/// stanzas meanwhile.
const CLIENT_ACK_TIME_MAX: Duration = Duration::from_secs(1);
/// The silence after which the stream no longer waits for the closing tag of the peer.
const SILENCE_TIME_MAX: Duration = Duration::from_secs(3);

/// The state of a planned close.
#[derive(Debug)]
pub(super) struct Closing {
    phase: Phase,
    /// The time limit of the phase.
    until: ClusterTime,
    /// The reason, for a client or a component.
    error: Option<StreamError>,
    /// The number up to which the session was asked for an acknowledgement.
    requested: Option<u32>,
    /// The last acknowledgement that the peer had got at the previous check.
    ack_sent: u32,
}

/// The event that a closing stream waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// The peer confirms all written stanzas.
    Confirmation,
    /// All stanzas of the peer are acknowledged. The stream still takes new ones, so that the peer
    /// has none to return.
    Pause,
    /// The same, while the stream takes no new stanzas.
    Acknowledgement,
    /// The peer answers the closing tag.
    PeerEnd,
}

impl Stream {
    /// Whether a planned close has begun. The caller then writes no numbered stanzas, and feeds
    /// [`Input::ContinueClose`].
    pub fn is_closing(&self) -> bool {
        self.closing_phase().is_some()
    }

    /// Whether a planned close has written the closing tag. No output may follow it.
    pub fn has_sent_end(&self) -> bool {
        self.awaits_plain_end || self.closing_phase() == Some(Phase::PeerEnd)
    }

    /// Whether a planned close has succeeded: the peer has confirmed each stanza that was written.
    pub fn is_settled(&self) -> bool {
        self.has_sent_end() && self.last_acked() == self.last_written()
    }

    /// Whether the stream ignores new stanzas of the peer. They would get no acknowledgement, so
    /// the peer will repeat or return them.
    pub(super) fn ignores_stanzas(&self) -> bool {
        self.closing_phase() >= Some(Phase::Acknowledgement)
            && self
                .sm_counters
                .as_ref()
                .is_some_and(|counters| !counters.is_unacknowledged)
    }

    /// Whether the peer must confirm stanzas before the closing tag. A server without stream
    /// management confirms them by its own tag, because its answer to a ping could need a new
    /// connection to this node.
    fn awaits_confirmation(&self) -> bool {
        self.sm_counters
            .as_ref()
            .is_some_and(|it| it.acked != it.written && !it.pings_server())
    }

    fn closing_phase(&self) -> Option<Phase> {
        Some(self.sm_counters.as_ref()?.closing.as_ref()?.phase)
    }

    /// Handles [`Input::Close`]. A stream that has no stanzas to settle ends at once.
    pub(super) fn close(&mut self, error: StreamError, step: &mut StreamStep<'_>) {
        match (&self.state, self.is_managed()) {
            // Another server takes a stream error for a failure.
            (State::Open(_), true) => {
                self.begin_close((self.profile != Profile::Server).then_some(error), step)
            }
            (State::Open(_), false) if self.is_client() => {
                step.stream_error(&error);
                step.write(Framing::close);
                self.awaits_plain_end = true;
            }
            // The home closes the stream, and needs the client's last bytes for that.
            (State::Relayed, _) => relay::send(RelayFrame::End(error), step),
            _ => self.handle_input(Input::End(error), step),
        }
    }

    /// Begins the planned close of an open stream, unless it has begun.
    pub(super) fn begin_close(&mut self, error: Option<StreamError>, step: &mut StreamStep<'_>) {
        if self.is_closing() {
            return;
        }

        let (phase, time_max) = if self.is_client() {
            // The client repeats these bytes when it resumes.
            self.pending = Vec::new();
            (Phase::Acknowledgement, CLIENT_ACK_TIME_MAX)
        } else {
            if self.awaits_confirmation() {
                self.request_ack(step);
            }
            (Phase::Confirmation, CONFIRM_TIME_MAX)
        };

        if let Some(counters) = &mut self.sm_counters {
            let until = step.now.after(time_max);
            let ack_sent = counters.ack_sent;
            let closing = Closing {
                phase,
                until,
                error,
                requested: None,
                ack_sent,
            };
            counters.closing = Some(Box::new(closing));
        }
    }

    /// Handles [`Input::ContinueClose`]: passes all phases whose event has happened or
    /// whose time is over.
    pub(super) fn continue_close(&mut self, is_peer_silent: bool, step: &mut StreamStep<'_>) {
        let is_client = self.is_client();
        let is_confirmed = !self.awaits_confirmation();
        let (State::Open(_), Some(counters)) = (&self.state, &mut self.sm_counters) else {
            return;
        };
        let unacknowledged = counters.unacknowledged();
        let Some(closing) = &mut counters.closing else {
            return;
        };

        // The session is still acknowledging stanzas of the other server, so it gets more time.
        let has_progress =
            std::mem::replace(&mut closing.ack_sent, counters.ack_sent) != counters.ack_sent;
        if has_progress && closing.phase == Phase::Acknowledgement && !is_client {
            closing.until = step.now.after(ACK_TIME_MAX);
        }

        loop {
            let is_over = step.now >= closing.until;
            let (phase, time_max) = match closing.phase {
                Phase::Confirmation if is_confirmed || is_over => (Phase::Pause, PAUSE_TIME_MAX),
                Phase::Confirmation => return,
                Phase::Pause if unacknowledged.is_none() || is_over => {
                    (Phase::Acknowledgement, ACK_TIME_MAX)
                }
                Phase::Acknowledgement if unacknowledged.is_none() || is_over => break,
                Phase::Pause | Phase::Acknowledgement => {
                    // Ask the session only once for each number.
                    let is_new =
                        std::mem::replace(&mut closing.requested, unacknowledged) != unacknowledged;
                    if is_new && let Some(number) = unacknowledged {
                        step.push(Effect::SmEvent(SmEvent::AckRequested(number)));
                    }
                    return;
                }
                Phase::PeerEnd if !is_peer_silent => {
                    closing.until = step.now.after(SILENCE_TIME_MAX);
                    return;
                }
                Phase::PeerEnd if is_over => return self.handle_input(Input::PeerClosed, step),
                Phase::PeerEnd => return,
            };
            closing.phase = phase;
            closing.until = step.now.after(time_max);
        }

        match closing.error.take() {
            Some(error) if is_client => self.handle_input(Input::End(error), step),
            error => {
                closing.phase = Phase::PeerEnd;
                closing.until = step.now.after(SILENCE_TIME_MAX);

                if let Some(error) = &error {
                    step.stream_error(error);
                }
                step.write(Framing::close);
            }
        }
    }
}
