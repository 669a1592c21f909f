//! The hooks that `node` sets for the removal of accounts.
//!
//! A *stored domain* is a domain whose settings are in the store. Those settings can name accounts
//! as its administrators.

use std::sync::{Arc, OnceLock};

use jid::BareJid;
use muster_proto::upload::FileLocation;
use tokio::sync::{mpsc, oneshot};

/// Deletes an uploaded file, and can block. A file that does not exist is no error.
pub type FileDeleter = Arc<dyn Fn(&FileLocation) -> std::io::Result<()> + Send + Sync>;

/// A request to remove an account from the administrators of the stored domains. The answer says
/// whether that is stored.
pub type AdministratorRemoval = (BareJid, oneshot::Sender<bool>);

/// The work outside this crate that the removal of an account needs.
#[derive(Default)]
pub struct RemovalHooks {
    /// Deletes the files of removed accounts.
    pub file_deleter: OnceLock<FileDeleter>,
    /// Removes accounts from the administrators of the stored domains.
    pub administrator_removals: OnceLock<mpsc::Sender<AdministratorRemoval>>,
}

impl RemovalHooks {
    /// Removes an account from the administrators of the stored domains. Returns
    /// whether that is stored.
    pub(crate) async fn remove_administrator(&self, account: BareJid) -> bool {
        let Some(requests) = self.administrator_removals.get() else {
            return false;
        };
        let (answer, answered) = oneshot::channel();
        requests.send((account, answer)).await.is_ok() && answered.await == Ok(true)
    }
}
