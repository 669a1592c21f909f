//! A model of views and leases, in which each node runs the server's
//! [`Membership`](muster_cluster::membership::Membership). Begin reading at [`Views`]. The model
//! supplies the surroundings: the driver, links with their pings, the store and clocks.
//!
//! Time passes in *rounds* of about 250 ms. By default each node ticks once in a round, and all
//! messages arrive in that round, oldest first. The checker explores all ways to insert a
//! bounded number of [`Event`]s into this schedule. Safety is checked after each input of a node
//! and each write of a view.

mod faults;
mod links;
mod node;
mod omissions;
mod scenarios;
mod store;
mod world;

use std::ops::RangeInclusive;
use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model, Path, Property};

use faults::Fault;
pub use scenarios::check_all;
use world::World;

const NO_LEASE: &str = "a removed node has no lease";
const ONE_OWNER: &str = "a removed node and its successor never act together";
const ONE_VIEW: &str = "each epoch has one view";

/// The bounds of one exploration.
#[derive(Clone, Copy, Debug)]
struct Views {
    /// The number of nodes that are up at the start.
    nodes: usize,
    /// An operation that can begin before, between or after the faults.
    planned: Option<Planned>,
    /// The number of faults.
    faults: u8,
    /// The number of faults that can end.
    repairs: u8,
    /// The only fault with which a history can begin.
    first: Option<Fault>,
    /// Unless it is empty, a history has only these deviations, in this order. This replaces the
    /// four bounds above.
    script: Script,
    /// `true`: an event can precede each message and tick, and the first event can be in any round
    /// of the first second. `false`: an event can precede each round and each decisive message, and
    /// the first event precedes the first round.
    is_fine: bool,
    /// The clock of any one node is slower than all others.
    has_drift: bool,
    /// `false`: all gossip is lost.
    has_gossip: bool,
    /// A part of the protocol that is omitted.
    without: Option<Fence>,
}

/// Deviations, each with the rounds in or after which it can happen.
type Script = &'static [(Event, RangeInclusive<u32>)];

/// An operation of the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Planned {
    /// A further node starts.
    Join,
    /// Any node drains, and then leaves.
    Drain,
}

/// A rule or an assumption on which safety rests. The model omits it by changing inputs or outputs
/// of the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fence {
    /// A voter does not vote against a node whose ping it has recently answered.
    Promise,
    /// A voter promises nothing to a node against which it has voted.
    BindingVote,
    /// A removal needs the votes of a majority.
    Majority,
    /// The store accepts a view only in place of its predecessor.
    CompareAndSet,
    /// The store gives its vote to one node at a time.
    ExclusiveKey,
    /// The store gives its vote only for the current view.
    KeyEpoch,
    /// The store's vote counts only after a majority knows the number of voters.
    KnownVoters,
    /// The lease of the only voter has an end while another member can become a voter.
    FutureVoters,
    /// A lease expires.
    Expiry,
    /// A lease counts from the ping, and not from its answer.
    PingTime,
    /// The speeds of clocks differ by less than 25 %.
    ClockSpeed,
    /// The store's vote does not restore an expired lease.
    KeyOnlyExtends,
    /// A voter votes against no silent node for the time of a promise after the
    /// voters have changed.
    WaitAfterChange,
    /// A node gives up its lease when it proposes to leave.
    LeaseGivenUp,
    /// A node promises nothing from `RESIGNED_FOR` after it has proposed to leave.
    Resignation,
    /// A vote counts only in its own view.
    VoteEpoch,
    /// A promise does not count if its sender knows a newer view.
    PongEpoch,
}

/// One step of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    /// The default schedule runs until another event is possible.
    Continue,
    Join,
    Drain(usize),
    Fail(Fault),
    Repair(Fault),
}

impl Views {
    fn has(&self, fence: Fence) -> bool {
        self.without != Some(fence)
    }

    /// Explores all states. Panics unless all properties hold.
    fn check(self) {
        let start = Instant::now();
        let checker = self
            .checker()
            .finish_when(HasDiscoveries::AnyFailures)
            .spawn_dfs()
            .join();
        println!(
            "{self:?}: {} states, {:.1?}",
            checker.unique_state_count(),
            start.elapsed()
        );

        for property in [NO_LEASE, ONE_OWNER, ONE_VIEW] {
            assert_eq!(
                checker.discovery(property).map(describe),
                None,
                "violated: {property}"
            );
        }
        checker.assert_properties();
    }

    /// Panics unless the omission of the fence gives a counterexample.
    fn check_without(self, fence: Fence) {
        let property = if fence == Fence::CompareAndSet {
            ONE_VIEW
        } else {
            ONE_OWNER
        };
        let bounds = Views {
            without: Some(fence),
            ..self
        };

        let start = Instant::now();
        let checker = bounds
            .checker()
            .finish_when(HasDiscoveries::AnyOf([property].into()))
            .spawn_dfs()
            .join();
        println!(
            "{bounds:?}: {} states, {:.1?}",
            checker.unique_state_count(),
            start.elapsed()
        );

        let path = checker
            .discovery(property)
            .expect("the scenario has a counterexample");
        println!("  violated: {property}: {}", describe(path));
    }
}

/// Lists the deviations of a history from the default schedule.
fn describe(path: Path<World, Event>) -> String {
    let deviations = path.into_vec().into_iter().filter_map(|(world, event)| {
        let event = event.filter(|event| *event != Event::Continue)?;
        Some(format!("{event:?} {}", world.position()))
    });
    Vec::from_iter(deviations).join("; ")
}

impl Model for Views {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        if self.has_drift {
            (0..self.nodes)
                .map(|slow| World::new(*self, Some(slow)))
                .collect()
        } else {
            vec![World::new(*self, None)]
        }
    }

    fn actions(&self, world: &World, events: &mut Vec<Event>) {
        world.events(events);
    }

    fn next_state(&self, world: &World, event: Event) -> Option<World> {
        let mut next = world.clone();
        next.play(event);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(NO_LEASE, |_, world: &World| !world.seen.lease_after_removal),
            Property::always(ONE_OWNER, |_, world: &World| !world.seen.two_owners),
            Property::always(ONE_VIEW, |_, world: &World| !world.seen.two_views),
        ];
        if self.script.is_empty() {
            properties.push(Property::sometimes(
                "a node removes a live peer",
                |_, world: &World| world.seen.removal,
            ));
        } else {
            properties.push(Property::sometimes(
                "the script ends",
                |_, world: &World| !world.may_deviate(),
            ));
        }

        properties.extend(self.planned.map(|planned| match planned {
            Planned::Join => {
                Property::sometimes("a new node acts", |_, world: &World| world.has_joined())
            }
            Planned::Drain => Property::sometimes("a drained node leaves", |_, world: &World| {
                world.seen.departure
            }),
        }));
        properties
    }
}
