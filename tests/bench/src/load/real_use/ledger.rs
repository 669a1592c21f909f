//! The record of the messages of one phase: which device must receive which stanza, and which
//! stanzas have arrived.

use std::collections::HashMap;
use std::time::Duration;

use muster_testbed::client::ClientId;
use muster_testbed::measure::{Latency, Percentiles, SequenceErrors};
use muster_testbed::phones::population::{desktop, is_phone, phone};
use muster_testbed::phones::stanzas::Part;

/// The address of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Destination {
    User(usize),
    Room(usize),
}

struct Message {
    sender: usize,
    destination: Destination,
    due_at: Duration,
    /// The deliveries to desktops that have not arrived. A server may hold back stanzas for a
    /// phone, which is inactive.
    missing: usize,
}

/// The messages of one phase, by their numbers.
#[derive(Default)]
pub(super) struct Ledger {
    messages: HashMap<usize, Message>,
    /// The number of arrivals of each expected delivery.
    arrivals: HashMap<(usize, Part, ClientId), u64>,
    /// The newest message that a device has received from a sender for a destination.
    newest: HashMap<(ClientId, usize, Destination), usize>,
    reordered: u64,
    pub(super) latency: Latency,
    /// The expected deliveries that have arrived.
    pub(super) arrived: u64,
    /// The messages with a missing delivery to a desktop.
    pub(super) in_flight: usize,
}

impl Ledger {
    /// Expects the ten deliveries of a message from a desktop to a contact, whose phone answers.
    /// Servers may drop chat states for phones.
    pub(super) fn expect_chat(
        &mut self,
        number: usize,
        sender: usize,
        receiver: usize,
        due_at: Duration,
    ) {
        let bodies =
            [desktop(receiver), phone(receiver), phone(sender)].map(|device| (Part::Body, device));
        let answers = [Part::Receipt, Part::Marker].into_iter().flat_map(|part| {
            [desktop(sender), phone(sender), desktop(receiver)].map(|device| (part, device))
        });
        let deliveries = answers
            .chain(bodies)
            .chain([(Part::Typing, desktop(receiver))]);
        let message = Message {
            sender,
            destination: Destination::User(receiver),
            due_at,
            missing: 0,
        };
        self.expect(number, message, deliveries);
    }

    /// Expects a message at both devices of all members.
    pub(super) fn expect_room(
        &mut self,
        number: usize,
        sender: usize,
        room: usize,
        members: &[usize],
        due_at: Duration,
    ) {
        let devices = members
            .iter()
            .flat_map(|member| [phone(*member), desktop(*member)]);
        let message = Message {
            sender,
            destination: Destination::Room(room),
            due_at,
            missing: 0,
        };
        self.expect(number, message, devices.map(|device| (Part::Body, device)));
    }

    fn expect(
        &mut self,
        number: usize,
        mut message: Message,
        deliveries: impl Iterator<Item = (Part, ClientId)>,
    ) {
        for (part, device) in deliveries {
            self.arrivals.insert((number, part, device), 0);
            message.missing += usize::from(!is_phone(device));
        }
        self.messages.insert(number, message);
        self.in_flight += 1;
    }

    /// Records an arrival. Returns the sender if the device must answer with a
    /// receipt and a marker.
    pub(super) fn record(
        &mut self,
        number: usize,
        part: Part,
        device: ClientId,
        now: Duration,
    ) -> Option<usize> {
        let arrivals = self.arrivals.get_mut(&(number, part, device))?;
        let message = self.messages.get_mut(&number)?;
        *arrivals += 1;
        if *arrivals > 1 {
            return None;
        }
        self.arrived += 1;
        if !is_phone(device) {
            message.missing -= 1;
            self.in_flight -= usize::from(message.missing == 0);
        }
        if part != Part::Body {
            return None;
        }
        let newest = self
            .newest
            .entry((device, message.sender, message.destination))
            .or_default();
        self.reordered += u64::from(number < *newest);
        *newest = number.max(*newest);
        if !is_phone(device) {
            self.latency.add(now.saturating_sub(message.due_at));
        }
        (is_phone(device) && message.destination == Destination::User(device / 2))
            .then_some(message.sender)
    }

    /// The number of messages.
    pub(super) fn messages(&self) -> usize {
        self.messages.len()
    }

    /// The number of expected deliveries.
    pub(super) fn expected(&self) -> u64 {
        self.arrivals.len() as u64
    }

    /// The deliveries that are missing, repeated or out of order.
    pub(super) fn faults(&self) -> SequenceErrors {
        SequenceErrors {
            lost: self
                .arrivals
                .values()
                .map(|count| u64::from(*count == 0))
                .sum(),
            doubled: self
                .arrivals
                .values()
                .map(|count| count.saturating_sub(1))
                .sum(),
            reordered: self.reordered,
        }
    }

    /// The times from when a message was due until its body arrived at a desktop.
    pub(super) fn latency(&self) -> Percentiles {
        self.latency.percentiles()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_a_part_is_found_in_a_carbon_copy() {
        let copy = format!(
            "<message id='a-1'><sent><forwarded><message id=\"{}\"/>",
            Part::Marker.id(17)
        );
        assert_eq!(Part::find(&copy), Some((Part::Marker, 17)));
        assert_eq!(Part::find("<message id='a-1'/>"), None);
    }

    #[test]
    fn missing_repeated_and_reordered_deliveries_are_counted() {
        let mut ledger = Ledger::default();
        let now = Duration::ZERO;
        for number in 1..=2 {
            ledger.expect_chat(number, 5, 6, now);
        }
        assert_eq!(ledger.faults().lost, 20);
        assert_eq!(
            ledger.record(2, Part::Body, phone(5), now),
            None,
            "a carbon copy gets no answer"
        );
        assert_eq!(ledger.record(2, Part::Body, phone(6), now), Some(5));
        assert_eq!(ledger.record(2, Part::Body, phone(6), now), None);
        assert_eq!(ledger.record(1, Part::Body, phone(6), now), Some(5));
        assert_eq!(
            ledger.faults(),
            SequenceErrors {
                lost: 17,
                doubled: 1,
                reordered: 1
            }
        );
        assert_eq!((ledger.expected(), ledger.arrived), (20, 3));
        for part in Part::ALL {
            assert_eq!(ledger.in_flight, 2);
            for user in [5, 6] {
                ledger.record(1, part, desktop(user), now);
            }
        }
        assert_eq!(ledger.in_flight, 1);
    }
}
