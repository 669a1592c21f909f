//! Calls to the [register](crate::ViewRegister), translated into inputs of
//! [`Membership`](crate::membership::Membership).
//!
//! The driver spawns each call when `Membership` asks for it; `load` runs about once a second.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::admission::probe::Record;
use crate::lease::PROMISE;
use crate::membership::Input;
use crate::{Config, Epoch, Identity, Incarnation, RegisterError, View, ViewRegister, metrics};

/// Time limit of a call to the register.
const REGISTER_TIME_MAX: Duration = Duration::from_secs(3);

/// Reads the view, answers a process that asks which members are alive, and stores the fingerprint
/// of a new primary key.
pub(super) async fn load(
    register: Arc<dyn ViewRegister>,
    me: Incarnation,
    config: Config,
) -> Input {
    let mut record = match timeout(REGISTER_TIME_MAX, Record::load(&*register)).await {
        Ok(Ok(Some(record))) => record,
        Ok(Ok(None)) => return Input::Loaded(None),
        Ok(Err(error)) => return unavailable(&error),
        Err(_) => return unavailable(&RegisterError("no answer in time".into())),
    };

    // After a rotation of the cluster key, one member stores the new key's
    // fingerprint beside the view.
    record.new_identity = Identity::update(&config, me, &record.view);
    // `answer` adds this node's answer to an open question, and returns whether it was missing.
    if !record.answer(me) && record.new_identity.is_none() {
        return Input::Loaded(Some(record.view));
    }

    let view = record.view.clone();
    // The write runs in the background, so that it does not delay the view.
    tokio::task::spawn_local(async move {
        if let Ok(Err(error)) = timeout(REGISTER_TIME_MAX, record.write(&*register)).await {
            tracing::debug!(%error, "a write to the register is repeated after the next read");
        }
    });
    Input::Loaded(Some(view))
}

/// Stores the view if the register still has the epoch `expected`.
pub(super) async fn propose(register: &dyn ViewRegister, expected: Epoch, view: View) -> Input {
    let call = register.compare_and_set(expected, view.epoch, view.to_bytes());
    match timeout(REGISTER_TIME_MAX, call).await {
        Ok(Ok(is_agreed)) => Input::Proposed(is_agreed),
        Ok(Err(error)) => unavailable(&error),
        Err(_) => unavailable(&RegisterError("no answer in time".into())),
    }
}

/// Asks the store for the key that counts as one more vote for a lease. An error
/// counts as a refusal.
pub(super) async fn claim(
    register: &dyn ViewRegister,
    me: Incarnation,
    epoch: Epoch,
    requested_at: Duration,
) -> Input {
    let granted = match timeout(REGISTER_TIME_MAX, register.claim(me, epoch, PROMISE)).await {
        Ok(Ok(granted)) => granted,
        Ok(Err(error)) => {
            tracing::debug!(%error, "the lease key");
            false
        }
        Err(_) => false,
    };

    Input::Claimed {
        requested_at,
        granted,
    }
}

fn unavailable(error: &RegisterError) -> Input {
    metrics::muster_cluster_register_errors_total().increment(1);
    tracing::debug!(%error, "register");
    Input::RegisterUnavailable
}
