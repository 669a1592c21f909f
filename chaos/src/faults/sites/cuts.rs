//! Cuts between sites. A cut direction is a black hole: nothing is refused, and nothing arrives.

use std::ops::Range;

use muster_testbed::SITE_NAMES;
use rand::RngExt;

use super::{Fault, Injection, LONG, SHORT};

pub(super) const SHORT_CUT: Fault = Fault {
    name: "site-short-cut",
    description: "a site is cut off from the others for less than the 15 s after which its links are down",
    nodes_min: 1,
    stores: &[],
    injection: |injection| full(injection, SHORT),
};

pub(super) const CUT: Fault = Fault {
    name: "site-cut",
    description: "a site is cut off from the others for about 20 s",
    nodes_min: 1,
    stores: &[],
    injection: |injection| full(injection, LONG),
};

pub(super) const ONE_WAY: Fault = Fault {
    name: "site-one-way",
    description: "nothing passes to a site, or nothing from it, for more or less than 15 s",
    nodes_min: 1,
    stores: &[],
    injection: |injection| {
        let site = injection.testbed.site();
        let is_incoming = injection.rng.random_bool(0.5);
        let mut cuts = injection.links_of(site);
        cuts.retain(|(_, to)| (*to == site) == is_incoming);
        let direction = if is_incoming { "to" } else { "from" };
        partial(
            injection,
            &cuts,
            format!("nothing passes {direction} {}", SITE_NAMES[site]),
        )
    },
};

pub(super) const PAIR: Fault = Fault {
    name: "site-pair-cut",
    description: "two sites do not reach each other for more or less than 15 s; both reach the third",
    nodes_min: 1,
    stores: &[],
    injection: |injection| {
        let one = injection.testbed.site();
        let other = injection.another_site(one);
        let what = format!(
            "{} and {} do not reach each other",
            SITE_NAMES[one], SITE_NAMES[other]
        );
        partial(injection, &[(one, other), (other, one)], what)
    },
};

pub(super) const FLAP: Fault = Fault {
    name: "site-flap",
    description: "a site is cut off five times in a row, one time for about 15 s",
    nodes_min: 1,
    stores: &[],
    injection: flap,
};

pub(super) const CUT_CRASH: Fault = Fault {
    name: "site-cut-crash",
    description: "during a cut of 19 s, or of --outage-seconds if that is less, a node of the cut-off site is killed and started again",
    nodes_min: 2,
    stores: &[],
    injection: cut_crash,
};

fn full(injection: &mut Injection<'_>, seconds: Range<f64>) -> anyhow::Result<()> {
    injection.cut_off(injection.testbed.site())?;
    let seconds = injection.rng.random_range(seconds);
    injection.hold(seconds, None)?;
    injection.end_cut()
}

fn partial(
    injection: &mut Injection<'_>,
    cuts: &[(usize, usize)],
    what: String,
) -> anyhow::Result<()> {
    injection.step(what);
    injection.wan()?.set_cuts(cuts);
    let seconds = injection.short_or_long();
    injection.hold(seconds, None)?;
    injection.end_cut()
}

fn flap(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    const CUTS: usize = 5;
    let site = injection.testbed.site();
    let longest = injection.rng.random_range(0..CUTS);
    for cut in 0..CUTS {
        if cut > 0 {
            injection.step("all links are open");
            injection.wan()?.set_cuts(&[]);
            let seconds = injection.rng.random_range(0.05..1.5);
            injection.wait(seconds)?;
        }
        injection.cut_off(site)?;
        let seconds =
            injection
                .rng
                .random_range(if cut == longest { 13.0..18.0 } else { 0.5..3.0 });
        injection.hold(seconds, None)?;
    }
    injection.end_cut()
}

fn cut_crash(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let from = injection.now();
    let node = injection.victim();
    injection.cut_off(injection.testbed.site())?;
    let length = LONG.start.min(injection.outage_seconds);
    let seconds = length * injection.rng.random_range(0.05..0.6);
    injection.hold(seconds, None)?;
    injection.step(format!("{} is killed", injection.name(node)));
    injection.testbed.kill_node(node)?;
    injection.wait(2.0)?;
    injection.step(format!("{} is started again", injection.name(node)));
    injection.testbed.start_node(node)?;
    injection.wait_until_recovered()?;
    let left = length - (injection.now() - from).as_secs_f64();
    injection.hold(left.max(SHORT.start), None)?;
    injection.end_cut()
}
