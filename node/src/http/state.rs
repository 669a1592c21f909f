//! State that the node's main thread and its HTTP threads share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use muster_actors::System;

use super::api::{Access, SentMessages};
use crate::admin::AdminState;
use crate::config::{Config, Node};

/// How long the event loop may be silent before `/live` says that it hangs.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// State that the node's main thread and its HTTP threads share.
pub(crate) struct Shared {
    system: OnceLock<System>,
    since: Instant,
    heard_ms: AtomicU64,
    /// Opens the admin API.
    pub(crate) token: String,
    /// The domains that accounts may be of.
    pub(crate) domains: Vec<String>,
    /// Where rooms are.
    pub(crate) conferences: Vec<String>,
    /// Authorisation of API requests.
    pub(crate) access: Access,
    /// Messages that the API has sent.
    pub(crate) sent: SentMessages,
    /// What this node remembers for administrators.
    pub(crate) admin: Arc<AdminState>,
    /// How long a drain may take, among others.
    pub(crate) node: Node,
}

impl Shared {
    pub(crate) fn new(config: &Config, token: String) -> Self {
        Self {
            system: OnceLock::new(),
            since: Instant::now(),
            heard_ms: AtomicU64::new(0),
            token,
            domains: config.options.domains.iter().map(|domain| domain.name.clone()).collect(),
            conferences: config.options.domains.iter().map(|domain| domain.conference.clone()).collect(),
            access: Access::new(config),
            sent: SentMessages::default(),
            admin: Arc::default(),
            node: config.node.clone(),
        }
    }

    /// The actors run.
    pub(crate) fn run(&self, system: System) {
        // The system is set once in the life of a node.
        let _ = self.system.set(system);
    }

    pub(crate) fn system(&self) -> Option<System> {
        self.system.get().cloned()
    }

    /// Whether clients may be sent here.
    pub(crate) fn is_ready(&self) -> Result<(), &'static str> {
        match self.system.get() {
            Some(system) => system.is_ready(),
            None => Err("starting: the store or the other nodes have not answered yet"),
        }
    }

    /// The event loop turns.
    pub(crate) fn beat(&self) {
        let now = u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.heard_ms.store(now, Ordering::Relaxed);
    }

    /// Whether the event loop has turned lately.
    pub(crate) fn is_live(&self) -> bool {
        let heard = Duration::from_millis(self.heard_ms.load(Ordering::Relaxed));
        self.since.elapsed().saturating_sub(heard) < SILENCE_MAX
    }
}
