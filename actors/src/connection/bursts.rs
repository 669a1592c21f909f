//! A client that sends a few stanzas at a time is read at once. Each further batch of a burst needs credit of the pacer.

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use muster_proto::stream::Input;

use super::io::READ_BYTES;
use super::{Socket, State};

/// Whether a connection may take more from its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Credit {
    /// The connection may take one read or one batch.
    Granted,
    /// The client is in a burst, so the connection must ask the pacer.
    Spent,
    /// The connection waits for the pacer.
    Awaited,
}

impl Socket {
    /// Whether the connection may take more now. If not, it is woken when it may.
    pub(super) fn has_credit(&mut self, ctx: &mut Context<Self>) -> bool {
        if self.credit == Credit::Spent {
            self.credit = Credit::Granted;
            if let Some(admitted) = self.context.pace(1) {
                self.credit = Credit::Awaited;
                ctx.spawn(admitted.into_actor(self).map(|(), socket, _| {
                    socket.credit = Credit::Granted;
                    socket.wake();
                }));
            }
        }
        self.credit == Credit::Granted
    }

    /// Notes a read of this size. More than one batch, or a full buffer, is a burst.
    pub(super) fn note_read(&mut self, bytes: usize) {
        let is_full = bytes == READ_BYTES && self.sid.is_some() && self.stream.is_client();
        if is_full || self.stream.has_unparsed() {
            self.credit = Credit::Spent;
        }
    }

    /// Parses the messages of the last read without credit, because they would be lost with the connection. A client that has
    /// left can replace its session at any moment. Returns whether anything was parsed.
    pub(super) fn parse_last_messages(&mut self, ctx: &mut Context<Self>) -> bool {
        let parses = self.stream.has_unparsed() && self.stream.stop_batching_messages();
        if parses {
            self.feed(Input::Bytes(&[]), ctx);
        }
        parses
    }

    /// Parses the rest of the last read, as far as the session and the pacer allow. Returns whether it made progress.
    pub(super) fn parse_batches(&mut self, ctx: &mut Context<Self>) -> bool {
        let mut has_parsed = self.io.is_closed_there() && self.parse_last_messages(ctx);
        while self.state == State::Open
            && self.stream.has_unparsed()
            && !self.is_far_behind()
            && self.has_credit(ctx)
        {
            (self.heard, self.credit, has_parsed) = (true, Credit::Spent, true);
            self.feed(Input::Bytes(&[]), ctx);
        }
        has_parsed
    }
}
