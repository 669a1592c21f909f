//! Runs thousands of histories, each from a seed. `SEED=n` runs one history and prints it,
//! `SEEDS=n` sets their number, `FIRST=n` the first seed, and `STEP=n` the distance between two
//! seeds. `SITES=3` chooses the histories with sites.

use std::backtrace::Backtrace;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};

use muster_simulation::{Invariant, Outcome, aloud};
use parking_lot::Mutex;

use crate::number;

/// The default number of histories.
const SEEDS: u64 = 2_000;
/// The default number of histories with sites.
const SEEDS_WITH_SITES: u64 = 100;
/// So many histories without sites must together reach every mark.
const SEEDS_FOR_ALL_MARKS: u64 = 500;
/// The number of failed seeds whose histories are printed.
const SHOWN_MAX: usize = 3;

fn has_sites() -> bool {
    let sites = number("SITES").unwrap_or(1);
    assert!([1, 3].contains(&sites), "a history has 1 or 3 sites");
    sites == 3
}

fn play(seed: u64, loud: bool) -> Outcome {
    if has_sites() {
        muster_simulation::sites::play(seed, loud)
    } else {
        muster_simulation::play(seed, loud)
    }
}

/// A failed history: the seed, the violation, and the events.
type Failure = (u64, String, String);

/// The sums of all histories.
#[derive(Default)]
struct Totals {
    tolerated: BTreeMap<Invariant, u64>,
    /// The number of histories that have reached each mark.
    marks: BTreeMap<&'static str, u64>,
}

/// Runs a function. Any panic of this thread is an error, also one that a node or its
/// runtime has caught.
fn without_panic<T>(run: impl FnOnce() -> T) -> Result<T, Backtrace> {
    thread_local!(static FIRST: RefCell<Option<Backtrace>> = const { RefCell::new(None) });
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = take_hook();
        set_hook(Box::new(move |panic| {
            FIRST.set(Some(FIRST.take().unwrap_or_else(Backtrace::force_capture)));
            print(panic);
        }));
    });
    let result = catch_unwind(AssertUnwindSafe(run));
    FIRST
        .take()
        .map_or_else(|| result.map_err(|_| Backtrace::disabled()), Err)
}

#[test]
fn a_caught_panic_fails_only_its_own_history() {
    assert!(without_panic(|| catch_unwind(|| panic!("in a task")).is_err()).is_err());
    assert!(without_panic(|| ()).is_ok());
}

fn attempt(seed: u64, totals: &Mutex<Totals>) -> Option<Failure> {
    let outcome = match without_panic(|| play(seed, false)) {
        Ok(outcome) => outcome,
        Err(backtrace) => return Some((seed, "it panics".into(), backtrace.to_string())),
    };
    let mut totals = totals.lock();
    for invariant in outcome.tolerated.iter() {
        *totals.tolerated.entry(*invariant).or_default() += 1;
    }
    for (mark, count) in outcome.marks.iter() {
        *totals.marks.entry(mark).or_default() += count.min(&1);
    }
    let (invariant, what) = outcome.violations.first()?;
    let all = BTreeSet::from_iter(outcome.violations.iter().map(|(invariant, _)| invariant));
    Some((
        seed,
        format!("{all:?}, first {invariant:?}: {what}"),
        outcome.history,
    ))
}

#[test]
fn every_history_keeps_the_promise() {
    if let Some(seed) = number("SEED") {
        aloud();
        let outcome = play(seed, true);
        assert!(
            outcome.violations.is_empty(),
            "seed {seed}: {:#?}",
            outcome.violations
        );
        return;
    }
    let default = if has_sites() { SEEDS_WITH_SITES } else { SEEDS };
    let first = number("FIRST").unwrap_or(0);
    let count = number("SEEDS").unwrap_or(default);
    let step = number("STEP").unwrap_or(1);
    let next = AtomicU64::new(first);
    let failures = Mutex::new(vec![]);
    let totals = Mutex::default();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(step, Ordering::Relaxed);
                    if seed >= first + count * step {
                        return;
                    }
                    let failed = attempt(seed, &totals);
                    if let Some((seed, why, _)) = &failed {
                        println!("seed {seed}: {why}");
                    }
                    failures.lock().extend(failed);
                }
            });
        }
    });
    if number("SEEDS").is_some() {
        println!("{count} histories from seed {first}");
    }
    let mut failures: Vec<Failure> = failures.into_inner();
    failures.sort();
    for (seed, why, history) in failures.iter().take(SHOWN_MAX) {
        println!("\nseed {seed}: {why}\n{history}");
    }
    let Totals { tolerated, marks } = totals.into_inner();
    println!("not demanded, and seen: {tolerated:?}\nhistories for each mark: {marks:#?}");
    let list: Vec<String> = failures
        .iter()
        .map(|(seed, why, _)| format!("seed {seed}: {why}"))
        .collect();
    assert!(
        list.is_empty(),
        "{} of {count} histories:\n{}",
        list.len(),
        list.join("\n")
    );
    if count >= SEEDS_FOR_ALL_MARKS && step == 1 && !has_sites() {
        let missing = Vec::from_iter(marks.keys().filter(|mark| marks[*mark] == 0));
        assert!(!marks.is_empty(), "this build has no marks");
        assert!(
            missing.is_empty(),
            "no history reaches {missing:?}: add a script to races.rs"
        );
    }
}

#[test]
fn the_same_seed_is_the_same_history() {
    repeats(0..20, muster_simulation::play);
}

#[test]
fn the_same_seed_is_the_same_history_with_sites() {
    repeats(7..9, muster_simulation::sites::play);
}

fn repeats(seeds: std::ops::Range<u64>, play: fn(u64, bool) -> Outcome) {
    for seed in seeds {
        let one = play(seed, false);
        let two = play(seed, false);
        if one.sum != two.sum {
            let differs = one
                .history
                .lines()
                .zip(two.history.lines())
                .find(|(one, two)| one != two);
            panic!("seed {seed} was another history the second time: {differs:#?}");
        }
    }
}
