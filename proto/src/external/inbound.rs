//! Stanzas and acknowledgements that come from an external domain.

use super::{Change, ExternalDomain, Protocol};
use crate::hooks::Verdict;
use crate::machine::{Env, Machine, Out, SocketId, ToSocket};
use crate::session::SmEvent;
use crate::sm_queue::AckTooHigh;
use crate::stanza::Stanza;
use crate::stream::error::StreamError;
use crate::write_queue;

impl<P: Protocol> ExternalDomain<P> {
    /// Handles an event of a connection in the order of its stanzas. Late events of a lost socket are ignored.
    pub(super) fn handle_sm_event(
        &mut self,
        sid: u64,
        socket: SocketId,
        event: SmEvent,
        env: &Env<'_>,
        out: &mut Out<Self>,
    ) {
        let found = self.connections.iter_mut().find(|it| (it.sid, it.socket) == (sid, socket));
        let Some(queue) = found.map(|it| &mut it.queue).filter(|queue| queue.is_attached()) else { return };
        match event {
            SmEvent::Stanza(number, stanza) => {
                if queue.accept(number, socket, out) {
                    self.handle_inbound(sid, stanza, env, out);
                }
            }
            SmEvent::Answered(number, answer) => {
                if let (true, Some(answer)) = (queue.accept(number, socket, out), answer) {
                    P::answer(self, sid, answer, env, out);
                }
            }
            SmEvent::AckRequested(number) => queue.acknowledge(number, socket, out),
            SmEvent::Acked(h) => match queue.newly_acked(h) {
                Ok(0) => {}
                Ok(_) => self.commit(Change::Acked(sid, h), out),
                Err(AckTooHigh) => {
                    out.socket(socket, ToSocket::End(StreamError::handled_too_high(h, queue.sent)));
                    self.refuse_all(sid, &P::unavailable(&self.address), out);
                }
            },
            // Only streams of clients send these.
            SmEvent::Enable { .. } | SmEvent::Active(_) | SmEvent::Written(_) => {}
        }
    }

    /// Counts the stanzas of a connection up to `number` as handled. All their effects must survive a failover by now.
    pub fn count(&mut self, sid: u64, number: u32, out: &mut Out<Self>) {
        if self.connection(sid).is_some_and(|connection| connection.queue.can_count(number)) {
            self.commit(Change::InboundHandled(sid, number), out);
        }
    }

    /// Routes a stanza of the peer, which may only send for its own domain.
    pub(super) fn handle_inbound(
        &mut self,
        sid: u64,
        mut stanza: Stanza,
        env: &Env<'_>,
        out: &mut Out<Self>,
    ) {
        let is_own = stanza.from.as_ref().is_some_and(|from| from.domain() == self.address.domain());
        if !is_own
            || stanza.to.is_none()
            || self.connection(sid).is_none()
            || !P::admit(self, sid, &mut stanza, env, out)
        {
            return;
        }
        if let Err(error) = write_queue::check(&stanza, env.queue, || self.commit(Change::Refused, out)) {
            return out.refuse(&stanza, error);
        }
        if let Some(to) = stanza.to.as_ref().and_then(|to| env.options.respelled(to)) {
            stanza.to = Some(to);
        }
        match env.features.filter_external(env, &mut self.budgets, &mut stanza) {
            Verdict::Pass => out.route(stanza),
            Verdict::Drop => {}
            Verdict::Refuse(error) => out.refuse(&stanza, error),
        }
    }
}
