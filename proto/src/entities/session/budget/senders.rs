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

use super::{MINUTE, Session, message_rate, points, work_rate};
use crate::base::token_bucket::{Rate, TokenBucket};
use crate::entities::machine::{Env, Step};
use crate::entities::pubsub::quota::event_rate;
use crate::entities::session::strangers::Relation;
use crate::ns;
use crate::stanza::{Condition, Facts, IqType, Kind, MessageType, Stanza, StanzaError};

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

impl Session {
    fn budget_of(&mut self, relation: Relation) -> &mut SenderBudget {
        &mut self.transient.budget.extra.get_or_insert_default().senders[relation as usize]
    }

    /// Whether strangers who have subscribed to nodes of the account may get so many
    /// bytes of events now.
    pub(crate) fn may_notify_strangers(&mut self, bytes: usize, step: &mut Step<'_, Self>) -> bool {
        let points = bytes as u64 / points::SENT_BYTES;
        let now = Duration::from_millis(step.now.0);
        let may = points == 0
            || self.budget_of(Relation::Stranger).events.take(
                points,
                &work_rate(&step.options.limits),
                now,
            );

        if !may {
            // The step only reports the excess. The entity counts and logs it.
            step.out.budget_excess = Some(self.transient.budget.excess(
                self.address.clone(),
                "work_per_minute_max",
                true,
                step,
            ));
        }

        may
    }

    /// Whether a client gets the waiting subscription requests without charge once more.
    pub(super) fn try_free_login(&mut self, env: &Env<'_>) -> bool {
        self.budget_of(Relation::Stranger).logins.take(
            1,
            &FREE_LOGINS,
            Duration::from_millis(env.now.0),
        )
    }

    /// Charges a stopped bounce to its sender. Returns `false` if the budget is used up.
    pub(in crate::entities::session) fn may_bounce(&mut self, from: &Jid, env: &Env<'_>) -> bool {
        let now = Duration::from_millis(env.now.0);
        // The prefix gives the origin another bucket than that for its events.
        let origin = format!("bounces {}", env.options.quota_key(from));
        let relation = self.relation(Some(from));

        self.budget_of(relation)
            .bounces
            .wait_time(1, &BOUNCES, now)
            .is_zero()
            && self
                .user_bucket(&origin, now)
                .is_some_and(|bucket| bucket.take(1, &BOUNCES_OF_ORIGIN, now))
            && self.budget_of(relation).bounces.take(1, &BOUNCES, now)
    }

    /// Does work that another user has paid for. The account is not charged.
    pub(crate) fn without_charge(&mut self, work: impl FnOnce(&mut Self)) {
        let before = self.transient.budget.work;
        work(self);
        self.transient.budget.work = before;
    }

    /// Charges a client's answer to the budget of the requester. `None`: the account
    /// pays for this stanza.
    ///
    /// `Session::charge` calls this first, because a client must answer every IQ request.
    /// `may_receive` has counted the requests of rooms and strangers in `unanswered`, and each such
    /// request pays for one answer.
    pub(super) fn charge_requester(
        &mut self,
        answer: &Stanza,
        step: &mut Step<'_, Self>,
    ) -> Option<Result<(), StanzaError>> {
        if !matches!(answer.kind, Kind::Iq(IqType::Result | IqType::Error))
            // Without `extra`, no request has been counted.
            || self.transient.budget.extra.is_none()
        {
            return None;
        }

        let now = Duration::from_millis(step.now.0);
        let rate = message_rate(&step.options.limits);
        let budget = self.budget_of(self.relation(answer.to.as_ref()));
        budget.unanswered = budget.unanswered.checked_sub(1)?;

        if budget.answers.wait_time(0, &rate, now) > MINUTE {
            step.out.budget_excess = Some(self.transient.budget.excess(
                answer.to.as_ref()?.to_bare(),
                "sent_bytes_per_minute_max",
                true,
                step,
            ));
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
        step: &mut Step<'_, Self>,
    ) -> bool {
        let now = Duration::from_millis(step.now.0);
        let rate = event_rate(&step.options.limits);
        if self
            // `quota_key` is the account of a local user. All users of another
            // server share one key.
            .user_bucket(step.options.quota_key(by), now)
            .is_some_and(|bucket| bucket.take(bytes as u64, &rate, now))
        {
            return true;
        }

        step.out.budget_excess = Some(self.transient.budget.excess(
            by.clone(),
            "room_sent_bytes_per_minute_max",
            true,
            step,
        ));
        false
    }

    /// Whether the budget of the sender allows this stanza to the account now.
    ///
    /// `filter_and_deliver` calls this for each inbound stanza, and refuses the stanza after
    /// `false`. There are three reasons: a stranger would add to the full queue of a disconnected
    /// client, the answers to such senders have used up their budget, or the copies for the
    /// account's many clients have.
    pub(in crate::entities::session) fn may_receive(
        &mut self,
        stanza: &Stanza,
        step: &mut Step<'_, Self>,
    ) -> bool {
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
                self.copy_cost(stanza)
            }
            // No client gets this stanza.
            Kind::Iq(_)
                if !self
                    .resources
                    .iter()
                    .any(|client| stanza.to.as_ref() == Some(&client.jid)) =>
            {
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
        let now = Duration::from_millis(step.now.0);
        let is_request = stanza.is_request() && relation != Relation::Contact;
        let limits = &step.options.limits;
        let budget = self.budget_of(relation);

        let limit = if is_full && relation == Relation::Stranger {
            "resume_queue_max"
        } else if is_request
            && !budget
                .answers
                .wait_time(1, &message_rate(limits), now)
                .is_zero()
        {
            "sent_bytes_per_minute_max"
        } else if copies > 0 && !budget.copies.take(copies, &work_rate(limits), now) {
            "work_per_minute_max"
        } else {
            budget.unanswered = budget.unanswered.saturating_add(is_request.into());
            return true;
        };

        step.out.budget_excess = Some(self.transient.budget.excess(
            self.address.clone(),
            limit,
            true,
            step,
        ));
        false
    }

    /// The time until a contact may get the last items of the account once more. Zero: it gets them
    /// now, and is charged unless they are smaller than [`ITEMS_FREE`].
    pub(crate) fn delay_of_items(
        &mut self,
        contact: &BareJid,
        bytes: usize,
        env: &Env<'_>,
    ) -> Duration {
        let now = Duration::from_millis(env.now.0);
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

    /// Reports that last items for a contact were delayed or refused.
    pub(crate) fn report_items(
        &mut self,
        contact: BareJid,
        is_refused: bool,
        step: &mut Step<'_, Self>,
    ) {
        step.out.budget_excess = Some(self.transient.budget.excess(
            contact,
            "work_per_minute_max",
            is_refused,
            step,
        ));
    }

    /// The bucket of another user. `None`: too many users have used theirs lately.
    fn user_bucket(&mut self, user: &str, now: Duration) -> Option<&mut TokenBucket> {
        let users = &mut self.transient.budget.extra.get_or_insert_default().users;
        if users.len() >= USERS_MAX {
            users.retain(|_, bucket| !bucket.is_full(now));
        }

        let is_known = users.len() < USERS_MAX || users.contains_key(user);
        is_known.then(|| users.entry(user.to_owned()).or_default())
    }
}
