//! Damaged records are refused or read as others, and nothing panics. The test runs for a second, or for `FUZZ_SECONDS`.

use std::time::{Duration, Instant};

use muster_cluster::Message;
use muster_proto::wire::VERSION;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::{samples, supported};
use crate::transport::message::NodeMessage;

#[test]
fn fuzz_records() {
    let seconds = std::env::var("FUZZ_SECONDS").ok().and_then(|value| value.parse().ok()).unwrap_or(1);
    let deadline = Instant::now() + Duration::from_secs(seconds);
    let all: Vec<_> = samples::all()
        .iter()
        .filter_map(|record| Some((record.payload(VERSION)?, record.reencode)))
        .collect();
    let mut refused = 0;
    for seed in 0.. {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut bytes, reencode) = all[random.random_range(0..all.len())].clone();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(0..bytes.len());
            bytes[at] = random.random();
        }
        for version in supported() {
            let read = NodeMessage::with_version(version, || reencode(&bytes));
            refused += usize::from(read.is_none());
        }
        if Instant::now() > deadline {
            break;
        }
    }
    assert!(refused > 0, "every damaged record was read");
}
