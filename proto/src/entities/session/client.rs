//! Stanzas of the account's own clients. The session sets their `from`, applies the filters, and
//! routes them (RFC 6120 §8.1, §10).

use jid::Jid;

use super::subscription::Verb;
use super::{Change, Session, repetitions};
use crate::base::write_queue;
use crate::entities::hooks::{AddressKind, Cx, Event, Filter, Verdict};
use crate::entities::machine::{Env, Machine, SessionId, Step};
use crate::entities::pubsub::PubsubNode;
use crate::model::classify::classify;
use crate::model::options::HostKind;
use crate::ns;
use crate::stanza::{Condition, Kind, MessageType, PresenceType, Stanza, StanzaError};

/// The destination of a stanza.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    /// To a hosted domain, or to one of its services.
    Host(HostKind),
    /// To this account or one of its resources.
    Own,
    /// To another account, a room, a component or another server.
    Other,
}

impl Session {
    /// Handles a stanza from a client of the account, or defers it.
    ///
    /// Flow control (`pace` in `pacing.rs`) keeps a stanza for later if the client has too many
    /// joins or queries in progress, or if the account is far over its rate limit.
    pub(super) fn on_client_stanza(
        &mut self,
        sid: SessionId,
        stanza: Stanza,
        step: &mut Step<'_, Self>,
    ) {
        if let Some(stanza) = self.pace(sid, stanza, step) {
            self.handle_admitted(sid, stanza, step);
        }
    }

    /// Handles a client's stanza that flow control has admitted.
    pub(super) fn handle_admitted(
        &mut self,
        sid: SessionId,
        stanza: Stanza,
        step: &mut Step<'_, Self>,
    ) {
        let first = step.out.effects.len();
        self.handle_client(sid, stanza, false, step);
        // The account pays for the stanzas that this stanza has caused for its own clients.
        self.charge_notifications(step.out.effects.get(first..).unwrap_or_default(), step);
    }

    /// Addresses a client's stanza, checks it against limits and filters, and then
    /// routes or answers it.
    ///
    /// `is_closing` means that the stanza was deferred and its session now ends, so the rate limit
    /// must not refuse it.
    ///
    /// The filters and hooks are those of features, such as blocking or the archive. The stanza is
    /// ignored if its session has ended.
    pub(super) fn handle_client(
        &mut self,
        sid: SessionId,
        mut stanza: Stanza,
        is_closing: bool,
        step: &mut Step<'_, Self>,
    ) {
        let Some(resource) = self.resources.get(sid) else {
            return;
        };

        // Subscriptions are between accounts (RFC 6121 §3.1.2), all else is between clients
        // (RFC 6120 §8.1.2.1).
        stanza.from = Some(match verb(&stanza) {
            Some(_) => self.address.clone().into(),
            None => resource.jid.clone().into(),
        });
        if stanza.to.is_none() && !matches!(stanza.kind, Kind::Presence(_)) {
            stanza.to = Some(self.address.clone().into()); // RFC 6120 §10.3
        }
        // The receiver's domain may spell a non-ASCII name differently. Routing
        // needs that spelling.
        if let Some(to) = stanza.to.as_ref().and_then(|to| step.options.respelled(to)) {
            stanza.to = Some(to);
        }

        // RFC 6120 §8.2.3: a request has an id and a payload.
        if stanza.is_request() && (stanza.id.is_none() || stanza.payload.is_none()) {
            let text = "A request needs an id and a payload.";
            return self.bounce(sid, &stanza, Condition::BadRequest.text(text), step);
        }

        // The next two checks refuse the stanza if the queue of writes to the store is full, or a
        // queue of events for external receivers. `InputRecorded` replicates the refusal, so that a
        // new owner does not accept a repetition of the stanza after the client got an error.
        if let Err(error) = write_queue::check(&stanza, step.queue, || {
            self.commit(Change::InputRecorded, step)
        }) {
            return self.bounce(sid, &stanza, error, step);
        }
        if let Err(error) = crate::entities::events::admit_sent(self, &stanza, step.options) {
            self.commit(Change::InputRecorded, step);
            return self.bounce(sid, &stanza, error, step);
        }

        let address_kind = self.address_kind(stanza.to.as_ref(), step);
        // The rate limits of the account apply (`charges.rs`), and then the restrictions for
        // anonymous users (`guests.rs`).
        let charged = if is_closing {
            self.charge_at_close(sid, &stanza, address_kind, step)
        } else {
            self.charge(sid, &stanza, address_kind, step)
        };
        if let Err(error) = charged.and_then(|()| self.restrict_guest(&mut stanza, step)) {
            return self.bounce(sid, &stanza, error, step);
        }

        match filter_and_announce(
            &mut Cx::new(address_kind, self, Some(sid), step),
            &mut stanza,
        ) {
            Verdict::Pass => {}
            Verdict::Drop => return,
            Verdict::Refuse(error) => return self.bounce(sid, &stanza, error, step),
        }

        // The room must learn of the invitation before the invitee tries to enter.
        if let Some(report) = crate::entities::room::report_direct_invitation(&stanza, step) {
            step.route(report);
        }

        match (stanza.kind, self.destination(stanza.to.as_ref(), step)) {
            (Kind::Presence(kind), destination) => {
                // Presence to a hosted domain or service itself is dropped. Only a subscription
                // request gets an error.
                if stanza.to.is_none() || !matches!(destination, Destination::Host(_)) {
                    self.presence_out(sid, kind, stanza, step);
                } else if kind == PresenceType::Subscribe {
                    let error = Condition::ServiceUnavailable.text("A server has no presence.");
                    self.bounce(sid, &stanza, error, step);
                }
            }
            (_, Destination::Host(HostKind::PubSub)) if needs_service(&stanza, step) => {
                step.route(stanza)
            }
            // The session answers this itself, in the name of the domain or service.
            (Kind::Iq(_), Destination::Host(host)) => self.answer(host.into(), &stanza, step),
            (Kind::Message(kind), Destination::Host(_)) => {
                // RFC 6121 §8.4: the server itself accepts no messages.
                if !matches!(kind, MessageType::Error | MessageType::Headline) {
                    let text = "This address does not accept messages.";
                    let error = Condition::ServiceUnavailable.text(text);
                    self.bounce(sid, &stanza, error, step);
                }
            }
            // The stanza stays in this entity, but passes the same checks and delivery rules as one
            // from another address.
            (Kind::Iq(_) | Kind::Message(_), Destination::Own) => self.handle_inbound(stanza, step),
            (Kind::Iq(_) | Kind::Message(_), Destination::Other) => step.route(stanza),
        }
    }

    /// Sends a message or a request in the name of the account, for the HTTP API or a privileged
    /// component (XEP-0356 §4.2). These senders have their own rate limits, so the budget of the
    /// account is not charged.
    ///
    /// # Errors
    /// A filter has refused the stanza, or a queue of events for external receivers is full.
    pub fn send_as_account(
        &mut self,
        mut stanza: Stanza,
        step: &mut Step<'_, Self>,
    ) -> Result<(), StanzaError> {
        crate::entities::events::admit_sent(self, &stanza, step.options)?;

        let address_kind = self.address_kind(stanza.to.as_ref(), step);
        match filter_and_announce(&mut Cx::new(address_kind, self, None, step), &mut stanza) {
            Verdict::Pass => {}
            Verdict::Drop => return Ok(()),
            Verdict::Refuse(error) => return Err(error),
        }

        match (stanza.kind, self.destination(stanza.to.as_ref(), step)) {
            (_, Destination::Own) => self.handle_inbound(stanza, step),
            (_, Destination::Host(HostKind::PubSub)) if needs_service(&stanza, step) => {
                step.route(stanza)
            }
            (Kind::Iq(_), Destination::Host(host)) => self.answer(host.into(), &stanza, step),
            _ => step.route(stanza),
        }
        Ok(())
    }

    /// Sends a client's presence again because the server has changed it. Does nothing if a newer
    /// presence is deferred, because the old presence would follow and replace the newer one.
    pub fn repeat_presence(&mut self, sid: SessionId, presence: Stanza, step: &mut Step<'_, Self>) {
        if !self.resources.has_deferred_broadcast(sid) {
            self.on_client_stanza(sid, presence, step);
        }
    }

    /// Returns an error to the client that sent the stanza, unless the stanza is itself an answer.
    /// The error for a possible [repetition](repetitions) passes the receiver's entity.
    pub(super) fn bounce(
        &mut self,
        sid: SessionId,
        stanza: &Stanza,
        error: impl Into<StanzaError>,
        step: &mut Step<'_, Self>,
    ) {
        let error = error.into();
        let error = match &stanza.to {
            Some(to) if step.out.may_be_repeated && self.may_have_arrived(stanza, step) => {
                if step.options.is_here(to) {
                    return step.route(repetitions::refusal(stanza, &error, step.options));
                }
                // An answer of another site could take as long as a cut of its link.
                crate::base::doubt::in_doubt(stanza, error)
            }
            _ => stanza.error(error),
        };

        let (Some(mut error), Some(resource)) = (error, self.resources.get(sid)) else {
            return;
        };

        error.to = Some(resource.jid.clone().into());
        error
            .from
            .get_or_insert_with(|| self.address.clone().into());
        self.deliver(sid, error, step);
    }

    /// Whether the stanza is a message that another entity could have got.
    fn may_have_arrived(&self, stanza: &Stanza, env: &Env<'_>) -> bool {
        let to = stanza.to.as_ref();
        matches!(stanza.kind, Kind::Message(kind) if kind != MessageType::Error)
            && !classify(stanza).may_be_discarded()
            && self.destination(to, env) == Destination::Other
    }

    /// Classifies the receiver of a stanza. A stanza without `to` is for the account itself.
    ///
    /// An address at a service that has a local part, such as a room, is `Other`.
    fn destination(&self, to: Option<&Jid>, env: &Env<'_>) -> Destination {
        let Some(to) = to else {
            return Destination::Own;
        };
        if self.is_own(to) {
            return Destination::Own;
        }

        let host = if to.node().is_none() {
            env.options.host(to.domain().as_str())
        } else {
            None
        };
        host.map_or(Destination::Other, Destination::Host)
    }

    /// Checks a stanza that the account sends by itself to an address of the user's choice, as if a
    /// client had sent it.
    ///
    /// Push notifications and requests to approve a publish-subscribe subscription use this check.
    /// It applies only the restrictions for guests and the filters of features. It charges no rate
    /// limit, and sends nothing.
    pub fn may_send(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) -> bool {
        // `is_isolated_from`: the account is anonymous, and may not reach other servers.
        let is_isolated = stanza
            .to
            .as_ref()
            .is_some_and(|to| self.is_isolated_from(to, step));
        let mut cx = Cx::new(
            self.address_kind(stanza.to.as_ref(), step),
            self,
            None,
            step,
        );

        !is_isolated
            && cx
                .step
                .features
                .filter(Filter::FromClient, &mut cx, &mut stanza.clone())
                == Verdict::Pass
    }

    /// The kind of an address, for features.
    pub(super) fn address_kind(&self, to: Option<&Jid>, env: &Env<'_>) -> AddressKind {
        match (self.destination(to, env), to) {
            (Destination::Host(host), _) => host.into(),
            (Destination::Other, Some(to))
                if env.options.conference(to.domain().as_str()).is_some() =>
            {
                AddressKind::Room
            }
            (Destination::Own | Destination::Other, _) => AddressKind::Account,
        }
    }
}

/// Runs the filters for a stanza that the account sends. If the stanza passes, the
/// features learn of it.
fn filter_and_announce(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let verdict = cx.step.features.filter(Filter::FromClient, cx, stanza);
    if verdict == Verdict::Pass {
        cx.step.features.run_hooks(cx, &Event::Sent(stanza));
    }

    verdict
}

/// Whether a stanza to a publish-subscribe service must be routed there, because the session cannot
/// answer it. That holds if it names a node, or if it reads the lists of nodes at a site other than
/// the primary one. Only the primary site stores these lists.
fn needs_service(stanza: &Stanza, env: &Env<'_>) -> bool {
    let reads_lists = || {
        stanza
            .payload
            .as_ref()
            .is_some_and(|payload| *payload.ns != *ns::DISCO_INFO)
    };

    PubsubNode::name_in(stanza).is_some() || !env.options.sites.is_primary() && reads_lists()
}

/// The type of a subscription stanza, such as `subscribe`. `None` for all other stanzas.
pub(super) fn verb(stanza: &Stanza) -> Option<Verb> {
    match stanza.kind {
        Kind::Presence(kind) => Verb::of(kind),
        Kind::Message(_) | Kind::Iq(_) => None,
    }
}
