//! The view register of a store that runs on a database server.

use std::time::Duration;

use async_trait::async_trait;
use muster_cluster::{Epoch, Incarnation, RegisterError, Slot, ViewRegister};

use super::super::Pending;
use super::{RequestBody, WorkerHandle};

/// The slot that contains the keys of the register.
pub(crate) const SLOT: Slot = Slot(0);

/// The view register.
pub(super) struct Register {
    worker: WorkerHandle,
}

impl Register {
    /// Uses this worker.
    pub(super) fn new(worker: WorkerHandle) -> Self {
        Self { worker }
    }
}

#[async_trait]
impl ViewRegister for Register {
    async fn load(&self) -> Result<Option<Vec<u8>>, RegisterError> {
        let (answer, pending) = Pending::channel();
        self.worker.send(RequestBody::Load(answer), SLOT, None);
        pending
            .await
            .map_err(|error| RegisterError(error.to_string()))
    }

    async fn compare_and_set(
        &self,
        expected: Epoch,
        epoch: Epoch,
        view: Vec<u8>,
    ) -> Result<bool, RegisterError> {
        let (answer, pending) = Pending::channel();
        self.worker.send(
            RequestBody::Swap {
                expected,
                epoch,
                view,
                answer,
            },
            SLOT,
            None,
        );
        pending
            .await
            .map_err(|error| RegisterError(error.to_string()))
    }

    async fn claim(
        &self,
        holder: Incarnation,
        epoch: Epoch,
        time: Duration,
    ) -> Result<bool, RegisterError> {
        let (answer, pending) = Pending::channel();
        self.worker.send(
            RequestBody::Claim {
                holder,
                epoch,
                time,
                answer,
            },
            SLOT,
            None,
        );
        pending
            .await
            .map_err(|error| RegisterError(error.to_string()))
    }
}
