//! Secrets that a node replaces while it runs.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use sha2::{Digest, Sha256};

/// The secret in use, followed by those that are also accepted during a rotation. All clones
/// see a replacement.
#[derive(Clone, Default)]
pub struct LiveSecret<T>(Arc<ArcSwap<Vec<T>>>);

impl<T: Clone + Default> LiveSecret<T> {
    /// The secret in use. It has the default value until the node has read its file.
    pub fn current(&self) -> T {
        self.0.load().first().cloned().unwrap_or_default()
    }

    /// All accepted secrets, the one in use first.
    pub fn accepted(&self) -> Arc<Vec<T>> {
        self.0.load_full()
    }

    /// Sets the result of [`LiveSecret::accepted`].
    pub fn replace(&self, secrets: Vec<T>) {
        self.0.store(Arc::new(secrets));
    }
}

impl<T> From<T> for LiveSecret<T> {
    fn from(secret: T) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(vec![secret])))
    }
}

impl<T: PartialEq> PartialEq for LiveSecret<T> {
    fn eq(&self, other: &Self) -> bool {
        *self.0.load() == *other.0.load()
    }
}

impl<T: Eq> Eq for LiveSecret<T> {}

impl<T> fmt::Debug for LiveSecret<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("LiveSecret")
    }
}

/// Derives the key for one purpose from the server secret.
pub fn derive(server_secret: &[u8], purpose: &str) -> [u8; 32] {
    Sha256::new()
        .chain_update(format!("muster {purpose} "))
        .chain_update(server_secret)
        .finalize()
        .into()
}
