//! A model of one sender and one receiver, which detects duplicates with the server's
//! [`HandledNumbers`].
//!
//! The sender can repeat each unconfirmed message at any moment. The network can lose, reorder and
//! duplicate all attempts.

use std::collections::BTreeSet;

use muster_cluster::HandledNumbers;
use stateright::{Model, Property};

/// The first number. The later ones wrap around.
const FIRST: u32 = u32::MAX - 70;

/// The bounds of one exploration.
#[derive(Clone, Copy, Debug)]
pub struct Duplicates {
    /// The number of messages.
    pub messages: u32,
    /// The distance between their numbers. The window of the receiver has 64 numbers.
    pub step: u32,
    /// `false`: each message claims that all earlier ones are confirmed, so the receiver
    /// trusts its window.
    pub has_watermark: bool,
}

/// Messages are named by their index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Attempt {
    message: u32,
    watermark: u32,
}

/// The sender, the network and the receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    confirmed: BTreeSet<u32>,
    network: BTreeSet<Attempt>,
    receiver: Option<HandledNumbers>,
    /// The truth, with which the decisions of the receiver are compared.
    handled: BTreeSet<u32>,
    has_wrong_decision: bool,
}

/// One step of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Send(Attempt),
    Receive(Attempt),
    Confirm(u32),
}

impl Duplicates {
    fn receive(&self, state: &mut State, attempt: Attempt) {
        let number = FIRST.wrapping_add(attempt.message * self.step);
        let watermark = FIRST.wrapping_add(attempt.watermark * self.step);

        let is_new = state
            .receiver
            .as_mut()
            .is_none_or(|receiver| receiver.insert(number, watermark));
        state
            .receiver
            .get_or_insert_with(|| HandledNumbers::new(number, watermark));
        state.has_wrong_decision |= is_new != state.handled.insert(attempt.message);
    }
}

impl Model for Duplicates {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        let unconfirmed =
            Vec::from_iter((0..self.messages).filter(|it| !state.confirmed.contains(it)));
        for &message in &unconfirmed {
            let watermark = if self.has_watermark {
                unconfirmed[0]
            } else {
                message
            };
            events.push(Event::Send(Attempt { message, watermark }));
        }

        events.extend(state.network.iter().copied().map(Event::Receive));
        events.extend(state.handled.iter().copied().map(Event::Confirm));
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        let mut next = state.clone();
        match event {
            Event::Send(attempt) => _ = next.network.insert(attempt),
            Event::Receive(attempt) => self.receive(&mut next, attempt),
            Event::Confirm(message) => _ = next.confirmed.insert(message),
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(
            "exactly the handled messages are dropped",
            |_, state: &State| !state.has_wrong_decision,
        )]
    }
}
