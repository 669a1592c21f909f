//! Takes input from the peer when the [`ReadGate`](crate::overload::read_gate::ReadGate) allows it.
//! The I/O loop of the socket calls `take_input` in each round.
//!
//! The stream parses a client's input in batches of a few stanzas. A client that sends only one
//! batch is read at once. Each further batch of a burst needs credit from the
//! [pacer](crate::overload::pacer), which admits work only as fast as the node completes it.
//!
//! The [window](crate::connection::unacked_events) limits the stanzas that the session has not
//! handled yet. A stream can also be [relayed](muster_proto::stream::relay) to the home of its
//! account.
//!
//! The read gate holds the reasons for which a socket may not read. On an overloaded thread, it
//! lets a socket read one [quantum](crate::overload::read_gate) at a time.

use std::task::Poll;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, fut};
use muster_cluster::{Fitness, clock};
use muster_proto::sm_queue::is_ahead;
use muster_proto::stream::{Input, Profile, StreamCondition, StreamError};

use super::io::{Io, READ_BYTES};
use super::{Socket, State, ack_coalescing};
use crate::context::NodeContext;
use crate::entity::memory::{CLIENT_BYTES, MemoryShare};
use crate::overload::admission::LoginTurn;
use crate::overload::read_gate::{SocketStatus, WaitReason};

/// The size of three acknowledgements with TLS and WebSocket. Few stanzas are so small.
const ACKS_BYTES_MAX: u64 = 200;
/// A client stays at a node that has withdrawn for slowness while its input waits less than this
/// time. A wait that has begun before the end of the handover may take twice as long.
const SLOW_NODE_WAIT_MAX: Duration = Duration::from_secs(5);

/// Whether this node has withdrawn for slowness, and has handed its slots over. A node withdraws
/// by giving its accounts and rooms to the other nodes.
fn is_slow_without_slots(context: &NodeContext) -> bool {
    let cause = context
        .cluster()
        .and_then(|cluster| cluster.withdrawn_for());
    cause == Some(Fitness::Slow) && !context.handovers.has_moves()
}

impl Socket {
    /// Parses the rest of the last read, or reads once. Returns whether more input
    /// may follow at once.
    pub(super) fn take_input(
        &mut self,
        cx: &mut std::task::Context<'_>,
        ctx: &mut Context<Self>,
    ) -> bool {
        if !self.stream.has_unparsed() {
            if !self.may_take_input(cx, ctx) {
                return false;
            }
            return if self.login.is_some() {
                self.read_before_session(cx, ctx)
            } else {
                self.read(READ_BYTES, cx, ctx)
            };
        }

        let mut has_parsed = self.io.is_closed_by_peer() && self.parse_last_messages(ctx);
        while self.stream.has_unparsed() && self.may_take_input(cx, ctx) {
            self.activity.note_input();
            has_parsed = true;
            // Without new bytes, the stream parses the next batch of its unparsed input.
            self.parse(&[], ctx);
            self.gate.note_burst();
        }

        has_parsed
    }

    /// Adds these bytes to the stream's input, and parses one batch. Acknowledgements do not count
    /// against the socket's read allowance, so the gate is told if the batch has one.
    fn parse(&mut self, bytes: &[u8], ctx: &mut Context<Self>) {
        let acked = self.stream.last_acked();
        self.feed(Input::Bytes(bytes), ctx);

        if self
            .stream
            .last_acked()
            .zip(acked)
            .is_some_and(|(now, before)| is_ahead(now, before))
        {
            self.gate.note_ack();
        }
    }

    /// Whether the read gate allows more input. If not, the socket is woken later.
    fn may_take_input(&mut self, cx: &mut std::task::Context<'_>, ctx: &mut Context<Self>) -> bool {
        if self.state != State::Open {
            return false;
        }

        if self.close_plan.has_begun() && (self.stream.is_closing() || self.is_reading_plain_end())
        {
            // A managed client repeats its unread stanzas. Those of other peers could be lost, so
            // no rate limit delays them.
            self.gate.resume();
            let repeats = self.stream.is_client() && self.stream.is_closing();
            return !repeats && self.stream.wants_bytes() && !self.is_window_full();
        }

        let has_unparsed = self.stream.has_unparsed();
        let status = SocketStatus {
            has_unparsed,
            awaits_login: !self.stream.wants_bytes(),
            // At a visited site, a link to the home that has not taken the last bytes
            // acts as a full window.
            is_window_full: self.is_window_full() || self.is_home_busy(),
            // A managed client acknowledges what it has read, and unacknowledged stanzas have a
            // limit of their own.
            is_output_full: !self.stream.is_managed() && self.is_output_full(),
            needs_read_credit: !has_unparsed
                && self.attachment.has_session()
                && self.io.is_readable(cx),
        };

        // The client owes an acknowledgement. Input that is so small is probably only that.
        // Such input is read without credit, because it frees memory at the session.
        if status.needs_read_credit && self.stream.last_acked() != self.stream.last_written() {
            self.gate.admit_acks(|| {
                self.io
                    .unread_bytes()
                    .is_some_and(|bytes| bytes <= ACKS_BYTES_MAX)
            });
        }

        // The gate calls the closure only when a wait for the pacer begins. `admitted` completes
        // when the pacer gives the credit.
        let wait = self
            .gate
            .check(status, &self.context.overload.pacer, |admitted| {
                let factor = if is_slow_without_slots(&self.context) {
                    1
                } else {
                    2
                };
                let deadline = clock::now() + SLOW_NODE_WAIT_MAX * factor;

                // The pacer has no credit now. Wait for it, and check afterwards whether the wait
                // was so long that the client should move to another node.
                ctx.spawn(
                    fut::wrap_future::<_, Self>(admitted).map(move |(), socket, ctx| {
                        socket.gate.admit();
                        socket.wake();
                        if clock::now() >= deadline {
                            socket.leave_slow_node(ctx);
                        }
                    }),
                );
            });
        wait.is_none()
    }

    /// Whether half of the limit for unsent output is used.
    pub(super) fn is_output_full(&self) -> bool {
        self.unsent_bytes() >= self.context.options.load().limits.unsent_bytes_max / 2
    }

    /// A slow node that has handed its slots over, and still cannot keep up, sends its waiting
    /// clients to other nodes. Only a managed client knows which stanzas it must send again.
    fn leave_slow_node(&mut self, ctx: &mut Context<Self>) {
        let is_slow = is_slow_without_slots(&self.context);
        if is_slow
            && self.state == State::Open
            && self.stream.is_client()
            && self.stream.is_managed()
        {
            let why = "this node is too slow; please connect again";
            self.end(
                StreamError::with_text(StreamCondition::SystemShutdown, why),
                ctx,
            );
        }
    }

    /// As [`Self::read`], for a connection that still logs in. Each turn in the admission queue
    /// allows a limited number of bytes. A password is read only if the limits for failed
    /// logins allow an attempt.
    fn read_before_session(
        &mut self,
        cx: &mut std::task::Context<'_>,
        ctx: &mut Context<Self>,
    ) -> bool {
        if !self.has_turn(LoginTurn::covers_read, cx, ctx) || !self.may_read_response(ctx) {
            return false;
        }

        let bytes_max = self
            .admission
            .login
            .as_ref()
            .map_or(READ_BYTES, |turn| turn.bytes_left());

        let has_more = self.read(bytes_max, cx, ctx);
        // An attempt must not reserve capacity of those limits while the server
        // waits for the client.
        self.suspend_attempt();
        has_more
    }

    /// Reads once. Returns whether more input may follow at once.
    fn read(
        &mut self,
        bytes_max: usize,
        cx: &mut std::task::Context<'_>,
        ctx: &mut Context<Self>,
    ) -> bool {
        debug_assert_eq!(self.state, State::Open, "only an open connection reads");
        if let Io::Relay(_) = self.io {
            return self.read_relayed(cx, ctx);
        }

        // `on_bytes` borrows the whole socket, so `io` is moved out during the read.
        let mut io = std::mem::replace(&mut self.io, Io::Taken);
        let read = io.poll_read(cx, bytes_max, |bytes| self.on_bytes(bytes, ctx));
        self.io = io;

        match read {
            Poll::Pending => {
                self.gate.end_quantum();
                false
            }
            Poll::Ready(Ok(0)) => {
                self.feed(Input::PeerClosed, ctx);
                // The next round writes the last output of the stream and ends.
                self.state != State::Closed
            }
            Poll::Ready(Ok(_)) => true,
            Poll::Ready(Err(_)) => {
                self.on_io_error(ctx);
                false
            }
        }
    }

    /// Passes the bytes of one read to the stream. The home applies the rate limit
    /// to a relayed stream.
    pub(super) fn on_bytes(&mut self, bytes: &[u8], ctx: &mut Context<Self>) {
        self.activity.note_input();
        // While this thread is busy reading, outgoing acknowledgements wait
        // briefly for other output.
        ack_coalescing::note_read();
        self.with_turn(|turn| turn.count_input(bytes.len()));

        // Each client has a limit on its bytes for each second. The bytes of a complete stanza are
        // refunded later, because the limits of the account apply to them.
        let wait = if self.listener.profile == Profile::Client && !self.stream.is_relayed() {
            self.read_rate
                .read(bytes.len(), self.attachment.has_session(), clock::now())
        } else {
            Duration::ZERO
        };

        self.parse(bytes, ctx);
        self.count_unfinished(ctx);

        // A full buffer or unparsed input shows a burst, whose next batch needs
        // credit of the pacer.
        let is_full =
            bytes.len() == READ_BYTES && self.attachment.has_session() && self.stream.is_client();
        if is_full {
            self.gate.end_quantum();
        }
        if is_full || self.stream.has_unparsed() {
            self.gate.note_burst();
        }

        if !wait.is_zero() {
            self.pause(WaitReason::ConnectionRateLimit, wait, ctx);
        }
    }

    /// Counts the unfinished stanza of a client for its domain, and ends the stream if the
    /// domain lacks the memory. Bytes before a login do not count, because a stranger must
    /// not use up the quota.
    fn count_unfinished(&mut self, ctx: &mut Context<Self>) {
        // Each early return drops the share, which frees its part of the quota.
        let share = self.memory.take();
        let bytes = self.stream.unfinished_bytes();
        if bytes <= CLIENT_BYTES || !self.stream.is_client() || self.stream.is_closed() {
            return;
        }

        let Some(account) = self.stream.account() else {
            return;
        };
        // `MemoryShare::new` gives `None` if the domain has no quota of memory.
        let Some(mut share) = share.or_else(|| MemoryShare::new(&self.context, account)) else {
            return;
        };

        // Only the excess counts, because the quota has a fixed amount for each client.
        if share.update(bytes - CLIENT_BYTES, &self.context, account) {
            self.memory = Some(share);
        } else {
            let why = "this domain has no memory left for a large stanza (quota.memory_bytes_max)";
            self.end(
                StreamError::with_text(StreamCondition::ResourceConstraint, why),
                ctx,
            );
        }
    }

    /// Stops reading for a while, unless the socket is paused already.
    pub(super) fn pause(&mut self, reason: WaitReason, time: Duration, ctx: &mut Context<Self>) {
        if self.gate.pause(reason) {
            ctx.run_later(time, |socket, _| {
                socket.gate.resume();
                socket.wake();
            });
        }
    }

    /// Parses the messages of the last read without credit, because they would be lost with the
    /// connection. A client that has left can replace its session at any moment. Returns whether
    /// anything was parsed.
    pub(super) fn parse_last_messages(&mut self, ctx: &mut Context<Self>) -> bool {
        // After this call, messages no longer count for the size of a batch. It returns `false` if
        // that was so already.
        let parses = self.stream.has_unparsed() && self.stream.stop_batching_messages();
        if parses {
            self.feed(Input::Bytes(&[]), ctx);
        }
        parses
    }
}
