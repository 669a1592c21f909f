//! Limits the cost that one user causes for the others in a room. Presences and messages go to all
//! occupants, so their cost grows with the room.
//!
//! A *budget* is a set of [token buckets](crate::token_bucket::TokenBucket). Each user has one. All
//! members also share a *common* budget, and all other users share a second one, so
//! [strangers](crate::room::unaffiliated) cannot exhaust that of the members.
//!
//! Users count by their [origin](crate::options::Options::quota_key). A refusal sets
//! `budget_excess`, by which the entity reports the exceeded limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jid::{BareJid, FullJid, Jid};

use super::Room;
use super::admin::Item;
use super::affiliations::{Affiliation, Role};
use super::occupants::Occupants;
use super::versions::CHANGES_MAX;
use crate::base::token_bucket::{Rate, TokenBucket};
use crate::entities::archive::LongSearch;
use crate::entities::machine::{BudgetExcess, ClusterTime, Env, Step};
use crate::model::mucsub::Node;
use crate::stanza::{Condition, ErrorType, Stanza, StanzaError};

const MINUTE: Duration = Duration::from_secs(60);
/// The number of times in a minute that a user can enter or change its presence. Further presences
/// use a common budget of the room.
const PRESENCES_FREE: Rate = Rate {
    tokens: 6,
    period: MINUTE,
};
/// The name of the limit for presences.
const PRESENCES_LIMIT: &str = "room_presences_per_minute_max";
const LOGGED: Rate = Rate {
    tokens: 1,
    period: MINUTE,
};
/// The burst size of the common budget for presences, as the time in which it recovers.
const PRESENCES_PERIOD: Duration = Duration::from_secs(10);
/// The burst size of the budgets for messages, as the time in which they recover.
const SENT_PERIOD: Duration = Duration::from_secs(5);
/// Messages above this size use a common budget of the room, too. One user can use half of it.
const LARGE_BYTES: usize = 1_024;
/// Messages below this total cost are not counted.
const SENT_BYTES_FREE: usize = 64 * 1024;
/// The wrong passwords of one user.
const WRONG_PASSWORDS: Rate = Rate {
    tokens: 5,
    period: MINUTE,
};
/// The rate of wrong passwords that all users of one remote server share, and all guests. Both
/// can invent addresses.
const WRONG_PASSWORDS_OF_GROUP: Rate = Rate {
    tokens: 20,
    period: MINUTE,
};
/// The lowest value of [`users_max`].
const USERS_MIN: usize = 10_000;

/// The number of users with their own budget. All occupants can enter at once, and fill at most
/// half of the table.
fn users_max(env: &Env<'_>) -> usize {
    env.options
        .limits
        .room_occupants_max
        .saturating_mul(2)
        .max(USERS_MIN)
}

/// The remaining budgets. They are not replicated, so a new owner starts with full budgets.
#[derive(Clone, Debug, Default)]
pub struct Budget {
    /// By user, or by origin while the table is half full.
    users: BTreeMap<String, UserBudget>,
    members: GroupBudget,
    strangers: GroupBudget,
    /// The time of the last charge.
    charged: Duration,
    /// An empty room stays in memory until this time, so that it remembers wrong passwords.
    guessed_until: Option<ClusterTime>,
}

/// The remaining budgets that a group of users has in common.
#[derive(Clone, Debug, Default)]
struct GroupBudget {
    /// For users who have used up their own budget for presences.
    presences: TokenBucket,
    /// For changes of roles, affiliations and the configuration.
    changes: TokenBucket,
    /// For large messages of all users.
    sent: TokenBucket,
}

/// The remaining budget of one user.
#[derive(Clone, Debug, Default)]
struct UserBudget {
    presences: TokenBucket,
    sent: TokenBucket,
    reading: TokenBucket,
    guesses: TokenBucket,
    /// The wrong passwords of a group, under the name of the group.
    group_guesses: TokenBucket,
    logged: TokenBucket,
    search: LongSearch,
}

impl UserBudget {
    fn is_recovered(&self, now: Duration) -> bool {
        [
            self.presences,
            self.sent,
            self.reading,
            self.guesses,
            self.group_guesses,
        ]
        .iter()
        .all(|bucket| bucket.is_full(now))
            && !self.search.is_running()
    }
}

/// The budgets of the room for presences.
fn presences(env: &Env<'_>) -> Rate {
    let per_minute = env.options.limits.room_presences_per_minute_max as u64;
    Rate {
        tokens: per_minute * PRESENCES_PERIOD.as_secs() / 60,
        period: PRESENCES_PERIOD,
    }
}

/// The budget of one user for reading the history.
fn reading(env: &Env<'_>) -> Rate {
    Rate {
        tokens: env.options.limits.work_per_minute_max as u64,
        period: MINUTE,
    }
}

impl Budget {
    /// The budget of a user. `None`: too many users have used theirs lately.
    fn of_user(&mut self, user: &BareJid, env: &Env<'_>) -> Option<&mut UserBudget> {
        let now = Duration::from_millis(env.now.0);
        let is_new_second = std::mem::replace(&mut self.charged, now).as_secs() != now.as_secs();
        if self.users.len() >= users_max(env) / 2 && is_new_second {
            self.users.retain(|_, share| !share.is_recovered(now));
        }

        // Invented users of another server must not fill the table.
        let has_own =
            self.users.len() < users_max(env) / 2 || self.users.contains_key(user.as_str());
        let key = if has_own {
            user.as_str()
        } else {
            env.options.quota_key(user)
        };

        self.named(key, env)
    }

    /// The budget for a stanza of a user, and the time at which it is charged.
    ///
    /// The stanzas of another site's [backlog](crate::site) arrive much faster than the user wrote
    /// them. They use a separate budget, which is charged at the times when they were written.
    fn of_sender(&mut self, user: &BareJid, env: &Env<'_>) -> Option<(&mut UserBudget, Duration)> {
        match env.backlog_time() {
            Some(at) => Some((
                self.named(&format!("{user}\nbacklog"), env)?,
                Duration::from_millis(at.0),
            )),
            None => Some((self.of_user(user, env)?, Duration::from_millis(env.now.0))),
        }
    }

    /// The budget of this name, unless the table is full.
    fn named(&mut self, key: &str, env: &Env<'_>) -> Option<&mut UserBudget> {
        let is_known = self.users.len() < users_max(env) || self.users.contains_key(key);
        is_known.then(|| self.users.entry(key.to_owned()).or_default())
    }

    /// Reports that a user has exceeded `limit`, and returns the error for that user. Each user is
    /// logged at most once a minute.
    fn refuse(
        &mut self,
        account: BareJid,
        limit: &'static str,
        text: impl Into<String>,
        step: &mut Step<'_, Room>,
    ) -> StanzaError {
        let now = Duration::from_millis(step.now.0);
        let share = self.of_user(&account, step);
        let is_logged = share.is_some_and(|share| share.logged.take(1, &LOGGED, now));
        step.out.budget_excess = Some(BudgetExcess {
            account,
            limit,
            is_refused: true,
            is_logged,
        });

        Condition::ResourceConstraint
            .text(text)
            .of_type(ErrorType::Wait)
    }

    /// Takes one of the user's free presences, if one is left.
    fn take_free_presence(&mut self, user: &BareJid, env: &Env<'_>) -> bool {
        self.of_sender(user, env)
            .is_some_and(|(share, at)| share.presences.take(1, &PRESENCES_FREE, at))
    }

    /// Charges an attempt to enter with a password, if the password is wrong.
    ///
    /// # Errors
    /// `resource-constraint`: too many attempts have failed. A right password is refused too, or
    /// the answer would reveal it.
    pub(super) fn charge_password(
        &mut self,
        user: &BareJid,
        is_guest: bool,
        is_wrong: bool,
        step: &mut Step<'_, Room>,
    ) -> Result<(), StanzaError> {
        let now = Duration::from_millis(step.now.0);
        let passes = |bucket: &mut TokenBucket, rate| {
            if is_wrong {
                bucket.take(1, rate, now)
            } else {
                bucket.wait_time(1, rate, now).is_zero()
            }
        };
        // Guests can invent addresses, so all local guests share the budget with the empty name.
        // Guests of another server count with that server's other users.
        let group = if is_guest && !step.options.is_foreign(user) {
            ""
        } else {
            step.options.quota_key(user)
        };

        if is_wrong {
            self.guessed_until = Some(step.now.after(MINUTE));
        }

        if self
            .of_user(user, step)
            .is_some_and(|share| passes(&mut share.guesses, &WRONG_PASSWORDS))
            && self
                .named(group, step)
                .is_some_and(|share| passes(&mut share.group_guesses, &WRONG_PASSWORDS_OF_GROUP))
        {
            return Ok(());
        }

        let text = "Too many wrong passwords were entered for this room. Please wait a minute.";
        Err(self.refuse(user.clone(), "room_passwords", text, step))
    }

    /// Charges a request for voice to the user's free presences. The common budget does not pay,
    /// because it would permit thousands of requests in a small room.
    ///
    /// # Errors
    /// `resource-constraint`: the user has asked, or changed its presence, too often.
    pub(super) fn charge_voice_request(
        &mut self,
        user: &BareJid,
        step: &mut Step<'_, Room>,
    ) -> Result<(), StanzaError> {
        if self.take_free_presence(user, step) {
            return Ok(());
        }

        let text = "You cannot ask for voice now. Please wait a minute.";
        Err(self.refuse(user.clone(), PRESENCES_LIMIT, text, step))
    }

    /// Checks whether a user can search the room's history now.
    ///
    /// # Errors
    /// `resource-constraint`: earlier searches have read too much.
    ///
    /// This takes nothing from the budget. `charge_reading` does that after the search has read.
    pub fn may_search(
        &mut self,
        iq: &Stanza,
        step: &mut Step<'_, Room>,
    ) -> Result<(), StanzaError> {
        let Some(from) = &iq.from else { return Ok(()) };
        let now = Duration::from_millis(step.now.0);
        let rate = reading(step);

        let share = self.of_user(&from.to_bare(), step);
        if share.is_some_and(|share| share.reading.wait_time(1, &rate, now).is_zero()) {
            return Ok(());
        }

        let text = "You have searched this room too often. Please wait a minute.";
        Err(self.refuse(from.to_bare(), "work_per_minute_max", text, step))
    }

    /// Charges the user for a part of the history that was read.
    pub fn charge_reading(&mut self, requester: Option<&Jid>, points: u64, env: &Env<'_>) {
        let now = Duration::from_millis(env.now.0);
        if let Some(share) = requester.and_then(|requester| self.of_user(&requester.to_bare(), env))
        {
            share.reading.charge(points, &reading(env), now);
        }
    }

    /// Whether a running search may read one more page. A user who has exhausted the budget can
    /// finish one search.
    pub fn may_read_on(&mut self, requester: &Jid, search: &Arc<()>, env: &Env<'_>) -> bool {
        let now = Duration::from_millis(env.now.0);
        let share = self.of_user(&requester.to_bare(), env);
        share.is_some_and(|it| {
            it.reading.wait_time(1, &reading(env), now).is_zero() || it.search.admits(search)
        })
    }

    /// The long search of a user in this room's history.
    pub fn long_search(
        &mut self,
        requester: Option<&Jid>,
        env: &Env<'_>,
    ) -> Option<&mut LongSearch> {
        let share = self.of_user(&requester?.to_bare(), env)?;
        Some(&mut share.search)
    }

    /// The time until which the room remembers wrong passwords.
    pub(super) fn guessed_until(&self) -> Option<ClusterTime> {
        self.guessed_until
    }

    /// Lets an empty room end once its wrong passwords no longer count.
    pub(super) fn forget_guesses(&mut self, now: ClusterTime) {
        self.guessed_until.take_if(|until| *until <= now);
    }

    /// Takes the common budgets out of a room that is about to be compressed while it is
    /// quiet. Returns `None` if the budget of any user is not full again, because dropping it
    /// would forgive a debt.
    pub(super) fn take_if_recovered(&mut self, now: ClusterTime) -> Option<Self> {
        let is_recovered = self
            .users
            .values()
            .all(|user| user.is_recovered(Duration::from_millis(now.0)));

        is_recovered.then(|| Self {
            users: BTreeMap::new(),
            ..std::mem::take(self)
        })
    }
}

impl Room {
    /// The common budgets of the user's group. Moderators count as members.
    fn group_budget(&mut self, user: &BareJid, env: &Env<'_>) -> &mut GroupBudget {
        // *Unlisted*: neither an administrator nor a shared group has made the user a
        // member. So a user who has only registered a nickname is a stranger. A host address
        // is the server itself.
        if self.is_unlisted(user)
            && !env.options.is_host_address(user)
            && self
                .occupants
                .of_user(user)
                .all(|occupant| occupant.role != Role::Moderator)
        {
            &mut self.budget.strangers
        } else {
            &mut self.budget.members
        }
    }

    /// Charges a presence that goes to all occupants.
    ///
    /// # Errors
    /// `resource-constraint`: the user has entered or changed its presence too often.
    pub(super) fn charge_presence(
        &mut self,
        from: &FullJid,
        step: &mut Step<'_, Self>,
    ) -> Result<(), StanzaError> {
        let user = from.to_bare();
        let now = Duration::from_millis(step.now.0);
        // The cost is the number of connections that get the presence. The common budget pays it
        // only if the user's own free presences are used up.
        // Occupants beyond `room_presence_occupants_max` are hidden, and get no presence of others.
        let cost = self
            .occupants
            .session_count()
            .min(step.options.limits.room_presence_occupants_max)
            .max(self.occupants.visible_session_count());
        let nodes = [Node::Presence, Node::Participants, Node::Subscribers];
        let cost = (cost + self.listener_count(&nodes)) as u64;

        if self.budget.take_free_presence(&user, step)
            || self
                .group_budget(&user, step)
                .presences
                .take(cost, &presences(step), now)
        {
            return Ok(());
        }

        let text =
            "You have entered this room, or changed your status, too often. Please wait a minute.";
        Err(self.budget.refuse(user, PRESENCES_LIMIT, text, step))
    }

    /// Charges changes of this number of occupants, because each change is broadcast. Removals are
    /// free, so that moderators can always remove people.
    ///
    /// # Errors
    /// `resource-constraint`: too many people were changed lately.
    pub(super) fn charge_changes(
        &mut self,
        people: usize,
        user: &BareJid,
        step: &mut Step<'_, Self>,
    ) -> Result<(), StanzaError> {
        if people == 0 {
            return Ok(());
        }

        let now = Duration::from_millis(step.now.0);
        let rate = presences(step);
        let cost = (people * self.occupants.session_count()) as u64;
        let people = people as u64;

        // A few changes use the requester's own free presences. Otherwise the common budget pays
        // one token for each change and connection.
        let own = self
            .budget
            .of_user(user, step)
            .filter(|_| people <= PRESENCES_FREE.tokens);
        if own.is_some_and(|share| share.presences.take(people, &PRESENCES_FREE, now))
            || self.group_budget(user, step).changes.take(cost, &rate, now)
        {
            return Ok(());
        }

        let minutes = self
            .group_budget(user, step)
            .changes
            .wait_time(cost, &rate, now)
            .as_secs()
            / 60
            + 1;

        let text = format!(
            "This room has reached its rate limit for changes of occupants. Please try again in {minutes} min."
        );
        Err(self
            .budget
            .refuse(user.clone(), PRESENCES_LIMIT, text, step))
    }

    /// Charges the presences of these users, which are sent again.
    ///
    /// # Errors
    /// `resource-constraint`: too many people were changed lately.
    ///
    /// `shown` are the users whose presence is sent again, and `user` is the requester, who pays.
    pub fn charge_rebroadcast(
        &mut self,
        shown: &[BareJid],
        user: &BareJid,
        step: &mut Step<'_, Self>,
    ) -> Result<(), StanzaError> {
        let people = shown
            .iter()
            .map(|user| self.occupants.of_user(user).count())
            .sum();

        self.charge_changes(people, user, step)
    }

    /// Charges a message that goes to all occupants.
    ///
    /// # Errors
    /// `resource-constraint`: the user has sent too much to too many occupants.
    /// `policy-violation`: in a very large room, this message alone exceeds the budget of a minute.
    pub(super) fn charge_message(
        &mut self,
        message: &Stanza,
        step: &mut Step<'_, Self>,
    ) -> Result<(), StanzaError> {
        // The receivers also include absent members whose devices the room notifies
        // (`notified_count`), and subscribers.
        let bytes = message.content_bytes()
            * self
                .occupants
                .session_count()
                .max(self.notified_count(step))
                .max(self.listener_count(&[Node::Messages]));
        let Some(from) = message.from.as_ref().filter(|_| bytes > SENT_BYTES_FREE) else {
            return Ok(());
        };

        let now = Duration::from_millis(step.now.0);
        let tokens = step.options.limits.room_sent_bytes_per_minute_max as u64;
        // A full bucket would grant even this request, so a very large room refuses it here.
        if bytes as u64 > tokens
            && self.occupants.session_count() > step.options.limits.room_presence_occupants_max
        {
            return Err(
                Condition::PolicyViolation.text("This message is too long for so many occupants.")
            );
        }

        let share = self.budget.of_sender(&from.to_bare(), step);
        let tokens = tokens * SENT_PERIOD.as_secs() / MINUTE.as_secs();
        let rate = |tokens| Rate {
            tokens,
            period: SENT_PERIOD,
        };
        // A backlog arrives in a burst, so it does not use the common budget.
        let is_large = message.content_bytes() > LARGE_BYTES && step.backlog_time().is_none();

        if share.is_some_and(|(share, at)| share.sent.take(bytes as u64, &rate(tokens / 2), at))
            && (!is_large
                || self.group_budget(&from.to_bare(), step).sent.take(
                    bytes as u64,
                    &rate(tokens),
                    now,
                ))
        {
            return Ok(());
        }

        let text =
            "You have sent too much to the many occupants of this room. Please wait a minute.";
        Err(self
            .budget
            .refuse(from.to_bare(), "room_sent_bytes_per_minute_max", text, step))
    }
}

/// The number of broadcasts that these items cause, without removals. A change of an absent
/// user is only broadcast if the request has at most `CHANGES_MAX` items.
pub(super) fn changed_by(occupants: &Occupants, items: &[Item]) -> usize {
    let are_absent_told = items.len() <= CHANGES_MAX;
    let changed = |item: &Item| match item {
        Item::Role {
            role: Role::None, ..
        }
        | Item::Affiliation {
            affiliation: Affiliation::Outcast,
            ..
        } => 0,
        Item::Role { nick, .. } => usize::from(occupants.by_nickname(nick).is_some()),
        Item::Affiliation { user, .. } => occupants
            .of_user(user)
            .count()
            .max(usize::from(are_absent_told)),
    };

    items.iter().map(changed).sum()
}
