//! Each open public room writes its number of occupants to the store, where a search on
//! any node finds it.
//!
//! A room writes only a number that has changed. A lower number waits briefly, because a client
//! that logs in again leaves and returns.

use std::time::Duration;

use muster_proto::hooks::{Hooks, RoomCx, RoomEvent, RoomHookPoint, State};
use muster_proto::lists::Occupants;
use muster_proto::machine::ClusterTime;
use muster_proto::room::ROOM_OCCUPANTS;
use muster_proto::store::QueueState;
use muster_proto::token_bucket::{Rate, TokenBucket};
use serde::{Deserialize, Serialize};

/// The rate limit for the writes of one room. Further changes are written together
/// after [`DELAY`].
const WRITES: Rate = Rate {
    tokens: 12,
    period: Duration::from_secs(60),
};
/// The wait of a lower number, and of a number that exceeds the rate limit.
const DELAY: Duration = Duration::from_secs(5);
/// A stored number expires after this time, because a room can be lost with its nodes. A room
/// writes it again after half of the time.
const LIFETIME: Duration = Duration::from_secs(60 * 60);

/// The last write of a room, and the time of the next one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Schedule {
    writes: TokenBucket,
    /// The number in the store. Zero: the store has none.
    stored: usize,
    /// The time at which the room writes that number again, so that it does not expire.
    refresh_at: Option<ClusterTime>,
    /// The time at which the room writes a changed number.
    delayed_until: Option<ClusterTime>,
}

impl State for Schedule {
    type Change = Self;
    const NAME: &'static str = "occupant-count";
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, schedule: Self) {
        *self = schedule;
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.delayed_until.or(self.refresh_at)
    }
}

pub(super) fn register(hooks: &mut Hooks) {
    use RoomHookPoint::{Configured, Destroying, Joined, Left, Timer};
    hooks.state::<Schedule>();
    for point in [Joined, Left, Configured, Destroying, Timer] {
        hooks.on_room(point, write);
    }
}

fn write(RoomCx { room, step }: &mut RoomCx<'_, '_>, event: &RoomEvent<'_>) {
    let old = room.features.get::<Schedule>().copied().unwrap_or_default();
    let is_shown = room.is_open_to_all() && !matches!(event, RoomEvent::Destroying);
    let occupants = if is_shown { room.occupant_count() } else { 0 };
    let service = room.address.domain().as_str();

    if occupants == 0 {
        if old.next_timer().is_some() {
            step.persist(vec![ROOM_OCCUPANTS.remove(service, &room.address)]);
            // A room that became persistent has stored the schedule with its other state.
            room.persist_state::<Schedule>(&Schedule::default(), step);
        }
        return;
    }

    let now = step.now;
    let is_due = |time: Option<ClusterTime>| time.is_some_and(|time| time <= now);
    let needs_write = occupants != old.stored || is_due(old.refresh_at);
    let has_grown = occupants > old.stored && !matches!(event, RoomEvent::Timer);
    // Users must not wait for an unavailable store when they enter.
    let may_write = step.queue == QueueState::Normal && (has_grown || is_due(old.next_timer()));

    let mut new = old;
    if !needs_write {
        new.delayed_until = None;
    } else if may_write && new.writes.take(1, &WRITES, now.since_origin()) {
        let count = Occupants {
            occupants,
            until: step.date.after(LIFETIME),
        };
        step.persist(vec![ROOM_OCCUPANTS.set(service, &room.address, &count)]);
        new.stored = occupants;
        new.refresh_at = Some(now.after(LIFETIME / 2));
        new.delayed_until = None;
    } else if old.delayed_until.is_none_or(|time| time <= now) {
        new.delayed_until = Some(now.after(DELAY));
    }

    if new != old {
        room.change_state::<Schedule>(&new, step);
    }
}
