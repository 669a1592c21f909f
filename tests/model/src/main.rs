//! A model checker for the state machines [`Handover`](muster_cluster::handover::Handover) and
//! [`ReplicaSet`](muster_cluster::ReplicaSet). Begin reading at [`Scenario`]. [`Duplicates`] and
//! [`views`] are separate models.
//!
//! The model checker tries every order of events, whereas `tests/simulation` runs random
//! histories of whole nodes.
//!
//! The state machines are those of the server. The model supplies their surroundings: views, links,
//! one entity and one sender. It has no clock. Each event can take any time, and a view can remove
//! any node at any moment, as a timeout can.
//!
//! The model assumes two things that [`views`] checks. All nodes get the same views in the same
//! order. A node has stopped when the view that removes it is written. The second assumption is the
//! lease, which needs clocks of similar speed.

mod duplicates;
mod node;
mod views;
mod world;

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::duplicates::Duplicates;
use crate::world::{Event, World};

/// The bounds of one exploration.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The number of nodes that can own the slot. Any one of them may still have to join.
    pub nodes: usize,
    /// The number of drains, cancelled drains and joins.
    pub planned: u8,
    /// The number of nodes that a view removes.
    pub faults: u8,
    /// The number of changes of the entity.
    pub changes: u8,
    /// The number of messages that a further node sends to the slot. The owner answers each.
    pub messages: u8,
    /// A part of the protocol that the nodes omit.
    pub without: Option<Fence>,
}

/// A part of the protocol on which safety rests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fence {
    /// An owner commits without a replica only after its revocation.
    Revocation,
    /// Only the replicas of the previous owner are promoted.
    PreviousOwner,
    /// A node drops the replicas of an owner that gets the slot again.
    ReturningOwner,
    /// After a death, the new owner waits for the answers of all members.
    AllAnswers,
    /// A slot waits until all members have acknowledged its view.
    ViewAck,
    /// A slot leaves after all messages of its old owner have arrived.
    Flush,
    /// A forwarded or repeated message keeps the epoch in which it was first routed.
    FirstEpoch,
}

/// Explores all states, or stops at the first violation. Panics unless the model has a violation
/// exactly if it `lacks_fence`.
fn check<M>(model: M, lacks_fence: bool)
where
    M: Model<
            State: Hash + Debug + Clone + PartialEq + Send + Sync,
            Action: Debug + Clone + PartialEq,
        > + Debug
        + Send
        + Sync
        + 'static,
{
    let checker = model
        .checker()
        .finish_when(HasDiscoveries::Any)
        .spawn_bfs()
        .join();
    let discovery = checker.discoveries().into_iter().next();
    let violated = discovery.as_ref().map(|(property, _)| property);

    println!(
        "{:?}: {} states, violated: {violated:?}",
        checker.model(),
        checker.unique_state_count()
    );
    assert_eq!(discovery.is_some(), lacks_fence, "{discovery:#?}");
}

impl Scenario {
    fn has(&self, fence: Fence) -> bool {
        self.without != Some(fence)
    }
}

impl Model for Scenario {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        let joining = (0..self.nodes).map(Some).chain([None]);
        joining.map(|joining| World::new(self, joining)).collect()
    }

    fn actions(&self, world: &World, events: &mut Vec<Event>) {
        world.outside_events(events);
        world.protocol_events(events);
    }

    fn next_state(&self, world: &World, event: Event) -> Option<World> {
        let mut next = world.clone();
        next.play(self, event);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("one node runs the entity", |_, world: &World| {
                world.entities().count() <= 1
            }),
            Property::always(
                "the entity has every committed change",
                |_, world: &World| {
                    world
                        .entities()
                        .all(|entity| entity.changes & world.committed == world.committed)
                },
            ),
            Property::always(
                "messages and answers keep their order",
                |_, world: &World| !world.has_disorder,
            ),
            Property::always("every wait ends", |_, world: &World| !world.is_stuck()),
        ]
    }
}

fn main() {
    views::check_all();

    let changes = Scenario {
        nodes: 3,
        planned: 1,
        faults: 2,
        changes: 2,
        messages: 0,
        without: None,
    };
    let messages = Scenario {
        changes: 0,
        messages: 2,
        ..changes
    };
    let scenarios = [
        changes,
        messages,
        Scenario {
            planned: 2,
            ..changes
        },
        Scenario {
            nodes: 2,
            planned: 2,
            faults: 1,
            ..messages
        },
        Scenario {
            without: Some(Fence::Revocation),
            ..changes
        },
        Scenario {
            without: Some(Fence::PreviousOwner),
            ..changes
        },
        Scenario {
            without: Some(Fence::ReturningOwner),
            planned: 2,
            ..changes
        },
        Scenario {
            without: Some(Fence::AllAnswers),
            ..messages
        },
        Scenario {
            without: Some(Fence::ViewAck),
            ..messages
        },
        Scenario {
            without: Some(Fence::Flush),
            ..messages
        },
        Scenario {
            without: Some(Fence::FirstEpoch),
            ..messages
        },
    ];

    for scenario in scenarios {
        check(scenario, scenario.without.is_some());
    }

    for step in [1, 32, 65] {
        check(
            Duplicates {
                messages: 5,
                step,
                has_watermark: true,
            },
            false,
        );
    }
    check(
        Duplicates {
            messages: 5,
            step: 32,
            has_watermark: false,
        },
        true,
    );
}
