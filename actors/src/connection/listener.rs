//! The properties of a listener that its connections need.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwapOption;
use muster_proto::stream::Profile;
use openssl::ssl::SslContext;

/// A listener for XMPP streams.
pub struct ClientListener {
    /// The kind of peer that connects.
    pub profile: Profile,
    /// When TLS starts.
    pub tls: ListenerTls,
    /// Whether the limits for each address apply.
    pub rate_limited: bool,
    /// Set while its port can yield new connections. See [`crate::System::add_listener`].
    pub is_open: AtomicBool,
    context: ArcSwapOption<SslContext>,
}

/// When TLS starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerTls {
    /// With STARTTLS, which is required (RFC 6120 §5).
    StartTls,
    /// With the first byte (XEP-0368).
    Direct,
    /// Never; only for loopback.
    None,
    /// Before the connection reaches the actors, if at all: the HTTP server has turned
    /// it into a WebSocket.
    WebSocket,
}

impl ClientListener {
    /// Creates a listener. `context` is required unless the listener never uses TLS.
    pub fn new(tls: ListenerTls, rate_limited: bool, context: Option<SslContext>) -> Self {
        let context = ArcSwapOption::from(context.map(Arc::new));
        Self {
            profile: Profile::Client,
            tls,
            rate_limited,
            is_open: AtomicBool::new(false),
            context,
        }
    }

    /// The same listener for another kind of peer.
    pub fn with_profile(self, profile: Profile) -> Self {
        Self { profile, ..self }
    }

    /// Uses another certificate for new connections.
    pub fn reload(&self, context: SslContext) {
        self.context.store(Some(Arc::new(context)));
    }

    /// The context for a new connection, if the listener has a certificate.
    pub fn context(&self) -> Option<Arc<SslContext>> {
        self.context.load_full()
    }
}
