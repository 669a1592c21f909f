//! The long lists of receivers in the tracker of a room. Each list is kept and replicated as its
//! difference from the previous one.
//!
//! So the backup node gets the address of an occupant once, and a pending message has the same size
//! in a room of any size.
//!
//! The tracker keeps a fan-out as pending until all its receivers have confirmed, so that a new
//! owner can repeat it.

use std::collections::VecDeque;
use std::sync::Arc;

use jid::Jid;
use muster_cluster::map::HashMap;
use muster_proto::stanza::{Facts, Kind, MessageType, Stanza};
use serde::{Deserialize, Serialize};

/// A shorter list is kept whole.
const LONG_MIN: usize = 256;
/// The index of the [`ReceiverLog`] for messages to all occupants.
pub(super) const MESSAGES: usize = 0;

/// The index of the [`ReceiverLog`] for a stanza of a room. Messages, presence and affiliations
/// have different receivers.
pub(super) fn log_of(stanza: &Stanza) -> usize {
    match stanza.kind {
        Kind::Message(MessageType::Groupchat) => MESSAGES,
        Kind::Presence(_) => 1,
        _ => 2,
    }
}

/// Whether a tracker keeps the receivers of this fan-out as a difference. That needs a long list,
/// and a groupchat message or a stanza with the `muc#user` element (XEP-0045).
pub fn is_long(stanza: &Stanza, to: &[Jid]) -> bool {
    to.len() >= LONG_MIN && (log_of(stanza) == MESSAGES || stanza.facts.contains(Facts::MUC_USER))
}

/// A list of receivers, in terms of the previous list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference(Vec<Part>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Part {
    /// A range of the previous list: its start and its length.
    Kept(usize, usize),
    Added(Jid),
}

impl Difference {
    /// Expresses `list` in terms of `previous`.
    pub fn between(previous: &[Jid], list: &[Jid]) -> Self {
        if previous == list {
            return Self(vec![Part::Kept(0, list.len())]);
        }

        let index: HashMap<&str, usize> = previous
            .iter()
            .enumerate()
            .map(|(at, jid)| (jid.as_str(), at))
            .collect();

        let mut parts = Vec::new();
        let mut rest = list;
        while let Some(jid) = rest.first() {
            let from = index.get(jid.as_str()).copied().unwrap_or(previous.len());
            let len = previous[from..]
                .iter()
                .zip(rest)
                .take_while(|(old, new)| old == new)
                .count();
            parts.push(if len > 0 {
                Part::Kept(from, len)
            } else {
                Part::Added(jid.clone())
            });
            rest = &rest[len.max(1)..];
        }

        Self(parts)
    }

    /// Rebuilds the list from the previous one.
    fn apply(&self, previous: Arc<[Jid]>) -> Arc<[Jid]> {
        if self.0 == [Part::Kept(0, previous.len())] {
            return previous;
        }

        let mut list = Vec::with_capacity(previous.len());
        for part in &self.0 {
            match part {
                Part::Kept(from, len) => {
                    list.extend(previous.iter().skip(*from).take(*len).cloned())
                }
                Part::Added(jid) => list.push(jid.clone()),
            }
        }

        list.into()
    }
}

/// Consecutive lists of receivers, from the oldest one whose fan-out is pending.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReceiverLog {
    /// The list before the first entry.
    base: Arc<[Jid]>,
    /// Each list with the number of its step. A fan-out that is safe has no number.
    entries: VecDeque<(Option<u32>, Difference)>,
    /// The last list. Only an owner computes it.
    #[serde(skip)]
    newest: Option<Arc<[Jid]>>,
}

impl ReceiverLog {
    /// Adds a list on the owner. Returns the argument for [`Self::push`] on the backup node.
    pub(super) fn append(&mut self, number: u32, list: &[Jid]) -> Difference {
        let compute = |log: &Self| {
            log.entries
                .iter()
                .fold(log.base.clone(), |list, (_, difference)| {
                    difference.apply(list)
                })
        };

        let previous = self.newest.take().unwrap_or_else(|| compute(self));
        let difference = Difference::between(&previous, list);

        self.push(number, difference.clone());
        self.newest = Some(difference.apply(previous));
        difference
    }

    /// Adds the list of a step as its difference from the previous list.
    pub(super) fn push(&mut self, number: u32, difference: Difference) {
        self.entries.push_back((Some(number), difference));
        self.newest = None;
    }

    /// Marks the fan-outs of this step as safe. Safe lists at the front are merged into `base`.
    pub(super) fn done(&mut self, number: u32) {
        for (step, _) in &mut self.entries {
            if *step == Some(number) {
                *step = None;
            }
        }

        while let Some((None, difference)) = self.entries.front() {
            let newest = self.newest.clone().filter(|_| self.entries.len() == 1);
            self.base = newest.unwrap_or_else(|| difference.apply(self.base.clone()));
            self.entries.pop_front();
        }
    }

    /// The pending lists with the numbers of their steps, oldest first.
    pub(super) fn pending(&self) -> impl Iterator<Item = (u32, Arc<[Jid]>)> {
        let mut list = self.base.clone();
        self.entries.iter().filter_map(move |(number, difference)| {
            list = difference.apply(list.clone());
            Some(((*number)?, list.clone()))
        })
    }

    /// The approximate number of receivers in all pending lists.
    pub(super) fn pending_count(&self) -> usize {
        let lists = self
            .entries
            .iter()
            .filter(|(step, _)| step.is_some())
            .count();
        lists * self.newest.as_ref().unwrap_or(&self.base).len()
    }
}

#[cfg(test)]
mod tests {
    use muster_cluster::{bench, encoded_len};
    use muster_proto::machine::{ClusterTime, Effect};
    use muster_proto::room::Room;

    use super::super::{DeliveryTracker, IdempotencyKey, Item, TrackerDelta, fanouts_of};
    use super::*;

    #[test]
    fn a_replica_gets_the_long_list_of_a_step_without_changes_as_a_difference() {
        let now = ClusterTime::from_millis(1);
        let stanza = Stanza::message(MessageType::Groupchat);
        let to = Vec::from_iter(
            (0..LONG_MIN).map(|number| Jid::new(&format!("u{number}@capulet.lit/r")).unwrap()),
        );
        let effects = [Effect::<Room>::Fanout {
            stanza: stanza.clone(),
            to: to.clone(),
        }];
        let mut owner = DeliveryTracker::default();
        let mut replica = DeliveryTracker::default();

        let first = owner.add_pending(&effects, None, now);
        let second = owner.add_routed(Item::routed(&effects), IdempotencyKey::single(1), now);
        assert!(encoded_len(&second) < 100);
        for pending in [first, Some(second)] {
            replica.apply(
                TrackerDelta {
                    pending,
                    ..TrackerDelta::default()
                },
                now,
            );
        }

        assert_eq!(replica.to_repeat()[1].items, [Item::Fanout(stanza, to)]);
    }

    #[test]
    fn a_replica_gets_each_receiver_once_and_repeats_the_exact_lists() {
        let jid = |number: usize| Jid::new(&format!("u{number}@capulet.lit/r")).unwrap();
        let stanza = Stanza::message(MessageType::Groupchat);
        let now = ClusterTime::from_millis(1);
        let mut to: Vec<Jid> = (0..1_000).map(jid).collect();
        let mut owner = DeliveryTracker::default();
        let mut replica = DeliveryTracker::default();
        let mut expected = Vec::new();
        for step in 0..30_usize {
            if step % 4 > 0 {
                to.remove(step * 7);
                to.insert(999 - step * 31, jid(1_000 + step));
            }
            let effect = Effect::<Room>::Fanout {
                stanza: stanza.clone(),
                to: to.clone(),
            };
            let pending = owner.add_pending(&[effect], None, now);
            assert!(step == 0 || encoded_len(&pending) < 100);
            let number = pending.as_ref().unwrap().number;
            replica.apply(
                TrackerDelta {
                    pending,
                    ..TrackerDelta::default()
                },
                now,
            );
            let (done, repeated) = match step % 3 {
                0 => (number, None),
                1 => (fanouts_of(number), Some(vec![])),
                _ => (0, Some(to.clone())),
            };
            owner.done(done);
            replica.done(done);
            expected.extend(repeated.map(|to| Item::Fanout(stanza.clone(), to)));
            if step == 15 {
                owner = bench::decode(&bench::payload(&replica).unwrap()).unwrap();
            }
        }
        for tracker in [owner, replica] {
            assert!(encoded_len(&tracker) < 2 * encoded_len(&to));
            assert_eq!(tracker.pending_receivers(), 10_000);
            assert!(
                tracker
                    .to_repeat()
                    .into_iter()
                    .flat_map(|it| it.items)
                    .eq(expected.clone())
            );
        }
    }
}
