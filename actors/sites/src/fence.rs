//! A fence in the store: a random token that later writes require. The store refuses a write that
//! requires an older token.

use muster_actors::storage::{Batch, Storage};
use muster_cluster::simulation;
use muster_proto::accounts::LOCK;
use muster_proto::store::{Codec, StoreError, Write};

/// Stores a new token under this name. Returns the condition that nobody has replaced or
/// removed the token since.
pub(crate) async fn store_token(storage: &dyn Storage, name: &str) -> Result<Write, StoreError> {
    let tokens = LOCK.with(Codec::JSON);
    let token: u64 = simulation::random();

    storage
        .write(Batch::unfenced(vec![tokens.put(name, &token)]))
        .await?;
    Ok(tokens.require(name, &token))
}
