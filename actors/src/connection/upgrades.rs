//! Keys that accounts lack, in the store (XEP-0480).

use std::sync::Arc;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use jid::BareJid;
use muster_proto::accounts::records;
use muster_proto::sasl::upgrade::NewKeys;
use muster_proto::store::StoreError;
use muster_proto::stream::Input;

use super::Socket;
use crate::storage::{Batch, Storage};

impl Socket {
    /// Adds keys to the credentials of the account that logs in.
    pub(super) fn save_keys(&self, account: BareJid, keys: NewKeys, ctx: &mut Context<Self>) {
        let saved = save(self.context.storage.clone(), account, keys);
        ctx.spawn(saved.into_actor(self).map(|saved, socket, ctx| {
            if let Err(error) = &saved {
                tracing::warn!(%error, "new keys of an account could not be stored; its next login tries again");
            }
            socket.feed(Input::KeysSaved(saved), ctx);
            socket.wake();
        }));
    }
}

/// Reads the credentials again right before the write, because the client may have taken long. `false`: the password has changed.
async fn save(storage: Arc<dyn Storage>, account: BareJid, keys: NewKeys) -> Result<bool, StoreError> {
    let stored = storage.query(records::look_up(&account)).await?;
    let Some(writes) = records::upgrade(&account, &stored, &keys) else { return Ok(false) };
    storage.write(Batch::unfenced(writes)).await?;
    Ok(true)
}
