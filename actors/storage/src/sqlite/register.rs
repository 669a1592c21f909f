//! The view register in the database file.

use std::time::Duration;

use async_trait::async_trait;
use muster_cluster::{Epoch, Incarnation, RegisterError, ViewRegister};

use super::super::Pending;
use super::{Request, Worker};

/// The view register in the database file.
pub(super) struct Register {
    writer: Worker,
}

impl Register {
    /// Sends requests to the writer's thread.
    pub(super) fn new(writer: Worker) -> Self {
        Self { writer }
    }
}

#[async_trait]
impl ViewRegister for Register {
    async fn load(&self) -> Result<Option<Vec<u8>>, RegisterError> {
        let (answer, pending) = Pending::channel();
        self.writer.send(Request::Load { answer });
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
        self.writer.send(Request::Swap {
            expected,
            epoch,
            view,
            answer,
        });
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
        self.writer.send(Request::Claim {
            holder,
            epoch,
            time,
            answer,
        });
        pending
            .await
            .map_err(|error| RegisterError(error.to_string()))
    }
}
