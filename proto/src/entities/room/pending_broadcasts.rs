//! Broadcasts changes of occupants. Each change goes to all occupants, so a change of all costs the
//! square of their number. The room broadcasts the first changes at once, and the rest in steps.
//!
//! Callers pass their changes to `announce`, and the room's timer calls `announce_more` for the
//! rest. The queue is replicated state, so a failover does not lose it.
//! [Hidden](crate::room::hidden) occupants take no part in presence.
//!
//! The configuration can also keep the presence of a role from the others. `Config::broadcasts`
//! tells whether they get it, and `send_presence` checks that itself. `Room::hide` sends the others
//! an unavailable presence for an occupant who stays in the room with such a role.

use std::collections::BTreeMap;
use std::time::Duration;

use jid::FullJid;
use serde::{Deserialize, Serialize};

use super::Room;
use super::affiliations::{Affiliation, Role};
use super::broadcast::{Audience, Notice, unavailable};
use super::occupants::{Occupant, OccupantSession, Occupants};
use crate::entities::hooks::State;
use crate::entities::machine::{ClusterTime, Step};

/// The number of presences in one step. A step broadcasts at least one change.
const STEP_PRESENCES: usize = 10_000;
/// The time between two steps.
const STEP_INTERVAL: Duration = Duration::from_secs(1);

/// A change of an occupant that the occupant itself has already received.
pub(super) struct OccupantUpdate {
    /// The occupant after the change. Without a role it has left.
    pub occupant: Occupant,
    pub notice: Notice,
    /// The others saw the presence of the occupant before.
    pub was_shown: bool,
    /// The occupant can see real addresses now, and could not before.
    pub gains_real_jids: bool,
}

/// The occupants whose changes are broadcast later, by nickname. The broadcast shows their
/// state at that time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingBroadcasts {
    people: BTreeMap<String, Option<DepartedOccupant>>,
    /// The time of the next step.
    next: ClusterTime,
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
    next: ClusterTime,
}

impl State for PendingBroadcasts {
    type Change = BroadcastStep;
    const NAME: &'static str = "untold";
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, step: BroadcastStep) {
        for _ in 0..step.told {
            drop(self.people.pop_first());
        }

        self.people.extend(step.added);
        self.next = if self.people.is_empty() {
            ClusterTime::default()
        } else {
            step.next
        };
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        (!self.people.is_empty()).then_some(self.next)
    }
}

impl OccupantUpdate {
    pub(super) fn of(occupant: Occupant, was_shown: bool) -> Self {
        Self {
            occupant,
            notice: Notice::default(),
            was_shown,
            gains_real_jids: false,
        }
    }

    /// The entry for [`PendingBroadcasts`].
    fn for_later(self) -> (String, Option<DepartedOccupant>) {
        let nick = self.occupant.nick().to_owned();
        let jid = self.occupant.shown().jid.clone();
        let gone = DepartedOccupant {
            jid,
            affiliation: self.occupant.affiliation,
            codes: self.notice.codes,
        };

        (nick, (self.occupant.role == Role::None).then_some(gone))
    }
}

impl Room {
    /// Broadcasts the first changes, and queues the others.
    ///
    /// A queued change loses its reason and its actor. Only a departure keeps its status codes.
    pub(super) fn announce(&mut self, updates: Vec<OccupantUpdate>, step: &mut Step<'_, Self>) {
        let mut updates = updates
            .into_iter()
            .filter(|update| !update.occupant.is_hidden);
        for change in updates.by_ref().take(changes_per_step(&self.occupants)) {
            self.broadcast_change(&change, step);
        }

        let concerns_others = |change: &OccupantUpdate| {
            change.was_shown || self.config.broadcasts(change.occupant.role)
        };
        let added: BTreeMap<_, _> = updates
            .filter(concerns_others)
            .map(OccupantUpdate::for_later)
            .collect();

        if !added.is_empty() {
            let next = self
                .features
                .get::<PendingBroadcasts>()
                .map_or(step.now.after(STEP_INTERVAL), |broadcasts| broadcasts.next);
            self.change_state::<PendingBroadcasts>(
                &BroadcastStep {
                    told: 0,
                    added,
                    next,
                },
                step,
            );
        }
    }

    /// Broadcasts the next queued changes when they are due.
    pub(super) fn announce_more(&mut self, step: &mut Step<'_, Self>) {
        let Some(broadcasts) = self
            .features
            .get::<PendingBroadcasts>()
            .filter(|broadcasts| broadcasts.next <= step.now)
        else {
            return;
        };

        let next = broadcasts
            .people
            .iter()
            .take(changes_per_step(&self.occupants));
        let told = next
            .map(|(nick, gone)| self.broadcast_queued(nick, gone.as_ref(), step))
            .count();

        let next = step.now.after(STEP_INTERVAL);
        self.change_state::<PendingBroadcasts>(
            &BroadcastStep {
                told,
                added: BTreeMap::new(),
                next,
            },
            step,
        );
    }

    /// Tells the other occupants about one change. They get unavailable presence if the occupant
    /// has left, or if its new role hides it.
    fn broadcast_change(
        &self,
        OccupantUpdate {
            occupant,
            notice,
            was_shown,
            gains_real_jids,
        }: &OccupantUpdate,
        step: &mut Step<'_, Self>,
    ) {
        if occupant.role == Role::None {
            if *was_shown {
                self.send_presence(occupant, &unavailable(), notice, Audience::Others, step);
            }
            return;
        }

        if *was_shown && !self.config.broadcasts(occupant.role) {
            self.hide(occupant, step);
        }

        self.send_presence(
            occupant,
            &occupant.shown().presence,
            notice,
            Audience::Others,
            step,
        );

        if *gains_real_jids {
            self.show_addresses(occupant, step);
        }
    }

    /// Broadcasts a queued change. The occupant may have changed again, so the
    /// current state is sent.
    fn broadcast_queued(
        &self,
        nick: &str,
        gone: Option<&DepartedOccupant>,
        step: &mut Step<'_, Self>,
    ) {
        match (
            self.occupants
                .by_nickname(nick)
                .filter(|who| !who.is_hidden),
            gone,
        ) {
            (Some(who), _) if self.config.broadcasts(who.role) => {
                self.send_presence(
                    who,
                    &who.shown().presence,
                    &Notice::default(),
                    Audience::Others,
                    step,
                );
                // The queue does not record whether the occupant has just become a moderator, so
                // each moderator gets the list with the real addresses.
                if who.role == Role::Moderator && self.config.is_anonymous() {
                    self.show_addresses(who, step);
                }
            }
            (Some(who), _) => self.hide(who, step),
            (
                None,
                Some(DepartedOccupant {
                    jid,
                    affiliation,
                    codes,
                }),
            ) => {
                let Ok(occupant) = self.address.with_resource_str(nick) else {
                    return;
                };

                let sessions = vec![OccupantSession {
                    jid: jid.clone(),
                    presence: unavailable(),
                }];
                let user = jid.to_bare();
                let affiliation = *affiliation;
                let who = Occupant {
                    jid: occupant,
                    user,
                    affiliation,
                    role: Role::None,
                    sessions,
                    is_hidden: false,
                };

                self.send_presence(
                    &who,
                    &unavailable(),
                    &Notice::codes(codes),
                    Audience::Others,
                    step,
                );
            }
            (None, None) => {}
        }
    }

    /// A moderator sees the real addresses of the occupants (XEP-0045 §8).
    fn show_addresses(&self, moderator: &Occupant, step: &mut Step<'_, Self>) {
        for session in moderator.sessions.iter() {
            self.send_occupant_list(moderator, &session.jid, step);
        }
    }
}

/// The number of changes that one step may broadcast to these occupants.
pub(super) fn changes_per_step(occupants: &Occupants) -> usize {
    (STEP_PRESENCES / occupants.visible_session_count().max(1)).max(1)
}
