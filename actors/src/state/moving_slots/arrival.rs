//! A slot that moves to this node: its previous owner, the time, and the messages that wait for it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use muster_cluster::map::HashSet;
use muster_cluster::reached;
use muster_proto::machine::{Input, SocketId};
use tokio::time::Instant;

use super::table_diff::SlotSource;
use super::view_acks::{MessageSource, view_ack_time_max};
use super::{Handovers, ParkedCall, SlotKey};
use crate::message::call::Call;

/// How long a slot may move while nothing arrives from its previous owner. Then its entities are loaded from the store.
const ARRIVAL_TIME_MAX: Duration = Duration::from_secs(10);
/// Replaces [`ARRIVAL_TIME_MAX`] while the previous owner is a member but has not applied the view that moved the slot.
/// It also applies during a grace of the cluster, because the entities may wait in the queues of a slow node.
const OWNER_TIME_MAX: Duration = Duration::from_secs(60);

/// Parked calls. Each names the sender whose death discards it.
type ParkedCalls = VecDeque<(Option<u64>, ParkedCall)>;

pub(crate) struct Arrival {
    /// The backup of the sender, which has replicas if the sender dies.
    pub(crate) source_backup: Option<u64>,
    pub(crate) since: Instant,
    /// Set if the sender died during the move.
    pub(crate) orphaned: Option<OrphanedSlot>,
    /// Everything has arrived. The slot waits only for earlier messages of other nodes.
    pub(crate) is_complete: bool,
    /// A thread is routing the parked calls. No other thread may let later calls pass.
    pub(crate) is_starting: bool,
    /// Some entities may have died with all their replicas. The other nodes get a report when the rest has arrived.
    pub(crate) may_lack_state: bool,
    /// The store can have snapshots of the slot. They are read when everything else has arrived.
    pub(crate) needs_snapshots: bool,
    /// Messages from earlier periods in which this node owned the slot.
    earlier: ParkedCalls,
    /// The periods in which this node owns the slot. A slot may leave and return before it has arrived completely; earlier
    /// messages go first. There is always at least one period.
    periods: VecDeque<OwnershipPeriod>,
}

/// A period in which this node owns the slot.
struct OwnershipPeriod {
    /// The node that hands the slot over.
    from: u64,
    /// Whether the source is the previous owner, which forwards messages.
    is_from_owner: bool,
    /// The epoch of the view that began the period.
    epoch: u64,
    /// Messages that the previous owner forwarded.
    forwarded: ParkedCalls,
    /// Messages that other nodes sent to this one.
    waiting: ParkedCalls,
}

/// The previous owner died during the move. Its senders repeat their messages here. All of them have arrived when the senders
/// have applied the view that removed the dead node.
pub(crate) struct OrphanedSlot {
    /// The epoch of that view.
    pub(crate) epoch: u64,
    pub(crate) since: Instant,
}

/// The part of a slot that a node has handed over.
pub(crate) enum ReceivedPart {
    /// The part that the slot waits for now.
    Current,
    /// A part that belongs to an earlier ownership period.
    Earlier,
    /// A part from a node that is not the expected source.
    OtherSource,
}

impl OrphanedSlot {
    /// Whether earlier messages may still arrive, given the lowest epoch that the other nodes have applied. The wait is
    /// limited.
    pub(crate) fn may_receive_more(&self, lowest_applied_epoch: u64, grace: Duration) -> bool {
        self.since.elapsed() <= view_ack_time_max(grace) && lowest_applied_epoch < self.epoch
    }

    /// Whether the slot may still wait for the node that has given it to the dead owner.
    pub(crate) fn may_wait_for_earlier_owner(&self) -> bool {
        self.since.elapsed() <= ARRIVAL_TIME_MAX
    }
}

impl Arrival {
    /// The view of this epoch moves the slot here from this source.
    pub(crate) fn new(source: SlotSource, epoch: u64) -> Self {
        let periods = VecDeque::from([OwnershipPeriod::new(source, epoch)]);
        let since = Instant::now();
        Self {
            source_backup: source.backup,
            since,
            orphaned: None,
            is_complete: false,
            is_starting: false,
            may_lack_state: false,
            needs_snapshots: false,
            earlier: VecDeque::new(),
            periods,
        }
    }

    /// The view of this epoch gives the slot to the node `me`, and no other node hands it over.
    pub(crate) fn without_source(me: u64, epoch: u64) -> Self {
        Self { is_complete: true, ..Self::new(SlotSource::replica_holder(me), epoch) }
    }

    fn awaits_snapshots(&self) -> bool {
        self.needs_snapshots && self.is_complete
    }

    fn last(&self) -> &OwnershipPeriod {
        &self.periods[self.periods.len() - 1]
    }

    /// The node that hands the slot over now.
    pub(crate) fn from(&self) -> u64 {
        self.last().from
    }

    /// The sender is dead, so the slot is expected from the node that has its replicas.
    pub(crate) fn expect_from(&mut self, holder: u64) {
        let SlotSource { from, backup, is_owner } = SlotSource::replica_holder(holder);
        (self.source_backup, self.since, self.is_complete) = (backup, Instant::now(), false);
        if let Some(period) = self.periods.back_mut() {
            (period.from, period.is_from_owner) = (from, is_owner);
        }
    }

    /// The slot left before it had arrived completely, and returns. Returns whether everything but repeated messages
    /// had arrived.
    pub(crate) fn arrive_again(&mut self, source: SlotSource, epoch: u64) -> bool {
        let is_over = self.is_complete && self.periods.len() == 1;
        if is_over {
            self.earlier.extend(self.periods.drain(..).flat_map(OwnershipPeriod::take));
        }
        self.periods.push_back(OwnershipPeriod::new(source, epoch));
        (self.source_backup, self.since) = (source.backup, Instant::now());
        (self.orphaned, self.is_complete) = (None, false);
        is_over
    }

    /// Whether the slot is complete when that node has handed over its part.
    pub(crate) fn waits_only_for(&self, source_node: u64) -> bool {
        self.periods.len() == 1 && self.from() == source_node
    }

    /// The node has handed over its part of the slot.
    pub(crate) fn is_handed_over_by(&mut self, source_node: u64) -> ReceivedPart {
        match self.ends_earlier_period(source_node) {
            true => ReceivedPart::Earlier,
            false if self.waits_only_for(source_node) => ReceivedPart::Current,
            false => ReceivedPart::OtherSource,
        }
    }

    /// Whether the report of that node ends an earlier ownership period.
    pub(crate) fn ends_earlier_period(&mut self, source_node: u64) -> bool {
        let ended = match self.periods.len() {
            0..2 => None,
            _ => self.periods.pop_front_if(|period| period.from == source_node),
        };
        let is_over = ended.is_some();
        self.earlier.extend(ended.into_iter().flat_map(OwnershipPeriod::take));
        is_over
    }

    /// Queues a call in its order. With `is_repeatable`, the successor of its sender repeats it if the sender dies.
    pub(crate) fn park(&mut self, source: Option<MessageSource>, is_repeatable: bool, waiting: ParkedCall) {
        let by = source.filter(|_| is_repeatable).map(|source| source.node);
        self.queue(source).push_back((by, waiting));
    }

    fn queue(&mut self, source: Option<MessageSource>) -> &mut ParkedCalls {
        let last = self.periods.len() - 1;
        let Some(MessageSource { node, epoch, is_repeated, is_forwarded }) = source else {
            return &mut self.periods[last].waiting;
        };
        reached!("forwarded-message-is-repeated", if is_repeated && is_forwarded);
        match (is_repeated, is_forwarded) {
            // The sender repeats this message. The original is older than all messages that the sender has sent here.
            (true, true) => return &mut self.earlier,
            (true, false) => return &mut self.periods[last].forwarded,
            (false, _) => {}
        }
        if self.periods[0].is_forwarder(node) {
            return &mut self.periods[0].forwarded;
        }
        // The sender may have an older view. The message belongs to the ownership period of that view.
        match self.periods.iter_mut().rfind(|period| period.epoch <= epoch) {
            Some(period) if period.is_forwarder(node) => &mut period.forwarded,
            Some(period) => &mut period.waiting,
            None => &mut self.earlier,
        }
    }

    /// Discards waiting messages of these nodes.
    pub(crate) fn discard_messages_from(&mut self, nodes: &HashSet<u64>) {
        let stays = self.periods.iter_mut().flat_map(|period| [&mut period.forwarded, &mut period.waiting]);
        let is_discarded = |(by, _): &(Option<u64>, _)| by.is_some_and(|by| nodes.contains(&by));
        for queue in stays.chain([&mut self.earlier]) {
            reached!("parked-message-of-dead-node", if queue.iter().any(is_discarded));
            queue.retain(|call| !is_discarded(call));
        }
    }

    /// The duration of the move so far.
    pub(crate) fn time(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.since)
    }

    pub(crate) fn count(&self) -> usize {
        let in_stays: usize =
            self.periods.iter().map(|period| period.forwarded.len() + period.waiting.len()).sum();
        self.earlier.len() + in_stays
    }

    /// Returns all waiting calls in the order in which they were sent.
    pub(crate) fn take(&mut self) -> Vec<ParkedCall> {
        let stays = self.periods.iter_mut();
        let in_stays = stays.flat_map(|period| period.forwarded.drain(..).chain(period.waiting.drain(..)));
        order_events(self.earlier.drain(..).chain(in_stays).map(|(_, waiting)| waiting))
    }
}

/// Sorts the events of each socket, and removes their duplicates. Other calls keep their positions.
///
/// A socket repeats the events that a dead previous owner has lost only after it has sent later ones here.
fn order_events(calls: impl Iterator<Item = ParkedCall>) -> Vec<ParkedCall> {
    let mut events: BTreeMap<SocketId, BTreeMap<u64, ParkedCall>> = BTreeMap::new();
    let mut positions = Vec::new();
    for call in calls {
        let origin = match &call.2 {
            Call::Input(Input::Login { socket, .. }, _) => Some((*socket, 0)),
            Call::Input(Input::Client { .. } | Input::SmEvent { .. }, delivery) => delivery.origin,
            _ => None,
        };
        match origin {
            Some((socket, number)) => {
                events.entry(socket).or_default().insert(number, call);
                positions.push(Err(socket));
            }
            None => positions.push(Ok(call)),
        }
    }
    let mut next_event = |socket| Some(events.get_mut(&socket)?.pop_first()?.1);
    positions.into_iter().filter_map(|it| it.map_or_else(&mut next_event, Some)).collect()
}

impl OwnershipPeriod {
    fn new(SlotSource { from, is_owner, .. }: SlotSource, epoch: u64) -> Self {
        let (forwarded, waiting) = (VecDeque::new(), VecDeque::new());
        Self { from, is_from_owner: is_owner, epoch, forwarded, waiting }
    }

    /// Whether that node forwards messages of others.
    fn is_forwarder(&self, node: u64) -> bool {
        self.is_from_owner && self.from == node
    }

    fn take(self) -> impl Iterator<Item = (Option<u64>, ParkedCall)> {
        self.forwarded.into_iter().chain(self.waiting)
    }
}

impl Handovers {
    /// Records handover traffic from this node, which restarts the timeout of its slots.
    pub fn note_progress(&self, source_node: u64) {
        if self.arriving_count() > 0 {
            self.last_received.lock().insert(source_node, Instant::now());
        }
    }

    /// The slots that wait only for their snapshots in the store.
    pub(crate) fn awaiting_snapshots(&self) -> HashSet<SlotKey> {
        self.arriving.lock().iter().filter(|(_, it)| it.awaits_snapshots()).map(|(key, _)| *key).collect()
    }

    /// Slots that exceed their time limit. After the last arrival, this call frees the table.
    pub(crate) fn late(&self, grace: Duration, now: Instant) -> Vec<SlotKey> {
        let (mut arriving, mut last_received) = (self.arriving.lock(), self.last_received.lock());
        if arriving.is_empty() {
            last_received.clear();
            arriving.shrink_to_fit();
        }
        let is_late = |arrival: &Arrival| {
            let OwnershipPeriod { from, epoch, .. } = arrival.last();
            let time_max = if self.view_acks.has_applied(*from, *epoch) && grace.is_zero() {
                ARRIVAL_TIME_MAX
            } else {
                // The previous owner may not know yet that it has lost the slot.
                OWNER_TIME_MAX
            };
            let silent = last_received.get(from).map(|last| now.saturating_duration_since(*last));
            arrival.time(now).min(silent.unwrap_or(Duration::MAX)) > time_max && !arrival.awaits_snapshots()
        };
        arriving.iter().filter(|(_, arrival)| is_late(arrival)).map(|(slot_key, _)| *slot_key).collect()
    }
}

#[cfg(test)]
mod tests {
    use muster_cluster::Role;

    use super::*;
    use crate::kinds::KindId;

    fn park(arrival: &mut Arrival, by: Option<(u64, u64)>, what: &'static str) {
        let source = by.map(|(node, epoch)| MessageSource { node, epoch, ..MessageSource::default() });
        arrival.park(source, true, noted(what));
    }

    fn noted(what: &'static str) -> ParkedCall {
        let address = jid::BareJid::new(&what.replace(' ', "-")).unwrap();
        Box::new((KindId(0), address, Call::Resume))
    }

    #[tokio::test(start_paused = true)]
    async fn an_orphaned_slot_waits_for_the_messages_of_a_slow_member() {
        let orphaned = OrphanedSlot { epoch: 8, since: Instant::now() };
        tokio::time::advance(Duration::from_secs(40)).await;
        for (applied, grace, waits) in [(7, 15, true), (8, 15, false), (7, 0, false)] {
            assert_eq!(orphaned.may_receive_more(applied, Duration::from_secs(grace)), waits);
        }
    }

    fn said(mut arrival: Arrival) -> Vec<String> {
        arrival.take().iter().map(|parked| parked.1.as_str().replace('-', " ")).collect()
    }

    #[test]
    fn forwarded_messages_go_first() {
        let mut arrival = Arrival::new(SlotSource::owner(1, Some(2)), 7);
        park(&mut arrival, Some((3, 7)), "by another");
        park(&mut arrival, None, "by this node");
        park(&mut arrival, Some((1, 7)), "sent on");
        let again = MessageSource { node: 3, epoch: 8, is_repeated: true, is_forwarded: false };
        arrival.park(Some(again), true, noted("said to the dead"));
        arrival.park(Some(MessageSource { is_forwarded: true, ..again }), true, noted("sent on to the dead"));
        let order = ["sent on to the dead", "sent on", "said to the dead", "by another", "by this node"];
        assert_eq!(said(arrival), order);
    }

    #[test]
    fn messages_of_a_replica_holder_are_not_forwarded_ones() {
        let mut arrival = Arrival::new(SlotSource::owner(1, Some(2)), 7);
        park(&mut arrival, Some((2, 7)), "earlier");
        arrival.expect_from(2);
        park(&mut arrival, Some((2, 8)), "later");
        assert_eq!(said(arrival), ["earlier", "later"]);
    }

    #[test]
    fn messages_of_an_earlier_ownership_period_go_first() {
        let mut arrival = Arrival::new(SlotSource::owner(1, None), 7);
        park(&mut arrival, Some((3, 7)), "to the first stay");
        assert!(!arrival.arrive_again(SlotSource::owner(2, None), 9));
        park(&mut arrival, Some((2, 9)), "over the one in between");
        park(&mut arrival, Some((3, 8)), "to the first stay but late");
        park(&mut arrival, Some((3, 6)), "when it was here before both");
        park(&mut arrival, Some((1, 9)), "sent on from before both");
        assert!(matches!(arrival.is_handed_over_by(2), ReceivedPart::OtherSource), "the first is not over");
        assert!(matches!(arrival.is_handed_over_by(1), ReceivedPart::Earlier));
        assert!(matches!(arrival.is_handed_over_by(2), ReceivedPart::Current));
        let order = [
            "when it was here before both",
            "sent on from before both",
            "to the first stay",
            "to the first stay but late",
            "over the one in between",
        ];
        assert_eq!(said(arrival), order);
    }

    #[test]
    fn repeatable_messages_of_dead_nodes_are_dropped() {
        let mut arrival = Arrival::new(SlotSource::owner(1, None), 7);
        park(&mut arrival, Some((3, 7)), "by the dead");
        let dead = MessageSource { node: 3, epoch: 7, ..MessageSource::default() };
        arrival.park(Some(dead), false, noted("and nobody else has it"));
        park(&mut arrival, Some((4, 7)), "by the living");
        arrival.discard_messages_from(&HashSet::from_iter([3]));
        assert_eq!(said(arrival), ["and nobody else has it", "by the living"]);
    }

    #[test]
    fn a_slot_is_late_when_its_source_is_silent() {
        let (handovers, begin) = (Handovers::default(), Instant::now());
        for (source_node, slot) in [(1, 11), (2, 12)] {
            let arrival = Arrival { since: begin, ..Arrival::new(SlotSource::owner(source_node, None), 7) };
            handovers.arriving.lock().insert((Role::Sessions, slot), arrival);
        }
        let (last, second) = (begin + OWNER_TIME_MAX, Duration::from_secs(1));
        handovers.last_received.lock().insert(1, last);
        assert_eq!(handovers.late(Duration::ZERO, last), []);
        assert_eq!(handovers.late(Duration::ZERO, last + second), [(Role::Sessions, 12)]);
        assert_eq!(handovers.late(Duration::ZERO, last + OWNER_TIME_MAX), [(Role::Sessions, 12)]);
        assert_eq!(handovers.late(Duration::ZERO, last + OWNER_TIME_MAX + second).len(), 2);
    }

    #[test]
    fn a_slot_has_more_time_while_a_member_is_slow() {
        let (handovers, begin) = (Handovers::default(), Instant::now());
        let arrival = Arrival { since: begin, ..Arrival::new(SlotSource::owner(1, None), 7) };
        handovers.arriving.lock().insert((Role::Sessions, 11), arrival);
        handovers.view_acks.nodes.lock().insert(1, 7);
        let late =
            |grace, after| handovers.late(Duration::from_secs(grace), begin + Duration::from_secs(after));
        assert_eq!([late(0, 10), late(0, 11), late(1, 60), late(1, 61)].map(|it| it.len()), [0, 1, 0, 1]);
    }
}
