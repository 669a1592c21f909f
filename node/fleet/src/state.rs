//! A node keeps this state in memory, as a member of its cluster and of its site.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use crate::credentials::Credentials;
use crate::site_runtime::SiteRuntime;

/// The state of one node for joins, rotations and sites.
#[derive(Default)]
pub struct Fleet {
    /// The keys and certificates of links. A stand-alone node has none.
    pub credentials: OnceLock<Arc<Credentials>>,
    /// The highest number of a rotation of the server secret that the node has seen.
    pub(crate) secret_rotation: AtomicU64,
    /// The listener for sites, and the lag of the standby.
    pub site: Arc<SiteRuntime>,
}
