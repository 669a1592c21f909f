//! The bounds that are explored, with all fences and without each of them.

use super::{Fault, Fence, Planned, Views};

const TWO: Views = Views {
    nodes: 2,
    planned: None,
    faults: 1,
    repairs: 0,
    first: None,
    is_fine: false,
    has_drift: false,
    has_gossip: false,
    without: None,
};
const THREE: Views = Views { nodes: 3, ..TWO };

/// Explores all scenarios. Panics unless exactly those without a fence have a counterexample.
pub fn check_all() {
    let join = Some(Planned::Join);
    let drain = Some(Planned::Drain);
    let cut = Views { first: Some(Fault::Cut(0, 1)), faults: 2, ..TWO };

    let omissions = [
        (Fence::Promise, THREE),
        (Fence::BindingVote, Views { repairs: 2, ..cut }),
        (Fence::Majority, THREE),
        (Fence::CompareAndSet, Views { planned: drain, ..THREE }),
        (Fence::ExclusiveKey, TWO),
        (Fence::KeyEpoch, Views { repairs: 1, ..TWO }),
        (Fence::KnownVoters, Views { nodes: 1, planned: join, ..TWO }),
        (Fence::Expiry, THREE),
        (Fence::PingTime, Views { repairs: 1, is_fine: true, ..TWO }),
        (Fence::ClockSpeed, Views { has_drift: true, ..THREE }),
        (Fence::TimelyRemoval, Views { repairs: 1, ..cut }),
    ];
    for (fence, scenario) in omissions {
        // The same bounds are safe with the fence, so its omission causes the counterexample.
        scenario.check();
        scenario.check_without(fence);
    }

    let scenarios = [
        Views { repairs: 1, is_fine: true, has_drift: true, ..TWO },
        Views { repairs: 1, is_fine: true, ..THREE },
        Views { faults: 2, has_drift: true, ..TWO },
        Views { faults: 2, has_drift: true, ..THREE },
        Views { faults: 2, repairs: 1, has_gossip: true, ..TWO },
        Views { faults: 2, repairs: 1, has_gossip: true, ..THREE },
        Views { faults: 2, planned: drain, ..TWO },
        Views { faults: 2, planned: drain, has_gossip: true, ..THREE },
        Views { faults: 2, planned: join, nodes: 1, ..TWO },
        Views { faults: 2, planned: join, has_gossip: true, ..TWO },
    ];
    scenarios.into_iter().for_each(Views::check);
}
