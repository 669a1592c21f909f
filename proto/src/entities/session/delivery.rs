//! Delivery of stanzas to an account: the rules of RFC 6121 §8.5 as one pure function, and its use.
//!
//! An inbound stanza passes `receive`, `handle_inbound` and `filter_and_deliver`. Then `deliver`
//! hands it to each chosen client.
//!
//! Some steps matter only with sites. `step.arrival` is set if the stanza comes from another site.
//! Such a stanza can be a [replay](crate::site::replay).

use super::hidden_presence::is_hidden_from;
use super::presence::is_stale_leave_confirmation;
use super::published_presence::{PUBLISH, RESOURCE};
use super::submission::SUBMIT;
use super::withdrawal::left_room;
use super::{Change, Resource, Session, repetitions};
use crate::base::write_queue::{self, QueueState};
use crate::entities::hooks::{AddressKind, Cx, Delivery, Event, Filter, Responder, Verdict};
use crate::entities::machine::{Machine, SessionId, Step, store_error};
use crate::entities::sm_queue::ends_with_session;
use crate::model::accounts::AccountQuery;
use crate::model::classify::{classify, ends_subscription};
use crate::ns;
use crate::stanza::{
    Condition, ErrorType, IqType, Kind, MessageType, PresenceType, Stanza, StanzaError,
};
use crate::xml::Build;

/// The result of the delivery rules for a stanza.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryDecision {
    /// Deliver it to these sessions.
    Deliver(Vec<SessionId>),
    /// Store it until the user is available (XEP-0160), if it is worth storing.
    StoreOffline,
    /// Refuse it with an error.
    Refuse(Condition),
    /// Ignore it.
    Drop,
    /// The server handles it for the account: a request, a subscription or a probe.
    Server,
}

/// The rules of RFC 6121 §8.5. `resource` is the resource of the stanza's address, `resources` are
/// the bound resources.
///
/// `exists` says whether the account exists. A client `wants_messages` if it is available with a
/// priority of at least zero, and its stream is not closing.
pub fn decide_delivery(
    kind: Kind,
    exists: bool,
    resource: Option<&str>,
    resources: &[Resource],
) -> DeliveryDecision {
    if !exists {
        return decide_for_missing_account(kind, resource);
    }
    let Some(name) = resource else {
        return decide_for_bare_jid(kind, resources);
    };

    // Subscriptions and probes are for the account, also if they name a resource (§3.1.3, §4.3.2).
    if let Kind::Presence(PresenceType::Available | PresenceType::Unavailable | PresenceType::Error)
    | Kind::Message(_)
    | Kind::Iq(_) = kind
        && let Some(found) = resources
            .iter()
            .find(|resource| resource.jid.resource().as_str() == name)
    {
        return DeliveryDecision::Deliver(vec![found.sid]); // §8.5.3.1
    }

    decide_for_absent_resource(kind, resources)
}

/// §8.5.3.2: no resource matches.
fn decide_for_absent_resource(kind: Kind, resources: &[Resource]) -> DeliveryDecision {
    match kind {
        Kind::Message(MessageType::Chat) => decide_for_bare_jid(kind, resources),
        Kind::Message(MessageType::Normal | MessageType::Groupchat) => {
            DeliveryDecision::Refuse(Condition::ServiceUnavailable)
        }
        Kind::Message(MessageType::Headline | MessageType::Error) => DeliveryDecision::Drop,
        Kind::Presence(
            PresenceType::Available | PresenceType::Unavailable | PresenceType::Error,
        ) => DeliveryDecision::Drop,
        Kind::Presence(_) => DeliveryDecision::Server,
        Kind::Iq(IqType::Get | IqType::Set) => {
            DeliveryDecision::Refuse(Condition::ServiceUnavailable)
        }
        Kind::Iq(IqType::Result | IqType::Error) => DeliveryDecision::Drop,
    }
}

/// §8.5.1: the account does not exist.
fn decide_for_missing_account(kind: Kind, resource: Option<&str>) -> DeliveryDecision {
    match kind {
        // Features answer a stranger in the same way whether the account exists or not
        // (XEP-0030 §8, XEP-0054 §3.3).
        Kind::Iq(IqType::Get | IqType::Set) if resource.is_none() => DeliveryDecision::Server,
        Kind::Message(MessageType::Error | MessageType::Headline) => DeliveryDecision::Drop,
        Kind::Message(_) | Kind::Iq(IqType::Get | IqType::Set) => {
            DeliveryDecision::Refuse(Condition::ServiceUnavailable)
        }
        // A probe for an account that does not exist is answered with unavailable
        // presence (§4.3.2).
        Kind::Presence(PresenceType::Probe) => DeliveryDecision::Server,
        Kind::Presence(_) | Kind::Iq(IqType::Result | IqType::Error) => DeliveryDecision::Drop,
    }
}

/// §8.5.2: the address is bare.
fn decide_for_bare_jid(kind: Kind, resources: &[Resource]) -> DeliveryDecision {
    let sids = |wanted: fn(&Resource) -> bool| -> Vec<SessionId> {
        resources
            .iter()
            .filter(|resource| wanted(resource))
            .map(|resource| resource.sid)
            .collect()
    };
    let deliver_or = |found: Vec<SessionId>, none: DeliveryDecision| {
        if found.is_empty() {
            none
        } else {
            DeliveryDecision::Deliver(found)
        }
    };

    match kind {
        Kind::Message(MessageType::Normal | MessageType::Chat) => deliver_or(
            sids(Resource::wants_messages),
            DeliveryDecision::StoreOffline,
        ),
        Kind::Message(MessageType::Headline) => {
            deliver_or(sids(Resource::wants_messages), DeliveryDecision::Drop)
        }
        Kind::Message(MessageType::Groupchat) => {
            DeliveryDecision::Refuse(Condition::ServiceUnavailable)
        }
        Kind::Message(MessageType::Error) => DeliveryDecision::Drop,
        Kind::Presence(PresenceType::Available | PresenceType::Unavailable) => {
            deliver_or(sids(Resource::is_available), DeliveryDecision::Drop)
        }
        Kind::Presence(_) | Kind::Iq(IqType::Get | IqType::Set) => DeliveryDecision::Server,
        Kind::Iq(IqType::Result | IqType::Error) => DeliveryDecision::Drop,
    }
}

/// The error is the same whether the account exists or not, so that accounts cannot be found by
/// guessing (RFC 6121 §8.5.1, §8.5.2.2.1).
pub(super) fn recipient_unavailable() -> StanzaError {
    let text = "This message was not delivered: the recipient is unavailable.";
    Condition::ServiceUnavailable.text(text)
}

impl Session {
    /// Handles a stanza from another address.
    pub(super) fn receive(&mut self, mut stanza: Stanza, step: &mut Step<'_, Self>) {
        // A connection of this server stores or looks up a login verifier (`verifiers.rs`). No
        // filter applies, because a user can block the server's address.
        if stanza.is_request()
            && let Some(result) = self.answer_verifier_request(&stanza, step)
        {
            return step.route(result);
        }

        // This account has refused the message itself, so no filter applies (`repetitions.rs`).
        if repetitions::take_mark(&mut stanza, step.options)
            && let Some(sid) = self.resources.sid_of(stanza.to.as_ref())
        {
            return self.deliver(sid, stanza, step);
        }

        // An account at another site can send its subscription state, so that both sides agree
        // again after a recovery (`subscription_repair.rs`). No client gets that stanza.
        if step.arrival.is_some() && self.handle_comparison(&stanza, step) {
            return;
        }

        // If this probe has caused the load, `exists` was read after it was sent, and is current.
        let caused_load =
            self.transient.is_just_loaded && stanza.kind == Kind::Presence(PresenceType::Probe);
        // An answer (an error or an IQ result) never causes an error, so it needs no query.
        if self.exists || stanza.is_answer() || caused_load {
            return self.handle_inbound(stanza, step);
        }

        // The account may have been created after this machine was loaded.
        step.query(
            AccountQuery::state(&self.address),
            move |session, reply, step| match reply {
                Ok(credentials) => {
                    if let Some(credentials) = credentials.filter(|_| !session.exists) {
                        session.created(&credentials, step);
                    }
                    session.handle_inbound(stanza, step);
                }
                // The sender of a replay has got its answer already, and must not get an error now.
                Err(_) if step.is_replay() => {}
                Err(error) => step.refuse(&stanza, store_error(&error)),
            },
        );
    }

    /// Handles a stanza to this account: first the filters, then the delivery rules.
    pub(super) fn handle_inbound(&mut self, mut stanza: Stanza, step: &mut Step<'_, Self>) {
        // The HTTP API submits a message in the user's name inside a stanza to the account
        // (`submission.rs`). `handle_awaited` unpacks and sends it.
        if stanza.trace.is_awaited() && self.handle_awaited(&mut stanza, step) {
            return;
        }

        // Only a replayed stanza of another address counts here. The step of a replay can also
        // release deferred stanzas of the account's own clients, and those are new.
        let replayed_from = stanza
            .from
            .as_ref()
            .filter(|from| step.is_replay() && !self.is_own(from))
            .cloned();
        let kind = stanza.kind;
        let first = step.out.effects.len();

        match stanza.kind {
            Kind::Message(_) if self.handle_room_notice(&stanza, step) => {}
            // The copies for several clients are marked as one message, so that it is not delivered
            // again once any client has it.
            Kind::Message(_) => self.with_shared_delivery(step, |session, step| {
                session.filter_and_deliver(stanza, step)
            }),
            // A node of the cluster has sent this request for its administration. No filter
            // applies, because a user can block the server's address.
            Kind::Iq(_) if step.options.is_node_request(&stanza) => self.answer_node(&stanza, step),
            Kind::Presence(_) | Kind::Iq(_) => self.filter_and_deliver(stanza, step),
        }

        if let Some(from) = replayed_from {
            // The first handling has sent the answers and the messages to other sites already.
            step.discard_repeated(first);
            // The user's answer to a subscription stanza can be lost.
            if matches!(kind, Kind::Presence(_)) {
                self.compare_subscription(&from.to_bare(), None, step);
            }
        }
    }

    /// Answers the request of a node.
    fn answer_node(&mut self, iq: &Stanza, step: &mut Step<'_, Self>) {
        match iq.payload.as_ref().map(|it| (&*it.ns, &*it.name)) {
            Some((ns::INSPECTION, SUBMIT)) => self.send_submitted(iq, step),
            Some((ns::INSPECTION, PUBLISH)) => self.answer_publication(iq, step),
            _ => self.answer(AddressKind::Account, iq, step),
        }
    }

    /// The result of the delivery rules for a stanza to this account.
    pub fn delivery_decision(&self, stanza: &Stanza) -> DeliveryDecision {
        let name = stanza
            .to
            .as_ref()
            .and_then(|to| to.resource())
            .map(|resource| resource.as_str());
        // A contact can write to the sender of the published presence, which stands for the account.
        let name =
            name.filter(|name| *name != RESOURCE || !matches!(stanza.kind, Kind::Message(_)));
        // An error for a message of the user is delivered like a chat message (`bounces.rs`).
        let kind = self.delivery_kind(stanza);
        match name.and_then(|name| self.resources.named(name)) {
            // The client has closed its stream, so the stanza would be lost there (`closing.rs`).
            Some(found) if found.is_absent_for(stanza) => {
                decide_for_absent_resource(kind, &self.resources)
            }
            _ => decide_delivery(kind, self.exists, name, &self.resources),
        }
    }

    /// Checks that the queue of writes to the store, and the queues of events for external
    /// receivers, can take a stanza to this account.
    fn check_queues(&self, stanza: &Stanza, step: &Step<'_, Self>) -> Result<(), StanzaError> {
        // The session of the sender refuses messages earlier. A message that it has accepted still
        // fits into a full queue.
        if step.queue == QueueState::Overfull && classify(stanza).is_for_offline_store() {
            return Err(write_queue::refusal());
        }
        crate::entities::events::admit_received(self, stanza, step.options)
    }

    /// Checks an inbound stanza against limits and filters, and carries out its
    /// [`DeliveryDecision`]. Features then learn which clients got it.
    fn filter_and_deliver(&mut self, mut stanza: Stanza, step: &mut Step<'_, Self>) {
        // With sites, a room can end the earlier occupancy of a client that enters. A client that
        // had none must not get that presence.
        if self.resources.ends_no_occupancy(&stanza, step) {
            return;
        }

        // Presence of a room that is meant for an earlier session with the same address would
        // confuse the client. It is only recorded for the event receivers.
        let is_stale = is_stale_leave_confirmation(&stanza)
            && !self.resources.is_for_occupant(&stanza, step)
            || self.resources.is_stale_room_presence(&stanza, step);
        // A stanza without both addresses is dropped in the same way.
        if stanza.to.is_none() || stanza.from.is_none() || is_stale {
            return crate::entities::events::on_stale_presence(
                &mut Cx::of_account(self, step),
                &stanza,
            );
        }

        self.shorten_late_bounce(&mut stanza);

        // No limit refuses the end of a subscription. Only an existing one causes any work.
        let ends_subscription = ends_subscription(&stanza);
        if !ends_subscription
            && let Err(error) = self.check_queues(&stanza, step)
            && !self.admit_stopped_bounce(&mut stanza, step)
        {
            return self.refuse_message(&stanza, error, step);
        }

        // An anonymous user may be barred from exchanging stanzas with other servers.
        if stanza
            .from
            .as_ref()
            .is_some_and(|from| self.is_isolated_from(from, step))
        {
            return step.refuse(&stanza, Condition::ServiceUnavailable);
        }

        // Senders have budgets at this account (`budget/senders.rs`).
        if !ends_subscription
            && !self.may_receive(&stanza, step)
            && !self.admit_stopped_bounce(&mut stanza, step)
        {
            let text = "This message was not delivered: the recipient gets too many at the moment.";
            let error = Condition::ResourceConstraint
                .text(text)
                .of_type(ErrorType::Wait);
            return self.refuse_message(&stanza, error, step);
        }

        let sid = self.resources.sid_of(stanza.from.as_ref());
        let mut cx = Cx::new(AddressKind::Account, self, sid, step);
        match cx
            .step
            .features
            .filter(Filter::ToAccount, &mut cx, &mut stanza)
        {
            Verdict::Pass => {}
            _ if ends_subscription => return self.end_subscription_silently(&stanza, step),
            Verdict::Drop => return,
            Verdict::Refuse(error) => return step.refuse(&stanza, error),
        }

        let delivery = cx.delivery;
        // The replica must know the error, or a new owner would send the refused message again.
        if self.keeps_bounce(&stanza) {
            self.commit(Change::InputRecorded, step);
        }

        // The sessions that got the stanza, or `None` if a message was refused.
        let delivered = match self.delivery_decision(&stanza) {
            DeliveryDecision::Deliver(sids) => {
                // A client that is in no room can get a message for an earlier session,
                // before its stream is managed. The replica must record the delivery, or a
                // new owner would repeat it.
                let is_in_no_room = |sid: &SessionId| {
                    self.resources
                        .get(*sid)
                        .is_some_and(|client| client.directed.is_empty())
                };
                // The same holds during an outage of the store, after which a room can
                // repeat many messages.
                if stanza.kind == Kind::Message(MessageType::Groupchat)
                    && (step.queue != QueueState::Normal || sids.iter().any(is_in_no_room))
                {
                    self.commit(Change::InputRecorded, step);
                }

                // A room's presence can confirm or refuse the nickname of a client.
                for sid in sids.iter() {
                    self.track_nickname(*sid, &stanza, step);
                }

                // The repair after a network failure between sites must know which presence the
                // clients have seen. `false` means that this presence tells them nothing.
                if step.options.sites.is_enabled() && !self.track_presence(&sids, &stanza, step) {
                    return;
                }

                self.deliver_to_sessions(sids, &stanza, step)
            }
            DeliveryDecision::StoreOffline => {
                // `store_offline` returns `false` if it has refused the message.
                self.store_offline(stanza.clone(), step).then(Vec::new)
            }
            DeliveryDecision::Refuse(_) if matches!(stanza.kind, Kind::Message(_)) => {
                self.refuse_message(&stanza, recipient_unavailable(), step);
                None
            }
            DeliveryDecision::Refuse(condition) => {
                step.refuse(&stanza, condition);
                Some(vec![])
            }
            DeliveryDecision::Drop => {
                // An IQ answer can belong to a request that the server has sent for the account.
                self.handle_response(&stanza, step);
                self.relay_answer(&stanza, step);
                Some(vec![])
            }
            DeliveryDecision::Server => {
                self.serve(&stanza, step);
                Some(vec![])
            }
        };

        let mut cx = Cx::new(AddressKind::Account, self, sid, step);
        cx.delivery = Delivery {
            is_refused: delivered.is_none(),
            ..delivery
        };
        cx.step.features.run_hooks(
            &mut cx,
            &Event::Delivered(&stanza, &delivered.unwrap_or_default()),
        );
    }

    /// Refuses a message that no client received. The `by` attribute names the account, so that a
    /// room can distinguish this error from an error of the client.
    pub(super) fn refuse_message(
        &mut self,
        message: &Stanza,
        error: StanzaError,
        step: &mut Step<'_, Self>,
    ) {
        if self.defer_room_copy(message, step) {
            return;
        }

        // If this owner dies, the next owner must not deliver the message to a later session.
        if self.exists {
            self.commit(Change::InputRecorded, step);
        }

        let mut error = error.to_element().with("by", self.address.as_str());
        if step.out.may_be_repeated {
            crate::base::doubt::add_doubt(&mut error);
        }
        if let Some(error) = message.error_with(&error) {
            step.route(error);
        }
    }

    /// Delivers a stanza to sessions. Returns the sessions that received it, or `None`
    /// if it was refused.
    pub(super) fn deliver_to_sessions(
        &mut self,
        sids: Vec<SessionId>,
        stanza: &Stanza,
        step: &mut Step<'_, Self>,
    ) -> Option<Vec<SessionId>> {
        let is_message = matches!(stanza.kind, Kind::Message(_));

        // Stored messages can still be there although a reader (`offline_delivery.rs`) is
        // available, if the former owner died during their delivery. After a failed read of the
        // store, the next read follows below.
        if is_message && !self.transient.delivery.has_failed() {
            self.deliver_offline(step);
        }

        // While older messages are being written to the store or read from it, newer ones wait
        // behind them (RFC 6120 §10.1). Stored messages go to all readers, so only a message for
        // all readers can wait. The backlog of another site also waits in the store, while a
        // client has much to read.
        let is_backlog = step.arrival.is_some_and(|arrival| arrival.is_backlog) && !self.anonymous;
        let must_wait = self
            .transient
            .delivery
            .has_older_messages(&self.offline, step)
            || is_backlog && self.has_slow_reader(&sids, step);
        let queues = must_wait
            && classify(stanza).is_for_offline_store()
            && sids == self.resources.message_receivers();
        if queues && (is_backlog || self.fits_offline_store(stanza, step)) {
            return self.store_offline(stanza.clone(), step).then(Vec::new);
        }

        for sid in &sids {
            self.deliver(*sid, stanza.clone(), step);
            if let Some(room) = left_room(stanza) {
                self.withdraw_room(*sid, &room, step);
            }
        }

        // The store was not reachable, and may be reachable now.
        if is_message {
            self.deliver_offline(step);
        }

        Some(sids)
    }

    /// Handles a stanza for the account: answers requests, updates subscriptions
    /// and answers probes.
    fn serve(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) {
        match stanza.kind {
            Kind::Iq(_) => self.answer(AddressKind::Account, stanza, step),
            Kind::Presence(PresenceType::Probe) => self.answer_probe(stanza, step),
            Kind::Presence(PresenceType::Error) => self.subscription_failed(stanza, step),
            Kind::Presence(_) => self.subscription_in(stanza, step),
            Kind::Message(_) => {}
        }
    }

    /// Delivers a stanza to a client of the account, through [`Filter::ToClient`].
    pub fn deliver(&mut self, sid: SessionId, mut stanza: Stanza, step: &mut Step<'_, Self>) {
        // After a failover, `out.delivered` names the clients that got this input from the former
        // owner. They do not get a second copy of a stanza that only their session needs. An `id`
        // other than 0 marks an offline message, which is not that input.
        if step.out.delivered.contains(&sid)
            && self.transient.delivery.current_id() == 0
            && ends_with_session(&stanza)
        {
            return;
        }

        // The sender of a presence can name resources that must not see it (`hidden_presence.rs`).
        let Some(is_hidden) = self
            .resources
            .get(sid)
            .map(|client| is_hidden_from(&mut stanza, &client.jid))
        else {
            return;
        };

        // A large answer costs the account work. The stanza may also complete a join, a query or a
        // probe, which lets flow control release the next one (`pacing.rs`).
        self.charge_answer(&stanza, step);
        self.transient.windows.note(sid, &stanza, step.now);

        let mut cx = Cx::new(AddressKind::Account, self, Some(sid), step);
        // This refusal concerns one client only, so the sender is not told.
        if !is_hidden
            && cx
                .step
                .features
                .filter(Filter::ToClient, &mut cx, &mut stanza)
                == Verdict::Pass
        {
            // `write` sends the stanza to the connection, and queues it for a client with stream
            // management. A filter may instead have held it back, such as for an inactive client.
            self.write(sid, stanza, step);
        }
    }
}

/// The message inside a carbon copy (XEP-0280). `None` if the account has sent that message.
pub fn carbon_original(carbon: &Stanza, account: &jid::BareJid) -> Option<Stanza> {
    if carbon.from.as_ref().is_none_or(|from| *from != *account) {
        return None;
    }

    let received = carbon.child("received", ns::CARBONS)?;
    Stanza::from_element(
        received
            .get_child("forwarded", ns::FORWARD)?
            .children()
            .next()?,
    )
    .ok()
}
