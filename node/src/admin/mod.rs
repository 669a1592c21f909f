//! Administrative operations and the state of the dashboard. The HTTP API and the command line both call them.

pub(crate) mod archives;
pub(crate) mod backup;
pub(crate) mod cluster_settings;
pub(crate) mod directories;
pub(crate) mod doctor;
pub(crate) mod domains;
pub(crate) mod export;
pub(crate) mod exposure;
pub(crate) mod health;
pub(crate) mod invitations;
pub(crate) mod join;
pub(crate) mod link;
pub(crate) mod logins;
pub(crate) mod member_events;
pub(crate) mod password_links;
pub(crate) mod queued_messages;
pub(crate) mod rotation;
pub(crate) mod rpc;
pub(crate) mod sessions;
pub(crate) mod settings;
pub(crate) mod site_calls;
pub(crate) mod sites;
pub(crate) mod totp;
pub(crate) mod traces;
pub(crate) mod traffic;
pub(crate) mod users;

use std::sync::{Arc, OnceLock};

use crate::runtime::credentials::Credentials;
use crate::runtime::directories::Directories;

/// The state that one node keeps in memory for administrators.
#[derive(Default)]
pub(crate) struct AdminState {
    /// The metrics of the last hour.
    traffic: traffic::Traffic,
    /// Recent events of the cluster's members.
    events: member_events::Events,
    /// The sessions with the most queued messages.
    queued_messages: queued_messages::QueuedMessagesCache,
    /// The keys and certificates of links. A stand-alone node has none.
    pub(crate) credentials: OnceLock<Arc<Credentials>>,
    /// The highest number of a rotation of the server secret that the node has seen.
    secret_rotation: std::sync::atomic::AtomicU64,
    /// The domains that this node synchronises with their directories.
    pub(crate) directories: Arc<Directories>,
    /// The listener for sites, and the lag of the standby.
    pub(crate) site: Arc<crate::runtime::sites::SiteRuntime>,
    /// The sessions of the dashboard.
    pub(crate) sessions: sessions::SessionStore,
}
