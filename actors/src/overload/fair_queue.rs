//! A queue that serves its senders in turn (start-time fair queueing). The items of one
//! sender keep their order.
//!
//! Each item gets a *round*, and the items leave by round, and then in the order of their arrival.
//! A sender has at most one item in each round, so its backlog does not delay the other senders.

use std::collections::BTreeMap;

/// The queue. A sender is identified by a hash.
pub(crate) struct FairQueue<T> {
    /// The items with their senders, by round and number.
    items: BTreeMap<(u64, u64), (Option<u64>, T)>,
    /// The round of the last waiting item of each sender.
    last: BTreeMap<u64, u64>,
    /// The earliest round for a new item.
    round: u64,
    number: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            items: BTreeMap::new(),
            last: BTreeMap::new(),
            round: 0,
            number: 0,
        }
    }
}

impl<T> FairQueue<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Adds an item. An item without a sender neither overtakes nor is overtaken.
    pub(crate) fn push(&mut self, sender: Option<u64>, item: T) {
        let round = match sender {
            Some(sender) => {
                let round = self
                    .last
                    .get(&sender)
                    .map_or(0, |last| last + 1)
                    .max(self.round);
                self.last.insert(sender, round);
                round
            }
            None => {
                self.round = self
                    .items
                    .last_key_value()
                    .map_or(0, |((round, _), _)| *round)
                    .max(self.round);
                self.round
            }
        };

        self.number += 1;
        self.items.insert((round, self.number), (sender, item));
    }

    /// Removes the next item.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let ((round, _), (sender, item)) = self.items.pop_first()?;
        self.round = self.round.max(round + 1);

        if let Some(sender) = sender.filter(|sender| self.last.get(sender) == Some(&round)) {
            self.last.remove(&sender);
        }

        // An emptied map keeps a node for eleven items, which is more than a compressed room needs.
        if self.is_empty() {
            debug_assert!(self.last.is_empty(), "only waiting senders have a round");
            *self = Self::default();
        }

        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn senders_take_turns_but_do_not_pass_an_item_without_a_sender() {
        let mut queue = FairQueue::default();
        for item in ["a1", "a2", "a3", "b1", "b2", "-", "c1", "b3"] {
            queue.push((item != "-").then(|| item.as_bytes()[0].into()), item);
        }
        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, ["a1", "b1", "a2", "b2", "a3", "-", "c1", "b3"]);
        assert!(queue.last.is_empty());
    }

    #[test]
    fn a_new_queue_replaces_an_emptied_one() {
        let mut queue = FairQueue::default();
        queue.push(Some(1), "a");
        queue.push(Some(2), "b");
        assert_eq!((queue.pop(), queue.last.len()), (Some("a"), 1));
        assert_eq!((queue.pop(), queue.round, queue.number), (Some("b"), 0, 0));
    }
}
