//! All nodes of a site are killed at once. Only its store survives.

use rand::RngExt;

use super::{Fault, LONG, SHORT};

/// The time for clients to log in and enter their rooms after a restart, in seconds.
const RETURN_SECONDS: f64 = 3.0;

pub(super) const DEATH: Fault = Fault {
    name: "site-death",
    description: "all nodes of a site are killed (SIGKILL), and started again after more or less than 15 s",
    nodes_min: 1,
    stores: &[],
    injection: |injection| {
        let nodes = injection.kill_all()?;
        let seconds = injection.short_or_long();
        injection.hold(seconds, Some(injection.testbed.site()))?;
        injection.start_all(&nodes)?;
        injection.healed();
        Ok(())
    },
};

pub(super) const CUT_RESTART: Fault = Fault {
    name: "site-cut-restart",
    description: "during a cut, all nodes of the cut-off site are killed (SIGKILL) and started again",
    nodes_min: 1,
    stores: &[],
    injection: |injection| {
        injection.cut_off(injection.testbed.site())?;
        let seconds = injection.rng.random_range(1.0..LONG.start);
        injection.hold(seconds, None)?;
        let nodes = injection.kill_all()?;
        injection.wait(1.0)?;
        injection.start_all(&nodes)?;
        injection.wait_until_recovered()?;
        injection.wait(RETURN_SECONDS)?;
        injection.hold(SHORT.end, None)?;
        injection.end_cut()
    },
};
