//! The errors that prevent the start of a node. Each message names what to change.

use std::error::Error;
use std::net::SocketAddr;

use muster_config::Kind;

use crate::setup::SetupError;

/// Why a node does not start, or has ended with an error.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// An address cannot be listened on.
    #[error("cannot listen on {address} for {kind:?}: {error}{hint}", hint = bind_hint(error))]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The purpose of the listener.
        kind: Kind,
        /// The error of the operating system.
        error: std::io::Error,
    },
    /// The socket of the admin API cannot be listened on.
    #[error("admin.socket: cannot listen on {path}: {error}{hint}", path = path.display(), hint = socket_hint(error))]
    Socket {
        /// The path of the socket.
        path: std::path::PathBuf,
        /// The error of the operating system.
        error: std::io::Error,
    },
    /// A certificate, or the store of uploaded files, cannot be used now.
    #[error(transparent)]
    Resource(Box<dyn Error + Send + Sync>),
    /// A file that the configuration names cannot be used.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// The data directory, or the directory for uploads, cannot be written.
    #[error(
        "the directory {directory} cannot be used: {error} (create it, and let the user that runs muster write to it)",
        directory = directory.display()
    )]
    Data {
        /// The directory.
        directory: std::path::PathBuf,
        /// The error of the operating system.
        error: std::io::Error,
    },
    /// The bucket does not have the uploaded files.
    #[error(transparent)]
    Bucket(Box<dyn Error + Send + Sync>),
    /// The store, the cluster or a thread of the actors has failed to start.
    #[error(transparent)]
    Actors(muster_actors::StartError),
    /// The store can lose acknowledged writes. A restart does not help.
    #[error(transparent)]
    NotDurable(muster_actors::storage::StartError),
    /// The store belongs to other nodes.
    #[error(transparent)]
    Conflict(muster_cluster::Conflict),
    /// A change of the configuration would hide stored data. The text names the remedy.
    #[error("{0}")]
    HiddenData(String),
    /// A thread of this crate has failed to start.
    #[error("a thread could not be started: {0}")]
    Thread(std::io::Error),
    /// A process that started later has the same name.
    #[error(
        "another process that started later runs as {0}, so this one has ended (two nodes need two names in node.id; \
         to keep this process, stop the other one and start this one again)"
    )]
    Replaced(String),
    /// The site of this node is outdated or removed.
    #[error("{0}")]
    Site(String),
    /// The critical task with this name has ended.
    #[error("the critical task {0} has ended, so the node has stopped; the log has the cause")]
    Task(&'static str),
    /// The node has stopped without saving all its sessions and rooms.
    #[error("the stop is incomplete, because {0}; sessions and rooms can be lost as in a crash")]
    IncompleteStop(#[from] muster_actors::IncompleteStop),
    /// The node was stopped before it was ready.
    #[error("stopped while it was starting")]
    Stopped,
}

impl From<muster_actors::StartError> for StartError {
    fn from(error: muster_actors::StartError) -> Self {
        match error {
            muster_actors::StartError::Cluster(muster_cluster::StartError::Conflict(conflict)) => {
                Self::Conflict(conflict)
            }
            muster_actors::StartError::Storage(
                error @ muster_actors::storage::StartError::NotDurable { .. },
            ) => Self::NotDurable(error),
            muster_actors::StartError::Site(reason) => Self::Site(reason),
            muster_actors::StartError::Storage(muster_actors::storage::StartError::HiddenData(
                problem,
            )) => Self::HiddenData(problem),
            muster_actors::StartError::Storage(
                error @ muster_actors::storage::StartError::UnrecoveredSite,
            ) => Self::Site(error.to_string()),
            error => Self::Actors(error),
        }
    }
}

fn socket_hint(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            " (another muster answers there, or it is a file of another kind)"
        }
        std::io::ErrorKind::NotFound => " (create its directory)",
        _ => "",
    }
}

fn bind_hint(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            " (another program uses this port, perhaps another muster: stop it, or change the address of the listener)"
        }
        std::io::ErrorKind::AddrNotAvailable => " (this machine does not have that address)",
        std::io::ErrorKind::PermissionDenied => " (ports below 1024 need CAP_NET_BIND_SERVICE)",
        _ => "",
    }
}
