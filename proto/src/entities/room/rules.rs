//! The [delivery rules](crate::rules) in a room. Users whom a rule separates are never occupants at
//! the same time, so a message needs no decision for each receiver. Neither of them reads the
//! history of the other.
//!
//! Users whom all rules treat alike form a *class*, so a join is compared with one user of each
//! class. The [generation](crate::registries::Registries::generation) tells when the rules or the
//! shared groups have changed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jid::{BareJid, Jid};
use minidom::Element;

use super::Room;
use super::affiliations::Role;
use super::broadcast::Notice;
use super::occupants::Occupants;
use crate::entities::events::refusals::enforce_at_room;
use crate::entities::hooks::{RoomCx, Verdict};
use crate::entities::machine::{Env, Step};
use crate::entities::rules::of_service;
use crate::model::author;
use crate::model::rule_evaluation::{Traffic, class_in, groups_to_record};
use crate::model::rules::{Decision, TrafficKind};
use crate::ns;
use crate::stanza::Stanza;
use crate::xml::{Build, el};

/// The internal element that [records](groups_to_record) the groups of an author.
pub(super) fn groups_element(author: &BareJid, env: &Env<'_>) -> Option<Element> {
    groups_to_record(author, env.options).map(|ids| el("groups", ns::AUTHOR).text_of(ids))
}

type Classes = BTreeMap<u64, BTreeSet<BareJid>>;

/// The users in the room, in classes that the rules treat alike. A check visits one user of each
/// class. This is not replicated.
#[derive(Clone, Debug, Default)]
pub(super) struct UserClasses {
    /// The [generation](crate::registries::Registries::generation) of the classes. It
    /// is 0 without rules.
    generation: u64,
    classes: Classes,
    /// Users who have entered since the last check, including restored occupants.
    unchecked: Vec<BareJid>,
}

impl UserClasses {
    /// Notes a user for the next `follow_rules`. Without rules it does nothing.
    pub(super) fn add(&mut self, user: &BareJid) {
        self.unchecked
            .extend((self.generation > 0).then(|| user.clone()));
    }

    pub(super) fn remove(&mut self, user: &BareJid) {
        self.classes
            .retain(|_, users| !users.remove(user) || !users.is_empty());
    }

    /// Adds a user who has passed the check.
    fn insert(&mut self, class: u64, user: BareJid) {
        self.classes.entry(class).or_default().insert(user);
    }

    /// One user of each class, and all unchecked users. Only those who pass `counts` are chosen.
    fn representatives(
        &self,
        counts: &impl Fn(&BareJid) -> bool,
    ) -> impl Iterator<Item = &BareJid> {
        self.classes
            .values()
            .filter_map(move |users| users.iter().find(|user| counts(user)))
            .chain(self.unchecked.iter().filter(move |user| counts(user)))
    }

    /// Takes the users who need a check. In a new generation these are all occupants, and the
    /// result also has their former classes. `None`: no check is due.
    fn take_unchecked(
        &mut self,
        generation: u64,
        occupants: &Occupants,
    ) -> Option<(Vec<BareJid>, Classes)> {
        if generation == self.generation {
            let is_due = !self.unchecked.is_empty();
            return is_due.then(|| (std::mem::take(&mut self.unchecked), Classes::new()));
        }

        let old = std::mem::replace(
            self,
            Self {
                generation,
                ..Self::default()
            },
        );
        let users = occupants.iter().filter(|_| generation > 0);
        Some((users.map(|it| it.user.clone()).collect(), old.classes))
    }
}

/// A user in the order in which users are checked against the rules, so that earlier ones stay in
/// the room. Earlier fields take precedence.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RankedUser {
    /// The user is new in the room, or has another class than before.
    is_changed: bool,
    affiliation: Reverse<super::affiliations::Affiliation>,
    user: BareJid,
    class: u64,
}

impl Room {
    fn meeting<'a>(&'a self, user: &'a Jid, other: &'a Jid) -> Traffic<'a> {
        Traffic {
            room: Some(&self.address),
            ..Traffic::new(TrafficKind::Room, user, other)
        }
    }

    /// Decides whether a user may be in this room with its present occupants.
    pub(crate) fn decide_admission(&self, user: &BareJid, env: &Env<'_>) -> Decision {
        if env.options.rules.is_empty() || env.options.is_host_address(user) {
            return Decision::default();
        }

        let is_other = |other: &BareJid| other != user && self.has_user(other);
        let others = self.classes.representatives(&is_other);

        let to_room = Traffic::new(TrafficKind::Room, user, &self.address).decide(env.options);
        // The first decision that stops the user is the result.
        to_room.and(others.map(|other| self.meeting(user, other).decide(env.options)))
    }

    /// Whether a rule forbids this room to a user, whoever is in it.
    pub(super) fn is_forbidden_to(&self, user: &BareJid, env: &Env<'_>) -> bool {
        let traffic = Traffic::new(TrafficKind::Room, user, &self.address);
        !env.options.rules.is_empty() && traffic.decide(env.options).stops()
    }

    /// Sends a message that the room has made for a user, such as an invitation, unless a
    /// delivery rule forbids it.
    ///
    /// The entity for another server's domain cannot record a refusal in a journal, so the room
    /// stops the message itself. The record names the user as the sender, and counts against that
    /// user's share of such records.
    pub fn send_for(&mut self, user: &Jid, message: Stanza, step: &mut Step<'_, Self>) {
        // `of_service` decides only on messages to other servers and components. Others pass here.
        let decision = of_service(&message, step);
        if !decision.stops() {
            return step.route(message);
        }

        let attempt = &mut message.clone().with_from(user.clone());
        if let Verdict::Refuse(error) =
            enforce_at_room(&decision, attempt, &mut RoomCx { room: self, step })
        {
            step.refuse(&message, error);
        }
    }

    /// Removes the occupants that the rules do not permit. Of two separated users, the one whose
    /// class has not changed stays. If that does not decide, the higher affiliation stays.
    ///
    /// The room calls it before each stanza, and after a change of the groups. It checks only new
    /// occupants, unless the generation has changed.
    pub(super) fn follow_rules(&mut self, step: &mut Step<'_, Self>) {
        let options = step.options;
        let generation = if options.rules.is_empty() {
            0
        } else {
            options.generation()
        };

        if generation > 0 && generation != self.classes.generation {
            self.end_subscriptions_if(|room, user, env| room.is_forbidden_to(user, env), step);
        }

        let Some((users, old)) = self.classes.take_unchecked(generation, &self.occupants) else {
            return;
        };

        let rank = |user: BareJid| {
            let class = class_in(&self.address, &user, options);
            let is_changed = old.get(&class).is_none_or(|users| !users.contains(&user));
            RankedUser {
                is_changed,
                affiliation: Reverse(self.own_affiliation(&user)),
                user,
                class,
            }
        };
        let ranked: BTreeSet<_> = users
            .into_iter()
            .filter(|user| self.has_user(user))
            .map(rank)
            .collect();

        let mut updates = vec![];
        for RankedUser { user, class, .. } in ranked {
            // The classes contain only the users who have passed before this one, so the earlier of
            // two separated users stays.
            let decision = self.decide_admission(&user, step);
            if !decision.stops() {
                self.classes.insert(class, user);
                continue;
            }

            // Increments the counters of the matching rules. `Role::None` with
            // status 307 is a kick.
            decision.count();
            for occupant in self.occupants.of_user(&user).cloned().collect::<Vec<_>>() {
                let notice = Notice {
                    reason: Some(decision.reason().into()),
                    ..Notice::codes(&[307])
                };
                updates.push(self.set_role(occupant, Role::None, notice, step));
            }
        }

        if !updates.is_empty() {
            self.announce(updates, step);
            self.destroy_if_empty(step);
        }
    }

    /// Whether a rule separates a reader from the author of an archived message. `x` finds the
    /// element that names the author.
    pub fn hides_message(
        &self,
        x: impl FnOnce() -> Option<Element>,
        reader: &Jid,
        env: &Env<'_>,
    ) -> bool {
        let hides = |x: Element| {
            let author = Jid::stored(x.get_child("item", ns::MUC_USER)?.attr("jid")?).ok()?;
            Some(self.hides_text(&author, x.get_child("groups", ns::AUTHOR), reader, env))
        };
        !env.options.rules.is_empty() && x().and_then(hides) == Some(true)
    }

    /// A value that is equal for the readers whom the present rules treat alike. It is the
    /// generation and the class.
    pub fn reader_class(&self, reader: &Jid, env: &Env<'_>) -> (u64, u64) {
        let options = env.options;
        if options.rules.is_empty() {
            (0, 0)
        } else {
            (
                options.generation(),
                class_in(&self.address, reader, options),
            )
        }
    }

    /// Whether a rule separates a reader from the author of the subject.
    pub(super) fn hides_subject(&self, reader: &Jid, env: &Env<'_>) -> bool {
        let subject = self.subject.message.as_ref();
        let Some(subject) = subject.filter(|_| !env.options.rules.is_empty()) else {
            return false;
        };

        let groups = subject.child("groups", ns::AUTHOR);
        author::all(subject, env.options)
            .iter()
            .any(|author| self.hides_text(author, groups.as_ref(), reader, env))
    }

    /// Whether a rule separates a reader from the author of a stored text, with the author's
    /// present groups or also with those of the text's [`groups_element`].
    fn hides_text(
        &self,
        author: &Jid,
        groups: Option<&Element>,
        reader: &Jid,
        env: &Env<'_>,
    ) -> bool {
        let was_separated = |groups: &Element| {
            self.meeting(author, reader)
                .stops_with_recorded(&groups.text(), env.options)
        };

        self.hides_author(author, reader, env)
            || !env.options.is_host_address(reader) && groups.is_some_and(was_separated)
    }

    /// Whether a rule separates a reader from an author.
    pub fn hides_author(&self, author: &Jid, reader: &Jid, env: &Env<'_>) -> bool {
        !env.options.is_host_address(reader)
            && self.meeting(author, reader).decide(env.options).stops()
    }
}
