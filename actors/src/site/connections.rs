//! Connections between sites.

use std::sync::Arc;

use muster_cluster::simulation::Pipe;
use muster_proto::site::{Partition, SiteId};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

use super::SiteError;
use crate::context::NodeContext;
use crate::system::System;

/// The use of a connection. The dialling site names it in its greeting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Purpose {
    /// Requests, their responses, and heartbeats.
    Requests,
    /// The entries of one outbox, and their confirmations.
    Log(Partition),
    /// The stream of one client whose account has its home at the accepting site.
    Relay,
}

/// The bytes of a connection, after TLS and both greetings.
pub trait SiteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> SiteStream for T {}

/// An authenticated connection with a node of another site.
pub struct SiteConnection {
    /// The other site.
    pub peer: SiteId,
    /// The bytes. No bytes after the greeting have been read.
    pub stream: Box<dyn SiteStream>,
}

impl NodeContext {
    /// Opens a connection to any node of that site, on the thread of the caller.
    ///
    /// # Errors
    /// No node answered in time, or one side has refused the other.
    pub async fn dial_site(
        self: &Arc<Self>,
        site: SiteId,
        _purpose: Purpose,
    ) -> Result<SiteConnection, SiteError> {
        Err(SiteError::Unreachable(site.0.to_string()))
    }
}

impl System {
    /// Accepts a connection of another simulated site. It has no TLS, so its greeting alone names the site.
    pub fn connect_site(&self, _pipe: Box<dyn Pipe>) {}
}
