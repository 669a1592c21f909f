//! Fuzzes a reader with mutated samples, under an allocation limit. A program that uses this crate
//! gets a counting allocator.
//!
//! Only tests use this crate. With it, the crates of the server test their
//! parsers of foreign input.
//!
//! Begin with `fuzz`. `within` runs any work under the limit.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The number of inputs that even a slow machine tries.
const INPUTS_MIN: u64 = 200;

/// Runs `work`, and panics if this thread held more than `bytes_max` additional
/// bytes at any moment.
pub fn within<T>(bytes_max: usize, work: impl FnOnce() -> T) -> T {
    let mut result = None;
    let peak = allocation_counter::measure(|| result = Some(work())).bytes_max;
    assert!(
        peak <= bytes_max as u64,
        "{peak} bytes were allocated, and the limit is {bytes_max}"
    );
    result.expect("the work has run")
}

/// Runs `work`, and returns the sum of the allocations of this thread, in bytes.
pub fn allocated(work: impl FnOnce()) -> u64 {
    allocation_counter::measure(work).bytes_total
}

/// The number in an environment variable.
fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// The seed of the first input: `FUZZ_SEED`, or 0.
fn first_seed() -> u64 {
    variable("FUZZ_SEED").unwrap_or(0)
}

/// Returns `count` texts of about this size. Each repeats a random series of up to four fragments.
/// Such a text shows whether a reader examines the same bytes again and again.
pub fn repetitions(fragments: &[&str], count: usize, bytes: usize) -> Vec<String> {
    let mut random = StdRng::seed_from_u64(first_seed());
    let text = |_| {
        let length = random.random_range(1..=4);
        let series: String = (0..length)
            .map(|_| fragments[random.random_range(0..fragments.len())])
            .collect();
        series.repeat(bytes / series.len())
    };
    (0..count).map(text).collect()
}

/// Calls `read` with the index of a sample and a mutation of it, for a second or
/// for `FUZZ_SECONDS`. `FUZZ_SEED` chooses other mutations.
///
/// `read` returns whether it has accepted the input. It must accept some inputs, refuse others, and
/// stay [`within`] `bytes_max`.
pub fn fuzz(
    samples: &[impl AsRef<[u8]>],
    bytes_max: usize,
    mut read: impl FnMut(usize, &[u8]) -> bool,
) {
    let seconds = variable("FUZZ_SECONDS").unwrap_or(1);
    let deadline = Instant::now() + Duration::from_secs(seconds);
    let mut counts = [0_u64; 2];
    let first = first_seed();
    let continues = |seed: &u64| seed - first < INPUTS_MIN || Instant::now() < deadline;
    for seed in (first..).take_while(continues) {
        let mut random = StdRng::seed_from_u64(seed);
        let index = random.random_range(0..samples.len());
        let mut input = samples[index].as_ref().to_vec();
        // Some samples stay intact, so a reader that checks a sum also accepts inputs.
        if seed % 50 != 0 {
            for _ in 0..random.random_range(1..4) {
                mutate(&mut random, &mut input);
            }
        }
        match catch_unwind(AssertUnwindSafe(|| {
            within(bytes_max, || read(index, &input))
        })) {
            Ok(is_accepted) => counts[usize::from(is_accepted)] += 1,
            Err(_) => panic!(
                "seed {seed} fails: {}",
                input[..input.len().min(1024)].escape_ascii()
            ),
        }
    }
    println!(
        "{} inputs were refused, and {} were accepted",
        counts[0], counts[1]
    );
    assert!(!counts.contains(&0), "the reader treats all inputs alike");
}

/// Replaces, inserts, removes or repeats some bytes. A repetition adds up to 512 KiB, and produces
/// long lists and deep nesting.
fn mutate(random: &mut StdRng, bytes: &mut Vec<u8>) {
    const EXTREMES: [&[u8]; 5] = [
        b"\0",
        b"\x80",
        b"\x84\x7f\xff\xff\xff",
        &[0xff; 8],
        b"9999999999",
    ];
    let at = random.random_range(0..=bytes.len());
    let one = at..bytes.len().min(at + 1);
    let some = at..bytes.len().min(at + random.random_range(1..=16));
    let (range, replacement) = match random.random_range(0..8) {
        0 => (at..bytes.len(), vec![]),
        1 => (at..at, vec![random.random()]),
        2 => (some, vec![]),
        3 => (at..at, bytes[some].repeat(1 << random.random_range(0..16))),
        4 => (
            one,
            EXTREMES[random.random_range(0..EXTREMES.len())].to_vec(),
        ),
        _ => (one, vec![random.random()]),
    };
    *bytes = [&bytes[..range.start], &replacement, &bytes[range.end..]].concat();
}
