//! A machine as a compressed snapshot. It needs a fraction of the memory, and the next
//! input decompresses it.
//!
//! Quiet entities, quiet replicas and accounts with sleeping devices are kept in this form.

use std::marker::PhantomData;
use std::time::Duration;

use muster_cluster::{from_bytes, to_bytes};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::kinds::EntityKind;
use crate::storage::{compress_frame, decompress_frame};

/// A machine is compressed when it has been quiet for at least this time.
pub const QUIET_TIME: Duration = Duration::from_secs(5);
/// A larger snapshot is not compressed, because that would delay the other entities of its thread.
const BYTES_MAX: usize = 256 * 1024;
/// The same limit in [records](EntityKind::records).
const RECORDS_MAX: usize = 500;

/// The replicated state of a machine, or its tracker.
pub struct Compressed<M>(Box<[u8]>, PhantomData<fn() -> M>);

/// Whether this machine is compressed when it becomes quiet.
pub fn is_candidate<M: EntityKind>(machine: &M) -> bool {
    machine.is_compressible() && machine.records() <= RECORDS_MAX
}

impl<M: Serialize + DeserializeOwned> Compressed<M> {
    /// Compresses a machine. `None`: the snapshot is too large, or could not be read again.
    pub fn new(machine: &M) -> Option<Self> {
        let bytes = to_bytes(machine)
            .filter(|it| it.len() <= BYTES_MAX && from_bytes::<M>(it).is_some())?;
        Some(Self(
            compress_frame(&bytes).ok()?.as_slice().into(),
            PhantomData,
        ))
    }

    /// The compressed size.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// The machine as a replica has it.
    pub fn decompress(&self) -> Box<M> {
        let machine = decompress_frame(&self.0)
            .ok()
            .and_then(|bytes| from_bytes::<M>(&bytes));
        Box::new(machine.expect("the snapshot was decoded when it was compressed"))
    }
}
