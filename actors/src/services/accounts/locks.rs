//! Fences the messages of an operation that can have lost its lock.
//!
//! A node records its messages first, and then lets the store check the lock. So a later holder of
//! the lock finds that record.
//!
//! An operation on an account holds a lock in the store, and can lose it while its orders and
//! stanzas are on their way. `AccountService::deliver` calls both functions of this file.

use std::sync::Arc;
use std::time::Duration;

use jid::BareJid;
use muster_proto::site::SiteId;
use muster_proto::store::{StoreError, Write};
use serde::{Deserialize, Serialize};

use crate::context::NodeContext;
use crate::requests::Request;
use crate::state::lock_messages::LockReference;
use crate::storage::Batch;

/// Asks whether a node has unhandled messages under the lock of this account.
#[derive(Serialize, Deserialize)]
pub(crate) struct HasLockMessages(BareJid);

impl Request for HasLockMessages {
    const NAME: &'static str = "has-lock-messages";
    const TIME_MAX: Duration = Duration::from_secs(3);
    type State = NodeContext;
    type Response = bool;

    async fn answer(self, context: Arc<NodeContext>, _: SiteId) -> Result<bool, String> {
        Ok(context.deliveries.under_locks.has_open(self.0.as_str()))
    }
}

impl NodeContext {
    /// Permits messages under the lock with this condition. After an error, the lock may
    /// have another holder.
    ///
    /// `condition` is a write that changes nothing, and fails unless the caller still holds the
    /// lock. This node reports unhandled messages until all clones of the result are dropped.
    pub(super) async fn check_lock(&self, condition: Write) -> Result<LockReference, StoreError> {
        let me = self.membership.me();
        let reference = self.deliveries.under_locks.open(&condition.key().owner);
        self.storage.write(Batch::unfenced(vec![condition])).await?;

        // A later holder has not asked this node while it was no member. So the check fails if the
        // node has joined again meanwhile, which changes `me`, or if it has no lease (`is_fenced`).
        (self.membership.me() == me && !self.is_fenced())
            .then_some(reference)
            .ok_or(StoreError::Stale)
    }

    /// Whether all members report that they have no unhandled message under the
    /// lock of this account.
    ///
    /// This node and the members that are up or draining count. No answer counts as an
    /// unhandled message.
    pub(super) async fn are_lock_messages_handled(&self, account: BareJid) -> bool {
        let request = HasLockMessages(account);
        let answers = self
            .requests
            .ask_each(self.membership.active_others(), &request)
            .await;
        !self.deliveries.under_locks.has_open(request.0.as_str())
            && answers.iter().all(|it| matches!(it, Ok(false)))
    }
}
