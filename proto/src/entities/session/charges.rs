//! Decides what a stanza costs, and charges it to the [budget](super::budget) of the account or of
//! its sender.
//!
//! `Session::handle_client` charges each stanza of a client before the filters see it. Costs that
//! are known only afterwards, such as a broadcast, are charged by the other `charge_*` functions.

use std::time::Duration;

use jid::Jid;

use super::budget::{
    CLIENTS_FREE, DEBT_MAX, PRESENCE_BYTES_MAX, check_size, message_rate, points, slow_down,
    work_rate,
};
use super::pacing::{is_archive_query, is_join};
use super::{Resources, Session};
use crate::entities::hooks::AddressKind;
use crate::entities::machine::{Effect, Env, SessionId, Step, ToSocket};
use crate::ns;
use crate::stanza::{
    Condition, ErrorType, Facts, IqType, Kind, MessageType, PresenceType, Stanza, StanzaError,
};

/// The maximum size of a presence of an account with more clients, because each gets it. Presences
/// of ordinary clients have some hundred bytes.
const MANY_CLIENTS_PRESENCE_BYTES_MAX: usize = 4 * 1_024;
/// The name of the daily limit.
const DAILY_LIMIT: &str = "sent_bytes_per_day_max";

impl Resources {
    /// The cost of the copies that the many clients of this account get of a stanza, in points.
    fn copy_cost(&self, stanza: &Stanza) -> u64 {
        let clients = self.len().saturating_sub(CLIENTS_FREE) as u64;
        clients + clients * stanza.content_bytes() as u64 / points::SENT_BYTES
    }
}

/// The account's own stanzas.
impl Session {
    /// Whether `limits.exempt_accounts` names the account. Its budgets are never charged.
    pub(super) fn is_exempt(&self, env: &Env<'_>) -> bool {
        env.options.limits.exempt_accounts.contains(&self.address)
    }

    /// Charges a client's stanza to its account.
    ///
    /// # Errors
    /// `resource-constraint`: the account is far over its budget. `policy-violation`: the stanza is
    /// not acceptable at any time.
    pub(super) fn charge(
        &mut self,
        sid: SessionId,
        stanza: &Stanza,
        address_kind: AddressKind,
        step: &mut Step<'_, Self>,
    ) -> Result<(), StanzaError> {
        let limits = &step.options.limits;
        let presence_bytes_max = if self.resources.len() > CLIENTS_FREE {
            MANY_CLIENTS_PRESENCE_BYTES_MAX
        } else {
            PRESENCE_BYTES_MAX
        };
        if let Err(error) = check_size(stanza, presence_bytes_max) {
            self.count_refusal(sid, step);
            return Err(error);
        }

        if self.is_exempt(step) {
            return Ok(());
        }
        // A client must answer every IQ request. So the answer to a request of someone outside the
        // roster is charged to a separate budget for such requesters, who could otherwise drain
        // the account's budget. Without `limits_others`, no such request has been counted.
        if matches!(stanza.kind, Kind::Iq(IqType::Result | IqType::Error))
            && self.transient.budget.limits_others()
            && let relation = self.relation(stanza.to.as_ref())
            && let Some(charged) = self
                .transient
                .budget
                .charge_requester(stanza, relation, step)
        {
            return charged;
        }

        // Other answers count like messages. The server does not track whether they
        // belong to a request.
        let is_message = matches!(
            stanza.kind,
            Kind::Message(_) | Kind::Iq(IqType::Result | IqType::Error)
        );
        let now = Duration::from_millis(step.now.0);
        let cost = if is_message {
            stanza.content_bytes() as u64
        } else {
            self.work_cost(sid, stanza, address_kind)
        };
        let rate = if is_message {
            message_rate(limits)
        } else {
            work_rate(limits)
        };

        if is_message && !self.fits_daily_quota(cost, step) {
            // An endless wait always leads to a refusal.
            return self.throttle_or_refuse(sid, DAILY_LIMIT, Duration::MAX, step);
        }
        // Joins and queries of rooms come in bursts at login. If the budget for work is too low for
        // one, a separate allowance pays for it: the reserve.
        if !is_message
            && self.is_for_room(stanza, address_kind)
            && self.transient.budget.try_charge_reserve(cost, step)
        {
            return Ok(());
        }

        let wait = self.transient.budget.charge(is_message, cost, &rate, now);
        if is_message && wait <= DEBT_MAX {
            // The accepted bytes count against the daily quota. A timer stores their sum later.
            self.transient.unstored.add(cost, step.now);
        }

        // With more than `CLIENTS_FREE` clients, the copies of a message also cost work.
        let copies = if is_message {
            self.resources.copy_cost(stanza)
        } else {
            0
        };
        let wait_for_work = match copies {
            0 => Duration::ZERO,
            copies => self
                .transient
                .budget
                .charge(false, copies, &work_rate(limits), now),
        };

        if wait.max(wait_for_work).is_zero() {
            return Ok(());
        }

        let is_too_long = is_message && wait >= wait_for_work;
        let limit = if is_too_long {
            "sent_bytes_per_minute_max"
        } else {
            "work_per_minute_max"
        };
        self.throttle_or_refuse(sid, limit, wait.max(wait_for_work), step)
    }

    /// Slows down the client of an account that exceeds its budget, or refuses its stanza. The debt
    /// ends after `wait`.
    fn throttle_or_refuse(
        &mut self,
        sid: SessionId,
        limit: &'static str,
        wait: Duration,
        step: &mut Step<'_, Self>,
    ) -> Result<(), StanzaError> {
        let is_refused = !self
            .resources
            .get(sid)
            .is_some_and(|client| slow_down(client.socket, wait, step));
        self.transient
            .budget
            .report(self.address.clone(), limit, is_refused, step);

        if is_refused {
            self.count_refusal(sid, step);
            let text = match limit {
                DAILY_LIMIT => {
                    "You have sent as much as this server allows in a day. Please try again later."
                }
                _ => {
                    "You have exceeded the rate limit of this server. Please try again in a minute."
                }
            };
            return Err(Condition::ResourceConstraint
                .text(text)
                .of_type(ErrorType::Wait));
        }

        Ok(())
    }

    /// Counts a stanza that a limit has refused. Thousands of refusals end the stream.
    fn count_refusal(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let Some(socket) = self.resources.get(sid).map(|client| client.socket) else {
            return;
        };
        if let Some(reason) =
            self.transient
                .budget
                .count_refusal(socket, self.resources.len(), step)
        {
            self.end(sid, reason, step);
        }
    }

    /// Charges work whose cost is only known afterwards.
    pub fn charge_work(&mut self, points: u64, env: &Env<'_>) {
        if !self.is_exempt(env) {
            self.transient.budget.charge_afterwards(points, env);
        }
    }

    /// Charges work that follows from a message, unless the account is far over its budget. Then
    /// the work is not done.
    pub fn try_charge_work(&mut self, points: u64, env: &Env<'_>) -> bool {
        let may = self.transient.budget.debt(env) <= DEBT_MAX;
        if may && !self.is_exempt(env) {
            self.transient.budget.charge_points(points, env);
        }

        may
    }

    /// Charges the bytes that the server writes to the store because of a change, which can be more
    /// than the client sent.
    pub(crate) fn charge_writing(&mut self, bytes: usize, env: &Env<'_>) {
        let points = (bytes / points::WRITTEN_BYTES) as u64;
        if points > 0 {
            self.charge_work(points, env);
        }
    }

    /// Charges the stanzas that the server sends to contacts of the account. Publish-subscribe
    /// charges its events itself.
    ///
    /// `finish_step` calls this with the effects of each step.
    pub(super) fn charge_fanout(&mut self, effects: &[Effect<Self>], env: &Env<'_>) {
        let bytes = |effect: &Effect<Self>| match effect {
            Effect::Fanout { stanza, .. }
                if stanza.kind == Kind::Message(MessageType::Headline)
                    && stanza.facts.contains(Facts::PUBSUB_EVENT) =>
            {
                0
            }
            Effect::Fanout { stanza, to } => stanza.content_bytes() * to.len(),
            _ => 0,
        };

        self.charge_sending(effects.iter().map(bytes).sum(), env);
    }

    /// Charges bytes that the server sends to others for the account.
    pub(crate) fn charge_sending(&mut self, bytes: usize, env: &Env<'_>) {
        let points = bytes as u64 / points::SENT_BYTES;
        if points > 0 {
            self.charge_work(points, env);
        }
    }

    /// Charges the stanzas that the account's clients get because one of them has sent a stanza.
    /// For example a client that comes online gets unanswered subscription requests and the last
    /// items of all nodes.
    pub(super) fn charge_notifications(&mut self, effects: &[Effect<Self>], env: &Env<'_>) {
        let delivered = effects.iter().filter_map(|effect| match effect {
            Effect::Socket(_, ToSocket::Stanza(stanza) | ToSocket::SmStanza(_, stanza)) => {
                Some(stanza)
            }
            _ => None,
        });

        let request = Kind::Presence(PresenceType::Subscribe);
        // Other users cause the waiting subscription requests, so the account gets them free of
        // charge at a few logins in each minute.
        let is_free = delivered.clone().any(|stanza| stanza.kind == request)
            && self.transient.budget.try_free_login(env);
        let delivered = delivered.filter(|stanza| !is_free || stanza.kind != request);

        let (count, bytes) = delivered.fold((0, 0), |(count, bytes), stanza| {
            (count + 1, bytes + stanza.content_bytes() as u64)
        });

        let points = count / points::STANZAS + bytes / points::SENT_BYTES;
        if points > 0 {
            self.charge_work(points, env);
        }
    }

    /// Charges an answer of the server to a client, and the notifications of a change that all
    /// clients of the account get. The server itself answers for domains, accounts and rooms.
    ///
    /// `Session::deliver` calls this for each stanza to a client. Only stanzas of at least
    /// `points::SENT_BYTES` cost anything.
    pub(super) fn charge_answer(&mut self, stanza: &Stanza, env: &Env<'_>) {
        // `inner` is the XML of the stanza's children.
        let points = stanza.inner.len() as u64 / points::SENT_BYTES;
        let is_of_server = |from: &Jid| {
            // `remote` is `Some` for another server or a component.
            from.resource().is_none() && env.options.remote(from.domain().as_str()).is_none()
        };
        let is_answer = || {
            stanza.kind == Kind::Iq(IqType::Result) && stanza.from.as_ref().is_none_or(is_of_server)
        };
        let is_push = || {
            let is_change =
                stanza.kind == Kind::Iq(IqType::Set) || stanza.facts.contains(Facts::PUBSUB_EVENT);
            is_change && stanza.from.as_ref().is_none_or(|from| self.is_own(from))
        };

        if points > 0 && (is_answer() || is_push()) {
            self.charge_work(points, env);
        }
    }

    /// The cost of a stanza other than a message, in points.
    fn work_cost(&self, sid: SessionId, stanza: &Stanza, address_kind: AddressKind) -> u64 {
        // `len_max` is an upper bound of the roster's size, including the contacts
        // from shared groups.
        let contacts = self.roster.len_max() as u64 / points::CONTACTS;
        let more = match stanza.kind {
            Kind::Message(_) | Kind::Iq(IqType::Result | IqType::Error) => 0,
            Kind::Presence(kind) if stanza.to.is_none() => {
                // `is_away` means that the client has no available presence yet, and not
                // the status `away`.
                let is_away = || {
                    self.resources
                        .get(sid)
                        .is_some_and(|resource| !resource.is_available())
                };
                // An initial presence also sends a probe to each contact.
                let asked = if kind == PresenceType::Available && is_away() {
                    self.roster.len_max() as u64
                } else {
                    0
                };

                let first = asked.min(points::FIRST_CONTACTS);
                1 + first * points::CONTACT + contacts + self.resources.copy_cost(stanza)
            }
            // `Facts::MUC`: the presence has the `<x/>` of a join.
            Kind::Presence(PresenceType::Available) if stanza.facts.contains(Facts::MUC) => {
                points::JOIN
            }
            Kind::Presence(PresenceType::Available | PresenceType::Unavailable) => points::QUERY,
            Kind::Presence(_) => points::WRITE,
            Kind::Iq(kind) => {
                let payload = stanza.payload.as_ref().map(|payload| &*payload.ns);
                match (kind, payload.unwrap_or_default()) {
                    (IqType::Set, ns::MAM) => points::ARCHIVE,
                    // `Rooms` is the address of a conference service, and `Room`
                    // below that of one room.
                    (_, ns::DISCO_ITEMS)
                        if matches!(address_kind, AddressKind::Rooms | AddressKind::PubSub) =>
                    {
                        points::ROOM_LIST
                    }
                    (IqType::Get, ns::ROSTER) => 1 + contacts,
                    (IqType::Set, ns::MUC_OWNER) => points::ROOM,
                    (IqType::Set, ns::REGISTER) => points::PASSWORD,
                    // The room stores each item of the request.
                    (IqType::Set, ns::MUC_ADMIN) => {
                        points::WRITE + stanza.content_bytes() as u64 / points::ADMIN_ITEM_BYTES
                    }
                    (IqType::Set, _) => points::WRITE,
                    (_, ns::PUBSUB) => points::QUERY,
                    _ if address_kind == AddressKind::Room => points::QUERY,
                    _ => 1,
                }
            }
        };

        more + stanza.content_bytes() as u64 / 1_024
    }
}

/// Stanzas that flow control (`pacing.rs`) defers.
impl Session {
    /// Whether the reserve can pay for the stanza.
    fn is_for_room(&self, stanza: &Stanza, address_kind: AddressKind) -> bool {
        is_join(stanza)
            || is_archive_query(stanza) && stanza.to.as_ref().is_some_and(|to| !self.is_own(to))
            || stanza.kind == Kind::Iq(IqType::Get) && address_kind == AddressKind::Room
    }

    /// The time until the budget or the reserve can pay for a request or a presence.
    ///
    /// Flow control uses this to decide whether, and for how long, it defers the stanza.
    pub(super) fn work_delay(&self, sid: SessionId, stanza: &Stanza, env: &Env<'_>) -> Duration {
        let address_kind = self.address_kind(stanza.to.as_ref(), env);
        let cost = self.work_cost(sid, stanza, address_kind);
        let is_for_room = self.is_for_room(stanza, address_kind);
        self.transient.budget.work_delay(cost, is_for_room, env)
    }

    /// Whether the rate limit would refuse a request or a presence now.
    pub(super) fn is_far_over_budget(
        &self,
        sid: SessionId,
        stanza: &Stanza,
        env: &Env<'_>,
    ) -> bool {
        self.work_delay(sid, stanza, env) > DEBT_MAX
    }

    /// The cost of a request or a presence, in points.
    pub(super) fn cost_of(&self, sid: SessionId, stanza: &Stanza, env: &Env<'_>) -> u64 {
        self.work_cost(sid, stanza, self.address_kind(stanza.to.as_ref(), env))
    }

    /// Charges the work of keeping a stanza for later, and slows down a client whose account
    /// is over its budget.
    ///
    /// # Errors
    /// `resource-constraint`: the stanza does not fit into the queue.
    pub(super) fn charge_deferral(
        &mut self,
        sid: SessionId,
        stanza: &Stanza,
        fits: bool,
        step: &mut Step<'_, Self>,
    ) -> Result<(), StanzaError> {
        if !fits {
            // An endless wait makes `throttle_or_refuse` refuse the stanza and count the refusal.
            return self.throttle_or_refuse(sid, "work_per_minute_max", Duration::MAX, step);
        }

        self.charge_work(1 + stanza.content_bytes() as u64 / 1_024, step);
        match self.transient.budget.debt(step) {
            Duration::ZERO => Ok(()),
            // With a wait of at most `DEBT_MAX`, the client is only slowed down.
            debt => self.throttle_or_refuse(sid, "work_per_minute_max", debt.min(DEBT_MAX), step),
        }
    }

    /// Charges a deferred stanza of a session that ends. The rate limit does not refuse it, and
    /// later sessions pay the debt.
    ///
    /// # Errors
    /// `policy-violation`: the stanza is not acceptable at any time.
    pub(super) fn charge_at_close(
        &mut self,
        sid: SessionId,
        stanza: &Stanza,
        address_kind: AddressKind,
        env: &Env<'_>,
    ) -> Result<(), StanzaError> {
        check_size(stanza, PRESENCE_BYTES_MAX)?;
        if self.is_exempt(env) {
            return Ok(());
        }

        let cost = self.work_cost(sid, stanza, address_kind);
        self.transient.budget.owe(cost, env);

        Ok(())
    }
}

/// Work that other users cause.
impl Session {
    /// Does work that another user has paid for. The account is not charged.
    pub(crate) fn without_charge(&mut self, work: impl FnOnce(&mut Self)) {
        let before = self.transient.budget.save_work();
        work(self);
        self.transient.budget.restore_work(before);
    }

    /// Whether the budget of the sender allows this stanza to the account now.
    ///
    /// `filter_and_deliver` calls this for each inbound stanza, and refuses the stanza after
    /// `false`. There are three reasons:
    ///
    /// - A stranger's stanza would enter the full queue of a disconnected client.
    /// - The answers to such senders have used up their budget.
    /// - The copies for the account's many clients have used up their budget.
    pub(super) fn may_receive(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) -> bool {
        let is_for_one_client = || stanza.to.as_ref().is_some_and(Jid::is_full);
        let copies = match stanza.kind {
            // The other clients get no copies of notifications and of results from archives.
            Kind::Message(MessageType::Headline) if is_for_one_client() => 0,
            Kind::Message(MessageType::Normal)
                if stanza.facts & (Facts::RESULT | Facts::BODY) == Facts::RESULT
                    && is_for_one_client() =>
            {
                0
            }
            // The backlog of another site arrives faster than its senders have written it.
            Kind::Message(_) if step.backlog_time().is_some() => 0,
            // The account is in `limits.exempt_accounts`.
            Kind::Message(_) if self.is_exempt(step) => 0,
            Kind::Message(MessageType::Chat | MessageType::Normal | MessageType::Headline) => {
                // This is 0 unless the account has more than `CLIENTS_FREE` clients.
                self.resources.copy_cost(stanza)
            }
            // No client gets this stanza.
            Kind::Iq(_) if self.resources.sid_of(stanza.to.as_ref()).is_none() => {
                return true;
            }
            _ => 0,
        };

        // An answer cannot be refused with an error, and a connected client may wait for it.
        let is_awaited = || {
            stanza.is_answer()
                && self
                    .resources
                    .iter()
                    .any(|client| client.is_attached() && stanza.to.as_ref() == Some(&client.jid))
        };
        // `has_full_queue`: the queue of a disconnected client that can still resume is full.
        let is_full = self.resources.has_full_queue(step) && !is_awaited();

        // The account itself asks its user to approve the subscription of a
        // stranger (XEP-0060 §8.6).
        let is_form = || {
            stanza.kind == Kind::Message(MessageType::Normal)
                && stanza.child("x", ns::DATA).is_some()
        };
        let is_counted = |from: &Jid| {
            if self.is_own(from) {
                is_full && from.is_bare() && is_form()
            } else {
                // Senders whom the user blocks, or whom a delivery rule separates from the user
                // (`hides_presence`), must not use up the budget that they share with others.
                !self.hides_presence(&from.to_bare(), step)
            }
        };
        if (copies == 0 && !is_full && !stanza.is_request())
            || !stanza.from.as_ref().is_some_and(is_counted)
        {
            return true;
        }

        let relation = self.relation(stanza.from.as_ref());
        match self
            .transient
            .budget
            .charge_sender(stanza, relation, copies, is_full, step)
        {
            Ok(()) => true,
            Err(limit) => {
                self.transient
                    .budget
                    .report(self.address.clone(), limit, true, step);
                false
            }
        }
    }
}
