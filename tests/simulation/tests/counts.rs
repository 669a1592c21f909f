//! Compares the work of the nodes for single operations with `counts.json`. `make bench-counts`
//! also counts instructions.
//!
//! `COUNTS=write` stores the measured counts in that file. `CALLGRIND_OUT` names the output file of
//! callgrind. `SEED` chooses another history, whose counts must match too. `PHONES=1` measures the
//! heap of three nodes for phone-like users instead.

#![allow(clippy::unwrap_used)] // all of it is a test

use std::alloc::System;
use std::collections::BTreeMap;

use muster_simulation::counts::{Counts, Instruments, Measurement, measure, memory};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// It counts for all threads, so this program must have only one test.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/counts.json");

/// The deviation that a count may have in either direction. A small part of the idle work covers
/// one more periodic task in a window.
fn tolerance(name: &str, baseline: u64, idle: u64) -> u64 {
    match name {
        "instructions" => baseline / 20 + idle / 200,
        "allocations" | "link bytes" => (10 * baseline + idle) / 100,
        // The hundreds of frames of a full login depend on the order of its answers.
        "frames" if baseline > 100 => baseline / 10,
        _ => 0,
    }
}

/// The most bytes of heap that a baseline may have.
const HEAP_BYTES_MAX: [(&str, u64); 2] = [
    ("3 nodes, online user", 120 * 1024),
    ("3 nodes, sleeping phone", 5 * 1024),
];

fn measure_memory(seed: u64) -> BTreeMap<String, Measurement> {
    let case = |(user, bytes): (&str, u64)| {
        let counts = [("heap bytes".to_owned(), bytes)].into();
        (
            format!("3 nodes, {user}"),
            Measurement {
                counts,
                idle: Counts::new(),
            },
        )
    };
    memory::measure(seed, live_bytes).map(case).into()
}

fn live_bytes() -> usize {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}

fn allocations() -> usize {
    let stats = ALLOCATOR.stats();
    stats.allocations + stats.reallocations
}

/// Removes the cases with 1,000 delivery rules, which have no baseline. Each may cost 10 % more
/// than the case without rules.
fn check_rules(measured: &mut BTreeMap<String, Measurement>) {
    let cases: Vec<_> = measured
        .keys()
        .filter_map(|case| case.strip_suffix(", rules"))
        .map(String::from)
        .collect();
    for case in cases {
        for (name, count) in measured.remove(&format!("{case}, rules")).unwrap().counts {
            let without = measured[&case].counts[&name];
            println!("{case:40}{name:14}{without:12}{count:12} with 1,000 rules");
            assert!(count <= without + without / 10, "the rules cost too much");
        }
    }
}

#[test]
fn the_work_for_each_operation_matches_the_baseline() {
    let callgrind = std::env::var_os("CALLGRIND_OUT").map(Into::into);
    let seed = std::env::var("SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or(0);
    let has_phones = std::env::var_os("PHONES").is_some();
    let mut measured = if has_phones {
        measure_memory(seed)
    } else {
        measure(
            seed,
            &Instruments {
                allocations,
                callgrind,
            },
        )
    };
    check_rules(&mut measured);
    let mut baseline: BTreeMap<String, Counts> =
        serde_json::from_str(&std::fs::read_to_string(BASELINE).unwrap()).unwrap();
    let mut deviations = 0;
    println!(
        "{:40}{:14}{:>12}{:>12}",
        "case", "count", "baseline", "measured"
    );
    for (case, Measurement { counts, idle }) in measured {
        for (name, count) in counts {
            let before = baseline
                .entry(case.clone())
                .or_default()
                .insert(name.clone(), count);
            let allowed = |it: u64| {
                if has_phones {
                    it.div_ceil(20)
                } else {
                    tolerance(&name, it, idle[&name])
                }
            };
            let is_close = before.is_some_and(|it| it.abs_diff(count) <= allowed(it));
            let before = before.unwrap_or_default();
            let mark = if is_close { "" } else { "  differs" };
            println!("{case:40}{name:14}{before:12}{count:12}{mark}");
            deviations += usize::from(!is_close);
        }
    }
    for (case, bytes_max) in HEAP_BYTES_MAX {
        assert!(
            baseline[case]["heap bytes"] <= bytes_max,
            "{case}: more than {bytes_max} bytes of heap"
        );
    }
    if std::env::var("COUNTS").is_ok_and(|mode| mode == "write") {
        std::fs::write(
            BASELINE,
            serde_json::to_string_pretty(&baseline).unwrap() + "\n",
        )
        .unwrap();
    } else {
        assert_eq!(
            deviations, 0,
            "if the change is intended, run `make bench-counts COUNTS=write`"
        );
    }
}
