//! The services of HTTP listeners.

use serde::{Deserialize, Serialize};

use super::Config;

/// A service of an HTTP listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Service {
    /// The chat for browsers.
    Chat,
    /// XMPP over WebSocket (RFC 7395).
    Websocket,
    /// XMPP over BOSH (XEP-0206).
    Bosh,
    /// Uploads and downloads of files (XEP-0363), at the host name of `upload.url`.
    Upload,
    /// The manual of this version.
    Manual,
    /// The HTTP API for administration, which the command line uses.
    Admin,
    /// The dashboard, and login to the API with an administrator's password.
    Dashboard,
    /// Metrics for Prometheus.
    Metrics,
    /// The liveness and readiness probes.
    Health,
    /// Answers to the challenges of a certificate authority (RFC 8555 §8.3), and redirects to
    /// HTTPS. It is never a default.
    Acme,
}

impl Service {
    /// The services that a listener can have by default.
    pub const ALL: [Self; 9] = [
        Self::Chat,
        Self::Websocket,
        Self::Bosh,
        Self::Upload,
        Self::Manual,
        Self::Admin,
        Self::Dashboard,
        Self::Metrics,
        Self::Health,
    ];

    /// Whether users log in through this service, so that it needs encryption.
    pub fn is_for_users(self) -> bool {
        matches!(self, Self::Chat | Self::Websocket | Self::Bosh)
    }
}

impl Config {
    /// A warning for each listener on which the dashboard has the origin of the web chat. A
    /// development cluster gets none.
    pub fn origin_warnings(&self) -> impl Iterator<Item = String> {
        let listeners = self
            .listeners
            .iter()
            .filter(|_| self.admin.cluster_directory.is_none());
        let shared = listeners.filter(|it| {
            [Service::Chat, Service::Dashboard]
                .iter()
                .all(|one| it.services().contains(one))
        });
        shared.map(|listener| {
            format!(
                "the listener {} serves \"chat\" and \"dashboard\", so a script in the web chat could act as an administrator; \
                 move \"dashboard\" to a listener on another port",
                listener.address
            )
        })
    }
}
