//! Changes of occupants that the others are told of. Everybody is told of each changed person, so the cost of a change of
//! all people grows with the square of their number. The room tells of the first people at once, and of the rest in steps.

use std::collections::BTreeMap;

use jid::FullJid;
use serde::{Deserialize, Serialize};

use super::Room;
use super::affiliations::{Affiliation, Role};
use super::broadcast::{Audience, Notice, unavailable};
use super::config::Whois;
use super::occupants::{Occupant, Seat};
use crate::hooks::State;
use crate::machine::{Env, Out, Timestamp};

/// The number of presences in one step. A step always tells of at least one person.
const STEP_PRESENCES: usize = 10_000;
/// The time between two steps, in milliseconds.
const STEP_MS: u64 = 1_000;

/// A changed occupant. It was told itself.
pub(super) struct News {
    /// The occupant after the change. Without a role it has left.
    pub who: Occupant,
    pub notice: Notice,
    /// The others saw the presence of the occupant before.
    pub was_shown: bool,
    /// The occupant can see real addresses now, and could not before.
    pub sees: bool,
}

/// The people of whom the others are told later, by nickname. Those who are still there are shown as they are by then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Untold {
    people: BTreeMap<String, Option<Gone>>,
    /// The time of the next step.
    next: Timestamp,
}

/// A person who is not in the room any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Gone {
    /// The real address.
    jid: FullJid,
    affiliation: Affiliation,
    codes: Vec<u16>,
}

/// A step.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step {
    /// The number of people that the others were told of.
    told: usize,
    added: BTreeMap<String, Option<Gone>>,
    next: Timestamp,
}

impl State for Untold {
    type Change = Step;
    const NAME: &'static str = "untold";

    fn apply(&mut self, step: Step) {
        (0..step.told).for_each(|_| drop(self.people.pop_first()));
        self.people.extend(step.added);
        self.next = if self.people.is_empty() { Timestamp::default() } else { step.next };
    }

    fn next_timer(&self) -> Option<Timestamp> {
        (!self.people.is_empty()).then_some(self.next)
    }
}

impl News {
    pub(super) fn of(who: Occupant, was_shown: bool) -> Self {
        Self { who, notice: Notice::default(), was_shown, sees: false }
    }

    /// The nickname, and what is needed to tell of a person who has left.
    fn for_later(self) -> (String, Option<Gone>) {
        let nick = self.who.nick().to_owned();
        let jid = self.who.shown().jid.clone();
        let gone = Gone { jid, affiliation: self.who.affiliation, codes: self.notice.codes };
        (nick, (self.who.role == Role::None).then_some(gone))
    }
}

impl Room {
    /// Tells the others about changed occupants.
    pub(super) fn announce(&mut self, news: Vec<News>, env: &Env<'_>, out: &mut Out<Self>) {
        let mut news = news.into_iter();
        news.by_ref().take(self.people_in_step()).for_each(|change| self.tell_of_change(&change, env, out));
        let concerns_others = |change: &News| change.was_shown || self.config.broadcasts(change.who.role);
        let added: BTreeMap<_, _> = news.filter(concerns_others).map(News::for_later).collect();
        if !added.is_empty() {
            let next =
                self.features.get::<Untold>().map_or(Timestamp(env.now.0 + STEP_MS), |untold| untold.next);
            self.change_state::<Untold>(&Step { told: 0, added, next }, out);
        }
    }

    /// Tells the others about the next people.
    pub(super) fn announce_more(&mut self, env: &Env<'_>, out: &mut Out<Self>) {
        let Some(untold) = self.features.get::<Untold>().filter(|untold| untold.next <= env.now) else {
            return;
        };
        let next = untold.people.iter().take(self.people_in_step());
        let told = next.map(|(nick, gone)| self.tell_late(nick, gone.as_ref(), env, out)).count();
        let next = Timestamp(env.now.0 + STEP_MS);
        self.change_state::<Untold>(&Step { told, added: BTreeMap::new(), next }, out);
    }

    fn people_in_step(&self) -> usize {
        (STEP_PRESENCES / self.occupants.seats_len().max(1)).max(1)
    }

    fn tell_of_change(
        &self,
        News { who, notice, was_shown, sees }: &News,
        env: &Env<'_>,
        out: &mut Out<Self>,
    ) {
        if who.role == Role::None {
            if *was_shown {
                self.tell(who, &unavailable(), notice, Audience::Others, env, out);
            }
            return;
        }
        if *was_shown && !self.config.broadcasts(who.role) {
            self.hide(who, env, out);
        }
        self.tell(who, &who.shown().presence, notice, Audience::Others, env, out);
        if *sees {
            self.show_addresses(who, env, out);
        }
    }

    /// Tells of somebody who changed in an earlier step, and may have changed again since then.
    fn tell_late(&self, nick: &str, gone: Option<&Gone>, env: &Env<'_>, out: &mut Out<Self>) {
        match (self.occupants.named(nick), gone) {
            (Some(who), _) if self.config.broadcasts(who.role) => {
                self.tell(who, &who.shown().presence, &Notice::default(), Audience::Others, env, out);
                if who.role == Role::Moderator && self.config.whois == Whois::Moderators {
                    self.show_addresses(who, env, out);
                }
            }
            (Some(who), _) => self.hide(who, env, out),
            (None, Some(Gone { jid, affiliation, codes })) => {
                let Ok(occupant) = self.address.with_resource_str(nick) else { return };
                let seats = vec![Seat { jid: jid.clone(), presence: unavailable() }];
                let (user, affiliation) = (jid.to_bare(), *affiliation);
                let who = Occupant { jid: occupant, user, affiliation, role: Role::None, seats };
                self.tell(&who, &unavailable(), &Notice::codes(codes), Audience::Others, env, out);
            }
            (None, None) => {}
        }
    }

    /// A moderator sees the real addresses of the occupants (XEP-0045 §8).
    fn show_addresses(&self, moderator: &Occupant, env: &Env<'_>, out: &mut Out<Self>) {
        moderator.seats.iter().for_each(|seat| self.tell_of_others(moderator, &seat.jid, env, out));
    }
}
