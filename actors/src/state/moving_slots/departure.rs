//! Slots that move away from this node, and their remaining entities. A slot may leave, return and leave again before
//! it has arrived anywhere. Each departure is completed in order.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::time::Duration;

use jid::BareJid;
use muster_cluster::Role;
use muster_cluster::map::{HashMap, HashSet};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::SlotKey;
use crate::kinds::KindId;

/// How long an entity that has not left keeps the new owner of its slot waiting.
const DELAY_MAX: Duration = Duration::from_secs(50);

/// The kind and the address of an entity.
pub type EntityId = (KindId, BareJid);

/// All slots that are leaving. Each `report` gets the role, the new owner and the slots of completed departures.
#[derive(Default)]
pub(crate) struct Departures(Mutex<HashMap<SlotKey, VecDeque<Departure>>>);

struct Departure {
    to: u64,
    since: Instant,
    /// Not all entities of the slot were told to leave.
    is_notifying: bool,
    /// The slot has not arrived here yet. Messages for it are forwarded.
    is_awaited: bool,
    /// Entities that are still here.
    actors: HashSet<EntityId>,
    /// Entities that have left.
    gone: HashSet<EntityId>,
}

impl Departure {
    fn is_over(&self) -> bool {
        !self.is_notifying && !self.is_awaited && self.actors.is_empty()
    }
}

impl Departures {
    /// A slot moves to that node. The departure is not complete before all entities were told.
    pub(crate) fn begin(&self, slot_key: SlotKey, to: u64) {
        let (actors, gone) = Default::default();
        let departure =
            Departure { to, since: Instant::now(), is_notifying: true, is_awaited: false, actors, gone };
        match self.0.lock().entry(slot_key) {
            Entry::Occupied(mut queue) => queue.get_mut().push_back(departure),
            // Thousands of slots leave at once, so the queue has room for one entry.
            Entry::Vacant(slot_key) => drop(slot_key.insert(VecDeque::from([departure]))),
        }
    }

    /// The destination of a leaving slot.
    pub(crate) fn destination(&self, slot_key: SlotKey) -> Option<u64> {
        self.0.lock().get(&slot_key)?.back().map(|departure| departure.to)
    }

    /// Begins the departure of a slot that has arrived here but belongs to another node already. An unfinished departure is
    /// reused.
    pub(crate) fn begin_or_extend(&self, slot_key: SlotKey, to: u64) {
        if let Some(departure) = self.0.lock().get_mut(&slot_key).and_then(VecDeque::back_mut) {
            departure.is_notifying = true;
            return;
        }
        self.begin(slot_key, to);
    }

    /// Records that an entity has to leave. Returns the destination if the slot is leaving.
    pub(crate) fn add_entity(&self, slot_key: SlotKey, entity: &EntityId) -> Option<u64> {
        let mut departures = self.0.lock();
        let departure = departures.get_mut(&slot_key)?.back_mut()?;
        departure.actors.insert(entity.clone());
        Some(departure.to)
    }

    /// All entities of these slots were told to leave. `is_awaited` selects the slots that have not arrived here yet.
    pub(crate) fn all_are_notified(
        &self,
        slot_keys: impl Iterator<Item = SlotKey>,
        is_awaited: impl Fn(&SlotKey) -> bool,
        report: impl Fn(Role, u64, Vec<u16>),
    ) {
        let mut departures = self.0.lock();
        let mut moved: HashMap<(Role, u64), Vec<u16>> = HashMap::default();
        for slot_key in slot_keys {
            let Some(last) = departures.get_mut(&slot_key).and_then(VecDeque::back_mut) else { continue };
            last.is_notifying = false;
            last.is_awaited |= is_awaited(&slot_key);
            for to in end(&mut departures, slot_key) {
                moved.entry((slot_key.0, to)).or_default().push(slot_key.1);
            }
        }
        // The lock ensures that a request for a slot finds it either leaving or left.
        moved.into_iter().for_each(|((role, to), slots)| report(role, to, slots));
    }

    /// An entity has left. After the last one the slot is reported to the new owner.
    pub(crate) fn left(&self, slot_key: SlotKey, entity: &EntityId, report: impl Fn(Role, u64, Vec<u16>)) {
        self.change(slot_key, report, |queue| {
            // An entity that was told twice to leave leaves once.
            queue.iter_mut().for_each(|departure| departure.gone.extend(departure.actors.take(entity)));
            true
        });
    }

    /// Whether an entity has left while its slot is still leaving.
    pub(crate) fn has_left(&self, slot_key: SlotKey, entity: &EntityId) -> bool {
        let departures = self.0.lock();
        departures.get(&slot_key).is_some_and(|queue| queue.iter().any(|it| it.gone.contains(entity)))
    }

    /// Records an incoming handover of the slot. Returns whether an outgoing handover was waiting for it.
    pub(crate) fn arrived(&self, slot_key: SlotKey, report: impl Fn(Role, u64, Vec<u16>)) -> bool {
        self.change(slot_key, report, |queue| queue.iter_mut().any(|it| std::mem::take(&mut it.is_awaited)))
    }

    /// Changes the departures of a slot. If `change` returns true, reports the completed ones.
    fn change(
        &self,
        slot_key: SlotKey,
        report: impl Fn(Role, u64, Vec<u16>),
        change: impl FnOnce(&mut VecDeque<Departure>) -> bool,
    ) -> bool {
        let mut departures = self.0.lock();
        let is_changed = departures.get_mut(&slot_key).is_some_and(change);
        if is_changed {
            depart(&mut departures, slot_key, report);
        }
        is_changed
    }

    /// Redirects slots from dead destinations to the node that `owner` names, or cancels their departure. Returns
    /// whether there are any.
    pub(crate) fn redirect(
        &self,
        dead: &HashSet<u64>,
        owner: impl Fn(&SlotKey) -> Option<u64>,
        report: impl Fn(Role, u64, Vec<u16>),
    ) -> bool {
        let mut departures = self.0.lock();
        let goes_there = |departure: &Departure| dead.contains(&departure.to);
        let redirected: Vec<SlotKey> = departures
            .iter()
            .filter(|(_, queue)| queue.iter().any(goes_there))
            .map(|(slot_key, _)| *slot_key)
            .collect();
        for slot_key in &redirected {
            let owner = owner(slot_key);
            departures.entry(*slot_key).or_default().retain_mut(|departure| {
                !goes_there(departure) || owner.map(|owner| departure.to = owner).is_some()
            });
            // The next departure may have waited for a cancelled one.
            depart(&mut departures, *slot_key, &report);
        }
        !redirected.is_empty()
    }

    /// Whether that node should go on waiting, because entities for it are still finishing their work here.
    pub(crate) fn has_entities_for(&self, node: u64, now: Instant) -> bool {
        let is_busy = |it: &Departure| it.to == node && !it.actors.is_empty() && now < it.since + DELAY_MAX;
        self.0.lock().values().flatten().any(is_busy)
    }

    /// The slots of one role that are leaving.
    pub(crate) fn slots(&self, role: Role) -> HashSet<u16> {
        self.0.lock().keys().filter(|slot_key| slot_key.0 == role).map(|slot_key| slot_key.1).collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().len()
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

/// Reports completed departures. The caller holds the lock.
fn depart(
    departures: &mut HashMap<SlotKey, VecDeque<Departure>>,
    slot_key: SlotKey,
    report: impl Fn(Role, u64, Vec<u16>),
) {
    end(departures, slot_key).into_iter().for_each(|to| report(slot_key.0, to, vec![slot_key.1]));
}

/// Removes a completed departure and returns its destination.
fn end(departures: &mut HashMap<SlotKey, VecDeque<Departure>>, slot_key: SlotKey) -> Vec<u64> {
    let Some(queue) = departures.get_mut(&slot_key) else { return vec![] };
    let over = queue.iter().take_while(|departure| departure.is_over()).count();
    let went = queue.drain(..over).map(|departure| departure.to).collect();
    if queue.is_empty() {
        departures.remove(&slot_key);
    }
    if departures.is_empty() {
        departures.shrink_to_fit();
    }
    went
}

#[cfg(test)]
mod tests {

    use super::*;

    const PLACE: SlotKey = (Role::Sessions, 7);

    fn ignore(_: Role, _: u64, _: Vec<u16>) {}

    fn departures(to: &[u64]) -> Departures {
        let departures = Departures::default();
        to.iter().for_each(|to| departures.begin(PLACE, *to));
        departures
    }

    fn address(name: &str) -> EntityId {
        (KindId(0), BareJid::new(name).unwrap())
    }

    #[test]
    fn the_last_departure_frees_the_table() {
        let leaving = departures(&[2]);
        leaving.all_are_notified([PLACE].into_iter(), |_| false, ignore);
        assert_eq!(leaving.0.lock().capacity(), 0);
    }

    #[test]
    fn a_slow_entity_keeps_its_new_owner_waiting_for_a_limited_time() {
        let (now, leaving, romeo) = (Instant::now(), departures(&[2]), address("romeo@capulet.lit"));
        leaving.add_entity(PLACE, &romeo);
        assert!(leaving.has_entities_for(2, now) && !leaving.has_entities_for(3, now));
        assert!(!leaving.has_entities_for(2, Instant::now() + DELAY_MAX));
        leaving.left(PLACE, &romeo, ignore);
        assert!(!leaving.has_entities_for(2, now));
    }

    #[test]
    fn a_slot_has_left_when_all_its_entities_have_left() {
        let (leaving, romeo) = (departures(&[2]), address("romeo@capulet.lit"));
        assert_eq!(leaving.add_entity(PLACE, &romeo), Some(2));
        assert_eq!(leaving.add_entity(PLACE, &romeo), Some(2));
        leaving.all_are_notified([PLACE].into_iter(), |_| true, ignore);
        leaving.left(PLACE, &romeo, ignore);
        leaving.left(PLACE, &romeo, ignore);
        assert_eq!(leaving.count(), 1, "it has not come here yet");
        assert!(leaving.has_left(PLACE, &romeo));
        assert!(leaving.arrived(PLACE, ignore));
        assert_eq!((leaving.count(), leaving.arrived(PLACE, ignore)), (0, false));
    }

    #[test]
    fn two_departures_of_a_slot_complete_in_order() {
        let (leaving, romeo) = (departures(&[2]), address("romeo@capulet.lit"));
        leaving.add_entity(PLACE, &romeo);
        leaving.all_are_notified([PLACE].into_iter(), |_| false, ignore);
        leaving.begin(PLACE, 3);
        leaving.add_entity(PLACE, &romeo);
        leaving.all_are_notified([PLACE].into_iter(), |_| false, ignore);
        assert_eq!(leaving.count(), 1, "the second waits for the first");
        leaving.left(PLACE, &romeo, ignore);
        assert_eq!(leaving.count(), 0);
    }

    #[test]
    fn a_departure_to_a_dead_node_is_redirected_or_cancelled() {
        let (dead, leaving, romeo) =
            (HashSet::from_iter([2]), departures(&[2]), address("romeo@capulet.lit"));
        leaving.add_entity(PLACE, &romeo);
        leaving.all_are_notified([PLACE].into_iter(), |_| false, ignore);
        assert!(leaving.redirect(&dead, |_| Some(4), ignore));
        assert_eq!(
            (leaving.add_entity(PLACE, &romeo), leaving.redirect(&dead, |_| None, ignore)),
            (Some(4), false)
        );
        assert!(leaving.redirect(&HashSet::from_iter([4]), |_| None, ignore));
        assert_eq!(leaving.count(), 0);
    }
}
