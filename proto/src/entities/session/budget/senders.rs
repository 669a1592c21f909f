//! Budgets of other users at an account. The account is not charged for the work that
//! these users cause.
//!
//! All senders with the same `Relation` to the user (contacts, rooms or strangers) share one
//! `SenderBudget`. Publishers, and contacts who get last items, have one bucket each. *Nodes* are
//! the account's publish-subscribe nodes (XEP-0163), and *last items* are their newest items, which
//! a contact gets when it comes online. Work is measured in the points of `budget.rs`.
//!
//! The account's own bare JID counts as a [stranger](crate::session::strangers), because strangers
//! can cause its messages.

use std::time::Duration;

use jid::{BareJid, Jid};

use super::{Budget, MINUTE, message_rate, points, time, work_rate};
use crate::base::token_bucket::{Rate, TokenBucket};
use crate::entities::machine::{Env, Step};
use crate::entities::pubsub::quota::event_rate;
use crate::entities::session::Session;
use crate::entities::session::strangers::Relation;
use crate::stanza::{Condition, Stanza, StanzaError};

/// Other users with their own budget at an account.
const USERS_MAX: usize = 10_000;
/// Bytes of last items that an account sends to one contact. A batch below
/// [`ITEMS_FREE`] is not counted.
const LAST_ITEMS_RATE: Rate = Rate {
    tokens: 4 * 1024 * 1024,
    period: MINUTE,
};
const ITEMS_FREE: usize = 8 * 1024;

/// Logins at which the account does not pay for the subscription requests that wait for its answer.
const FREE_LOGINS: Rate = Rate {
    tokens: 6,
    period: MINUTE,
};

/// Bounces of one origin that pass although a filter or a limit has stopped them.
const BOUNCES_OF_ORIGIN: Rate = Rate {
    tokens: 100,
    period: Duration::from_secs(60 * 60),
};
/// The same for all senders with one [`Relation`] to the user.
const BOUNCES: Rate = Rate {
    tokens: 1_000,
    ..BOUNCES_OF_ORIGIN
};

/// The remaining budget of all senders with one [`Relation`] to the user.
#[derive(Clone, Debug, Default)]
pub(super) struct SenderBudget {
    /// Copies of messages for the many clients of an account.
    copies: TokenBucket,
    /// Events for subscribers, in points.
    events: TokenBucket,
    /// Bytes of the answers that clients of the account must give (RFC 6120 §8.2.3).
    answers: TokenBucket,
    /// Logins that repeat subscription requests.
    logins: TokenBucket,
    /// Bounces that a filter or a limit has stopped.
    bounces: TokenBucket,
    /// The number of requests that no client has answered.
    unanswered: u16,
}

impl Budget {
    fn budget_of(&mut self, relation: Relation) -> &mut SenderBudget {
        &mut self.extra.get_or_insert_default().senders[relation as usize]
    }

    /// Whether strangers who have subscribed to nodes of the account may get so many
    /// bytes of events now.
    pub(crate) fn may_notify_strangers(
        &mut self,
        account: &BareJid,
        bytes: usize,
        step: &mut Step<'_, Session>,
    ) -> bool {
        let points = bytes as u64 / points::SENT_BYTES;
        let rate = work_rate(&step.options.limits);
        let may = points == 0
            || self
                .budget_of(Relation::Stranger)
                .events
                .take(points, &rate, time(step));

        if !may {
            self.report(account.clone(), "work_per_minute_max", true, step);
        }

        may
    }

    /// Whether a client gets the waiting subscription requests without charge once more.
    pub(in crate::entities::session) fn try_free_login(&mut self, env: &Env<'_>) -> bool {
        self.budget_of(Relation::Stranger)
            .logins
            .take(1, &FREE_LOGINS, time(env))
    }

    /// Charges a stopped bounce to its sender. Returns `false` if the budget is used up.
    pub(in crate::entities::session) fn may_bounce(
        &mut self,
        from: &Jid,
        relation: Relation,
        env: &Env<'_>,
    ) -> bool {
        let now = time(env);
        // The prefix gives the origin another bucket than that for its events.
        let origin = format!("bounces {}", env.options.quota_key(from));

        self.budget_of(relation)
            .bounces
            .wait_time(1, &BOUNCES, now)
            .is_zero()
            && self
                .user_bucket(&origin, now)
                .is_some_and(|bucket| bucket.take(1, &BOUNCES_OF_ORIGIN, now))
            && self.budget_of(relation).bounces.take(1, &BOUNCES, now)
    }

    /// Charges a client's answer to the budget of the requester. `None`: the account
    /// pays for this stanza.
    ///
    /// `Session::charge` calls this first, because a client must answer every IQ request.
    /// `charge_sender` has counted the requests of rooms and strangers in `unanswered`, and each
    /// such request pays for one answer.
    pub(in crate::entities::session) fn charge_requester(
        &mut self,
        answer: &Stanza,
        relation: Relation,
        step: &mut Step<'_, Session>,
    ) -> Option<Result<(), StanzaError>> {
        let now = time(step);
        let rate = message_rate(&step.options.limits);
        let budget = self.budget_of(relation);
        budget.unanswered = budget.unanswered.checked_sub(1)?;

        if budget.answers.wait_time(0, &rate, now) > MINUTE {
            self.report(
                answer.to.as_ref()?.to_bare(),
                "sent_bytes_per_minute_max",
                true,
                step,
            );
            return Some(Err(Condition::ResourceConstraint.into()));
        }

        budget
            .answers
            .charge(answer.content_bytes() as u64, &rate, now);
        Some(Ok(()))
    }

    /// Whether a user may send so many bytes to the subscribers of a node here. The limit is that
    /// of messages to a room.
    pub(crate) fn may_publish(
        &mut self,
        by: &BareJid,
        bytes: usize,
        step: &mut Step<'_, Session>,
    ) -> bool {
        let now = time(step);
        let rate = event_rate(&step.options.limits);
        if self
            // `quota_key` is the account of a local user. All users of another
            // server share one key.
            .user_bucket(step.options.quota_key(by), now)
            .is_some_and(|bucket| bucket.take(bytes as u64, &rate, now))
        {
            return true;
        }

        self.report(by.clone(), "room_sent_bytes_per_minute_max", true, step);
        false
    }

    /// Charges a stanza for the account to its sender. `copies` is the cost of the copies for the
    /// account's clients. `is_full`: the queue of a disconnected client is full.
    ///
    /// # Errors
    /// The name of the limit that refuses the stanza.
    pub(in crate::entities::session) fn charge_sender(
        &mut self,
        stanza: &Stanza,
        relation: Relation,
        copies: u64,
        is_full: bool,
        env: &Env<'_>,
    ) -> Result<(), &'static str> {
        let now = time(env);
        let limits = &env.options.limits;
        let is_request = stanza.is_request() && relation != Relation::Contact;
        let budget = self.budget_of(relation);

        if is_full && relation == Relation::Stranger {
            return Err("resume_queue_max");
        }
        if is_request
            && !budget
                .answers
                .wait_time(1, &message_rate(limits), now)
                .is_zero()
        {
            return Err("sent_bytes_per_minute_max");
        }
        if copies > 0 && !budget.copies.take(copies, &work_rate(limits), now) {
            return Err("work_per_minute_max");
        }

        budget.unanswered = budget.unanswered.saturating_add(is_request.into());
        Ok(())
    }

    /// The time until a contact may get the last items of the account once more. Zero: it gets them
    /// now, and is charged unless they are smaller than [`ITEMS_FREE`].
    pub(crate) fn delay_of_items(
        &mut self,
        contact: &BareJid,
        bytes: usize,
        env: &Env<'_>,
    ) -> Duration {
        let now = time(env);
        let cost = LAST_ITEMS_RATE.tokens.min(bytes as u64);
        if bytes < ITEMS_FREE {
            return Duration::ZERO;
        }

        let Some(bucket) = self.user_bucket(contact.as_str(), now) else {
            return MINUTE;
        };

        if bucket.take(cost, &LAST_ITEMS_RATE, now) {
            Duration::ZERO
        } else {
            bucket.wait_time(cost, &LAST_ITEMS_RATE, now).min(MINUTE)
        }
    }

    /// The bucket of another user. `None`: too many users have used theirs lately.
    fn user_bucket(&mut self, user: &str, now: Duration) -> Option<&mut TokenBucket> {
        let users = &mut self.extra.get_or_insert_default().users;
        if users.len() >= USERS_MAX {
            users.retain(|_, bucket| !bucket.is_full(now));
        }

        let is_known = users.len() < USERS_MAX || users.contains_key(user);
        is_known.then(|| users.entry(user.to_owned()).or_default())
    }
}
