//! The view *register*: one key in the shared store that holds the current view. The store
//! implements it and does not interpret the bytes.

use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;

use crate::{Epoch, Incarnation, clock};

/// Holds the current view and replaces it by compare-and-set on its epoch.
#[async_trait]
pub trait ViewRegister: Send + Sync + 'static {
    /// Reads the view. None if there has never been one.
    ///
    /// # Errors
    /// The store cannot be reached.
    async fn load(&self) -> Result<Option<Vec<u8>>, RegisterError>;

    /// Replaces the view of `expected` epoch ([`Epoch::ZERO`]: none yet) by `view` of `epoch`.
    /// False if another epoch is there. Both epochs may be equal.
    ///
    /// # Errors
    /// The store cannot be reached; whether the view was replaced is not known.
    async fn compare_and_set(
        &self,
        expected: Epoch,
        epoch: Epoch,
        view: Vec<u8>,
    ) -> Result<bool, RegisterError>;

    /// Takes or extends the lease key for `holder`, for at most 10 s from now on. False if
    /// another node holds the key, or if the registered view has another epoch. The store's own
    /// clock ends the lease.
    ///
    /// # Errors
    /// The store cannot be reached; whether the key was taken is not known.
    async fn claim(
        &self,
        holder: Incarnation,
        epoch: Epoch,
        time: Duration,
    ) -> Result<bool, RegisterError>;
}

/// The store cannot be reached.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the view register cannot be reached: {0}")]
pub struct RegisterError(pub String);

/// A register in memory, for one node without a store, and for tests.
#[derive(Debug, Default)]
pub struct MemoryRegister {
    state: Mutex<RegisterState>,
}

#[derive(Debug, Default)]
struct RegisterState {
    epoch: Epoch,
    view: Option<Vec<u8>>,
    is_unavailable: bool,
    /// The holder of the lease key, and when its time ends.
    key: Option<(Incarnation, Duration)>,
}

impl MemoryRegister {
    /// Simulates a store that cannot be reached.
    pub fn set_unavailable(&self, is_unavailable: bool) {
        self.state.lock().is_unavailable = is_unavailable;
    }

    /// Restores an older view, as an asynchronous failover of a store does.
    pub fn roll_back(&self, epoch: Epoch, view: Option<Vec<u8>>) {
        let mut held = self.state.lock();
        held.epoch = epoch;
        held.view = view;
    }

    fn reached(&self) -> Result<parking_lot::MutexGuard<'_, RegisterState>, RegisterError> {
        let held = self.state.lock();
        if held.is_unavailable {
            Err(RegisterError("unavailable".into()))
        } else {
            Ok(held)
        }
    }
}

#[async_trait]
impl ViewRegister for MemoryRegister {
    async fn load(&self) -> Result<Option<Vec<u8>>, RegisterError> {
        Ok(self.reached()?.view.clone())
    }

    async fn compare_and_set(
        &self,
        expected: Epoch,
        epoch: Epoch,
        view: Vec<u8>,
    ) -> Result<bool, RegisterError> {
        let mut held = self.reached()?;
        if held.epoch != expected {
            return Ok(false);
        }

        held.epoch = epoch;
        held.view = Some(view);
        Ok(true)
    }

    async fn claim(
        &self,
        holder: Incarnation,
        epoch: Epoch,
        time: Duration,
    ) -> Result<bool, RegisterError> {
        let mut held = self.reached()?;
        let now = clock::now();
        let is_taken = held
            .key
            .is_some_and(|(by, until)| by != holder && now < until);
        if held.epoch != epoch || is_taken {
            return Ok(false);
        }

        held.key = Some((holder, now + time));
        Ok(true)
    }
}
