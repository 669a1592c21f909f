//! Data that waits for a client that reads slowly.
//!
//! Waiting stanzas are not serialised, because clients that get the same stanza then share its
//! memory. They are written after the client has read earlier data. The connection is closed if the
//! client reads nothing for a while, or if too much data waits.
//!
//! After it has sent stored messages, the session sends `ReportWritten` to learn when they have
//! been written. That request waits in order with the stanzas.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use actix::{AsyncContext, Context};
use muster_proto::machine::ToSocket;
use muster_proto::session::SmEvent;
use muster_proto::stream::{Input, Timeout};

use super::unacked_events::SessionEvent;
use super::{Socket, State};

// queue: Output for a slow client | {OVERSHOOT_FACTOR_MAX} times `limits.unsent_bytes_max`; {NODE_BYTES_MAX} for each node | FIFO | – | The connection closes, and the client can resume.

/// The number of bytes that are written ahead of the client. Further data waits as stanzas.
const AHEAD_BYTES: usize = 64 * 1024;
/// If more than `limits.unsent_bytes_max` waits for a client, it must read
/// something within this time.
const PROGRESS_TIME: Duration = Duration::from_secs(10);
/// The factor by which a client that reads can exceed `limits.unsent_bytes_max`.
const OVERSHOOT_FACTOR_MAX: usize = 16;
/// When this number of bytes waits on the node, no client can exceed `limits.unsent_bytes_max`.
const NODE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The number of bytes that wait for all clients of the process.
static NODE_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The waiting data of one client.
#[derive(Default)]
pub(super) struct Backlog {
    messages: VecDeque<ToSocket>,
    bytes: usize,
    /// The number of messages that were written.
    written: u64,
    /// A timer checks whether the client reads.
    is_timer_set: bool,
}

impl Backlog {
    fn push(&mut self, message: ToSocket) {
        let bytes = bytes(&message);
        self.bytes += bytes;
        NODE_BYTES.fetch_add(bytes, Ordering::Relaxed);
        self.messages.push_back(message);
    }

    fn pop(&mut self) -> Option<ToSocket> {
        let message = self.messages.pop_front()?;
        let bytes = bytes(&message);
        self.bytes -= bytes;
        NODE_BYTES.fetch_sub(bytes, Ordering::Relaxed);
        self.written += 1;

        Some(message)
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        NODE_BYTES.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

fn bytes(message: &ToSocket) -> usize {
    match message {
        ToSocket::Stanza(stanza) | ToSocket::SmStanza(_, stanza) => stanza.bytes(),
        _ => 0,
    }
}

/// Whether the message must stay in order with the client's stanzas.
fn is_in_order(message: &ToSocket) -> bool {
    matches!(
        message,
        ToSocket::Stanza(_)
            | ToSocket::SmStanza(..)
            | ToSocket::Enabled { .. }
            | ToSocket::NotEnabled(_)
            | ToSocket::ReportWritten(_)
    )
}

impl Socket {
    /// Keeps a message for later if the client has much to read. Returns the message if it
    /// can be written now.
    pub(super) fn hold_back(
        &mut self,
        message: ToSocket,
        ctx: &mut Context<Self>,
    ) -> Option<ToSocket> {
        // A report claims that all earlier output is written, so it waits for any unsent byte.
        let is_report = matches!(message, ToSocket::ReportWritten(_));
        let is_busy = self.backlog.is_some() || self.unsent.len() >= AHEAD_BYTES;
        let must_wait = is_busy || is_report && self.unsent.len() > 0;
        if !must_wait || !is_in_order(&message) {
            return Some(message);
        }

        self.backlog.get_or_insert_default().push(message);
        self.check_backlog(ctx);
        None
    }

    /// The number of bytes that wait for the client.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent.len() + self.backlog.as_ref().map_or(0, |backlog| backlog.bytes)
    }

    /// Moves waiting messages into the write buffer, and returns whether there were any. The I/O
    /// loop calls this when the connection has accepted all earlier output.
    pub(super) fn write_waiting(&mut self, ctx: &mut Context<Self>) -> bool {
        let had_backlog = self.backlog.is_some();
        while let Some(backlog) = &mut self.backlog {
            let reports = matches!(backlog.messages.front(), Some(ToSocket::ReportWritten(_)));
            if self.unsent.len() >= AHEAD_BYTES || reports && self.unsent.len() > 0 {
                break;
            }

            match backlog.pop() {
                Some(message) => self.handle_session_message(message, ctx),
                None => self.backlog = None,
            }
        }

        had_backlog
    }

    /// Writes waiting data before the stream ends, up to the limit for the client. This function
    /// drops the rest. The session of a managed client still has those stanzas.
    pub(super) fn write_all_waiting(&mut self, ctx: &mut Context<Self>) {
        while self.unsent.len() < self.context.options.load().limits.unsent_bytes_max
            && let Some(message) = self.backlog.as_mut().and_then(|backlog| backlog.pop())
        {
            self.handle_session_message(message, ctx);
        }

        self.backlog = None;
    }

    /// Reports to the session that all earlier data is written. A managed client is asked for an
    /// acknowledgement instead.
    pub(super) fn report_written(&mut self, id: u64, ctx: &mut Context<Self>) {
        // The socket delays some acknowledgements of the client, but the session
        // now waits for them.
        self.hasten_acks();
        match self.stream.is_managed() {
            // This input makes the stream write `<r/>`. If none is needed, an earlier request
            // covers all written stanzas.
            true if self.stream.needs_ack_request() => self.feed(Input::Timeout(Timeout::Ack), ctx),
            true => {}
            // The peer has closed its stream or its connection, and may be gone. So a write is no
            // evidence of delivery. After the server's closing tag, no stanza is written at all.
            false if self.state == State::AwaitingSafe || self.stream.has_sent_end() => {}
            false => self.send_event(SessionEvent::SmEvent(SmEvent::Written(id))),
        }
    }

    /// Enforces `limits.unsent_bytes_max`. A client above it stays connected while it reads
    /// something every [`PROGRESS_TIME`], up to [`OVERSHOOT_FACTOR_MAX`] times the limit.
    fn check_backlog(&mut self, ctx: &mut Context<Self>) {
        let bytes_max = self.context.options.load().limits.unsent_bytes_max;
        let waiting = self.unsent_bytes();
        if waiting <= bytes_max {
            return;
        }

        let times = if NODE_BYTES.load(Ordering::Relaxed) > NODE_BYTES_MAX {
            1
        } else {
            OVERSHOOT_FACTOR_MAX
        };
        if waiting > bytes_max.saturating_mul(times) {
            return self.close_slow_client(ctx);
        }

        let Some(backlog) = &mut self.backlog else {
            return;
        };
        if !std::mem::replace(&mut backlog.is_timer_set, true) {
            let before = (backlog.written, self.unsent.progress());
            ctx.run_later(PROGRESS_TIME, move |socket, ctx| {
                let progress = socket.unsent.progress();
                let Some(backlog) = &mut socket.backlog else {
                    return;
                };

                backlog.is_timer_set = false;
                if (backlog.written, progress) == before {
                    socket.close_slow_client(ctx)
                } else {
                    socket.check_backlog(ctx)
                }
            });
        }
    }

    /// Closes the connection without a stream error, which the client would not read. The
    /// session stays resumable.
    fn close_slow_client(&mut self, ctx: &mut Context<Self>) {
        if self.state == State::Closed {
            return;
        }

        crate::runtime::metrics::muster_slow_clients_total().increment(1);
        let jid = self
            .stream
            .account()
            .map(|account| self.context.redacted(account).to_string());
        let bytes = self.unsent_bytes();
        let stream = self.stream.id();
        tracing::info!(peer = %self.peer(), jid, bytes, %stream, "a client does not read; its connection was closed");

        // `true` keeps the session resumable.
        self.detach(true);
        self.close_now(ctx);
    }
}
