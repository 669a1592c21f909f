//! Derives the events of traces from the input and the effects of a step. Machines and features
//! know nothing of traces.
//!
//! An event takes only the head of a stanza. Of the content it takes the condition of an error, and
//! the text only if this step has written it.
//!
//! While any [trace](crate::diagnostics::Trace) runs, an entity calls `Observation::begin` before
//! each step and `Observation::finish` after it. In between, the observation collects *findings*:
//! the outcomes of stanzas. Each becomes an event in the traces that cover its addresses.

use std::sync::Arc;

use jid::{BareJid, FullJid, Jid};
use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::external::Connection;
use muster_proto::machine::{
    Effect, Input, Machine, Order, Out, SessionId, SessionRequest, SocketId, ToSocket,
};
use muster_proto::ns;
use muster_proto::push::{PushOutcome, PushReport};
use muster_proto::session::offline::OFFLINE;
use muster_proto::session::stream_management::parse_resumption_id;
use muster_proto::session::{Resource, SmEvent};
use muster_proto::sm_queue::SmQueue;
use muster_proto::stanza::{Condition, IqType, Kind, Stanza};
use muster_proto::store::Write;
use muster_proto::write_queue::QueueState;

use super::printable;
use super::trace::{EventBuffer, TraceDirection, TraceEvent, TraceOutcome, Tracer};
use crate::delivery::input;
use crate::runtime::clock::now;

/// A connection of an entity.
pub struct Peer<'a> {
    sid: SessionId,
    pub(crate) socket: SocketId,
    /// `None`: another server or a component.
    client: Option<&'a FullJid>,
    queue: Option<&'a SmQueue>,
}

impl<'a> Peer<'a> {
    pub(crate) fn client(it: &'a Resource) -> Self {
        Self {
            sid: it.sid,
            socket: it.socket,
            client: Some(&it.jid),
            queue: it.managed.as_deref(),
        }
    }

    pub(crate) fn external<P>(it: &'a Connection<P>) -> Self {
        Self {
            sid: it.sid,
            socket: it.socket,
            client: None,
            queue: Some(&it.queue),
        }
    }

    /// The address of this peer, if it is the client of that session.
    pub(crate) fn client_of(&self, sid: SessionId) -> Option<&'a FullJid> {
        self.client.filter(|_| self.sid == sid)
    }

    fn device(&self) -> Option<String> {
        self.client
            .map(|client| format!("device {}", client.resource().as_str()))
    }
}

/// An outcome, before it is known which traces get it.
struct Finding {
    stanza: Option<Stanza>,
    outcome: TraceOutcome,
    detail: Option<String>,
    /// Whether the finding is about the stanza of the input, or its answer.
    is_of_input: bool,
}

/// The observation of one step.
pub(crate) struct Observation {
    traces: Arc<Vec<Arc<EventBuffer>>>,
    entity: BareJid,
    /// The stanza of the input.
    input: Option<Stanza>,
    /// Whether the input is a message that should reach somebody from here.
    expects_delivery: bool,
    /// The number of the last stanza in the queue of each connection, before the step.
    sent: Vec<(SessionId, u32)>,
    /// Set if the input is an acknowledgement.
    acknowledged: Option<Acknowledgement>,
    findings: Vec<Finding>,
}

/// An acknowledgement that a step handles (XEP-0198).
struct Acknowledgement {
    /// The session of the connection that has sent it.
    sid: SessionId,
    h: u32,
    /// The traced stanzas that it covers.
    stanzas: Vec<Stanza>,
}

fn is_message(stanza: &Stanza) -> bool {
    matches!(stanza.kind, Kind::Message(_))
}

fn is_error(stanza: &Stanza) -> bool {
    stanza.is_answer() && stanza.kind != Kind::Iq(IqType::Result)
}

/// The condition of an error stanza. Other names could be content of the sender.
fn condition(stanza: &Stanza) -> Option<Condition> {
    let error = is_error(stanza).then(|| stanza.child("error", ns::CLIENT))??;
    error
        .children()
        .find_map(|child| Condition::parse(child.name()))
}

/// The text of an error that this server has written for a message. Errors for requests can
/// quote their payload.
fn own_text(error: &Stanza) -> Option<String> {
    // The error repeats the children of the message, and the element of this server follows them.
    let children = is_message(error).then(|| error.children())?;
    Some(children.last()?.get_child("text", ns::STANZAS)?.text())
}

/// The connection and the number of the acknowledgement in an input.
fn acknowledgement(input: &Input) -> Option<(SessionId, u32)> {
    match input {
        Input::SmEvent {
            sid,
            event: SmEvent::Acked(h),
            ..
        } => Some((*sid, *h)),
        Input::Login {
            request: SessionRequest::Resume { id, h },
            ..
        } => Some((parse_resumption_id(id)?.0, *h)),
        _ => None,
    }
}

impl Tracer {
    /// The node refuses a stanza that no entity has handled.
    pub fn refused_by_node(&self, stanza: &Stanza, error: &Stanza) {
        if self.is_on()
            && let Some(sender) = &stanza.from
        {
            let mut observation = Observation::new(self, sender.to_bare(), Some(stanza.clone()));
            observation.add(error, TraceOutcome::Refused, own_text(error));
            observation.record();
        }
    }
}

impl Observation {
    fn new(tracer: &Tracer, entity: BareJid, input: Option<Stanza>) -> Self {
        let traces = tracer.running();
        let sent = Vec::new();
        let findings = Vec::new();
        Self {
            traces,
            entity,
            input,
            expects_delivery: false,
            sent,
            acknowledged: None,
            findings,
        }
    }

    /// Begins before a step. `None`: the step handles a stanza that concerns no trace.
    #[cold]
    pub(crate) fn begin<'a>(
        tracer: &Tracer,
        entity: &BareJid,
        input: Option<&Input>,
        stanza: Option<&Stanza>,
        is_blocked: impl FnOnce(&Stanza) -> bool,
        peers: impl FnOnce() -> Vec<Peer<'a>>,
    ) -> Option<Box<Self>> {
        let mut observation = Self::new(tracer, entity.clone(), stanza.cloned());
        if stanza.is_some_and(|stanza| !observation.is_traced(stanza)) {
            return None;
        }

        // `routed` has the stanzas from another entity, and is empty for the input of a connection.
        if let Some(stanza) = input.and_then(|input| input::routed(input).last()) {
            observation.expects_delivery = is_message(stanza);
            if is_blocked(stanza) {
                observation.add(
                    stanza,
                    TraceOutcome::Blocked,
                    Some("the receiver has blocked the sender".into()),
                );
            }
        }

        observation.note_peers(&peers(), input);
        Some(Box::new(observation))
    }

    /// Notes the state of the connections before the step.
    fn note_peers(&mut self, peers: &[Peer<'_>], input: Option<&Input>) {
        let peer = |sid: SessionId| peers.iter().find(|peer| peer.sid == sid);
        // The session sets the sender of a client's stanza only during the step.
        if let Some(Input::Client { sid, .. } | Input::SmEvent { sid, .. }) = input
            && let Some((stanza, client)) = self
                .input
                .as_mut()
                .zip(peer(*sid).and_then(|peer| peer.client))
        {
            stanza.from = Some(client.clone().into());
        }

        self.sent = peers
            .iter()
            .filter_map(|peer| Some((peer.sid, peer.queue?.sent)))
            .collect();

        self.acknowledged = input.and_then(acknowledgement).and_then(|(sid, h)| {
            let queue = peer(sid)?.queue?;
            let covered = queue
                .queue
                .iter()
                .take(queue.newly_acked(h).ok()?)
                .map(|queued| &queued.stanza);
            let stanzas = covered
                .filter(|stanza| self.is_traced(stanza))
                .cloned()
                .collect();
            Some(Acknowledgement { sid, h, stanzas })
        });
    }

    /// Ends after the step, and records the events.
    #[cold]
    ///
    /// `queue` is the state of this node's queue of writes. `is_unknown_account` says that the
    /// entity's account does not exist.
    pub(crate) fn finish<M: Machine>(
        mut self,
        peers: &[Peer<'_>],
        is_unknown_account: bool,
        out: &Out<M>,
        queue: QueueState,
    ) {
        self.add_acknowledged(peers);
        if let Some(excess) = &out.budget_excess {
            let action = if excess.is_refused {
                "refused"
            } else {
                "the sender is slowed down"
            };
            self.add_of_input(
                TraceOutcome::RateLimited,
                format!("{}: {action}", excess.limit),
            );
        }

        // A delayed stanza still has an outcome of its own.
        let earlier = self.findings.len();
        for effect in &out.effects {
            match effect {
                Effect::Route(stanza) => self.add_routed(stanza, is_unknown_account),
                Effect::Fanout { stanza, to } => self.add_fanout(stanza, to),
                Effect::Socket(
                    socket,
                    ToSocket::Stanza(stanza) | ToSocket::SmStanza(_, stanza),
                ) => {
                    let device = peers
                        .iter()
                        .find(|peer| peer.socket == *socket)
                        .and_then(Peer::device);
                    let is_client = self.entity.node().is_some();
                    let outcome = if is_client {
                        TraceOutcome::Delivered
                    } else {
                        TraceOutcome::Sent
                    };
                    self.add_for_peer(stanza, outcome, device);
                }
                Effect::Persist(writes, _) => self.add_stored(writes, queue),
                // The step that gets the answer, or the relayed stanza, has the outcome.
                Effect::Query(..) | Effect::Order(_, Order::Partition(_)) => {
                    self.expects_delivery = false
                }
                _ => {}
            }
        }

        self.add_queued(peers);
        for report in out.pushes.iter() {
            self.add_push(report);
        }
        self.add_unanswered(earlier);
        self.record();
    }

    /// Whether a trace covers the entity, or the sender or the receiver of the stanza.
    fn is_traced(&self, stanza: &Stanza) -> bool {
        let addresses = [
            Some(&*self.entity),
            stanza.from.as_ref(),
            stanza.to.as_ref(),
        ];
        self.traces
            .iter()
            .any(|trace| addresses.iter().any(|jid| trace.covers(*jid)))
    }

    /// The stanza of the input, if this stanza is the same, a copy of it, or its answer.
    fn origin(&self, stanza: &Stanza) -> Option<&Stanza> {
        self.input.as_ref().filter(|input| {
            input.kind.name() == stanza.kind.name()
                // `trace` is a number that copies and answers of a stanza keep. Without one, the id
                // and the sender must match.
                && match stanza.trace.0 {
                    0 => stanza.id == input.id && [&stanza.from, &stanza.to].contains(&&input.from),
                    number => number == input.trace.0,
                }
        })
    }

    /// Adds a finding if the stanza belongs to the input, or concerns a trace itself.
    fn add(&mut self, stanza: &Stanza, outcome: TraceOutcome, detail: Option<String>) {
        let is_of_input = self.origin(stanza).is_some();
        if is_of_input || self.is_traced(stanza) {
            self.findings.push(Finding {
                stanza: Some(stanza.clone()),
                outcome,
                detail,
                is_of_input,
            });
        }
    }

    fn add_of_input(&mut self, outcome: TraceOutcome, detail: String) {
        self.findings.push(Finding {
            stanza: self.input.clone(),
            outcome,
            detail: Some(detail),
            is_of_input: true,
        });
    }

    /// Adds the finding for a stanza that the step routes. An error that the step has created is a
    /// refusal, and one that it passes on from another server or a component is a bounce.
    fn add_routed(&mut self, stanza: &Stanza, is_unknown_account: bool) {
        let is_relayed = self.origin(stanza).is_some_and(Stanza::is_answer);
        // A domain whose connections have queues is another server or a component.
        let is_external = self.entity.node().is_none() && !self.sent.is_empty();
        let is_from_peer = is_external
            && stanza
                .from
                .as_ref()
                .is_some_and(|it| it.domain() == self.entity.domain());

        match (is_error(stanza), is_relayed) {
            (true, false) if is_unknown_account => {
                self.add(
                    stanza,
                    TraceOutcome::Refused,
                    Some("there is no such account".into()),
                );
            }
            (true, false) => {
                // If the input is itself an answer, the text can come from another
                // party, and is left out.
                let may_be_foreign = self.input.as_ref().is_some_and(Stanza::is_answer);
                self.add(
                    stanza,
                    TraceOutcome::Refused,
                    own_text(stanza).filter(|_| !may_be_foreign),
                );
            }
            (true, true) if is_from_peer => self.add(stanza, TraceOutcome::Bounced, None),
            _ => self.add(stanza, TraceOutcome::Routed, None),
        }
    }

    fn add_fanout(&mut self, stanza: &Stanza, to: &[Jid]) {
        match to {
            [only] => self.add(
                &stanza.clone().with_to(only.clone()),
                TraceOutcome::Routed,
                None,
            ),
            _ => self.add(
                stanza,
                TraceOutcome::Routed,
                Some(format!("{} receivers", to.len())),
            ),
        }
    }

    /// A stanza goes to a connection or to its queue.
    fn add_for_peer(&mut self, stanza: &Stanza, outcome: TraceOutcome, device: Option<String>) {
        match (self.origin(stanza), device) {
            (Some(input), _) if is_error(stanza) && !input.is_answer() => {
                self.add(stanza, TraceOutcome::Refused, own_text(stanza));
            }
            // A copy for another device wraps the message, and has no id of its own.
            (Some(input), Some(device)) if is_message(stanza) && stanza.from != input.from => {
                self.add_of_input(outcome, format!("{device}, as a copy"));
            }
            (_, device) => self.add(stanza, outcome, device),
        }
    }

    /// Adds a finding for each stanza that the step writes to the offline
    /// messages or to an archive.
    fn add_stored(&mut self, writes: &[Write], queue: QueueState) {
        for write in writes {
            let Write::Append(key, _, xml) = write else {
                continue;
            };
            let outcome = match key.collection {
                name if name == OFFLINE.name => TraceOutcome::StoredOffline,
                name if name == ARCHIVE.name || name == HISTORY.name => TraceOutcome::Archived,
                _ => continue,
            };
            let Ok(stanza) = Stanza::parse(xml) else {
                continue;
            };

            let note = if queue == QueueState::Normal {
                ""
            } else {
                "; the write waits for the store"
            };
            let detail = format!("for {}{note}", key.owner);
            // A room archives the message with another sender.
            if outcome == TraceOutcome::Archived && self.input.as_ref().is_some_and(is_message) {
                self.add_of_input(outcome, detail)
            } else {
                self.add(&stanza, outcome, Some(detail))
            }
        }
    }

    /// A connection that is lost, or not made yet, gets no effect: only its queue grows.
    fn add_queued(&mut self, peers: &[Peer<'_>]) {
        for peer in peers {
            let Some(queue) = peer.queue.filter(|queue| !queue.is_attached()) else {
                continue;
            };

            let before = self
                .sent
                .iter()
                .find(|(sid, _)| *sid == peer.sid)
                .map_or(0, |(_, sent)| *sent);
            let new = usize::try_from(queue.sent.wrapping_sub(before)).unwrap_or(usize::MAX);
            for queued in queue
                .queue
                .iter()
                .skip(queue.queue.len().saturating_sub(new))
            {
                self.add_for_peer(&queued.stanza, TraceOutcome::Queued, peer.device());
            }
        }
    }

    /// Adds a finding for each stanza that the input has acknowledged, if the queue has accepted
    /// that acknowledgement.
    fn add_acknowledged(&mut self, peers: &[Peer<'_>]) {
        let Some(Acknowledgement { sid, h, stanzas }) = self.acknowledged.take() else {
            return;
        };

        let is_accepted =
            |peer: &&Peer<'_>| peer.sid == sid && peer.queue.is_some_and(|it| it.acked() == h);
        let Some(peer) = peers.iter().find(is_accepted) else {
            return;
        };

        let (outcome, detail) = match peer.device() {
            Some(device) => (TraceOutcome::Acknowledged, device),
            None => (
                TraceOutcome::Confirmed,
                "only written, if the peer cannot acknowledge (XEP-0198)".into(),
            ),
        };
        for stanza in stanzas.iter() {
            self.add(stanza, outcome, Some(detail.clone()));
        }
    }

    fn add_push(&mut self, PushReport { domain, outcome }: &PushReport) {
        let (outcome, status) = match outcome {
            PushOutcome::Sent => (TraceOutcome::Pushed, "sent"),
            PushOutcome::Accepted => (TraceOutcome::Pushed, "accepted"),
            PushOutcome::Delayed => (TraceOutcome::RateLimited, "delayed"),
            PushOutcome::Failed(reason) => (TraceOutcome::PushFailed, reason.name()),
        };
        self.add_of_input(outcome, format!("app server {domain}: {status}"));
    }

    /// Reports the input itself, unless the findings after the `earlier` ones do.
    fn add_unanswered(&mut self, earlier: usize) {
        let Some(input) = self.input.clone() else {
            return;
        };

        let is_result = |it: &Finding| {
            it.stanza
                .as_ref()
                .is_some_and(|it| it.kind == Kind::Iq(IqType::Result))
        };
        let reports_input = |it: &Finding| it.is_of_input && !(input.is_request() && is_result(it));
        let is_blocked = self
            .findings
            .first()
            .is_some_and(|it| it.outcome == TraceOutcome::Blocked);

        if !is_blocked && !self.findings.iter().skip(earlier).any(reports_input) {
            let outcome = if self.expects_delivery {
                TraceOutcome::NotDelivered
            } else {
                TraceOutcome::Handled
            };
            self.findings.insert(
                0,
                Finding {
                    stanza: Some(input),
                    outcome,
                    detail: None,
                    is_of_input: true,
                },
            );
        }
    }

    /// Gives each finding to the traces that it concerns.
    fn record(&self) {
        for finding in &self.findings {
            let input = self.input.as_ref().filter(|_| finding.is_of_input);
            let stanza = finding.stanza.as_ref();
            let (mut from, mut to) =
                stanza.map_or((None, None), |it| (it.from.as_ref(), it.to.as_ref()));
            // These events describe the original stanza, and not its error.
            if matches!(
                finding.outcome,
                TraceOutcome::Refused | TraceOutcome::Bounced
            ) {
                std::mem::swap(&mut from, &mut to);
            }

            for trace in self.traces.iter() {
                let direction = match input {
                    _ if trace.covers(to) => TraceDirection::In,
                    _ if trace.covers(from) => TraceDirection::Out,
                    Some(input) if trace.covers(input.from.as_ref()) => TraceDirection::Out,
                    _ if trace.covers(Some(&*self.entity)) => TraceDirection::In,
                    _ => continue,
                };
                trace.push(self.event(finding, direction, from, to));
            }
        }
    }

    /// The event that a trace shows for a finding.
    fn event(
        &self,
        finding: &Finding,
        direction: TraceDirection,
        from: Option<&Jid>,
        to: Option<&Jid>,
    ) -> TraceEvent {
        let stanza = finding.stanza.as_ref();
        let kind = match finding.outcome {
            TraceOutcome::Refused => stanza
                .and_then(|it| self.origin(it))
                .and_then(|it| it.kind.type_name()),
            TraceOutcome::Bounced => None,
            _ => stanza.and_then(|it| it.kind.type_name()),
        };

        TraceEvent {
            at: now().0,
            node: String::new(),
            entity: self.entity.clone(),
            direction,
            kind: stanza.map(|it| {
                [it.kind.name()]
                    .into_iter()
                    .chain(kind)
                    .collect::<Vec<_>>()
                    .join(" ")
            }),
            from: from.map(|jid| printable(jid.as_str())),
            to: to.map(|jid| printable(jid.as_str())),
            id: stanza.and_then(|it| it.id.as_deref()).map(printable),
            outcome: finding.outcome,
            error: stanza
                .and_then(condition)
                .map(|condition| condition.name().to_owned()),
            detail: finding.detail.as_deref().map(printable),
        }
    }
}
