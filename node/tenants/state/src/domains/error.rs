//! The errors of the record of a stored domain. Their texts are for its administrator.

use muster_base::setup::SetupError;
use muster_certificates::tls::TlsError;
use muster_identity::SourceError;
use muster_proto::store::StoreError;

/// Why a part of a domain's record cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A setting or an uploaded certificate is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The secret with this purpose was sealed with another server secret, or is damaged.
    #[error("its {0} cannot be decrypted with the secret of this server")]
    Sealed(String),
    /// A source of accounts cannot be prepared.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The server secret cannot be read.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// A configured certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}
