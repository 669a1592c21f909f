//! The errors of join tokens. Their texts are for the operator.

use std::net::SocketAddr;

use muster_proto::store::StoreError;

use super::ledger::{MINUTES_MAX, TOKENS_MAX};
use crate::credentials::CredentialError;

/// Why a token cannot be created or used.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The lifetime is out of range.
    #[error("the lifetime of a token must be 1 to {MINUTES_MAX} minutes")]
    Lifetime,
    /// The store has the maximum number of tokens.
    #[error("{TOKENS_MAX} tokens have not expired yet. Wait until some expire")]
    TooMany,
    /// The token would have no address.
    #[error("no node is up yet. Wait until `muster cluster status` shows one")]
    NoNodeUp,
    /// The lifetime has ended.
    #[error("the token has expired. {} prints a new one", .0.command())]
    Expired(Holder),
    /// The store does not have the token.
    #[error("the token is unknown, or {} has revoked it. {} prints a new one", .0.revoker(), .0.command())]
    Unknown(Holder),
    /// The holder with this name has used the token.
    #[error("the token was already used, for the {} {}. {} prints a new one", .0.noun(), .1, .0.command())]
    Used(Holder, String),
    /// The API token of the issuer is not valid any more.
    #[error("the token has ended with the API token that created it")]
    IssuerEnded,
    /// The machine at this address has joined with this name.
    #[error("the node at {0} has just joined as {1}. Choose another name with --name")]
    NameTaken(SocketAddr, String),
    /// The store has failed before the sender was authenticated, so the text omits the cause.
    #[error("the issuer of the token cannot read its store. Please try again")]
    Unreadable,
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The certificate authority cannot be read.
    #[error(transparent)]
    Credentials(#[from] CredentialError),
}

/// The kind of member that a token admits.
#[derive(Clone, Copy, Debug)]
pub enum Holder {
    /// A node of this cluster.
    Node,
    /// Another site.
    Site,
}

impl Holder {
    fn noun(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Site => "site",
        }
    }

    fn command(self) -> &'static str {
        match self {
            Self::Node => "`muster cluster invite` on a running node",
            Self::Site => "`muster site add` at the primary site",
        }
    }

    fn revoker(self) -> &'static str {
        match self {
            Self::Node => "a rotation",
            Self::Site => "a newer one or a rotation",
        }
    }
}
