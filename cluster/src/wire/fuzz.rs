//! Damaged frames are refused, and nothing panics. Each test runs for a second, or for `FUZZ_SECONDS`.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::frame::PAYLOAD_MAX;
use super::{Control, codec, frame, golden};
use crate::View;

/// Replaces, removes and repeats some bytes.
fn spoil(chance: &mut StdRng, bytes: &mut Vec<u8>) {
    for _ in 0..chance.random_range(1..4) {
        let at = chance.random_range(0..=bytes.len());
        match chance.random_range(0..3) {
            0 if at < bytes.len() => bytes[at] = chance.random(),
            1 => bytes.truncate(at),
            _ => bytes.insert(at, chance.random()),
        }
    }
}

#[test]
fn fuzz_frames() {
    let seconds = std::env::var("FUZZ_SECONDS").ok().and_then(|value| value.parse().ok()).unwrap_or(1);
    let deadline = Instant::now() + Duration::from_secs(seconds);
    let all = golden::all();
    let mut refused = 0;
    for seed in 0.. {
        let mut chance = StdRng::seed_from_u64(seed);
        let mut bytes = all[chance.random_range(0..all.len())].1.clone();
        spoil(&mut chance, &mut bytes);
        let _ = View::from_bytes(&bytes);
        let mut buffer = BytesMut::from(&bytes[..]);
        match frame::split(&mut buffer, PAYLOAD_MAX) {
            Ok(Some((_, payload))) => {
                let _ = codec::decode::<Control>(&payload);
                let _ = codec::decode_message::<(u64, String, Vec<u8>)>(&payload);
            }
            Ok(None) => {}
            Err(_) => refused += 1,
        }
        if Instant::now() > deadline {
            break;
        }
    }
    assert!(refused > 0, "no damaged header was noticed");
}
