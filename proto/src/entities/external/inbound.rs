//! Stanzas and acknowledgements that come from an external domain.

use super::{Change, ExternalDomain, Protocol};
use crate::base::write_queue;
use crate::entities::hooks::Verdict;
use crate::entities::machine::{Machine, SessionId, SocketId, Step, ToSocket};
use crate::entities::rules;
use crate::entities::session::SmEvent;
use crate::entities::sm_queue::AckTooHigh;
use crate::stanza::Stanza;
use crate::xml::stream::StreamError;

impl<P: Protocol> ExternalDomain<P> {
    /// Handles an event of a connection in the order of its stanzas. Late events of a lost
    /// socket are ignored.
    pub(super) fn handle_sm_event(
        &mut self,
        sid: SessionId,
        socket: SocketId,
        event: SmEvent,
        step: &mut Step<'_, Self>,
    ) {
        let found = self
            .connections
            .iter_mut()
            .find(|it| (it.sid, it.socket) == (sid, socket));
        let Some(queue) = found
            .map(|it| &mut it.queue)
            .filter(|queue| queue.is_attached())
        else {
            return;
        };
        match event {
            SmEvent::Stanza(number, stanza) => {
                if queue.accept(number, socket, step) {
                    self.handle_inbound(sid, stanza, step);
                }
            }
            SmEvent::Answered(number, answer) => {
                if let (true, Some(answer)) = (queue.accept(number, socket, step), answer) {
                    P::answer(self, sid, answer, step);
                }
            }
            SmEvent::AckRequested(number) => queue.acknowledge(number, socket, step),
            SmEvent::Acked(h) => match queue.newly_acked(h) {
                Ok(0) => {}
                Ok(_) => self.confirm(sid, h, step),
                Err(AckTooHigh) => {
                    step.socket(
                        socket,
                        ToSocket::End(StreamError::handled_too_high(h, queue.sent)),
                    );
                    self.refuse_all(sid, &P::unavailable(&self.address), step);
                }
            },
            // Only streams of clients send these.
            SmEvent::Enable { .. } | SmEvent::Active(_) | SmEvent::Written(_) => {}
            SmEvent::Closing => {}
        }
    }

    /// Counts the stanzas of a connection up to `number` as handled. All their effects must survive
    /// a failover by now.
    pub fn count(&mut self, sid: SessionId, number: u32, step: &mut Step<'_, Self>) {
        if self
            .connection(sid)
            .is_some_and(|connection| connection.queue.can_count(number))
        {
            self.commit(Change::InboundHandled(sid, number), step);
        }
    }

    /// Routes a stanza of the peer, which may only send for its own domain.
    pub(super) fn handle_inbound(
        &mut self,
        sid: SessionId,
        mut stanza: Stanza,
        step: &mut Step<'_, Self>,
    ) {
        let is_own = stanza
            .from
            .as_ref()
            .is_some_and(|from| from.domain() == self.address.domain());
        if !is_own
            || stanza.to.is_none()
            || self.connection(sid).is_none()
            || !P::admit(self, sid, &mut stanza, step)
        {
            return;
        }
        if let Err(error) = write_queue::check(&stanza, step.queue, || {
            self.commit(Change::InputRecorded, step)
        }) {
            return step.refuse(&stanza, error);
        }
        if let Some(to) = stanza.to.as_ref().and_then(|to| step.options.respelled(to)) {
            stanza.to = Some(to);
        }
        step.out.is_partition_busy |= self.load.count(step.now);
        let mut verdict = step
            .features
            .filter_external(step, &mut self.budgets, &mut stanza);
        if verdict == Verdict::Pass {
            let decision = rules::of_external(&stanza, step);
            verdict = rules::enforce(&decision, &mut stanza, step);
        }
        match verdict {
            Verdict::Pass => step.route(stanza),
            Verdict::Drop => {}
            Verdict::Refuse(error) => step.refuse(&stanza, error),
        }
    }
}
