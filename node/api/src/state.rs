//! State that the node's main thread and its HTTP threads share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use muster_actors::tasks::Tasks;
use muster_actors::{NodeHasToken, System, TokenLookup};
use muster_certificates::Certificates;
use muster_config::Config;
use muster_proto::machine::millis;
use muster_proto::options::Options;
use muster_tenant_state::domains::StoredDomains;
use muster_tenant_state::settings::StoredSettings;

use super::token_owners::TokenOwners;
use crate::Access;
use crate::sessions::SessionStore;

/// The time without a heartbeat after which `/live` reports that the event loop hangs.
const HEARTBEAT_AGE_MAX: Duration = Duration::from_secs(10);

/// State that the node's main thread and its HTTP threads share.
pub struct Shared {
    system: OnceLock<System>,
    started: Instant,
    heartbeat_ms: AtomicU64,
    token_lookup: OnceLock<Arc<TokenLookup>>,
    /// Checks the owners of API tokens.
    pub token_owners: Arc<TokenOwners>,
    /// The background tasks. Some start before the actors.
    pub tasks: Tasks,
    /// The file with the node's token for the admin API.
    pub(crate) token_file: std::path::PathBuf,
    /// Authorisation of API requests.
    pub access: Access,
    /// The sessions of the dashboard and of the account page.
    pub sessions: Arc<SessionStore>,
    /// The certificates of the domains.
    pub certificates: Arc<Certificates>,
    /// The domains that were added at run time.
    pub stored_domains: Arc<StoredDomains>,
    /// The settings of the cluster.
    pub settings: Arc<StoredSettings>,
}

impl Shared {
    /// The state of a node whose actors have not started.
    pub fn new(config: &Config, certificates: Arc<Certificates>) -> Self {
        let stored_domains = Arc::new(StoredDomains::new(config, certificates.clone()));
        let mut sessions = SessionStore::default();
        sessions.settings = Some(stored_domains.settings.clone());
        Self {
            token_lookup: OnceLock::new(),
            token_owners: Arc::default(),
            system: OnceLock::new(),
            started: Instant::now(),
            heartbeat_ms: AtomicU64::new(0),
            tasks: Tasks::default(),
            token_file: config.admin_token_file(),
            access: Access::new(config),
            sessions: Arc::new(sessions),
            settings: stored_domains.settings.clone(),
            stored_domains,
            certificates,
        }
    }

    /// Makes the started actors available to the HTTP threads.
    pub fn set_system(&self, system: System) {
        let lookup = self.token_lookup.get_or_init(|| {
            let (owners, file) = (self.token_owners.clone(), self.access.tokens.clone());
            Arc::new(owners.lookup(system.clone(), self.settings.clone(), file))
        });
        system.requests().register::<NodeHasToken>(lookup);
        // The system is set once in the life of a node.
        let _ = self.system.set(system);
    }

    /// The domains and limits. Until the store has answered, they are those of the file.
    pub fn options(&self) -> Arc<Options> {
        self.system
            .get()
            .map_or_else(|| self.settings.options(), System::options)
    }

    /// The actors, if they have started.
    pub fn system(&self) -> Option<System> {
        self.system.get().cloned()
    }

    /// Whether the node accepts clients, or the reason why it does not.
    ///
    /// # Errors
    /// The node is starting, is draining, or cannot serve clients for another reason.
    /// The error says which.
    pub fn is_ready(&self) -> Result<(), &'static str> {
        match self.system.get() {
            Some(system) => system.is_ready(),
            None => Err("starting: the store or the other nodes have not answered yet"),
        }
    }

    /// Records a heartbeat of the event loop.
    pub fn record_heartbeat(&self) {
        let now = millis(self.started.elapsed());
        self.heartbeat_ms.store(now, Ordering::Relaxed);
    }

    /// Whether the last heartbeat is recent.
    pub fn is_live(&self) -> bool {
        let heard = Duration::from_millis(self.heartbeat_ms.load(Ordering::Relaxed));
        self.started.elapsed().saturating_sub(heard) < HEARTBEAT_AGE_MAX
    }
}
