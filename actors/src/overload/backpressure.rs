//! Counts the bytes that rooms have produced and not sent yet.
//!
//! A room's output waits in memory until its change is committed. The node counts that output, so
//! that rooms can delay their input before it grows without bound.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use muster_proto::machine::{Effect, Machine};

/// Approximate size of a receiver's address, in bytes.
const ADDRESS_BYTES: usize = 64;

/// Bytes that rooms will send once their changes are committed.
#[derive(Default)]
pub struct Backpressure(pub(crate) Arc<AtomicUsize>);

/// Reserves bytes until it is dropped.
pub struct ByteReservation {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl Backpressure {
    /// Reserves the bytes of these effects.
    pub fn reserve<M: Machine>(&self, effects: &[Effect<M>]) -> ByteReservation {
        let bytes = effects.iter().map(bytes).sum();
        self.0.fetch_add(bytes, Ordering::Relaxed);
        ByteReservation {
            total: self.0.clone(),
            bytes,
        }
    }
}

impl Drop for ByteReservation {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The approximate memory of an effect that sends a stanza.
pub(crate) fn bytes<M: Machine>(effect: &Effect<M>) -> usize {
    match effect {
        Effect::Route(stanza) => stanza.bytes(),
        Effect::Fanout { stanza, to } => stanza.bytes() + to.len() * ADDRESS_BYTES,
        _ => 0,
    }
}
