//! A *link* is two TLS connections between two nodes: one for control frames, and one, the *lane*,
//! for application messages. Messages arrive in order and exactly once while both
//! [incarnations](crate::Incarnation) live.
//!
//! The driver keeps a `Remote` for each peer in the view, and that state outlives broken
//! connections. Answers to pings carry the [promises](crate::lease) from which the pinging node
//! derives its lease.

mod accept;
mod closures;
mod connection;
mod dial;
mod draft;
mod handshake;
mod heartbeat;
mod lane;
mod outbox;
mod pending_handshakes;
mod stream;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::{Mutex, Notify, Semaphore, mpsc, watch};

pub(crate) use accept::{listen, listen_simulated};
pub use closures::LINK_CLOSURE;
pub(crate) use closures::{Closure, Closures};
pub(crate) use dial::{HANDSHAKES_AT_ONCE, maintain};
pub use draft::{Draft, DraftLink};
pub(crate) use heartbeat::{LARGE_CLUSTER_PEERS, send_pings};
pub(crate) use lane::{ExpectedLanes, Lanes};
pub(crate) use outbox::Outbox;

use crate::cluster_time::ClusterClock;
use crate::log_throttle::LogThrottle;
use crate::map::IdMap;
use crate::simulation::Environment;
use crate::tls::Tls;
use crate::wire::codec::{self, CodecError};
use crate::wire::frame::FrameError;
use crate::wire::{Control, Refusal};
use crate::{Epoch, Incarnation, Limits, Peer, clock, metrics};

/// The members with whom this node links, by incarnation.
pub(crate) type Remotes = ArcSwap<IdMap<Incarnation, Arc<Remote>>>;

/// Decodes messages and delivers them.
pub(crate) trait Sink: Send + Sync {
    /// Takes a message that was encoded in that version.
    ///
    /// # Errors
    /// The kind of a message that cannot be decoded, and the reason. The application
    /// has been informed.
    fn deliver(
        &self,
        from: &Peer,
        version: u8,
        payload: &[u8],
    ) -> Result<(), (&'static str, String)>;

    /// Decodes a message that was encoded in that version, on any thread. `None`: it cannot be
    /// decoded, and the application has not been informed.
    fn decode(&self, version: u8, payload: &[u8]) -> Option<Delivery>;
}

/// Passes a decoded message to the application, on the thread of the lane.
pub(crate) type Delivery = Box<dyn FnOnce(&Peer) + Send>;

/// The receiver of messages, and the threads of lanes.
#[derive(Clone)]
pub(crate) struct Receivers {
    pub(crate) sink: Arc<dyn Sink>,
    pub(crate) lanes: Arc<Lanes>,
}

/// Events that links report.
#[derive(Debug)]
pub(crate) enum Event {
    /// The link was established. The peer knew the view of that epoch.
    Up(Incarnation, Epoch),
    /// The link broke.
    Lost(Incarnation),
    /// No process listens there, or another incarnation does.
    Gone(Incarnation),
    /// The peer sent a control frame.
    Control(Incarnation, Control),
    /// A peer knows a view of that epoch.
    Epoch(Epoch),
    /// A node that is not in the view asked for a link. It may be a member of a newer view.
    UnknownNode,
}

/// State that all links of one incarnation share.
#[derive(Clone)]
pub(crate) struct LinkContext {
    /// This node.
    pub(crate) me: Peer,
    /// The cluster's name.
    pub(crate) cluster: String,
    /// Limits of the configuration.
    pub(crate) limits: Limits,
    /// Certificates. They are replaced when they are renewed.
    pub(crate) tls: Arc<ArcSwap<Option<Tls>>>,
    /// The nodes that may link.
    pub(crate) remotes: Arc<Remotes>,
    /// The cluster time.
    pub(crate) time: Arc<ClusterClock>,
    /// The epoch of the current view.
    pub(crate) epoch: Arc<AtomicU64>,
    /// The receiver of events.
    pub(crate) events: mpsc::UnboundedSender<Event>,
    /// The receiver of messages.
    pub(crate) receivers: Receivers,
    /// Lanes that peers will open.
    pub(crate) expected_lanes: Arc<ExpectedLanes>,
    /// The permits for the handshakes that this node begins.
    pub(crate) handshakes: Arc<Semaphore>,
    /// Limits log lines about refused connections.
    pub(crate) log_throttle: Arc<LogThrottle>,
    /// The network of a simulation.
    pub(crate) environment: Option<Arc<dyn Environment>>,
}

impl LinkContext {
    /// The epoch of this node's view.
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::Relaxed))
    }

    pub(crate) fn now(&self) -> Duration {
        clock::now()
    }

    fn session(&self) -> Result<openssl::ssl::Ssl, LinkError> {
        match &**self.tls.load() {
            Some(tls) => tls.session().map_err(|e| LinkError::Tls(e.to_string())),
            None => Err(LinkError::Tls("there are no certificates".into())),
        }
    }

    pub(crate) fn report(&self, event: Event) {
        // An error means that the incarnation has ended. Its links end with it.
        let _ = self.events.send(event);
    }

    /// Counts a peer that was refused, and logs it once a minute.
    fn refused(&self, reason: &'static str, from: SocketAddr, error: &dyn std::fmt::Display) {
        metrics::muster_link_refused_total(reason).increment(1);
        if let Some(times) = self.log_throttle.due(reason) {
            tracing::warn!(%from, reason, times, %error, "a link between nodes was refused");
        }
    }
}

/// One incarnation of another node, and the link to it.
#[derive(Debug)]
pub(crate) struct Remote {
    /// Its name and incarnation.
    pub(crate) peer: Peer,
    /// The address of its link listener.
    pub(crate) address: SocketAddr,
    /// The version of messages that both nodes support, if there is one.
    pub(crate) version: Option<u8>,
    /// Application messages that wait for the peer.
    pub(crate) outbox: Outbox,
    /// Control frames that wait for the peer.
    pub(crate) control_outbox: Outbox,
    draft: draft::DraftCell,
    up: watch::Sender<bool>,
    /// The number of message frames that this node has received from the peer.
    received: AtomicU64,
    /// The received part of a message that takes several frames.
    parts: parking_lot::Mutex<Arc<Vec<u8>>>,
    /// See [`Remote::heard`]. In microseconds.
    heard: AtomicU64,
    /// The last round trip, in microseconds. Zero: none yet.
    rtt: AtomicU64,
    /// The difference between this node's clock and the peer's last unanswered ping. Zero:
    /// every ping is answered.
    pending_pong: AtomicU64,
    /// Number of pings since the last answered one.
    unanswered: AtomicU32,
    /// When the last ping was sent that the peer answered while it knew no newer
    /// view than this node.
    answered: AtomicU64,
    /// The highest epoch that the peer has reported.
    known_epoch: AtomicU64,
    /// Answers to the peer's pings promise nothing.
    withholds_promise: AtomicBool,
    /// The incarnation is no longer a member.
    gone: AtomicBool,
    closure: Arc<parking_lot::Mutex<Closure>>,
    failed_tests: parking_lot::Mutex<connection::FailedTests>,
    /// Ends the current connections.
    reset: Notify,
    /// Ends the pause before the next attempt to connect.
    dial_now: Notify,
    /// Allows only one link to the peer at a time.
    link_lock: Arc<Mutex<()>>,
}

impl Remote {
    pub(crate) fn new(
        peer: Peer,
        address: SocketAddr,
        version: Option<u8>,
        limits: &Limits,
        closure: Arc<parking_lot::Mutex<Closure>>,
    ) -> Remote {
        Remote {
            peer,
            address,
            version,
            outbox: Outbox::new(limits),
            control_outbox: Outbox::new(limits),
            draft: draft::DraftCell::default(),
            up: watch::Sender::new(false),
            received: AtomicU64::new(0),
            parts: parking_lot::Mutex::default(),
            heard: AtomicU64::new(0),
            rtt: AtomicU64::new(0),
            pending_pong: AtomicU64::new(0),
            unanswered: AtomicU32::new(0),
            answered: AtomicU64::new(0),
            known_epoch: AtomicU64::new(0),
            withholds_promise: AtomicBool::new(false),
            gone: AtomicBool::new(false),
            closure,
            failed_tests: parking_lot::Mutex::default(),
            reset: Notify::new(),
            dial_now: Notify::new(),
            link_lock: Arc::default(),
        }
    }

    /// Whether the link is established.
    pub(crate) fn is_up(&self) -> bool {
        *self.up.borrow()
    }

    /// See [`crate::MemberStatus::is_link_stalled`].
    pub(crate) fn is_stalled(&self) -> bool {
        self.stays_closed() || self.failed_tests.lock().is_recent(clock::now())
    }

    /// See [`crate::MemberStatus::is_incompatible`].
    pub(crate) fn is_incompatible(&self) -> bool {
        self.version.is_none() || self.failed_tests.lock().is_refused(clock::now())
    }

    fn stays_closed(&self) -> bool {
        self.closure.lock().is_active(clock::now())
    }

    /// When the peer, while able to hear this node, was last heard, on the context's clock.
    pub(crate) fn heard(&self) -> Duration {
        Duration::from_micros(self.heard.load(Ordering::Relaxed))
    }

    /// The last round trip, if there was one.
    pub(crate) fn rtt(&self) -> Option<Duration> {
        match self.rtt.load(Ordering::Relaxed) {
            0 => None,
            micros => Some(Duration::from_micros(micros)),
        }
    }

    /// When the last ping was sent whose answer counts for the lease, on this node's
    /// clock. Zero: none.
    pub(crate) fn answered(&self) -> Duration {
        Duration::from_micros(self.answered.load(Ordering::Relaxed))
    }

    /// Sets whether answers to the peer's pings contain a promise.
    pub(crate) fn set_promises(&self, promises: bool) {
        self.withholds_promise.store(!promises, Ordering::Relaxed);
    }

    /// Ends the current connection. Another one replaces it.
    pub(crate) fn reset(&self) {
        self.reset.notify_waiters();
    }

    /// The incarnation is no longer a member. Its connection ends and is not replaced.
    pub(crate) fn end(&self) {
        self.gone.store(true, Ordering::Relaxed);
        self.reset();
    }

    /// Sends a control frame if the link is established.
    pub(crate) fn send_control(&self, control: &Control) {
        if !self.is_up() {
            return;
        }

        match codec::control(control) {
            Ok(frame) => self.control_outbox.push_control(&frame),
            Err(error) => {
                tracing::error!(peer = %self.peer.node, %error, "a message about the membership cannot be sent to a node")
            }
        }
    }
}

/// Why a connection ended or could not be established.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("nothing listens at the address")]
    Closed,
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("TLS: {0}")]
    Tls(String),
    #[error("the certificate has another name")]
    Name,
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("an unexpected frame")]
    UnexpectedFrame,
    #[error("a lane that is no longer expected")]
    UnexpectedLane,
    #[error("the peer refused: {0}")]
    RefusedByPeer(Refusal),
    #[error("refused: {0}")]
    RefusedHere(Refusal),
    #[error("took too long")]
    Timeout,
    #[error("closed in favour of a newer connection")]
    Displaced,
    #[error("was reset")]
    Reset,
}

impl LinkError {
    /// The value of the metric's label.
    fn label(&self) -> &'static str {
        match self {
            LinkError::Closed | LinkError::Io(_) => "io",
            LinkError::Tls(_) => "tls",
            LinkError::Name => "name",
            LinkError::Frame(FrameError::Oversized(_)) => "oversized",
            LinkError::Frame(FrameError::Version(_)) => "version",
            LinkError::Frame(FrameError::Kind(_) | FrameError::Checksum) | LinkError::Codec(_) => {
                "frame"
            }
            LinkError::UnexpectedFrame => "frame",
            LinkError::RefusedByPeer(refusal) | LinkError::RefusedHere(refusal) => refusal.label(),
            LinkError::Timeout | LinkError::UnexpectedLane => "timeout",
            LinkError::Displaced => "busy",
            LinkError::Reset => "reset",
        }
    }
}
