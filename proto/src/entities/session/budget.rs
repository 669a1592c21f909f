//! Limits the cost that one account causes for others: bytes of messages, and work. Each has a
//! [token bucket](crate::token_bucket::TokenBucket).
//!
//! An account that exceeds its budget is slowed down first: its connections are read less often. If
//! that is not sufficient, its messages are refused, and its other stanzas wait in a bounded queue
//! (`pacing.rs`). After thousands of refused stanzas its streams are closed.
//!
//! *Work* is measured in *points*, and every stanza other than a message or an IQ answer costs
//! some. The *debt* of an account is the time until its bucket has recovered from an overdraft,
//! which [`Budget::debt`] returns. `charges.rs` decides what each stanza costs.
//!
//! `budget/reserve.rs` has an extra allowance for entering rooms. `budget/senders.rs` has the
//! budgets that other users have at this account.

mod reserve;
mod senders;

use std::collections::BTreeMap;
use std::time::Duration;

use jid::BareJid;

use crate::base::token_bucket::{Rate, TokenBucket};
use crate::entities::archive::LongSearch;
use crate::entities::machine::{BudgetExcess, Env, Machine, SocketId, Step, ToSocket};
use crate::model::options::Limits;
use crate::stanza::{Condition, Kind, Stanza, StanzaError};
use crate::xml::stream::{StreamCondition, StreamError};

const MINUTE: Duration = Duration::from_secs(60);
/// The burst size of the budget for work, as the time in which the budget recovers.
const WORK_PERIOD: Duration = Duration::from_secs(5);
/// If an account exceeds its budget by more than this, its stanzas are refused.
pub(super) const DEBT_MAX: Duration = Duration::from_secs(10);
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
pub(super) const CLIENTS_FREE: usize = 4;
/// Bytes of unacknowledged stanzas that an account gets again because its clients
/// resume their sessions.
const REPLAYED: Rate = Rate {
    tokens: 32 * 1024 * 1024,
    period: Duration::from_secs(10),
};
/// The minimum interval between two log lines about the same account.
const LOG_INTERVAL: Duration = MINUTE;
/// The maximum length of a stanza id, in bytes.
const ID_BYTES_MAX: usize = 1_024;

/// Costs in points. One point is about the cost of a small request.
pub(super) mod points {
    /// A search in an archive returns up to a hundred messages. The entries that it reads are
    /// charged separately.
    pub(crate) const ARCHIVE: u64 = 40;
    /// A read of the list of rooms.
    pub(crate) const ROOM_LIST: u64 = 50;
    /// A join of a room: all occupants get a presence, and the new occupant gets the history. The
    /// room has its own budget.
    pub(crate) const JOIN: u64 = 25;
    /// The configuration of a room, which can create and store it.
    pub(crate) const ROOM: u64 = 250;
    /// A key derivation from a password.
    pub(crate) const PASSWORD: u64 = 100;
    /// A write to the store.
    pub(crate) const WRITE: u64 = 10;
    /// Bytes of a request that changes the affiliations of a room, for one point.
    pub(crate) const ADMIN_ITEM_BYTES: u64 = 64;
    /// A query to a room or a service, or a directed presence.
    pub(crate) const QUERY: u64 = 5;
    /// The number of contacts that get a broadcast for one point.
    pub(crate) const CONTACTS: u64 = 10;
    /// A probe to one contact at login. Only the first contacts cost this much, so that a user with
    /// thousands can log in.
    pub(crate) const CONTACT: u64 = 4;
    pub(crate) const FIRST_CONTACTS: u64 = 100;
    /// Stanzas to clients of the account because of a request, for one point.
    pub(crate) const STANZAS: u64 = 8;
    /// Bytes that the server sends because of a request, for one point.
    pub(crate) const SENT_BYTES: u64 = 16 * 1_024;
    /// Bytes that the server writes to the store because of a change, for one point.
    pub(crate) const WRITTEN_BYTES: usize = 4 * 1_024;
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

    /// The time until the budget for work has recovered from an overdraft.
    pub(super) fn debt(&self, env: &Env<'_>) -> Duration {
        self.work
            .wait_time(0, &work_rate(&env.options.limits), time(env))
    }

    /// Charges work, whatever the debt is.
    pub(super) fn charge_points(&mut self, points: u64, env: &Env<'_>) {
        self.work
            .charge(points, &work_rate(&env.options.limits), time(env));
    }

    /// Charges work that is done already. The debt has a limit, because one request of an honest
    /// user can cost much.
    pub(super) fn charge_afterwards(&mut self, points: u64, env: &Env<'_>) {
        let now = time(env);
        let rate = work_rate(&env.options.limits);
        let per_minute = rate.tokens * (MINUTE.as_secs() / WORK_PERIOD.as_secs());

        if self.work.wait_time(0, &rate, now) < MINUTE {
            self.work.charge(points.min(per_minute), &rate, now);
        }
    }

    /// The state of the budget for work, for [`Self::restore_work`].
    pub(super) fn save_work(&self) -> TokenBucket {
        self.work
    }

    /// Cancels the charges for work since [`Self::save_work`].
    pub(super) fn restore_work(&mut self, saved: TokenBucket) {
        self.work = saved;
    }

    /// Whether a client may get so many bytes of unacknowledged stanzas again now.
    pub(super) fn may_replay(&mut self, bytes: usize, env: &Env<'_>) -> bool {
        let replayed = &mut self.extra.get_or_insert_default().replayed;
        replayed.take(bytes as u64, &REPLAYED, time(env))
    }

    /// The long search in the archive of the account.
    pub(super) fn long_search(&mut self) -> &mut LongSearch {
        &mut self.extra.get_or_insert_default().search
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
        let now = time(env);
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

    /// Puts an [excess](Self::excess) into the output of a step.
    pub(crate) fn report<M: Machine>(
        &mut self,
        account: BareJid,
        limit: &'static str,
        is_refused: bool,
        step: &mut Step<'_, M>,
    ) {
        step.out.budget_excess = Some(self.excess(account, limit, is_refused, step));
    }

    /// Counts a stanza that a limit has refused, and pauses its socket. After thousands, returns
    /// the error that ends the stream.
    pub(crate) fn count_refusal<M: Machine>(
        &mut self,
        socket: SocketId,
        connections: usize,
        step: &mut Step<'_, M>,
    ) -> Option<StreamError> {
        let now = time(step);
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

/// The cluster time, on which all buckets of a budget run.
fn time(env: &Env<'_>) -> Duration {
    Duration::from_millis(env.now.0)
}

fn pause(time: Duration) -> ToSocket {
    ToSocket::SlowDown(u32::try_from(time.as_millis()).unwrap_or(u32::MAX))
}

pub(super) fn message_rate(limits: &Limits) -> Rate {
    Rate {
        tokens: limits.sent_bytes_per_minute_max as u64,
        period: MINUTE,
    }
}

pub(super) fn work_rate(limits: &Limits) -> Rate {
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
