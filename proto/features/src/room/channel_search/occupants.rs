//! Each open public room writes its number of occupants to the store, where a search on any node finds it.

use std::time::Duration;

use muster_proto::hooks::{Hooks, RoomCx, RoomEvent, RoomHookPoint, State};
use muster_proto::lists::Occupants;
use muster_proto::machine::{ClusterTime, Timestamp};
use muster_proto::room::ROOM_OCCUPANTS;
use muster_proto::store::QueueState;
use muster_proto::token_bucket::{Rate, TokenBucket};
use serde::{Deserialize, Serialize};

/// The rate limit for the writes of one room. Further changes are written together after [`DELAY_MS`].
const WRITES: Rate = Rate { tokens: 12, period: Duration::from_secs(60) };
const DELAY_MS: u64 = 5_000;
/// A stored number expires after this time, because a room can be lost with its nodes. A room writes it again after half of the
/// time.
const VALID_MS: u64 = 3_600_000;

/// The rate limit and the time of the next write of a room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Schedule {
    writes: TokenBucket,
    next: Option<ClusterTime>,
}

impl State for Schedule {
    type Change = Self;
    const NAME: &'static str = "occupant-count";
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, schedule: Self) {
        *self = schedule;
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.next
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
    let now = step.now;
    let waiting = old.next.filter(|next| *next > now);
    let is_shown = room.is_open_to_all() && !matches!(event, RoomEvent::Destroying);
    let occupants = if is_shown { room.occupant_count() } else { 0 };
    if matches!(event, RoomEvent::Timer) && waiting == old.next || occupants == 0 && old.next.is_none() {
        return;
    }
    let service = room.address.domain().as_str();
    if occupants == 0 {
        step.persist(vec![ROOM_OCCUPANTS.remove(service, &room.address)]);
        // A room that became persistent has stored the schedule with its other state.
        return room.persist_state::<Schedule>(&Schedule::default(), step);
    }
    let after = |millis| now.after_millis(millis);
    let mut new = old;
    // Users must not wait for an unavailable store when they enter.
    if step.queue == QueueState::Normal && new.writes.take(1, &WRITES, now.since_origin()) {
        let count = Occupants { occupants, until: Timestamp(step.date.0 + VALID_MS) };
        step.persist(vec![ROOM_OCCUPANTS.set(service, &room.address, &count)]);
        new.next = Some(after(VALID_MS / 2));
    } else {
        new.next = waiting.into_iter().chain([after(DELAY_MS)]).min();
    }
    if new != old {
        room.change_state::<Schedule>(&new, step);
    }
}
