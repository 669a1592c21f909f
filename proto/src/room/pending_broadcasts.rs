//! Broadcasts changes of occupants. Each change goes to all occupants, so a change of all costs the square of their number. The room
//! broadcasts the first changes at once, and the rest in steps.

use std::collections::BTreeMap;

use jid::FullJid;
use serde::{Deserialize, Serialize};

use super::Room;
use super::affiliations::{Affiliation, Role};
use super::broadcast::{Audience, Notice, unavailable};
use super::config::Whois;
use super::occupants::{Occupant, OccupantSession};
use crate::hooks::State;
use crate::machine::{Env, Out, Timestamp};

/// The number of presences in one step. A step broadcasts at least one change.
const STEP_PRESENCES: usize = 10_000;
/// The time between two steps, in milliseconds.
const STEP_MS: u64 = 1_000;

/// A change of an occupant that the occupant itself has already received.
pub(super) struct OccupantUpdate {
    /// The occupant after the change. Without a role it has left.
    pub who: Occupant,
    pub notice: Notice,
    /// The others saw the presence of the occupant before.
    pub was_shown: bool,
    /// The occupant can see real addresses now, and could not before.
    pub sees: bool,
}

/// The occupants whose changes are broadcast later, by nickname. The broadcast shows their state at that time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingBroadcasts {
    people: BTreeMap<String, Option<DepartedOccupant>>,
    /// The time of the next step.
    next: Timestamp,
}

/// An occupant who has left the room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DepartedOccupant {
    /// The real address.
    jid: FullJid,
    affiliation: Affiliation,
    codes: Vec<u16>,
}

/// One step of the pending broadcasts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BroadcastStep {
    /// The number of changes that this step has broadcast.
    told: usize,
    added: BTreeMap<String, Option<DepartedOccupant>>,
    next: Timestamp,
}

impl State for PendingBroadcasts {
    type Change = BroadcastStep;
    const NAME: &'static str = "untold";

    fn apply(&mut self, step: BroadcastStep) {
        (0..step.told).for_each(|_| drop(self.people.pop_first()));
        self.people.extend(step.added);
        self.next = if self.people.is_empty() { Timestamp::default() } else { step.next };
    }

    fn next_timer(&self) -> Option<Timestamp> {
        (!self.people.is_empty()).then_some(self.next)
    }
}

impl OccupantUpdate {
    pub(super) fn of(who: Occupant, was_shown: bool) -> Self {
        Self { who, notice: Notice::default(), was_shown, sees: false }
    }

    /// The entry for [`PendingBroadcasts`].
    fn for_later(self) -> (String, Option<DepartedOccupant>) {
        let nick = self.who.nick().to_owned();
        let jid = self.who.shown().jid.clone();
        let gone = DepartedOccupant { jid, affiliation: self.who.affiliation, codes: self.notice.codes };
        (nick, (self.who.role == Role::None).then_some(gone))
    }
}

impl Room {
    /// Broadcasts the first changes, and queues the others.
    pub(super) fn announce(&mut self, news: Vec<OccupantUpdate>, env: &Env<'_>, out: &mut Out<Self>) {
        let mut news = news.into_iter();
        news.by_ref().take(self.people_in_step()).for_each(|change| self.tell_of_change(&change, env, out));
        let concerns_others =
            |change: &OccupantUpdate| change.was_shown || self.config.broadcasts(change.who.role);
        let added: BTreeMap<_, _> = news.filter(concerns_others).map(OccupantUpdate::for_later).collect();
        if !added.is_empty() {
            let next = self
                .features
                .get::<PendingBroadcasts>()
                .map_or(Timestamp(env.now.0 + STEP_MS), |broadcasts| broadcasts.next);
            self.change_state::<PendingBroadcasts>(&BroadcastStep { told: 0, added, next }, out);
        }
    }

    /// Broadcasts the next queued changes when they are due.
    pub(super) fn announce_more(&mut self, env: &Env<'_>, out: &mut Out<Self>) {
        let Some(broadcasts) =
            self.features.get::<PendingBroadcasts>().filter(|broadcasts| broadcasts.next <= env.now)
        else {
            return;
        };
        let next = broadcasts.people.iter().take(self.people_in_step());
        let told = next.map(|(nick, gone)| self.tell_late(nick, gone.as_ref(), env, out)).count();
        let next = Timestamp(env.now.0 + STEP_MS);
        self.change_state::<PendingBroadcasts>(&BroadcastStep { told, added: BTreeMap::new(), next }, out);
    }

    pub(super) fn people_in_step(&self) -> usize {
        (STEP_PRESENCES / self.occupants.seats_len().max(1)).max(1)
    }

    fn tell_of_change(
        &self,
        OccupantUpdate { who, notice, was_shown, sees }: &OccupantUpdate,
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

    /// Broadcasts a queued change. The occupant may have changed again, so the current state is sent.
    fn tell_late(&self, nick: &str, gone: Option<&DepartedOccupant>, env: &Env<'_>, out: &mut Out<Self>) {
        match (self.occupants.named(nick), gone) {
            (Some(who), _) if self.config.broadcasts(who.role) => {
                self.tell(who, &who.shown().presence, &Notice::default(), Audience::Others, env, out);
                if who.role == Role::Moderator && self.config.whois == Whois::Moderators {
                    self.show_addresses(who, env, out);
                }
            }
            (Some(who), _) => self.hide(who, env, out),
            (None, Some(DepartedOccupant { jid, affiliation, codes })) => {
                let Ok(occupant) = self.address.with_resource_str(nick) else { return };
                let seats = vec![OccupantSession { jid: jid.clone(), presence: unavailable() }];
                let (user, affiliation) = (jid.to_bare(), *affiliation);
                let who = Occupant { jid: occupant, user, affiliation, role: Role::None, seats };
                self.tell(&who, &unavailable(), &Notice::codes(codes), Audience::Others, env, out);
            }
            (None, None) => {}
        }
    }

    /// A moderator sees the real addresses of the occupants (XEP-0045 §8).
    fn show_addresses(&self, moderator: &Occupant, env: &Env<'_>, out: &mut Out<Self>) {
        moderator.seats.iter().for_each(|seat| self.send_occupant_list(moderator, &seat.jid, env, out));
    }
}
