//! Limits the cost that one account causes for others: bytes of messages, and work. Each has a
//! [token bucket](crate::token_bucket::TokenBucket).
//!
//! An account that exceeds its budget is slowed down first: its connections are read less often. If
//! that is not sufficient, its messages are refused, and its other stanzas wait in a bounded queue
//! (`pacing.rs`). After thousands of refused stanzas its streams are closed.
//!
//! *Work* is measured in *points*, and every stanza other than a message or an IQ answer costs
//! some. The *debt* of an account is the time until its bucket has recovered from an overdraft,
//! which `wait_time(0)` returns. `Session::handle_client` charges each stanza of a client before
//! the filters see it. Costs that are known only afterwards, such as a broadcast, are charged by
//! the other `charge_*` functions.
//!
//! `budget/reserve.rs` has an extra allowance for entering rooms. `budget/senders.rs` has the
//! budgets that other users have at this account.

mod reserve;
mod senders;

use std::collections::BTreeMap;
use std::time::Duration;

use jid::{BareJid, Jid};

use super::Session;
use crate::base::token_bucket::{Rate, TokenBucket};
use crate::entities::archive::LongSearch;
use crate::entities::hooks::AddressKind;
use crate::entities::machine::{
    BudgetExcess, Effect, Env, Machine, SessionId, SocketId, Step, ToSocket,
};
use crate::model::options::Limits;
use crate::ns;
use crate::stanza::{
    Condition, ErrorType, Facts, IqType, Kind, MessageType, PresenceType, Stanza, StanzaError,
};
use crate::xml::stream::{StreamCondition, StreamError};

const MINUTE: Duration = Duration::from_secs(60);
/// The burst size of the budget for work, as the time in which the budget recovers.
const WORK_PERIOD: Duration = Duration::from_secs(5);
/// If an account exceeds its budget by more than this, its stanzas are refused.
const DEBT_MAX: Duration = Duration::from_secs(10);
/// A longer debt resets the budget. One large stanza can cause it under a very low limit.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// After a refusal, stanzas are accepted again when the budget divided by this
/// number has recovered.
const RECOVERY_DIVISOR: u64 = 30;
/// The maximum pause between two reads of a connection, so that its client does not
/// seem to be silent.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The pause after a first refusal for each client of the account, because
/// refusals have a cost, too.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_millis(10);
/// This number of refusals in a minute ends the stream.
const REFUSALS: Rate = Rate {
    tokens: 10_000,
    period: MINUTE,
};
/// The maximum size of a presence. The session keeps it, and sends it to all subscribers.
pub(crate) const PRESENCE_BYTES_MAX: usize = 16 * 1_024;
/// The number of clients of one account that get their copies of messages and presences
/// without extra cost.
const CLIENTS_FREE: usize = 4;
/// The maximum size of a presence of an account with more clients, because each gets it. Presences
/// of ordinary clients have some hundred bytes.
const MANY_CLIENTS_PRESENCE_BYTES_MAX: usize = 4 * 1_024;
/// Bytes of unacknowledged stanzas that an account gets again because its clients
/// resume their sessions.
const REPLAYED: Rate = Rate {
    tokens: 32 * 1024 * 1024,
    period: Duration::from_secs(10),
};
/// The minimum interval between two log lines about the same account.
const LOG_INTERVAL: Duration = MINUTE;
/// The name of the daily limit.
const DAILY_LIMIT: &str = "sent_bytes_per_day_max";
/// The maximum length of a stanza id, in bytes.
const ID_BYTES_MAX: usize = 1_024;

/// Costs in points. One point is about the cost of a small request.
mod points {
    /// A search in an archive returns up to a hundred messages. The entries that it reads are
    /// charged separately.
    pub(super) const ARCHIVE: u64 = 40;
    /// A read of the list of rooms.
    pub(super) const ROOM_LIST: u64 = 50;
    /// A join of a room: all occupants get a presence, and the new occupant gets the history. The
    /// room has its own budget.
    pub(super) const JOIN: u64 = 25;
    /// The configuration of a room, which can create and store it.
    pub(super) const ROOM: u64 = 250;
    /// A key derivation from a password.
    pub(super) const PASSWORD: u64 = 100;
    /// A write to the store.
    pub(super) const WRITE: u64 = 10;
    /// Bytes of a request that changes the affiliations of a room, for one point.
    pub(super) const ADMIN_ITEM_BYTES: u64 = 64;
    /// A query to a room or a service, or a directed presence.
    pub(super) const QUERY: u64 = 5;
    /// The number of contacts that get a broadcast for one point.
    pub(super) const CONTACTS: u64 = 10;
    /// A probe to one contact at login. Only the first contacts cost this much, so that a user with
    /// thousands can log in.
    pub(super) const CONTACT: u64 = 4;
    pub(super) const FIRST_CONTACTS: u64 = 100;
    /// Stanzas to clients of the account because of a request, for one point.
    pub(super) const STANZAS: u64 = 8;
    /// Bytes that the server sends because of a request, for one point.
    pub(super) const SENT_BYTES: u64 = 16 * 1_024;
    /// Bytes that the server writes to the store because of a change, for one point.
    pub(super) const WRITTEN_BYTES: usize = 4 * 1_024;
}

/// The remaining budget of an account or a remote domain. It is not replicated, so a new owner
/// starts with a full budget.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budget {
    messages: TokenBucket,
    work: TokenBucket,
    extra: Option<Box<ExtraBudgets>>,
}

/// State that few accounts have: mostly those that have exceeded a budget.
#[derive(Clone, Debug, Default)]
struct ExtraBudgets {
    /// The budgets of other senders, by their relation to the user.
    senders: [senders::SenderBudget; 3],
    search: LongSearch,
    replayed: TokenBucket,
    /// The reserve for entering rooms.
    reserve: TokenBucket,
    /// The time at which the work of ended sessions is paid for. Zero: there is no such debt.
    repaid_at: Duration,
    /// The budgets of single users: publishers at nodes of the account, and contacts who
    /// get its last items.
    users: BTreeMap<String, TokenBucket>,
    refusals: TokenBucket,
    /// The earliest time of the next log line about the account.
    next_log_at: Duration,
    /// Whether all messages are refused until their budget has recovered.
    is_refusing_messages: bool,
    /// Whether all other stanzas are refused until the budget for work has recovered.
    is_refusing_work: bool,
}

impl Budget {
    /// Whether another user can have used a part of its budget at this account.
    pub(super) fn limits_others(&self) -> bool {
        self.extra.is_some()
    }

    /// Charges a cost, and returns the time until the account is within its budget. More than
    /// [`DEBT_MAX`]: the stanza was refused, and nothing was charged.
    ///
    /// With `is_message` the cost is in bytes and goes to the budget for messages. Otherwise it is
    /// in points and goes to the budget for work.
    pub(crate) fn charge(
        &mut self,
        is_message: bool,
        cost: u64,
        rate: &Rate,
        now: Duration,
    ) -> Duration {
        let bucket = if is_message {
            &mut self.messages
        } else {
            &mut self.work
        };
        let mut wait = bucket.wait_time(cost, rate, now);
        if wait > WAIT_MAX {
            *bucket = TokenBucket::default();
            wait = Duration::ZERO;
        }

        let was_refusing = self.extra.as_ref().is_some_and(|extra| {
            if is_message {
                extra.is_refusing_messages
            } else {
                extra.is_refusing_work
            }
        });
        // An account that continues to send is refused until much of its budget has recovered.
        // Otherwise it would be slowed down without end.
        let is_refusing = if was_refusing {
            !bucket
                .wait_time(rate.tokens / RECOVERY_DIVISOR, rate, now)
                .is_zero()
        } else {
            wait > DEBT_MAX
        };
        if is_refusing != was_refusing {
            let extra = self.extra.get_or_insert_default();
            if is_message {
                extra.is_refusing_messages = is_refusing;
            } else {
                extra.is_refusing_work = is_refusing;
            }
        }

        if is_refusing {
            return wait.max(DEBT_MAX + Duration::from_millis(1));
        }

        bucket.charge(cost, rate, now);
        wait
    }

    /// The cluster time at which the budget has recovered.
    pub(crate) fn full_at(&self) -> Duration {
        self.messages.full_at().max(self.work.full_at())
    }

    /// Builds the report that an account exceeds a budget. The caller puts it into the
    /// step's output, and the entity counts and logs it. A refusal is logged at most once
    /// in [`LOG_INTERVAL`].
    pub(crate) fn excess(
        &mut self,
        account: BareJid,
        limit: &'static str,
        is_refused: bool,
        env: &Env<'_>,
    ) -> BudgetExcess {
        let now = Duration::from_millis(env.now.0);
        let extra = self.extra.get_or_insert_default();
        let is_logged = is_refused && now >= extra.next_log_at;
        if is_logged {
            extra.next_log_at = now + LOG_INTERVAL;
        }

        BudgetExcess {
            account,
            limit,
            is_refused,
            is_logged,
        }
    }

    /// Counts a stanza that a limit has refused, and pauses its socket. After thousands, returns
    /// the error that ends the stream.
    pub(crate) fn count_refusal<M: Machine>(
        &mut self,
        socket: SocketId,
        connections: usize,
        step: &mut Step<'_, M>,
    ) -> Option<StreamError> {
        let now = Duration::from_millis(step.now.0);
        let refusals = &mut self.extra.get_or_insert_default().refusals;
        let is_flood = !refusals.take(1, &REFUSALS, now);

        // The pause grows with the number of recent refusals, up to a factor of eleven.
        let times = 1 + refusals.full_at().saturating_sub(now).min(MINUTE).as_secs() / 6;
        let times = times.saturating_mul(connections as u64);
        step.socket(
            socket,
            pause(PAUSE_AFTER_REFUSAL * u32::try_from(times).unwrap_or(u32::MAX)),
        );

        let reason = "you keep sending although the server has refused thousands of your stanzas";
        is_flood.then(|| StreamError::with_text(StreamCondition::PolicyViolation, reason))
    }
}

/// Pauses the socket of a sender that is within its budget after `wait`. `false`: the stanza must
/// be refused instead.
pub(crate) fn slow_down<M: Machine>(
    socket: SocketId,
    wait: Duration,
    step: &mut Step<'_, M>,
) -> bool {
    if wait <= DEBT_MAX {
        step.socket(socket, pause(wait.min(PAUSE_MAX)));
    }

    wait <= DEBT_MAX
}

fn pause(time: Duration) -> ToSocket {
    ToSocket::SlowDown(u32::try_from(time.as_millis()).unwrap_or(u32::MAX))
}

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
        // the account's budget.
        if let Some(charged) = self.charge_requester(stanza, step) {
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
        if !is_message && self.try_charge_reserve(stanza, address_kind, cost, step) {
            return Ok(());
        }

        let wait = self.transient.budget.charge(is_message, cost, &rate, now);
        if is_message && wait <= DEBT_MAX {
            // The accepted bytes count against the daily quota. A timer stores their sum later.
            self.transient.unstored.add(cost, step.now);
        }

        // With more than `CLIENTS_FREE` clients, the copies of a message also cost work.
        let copies = if is_message {
            self.copy_cost(stanza)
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
        step.out.budget_excess = Some(self.transient.budget.excess(
            self.address.clone(),
            limit,
            is_refused,
            step,
        ));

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

    /// Charges work whose cost is only known afterwards. The debt has a limit, because one request
    /// of an honest user can cost much.
    pub fn charge_work(&mut self, points: u64, env: &Env<'_>) {
        let now = Duration::from_millis(env.now.0);
        let rate = work_rate(&env.options.limits);
        let per_minute = rate.tokens * (MINUTE.as_secs() / WORK_PERIOD.as_secs());
        let is_exempt = self.is_exempt(env);
        let work = &mut self.transient.budget.work;

        if !is_exempt && work.wait_time(0, &rate, now) < MINUTE {
            work.charge(points.min(per_minute), &rate, now);
        }
    }

    /// Charges work that follows from a message, unless the account is far over its budget. Then
    /// the work is not done.
    pub fn try_charge_work(&mut self, points: u64, env: &Env<'_>) -> bool {
        let now = Duration::from_millis(env.now.0);
        let rate = work_rate(&env.options.limits);
        let is_exempt = self.is_exempt(env);
        let work = &mut self.transient.budget.work;

        let may = work.wait_time(0, &rate, now) <= DEBT_MAX;
        if may && !is_exempt {
            work.charge(points, &rate, now);
        }

        may
    }

    /// The long search in the archive of the account.
    pub(crate) fn long_search(&mut self) -> &mut LongSearch {
        &mut self.transient.budget.extra.get_or_insert_default().search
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
        let is_free =
            delivered.clone().any(|stanza| stanza.kind == request) && self.try_free_login(env);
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

    /// The cost of the copies that the many clients of this account get of a stanza, in points.
    fn copy_cost(&self, stanza: &Stanza) -> u64 {
        let clients = self.resources.len().saturating_sub(CLIENTS_FREE) as u64;
        clients + clients * stanza.content_bytes() as u64 / points::SENT_BYTES
    }

    /// Whether a client may get so many bytes of unacknowledged stanzas again now.
    pub(super) fn may_replay(&mut self, bytes: usize, env: &Env<'_>) -> bool {
        let extra = self.transient.budget.extra.get_or_insert_default();
        extra
            .replayed
            .take(bytes as u64, &REPLAYED, Duration::from_millis(env.now.0))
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
                1 + first * points::CONTACT + contacts + self.copy_cost(stanza)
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

fn message_rate(limits: &Limits) -> Rate {
    Rate {
        tokens: limits.sent_bytes_per_minute_max as u64,
        period: MINUTE,
    }
}

fn work_rate(limits: &Limits) -> Rate {
    let tokens = limits.work_per_minute_max as u64 * WORK_PERIOD.as_secs() / MINUTE.as_secs();
    Rate {
        tokens,
        period: WORK_PERIOD,
    }
}

/// Checks the length of the id, and the size of a presence. The server keeps a presence and sends
/// it to many receivers.
pub(crate) fn check_size(stanza: &Stanza, bytes_max: usize) -> Result<(), StanzaError> {
    if matches!(stanza.kind, Kind::Presence(_)) && stanza.content_bytes() > bytes_max {
        let text = format!("This presence is too large: {bytes_max} bytes are allowed.");
        return Err(Condition::PolicyViolation.text(text));
    }

    if stanza.id.as_ref().is_some_and(|id| id.len() > ID_BYTES_MAX) {
        let text = format!("The id of this stanza is too long: {ID_BYTES_MAX} bytes are allowed.");
        return Err(Condition::PolicyViolation.text(text));
    }

    Ok(())
}
