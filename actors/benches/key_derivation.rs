//! The cost of the keys of one password, which `muster.toml` states.

#![allow(missing_docs)] // the macros of criterion

use std::hint::black_box;

use criterion::{Criterion, criterion_group, criterion_main};
use muster_proto::sasl::{Credentials, ITERATIONS};

fn key_derivation(c: &mut Criterion) {
    c.bench_function("keys of one password", |b| {
        b.iter(|| Credentials::derive(black_box("wherefore art thou"), rand::random(), ITERATIONS));
    });
}

criterion_group!(benches, key_derivation);
criterion_main!(benches);
