//! Starts and stops the actors of a node.
//!
//! `System` is the handle through which the rest of the server uses a node. This file has the
//! start, the readiness check, and the permanent tasks that follow the cluster. `leaving.rs` and
//! `stop.rs` have the end of a node.
//!
//! An *executor* is a handle to an [arbiter](crate::state::registry).
//!
//! `membership.table()` is the view that this node has *applied* and acts by. `cluster.table()` is
//! the newest view, which can be ahead of it.

mod access_log;
mod accounts;
pub(crate) mod assembly;
mod close_queue;
mod connections;
mod diagnostics;
mod domains;
mod fitness;
mod gauges;
mod leaving;
mod listeners;
mod lists;
mod maintenance;
mod members;
pub(crate) mod queued_messages;
mod reload;
mod requests;
mod restore;
pub(crate) mod sites;
mod sleeping;
mod status;
pub(crate) mod stop;
mod tasks;
mod unconfirmed;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_rt::Arbiter;
use actix_rt::task::JoinHandle;
use futures_util::future::{LocalBoxFuture, join_all};
use muster_cluster::simulation::{Environment, Pipe};
use muster_cluster::{
    Cluster, Epoch, Fitness, Liveness, Load, Member, MemberStatus, Phase, Role, RoutingTable, Slot,
    State, TlsMaterial, TransitionError,
};
use muster_proto::domains::DomainRef;
use muster_proto::hooks::{Feature, Features};
use muster_proto::invitations::{Invitation, Token};
use muster_proto::machine::millis;
use muster_proto::options::{Domain, Options};
use muster_proto::room::Room;
use muster_proto::stanza::StanzaError;
use muster_proto::stream::{Profile, Registrant, StreamCondition, StreamError};
use tokio::time::Instant;

use self::sites::SiteSupport;
use crate::account_providers::{
    AccountProviders, AccountSource, Accounts, CacheLimits, StoredAccounts,
};
use crate::connection::dialer::{Dialer, Federation};
use crate::connection::listener::ClientListener;
use crate::connection::registry::SocketRegistry;
use crate::connection::relay::ScramHashes;
use crate::connection::{AcceptedStream, Connection};
use crate::context::{ContextParts, NodeContext};
use crate::delivery::retention::delays_repetitions;
use crate::delivery::tracker::seconds;
use crate::dispatcher::Dispatcher;
use crate::message::NodeMessage;
use crate::other_sites::{NodeEvent, OtherSites, SiteData};
use crate::overload::admission::AdmissionQueue;
use crate::overload::rate_limits::Admission;
use crate::runtime::executor::Executor;
use crate::runtime::metrics;
use crate::services::broadcasts::follow_settings;
use crate::state::lifecycle::Stage;
use crate::storage::{self, Storage};
use crate::system::assembly::{KindSpec, assemble};
use crate::tasks::Tasks;

/// From this number of workers on, links get threads of their own. One link then has more
/// work than one worker.
const LINK_THREADS_WORKERS_MIN: usize = 16;
/// Interval at which gauges, gossip and late slots are updated.
const TICK: Duration = Duration::from_millis(500);
/// How long a new node may delay its readiness until its slots and all replicas have arrived.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(60);

/// The configuration of a node's actors.
pub struct Setup {
    /// Domains and limits.
    pub options: Options,
    /// Threads for actors, at least one.
    pub arbiters: usize,
    /// The node's data directory. It must exist.
    pub data: PathBuf,
    /// The store.
    pub storage: storage::Config,
    /// The providers of accounts, by domain. The store provides the accounts of all other domains.
    pub providers: HashMap<String, Arc<dyn Accounts>>,
    /// The sources of accounts, by domain. The store mirrors their users.
    pub sources: HashMap<String, Vec<Arc<dyn AccountSource>>>,
    /// Limits for credentials that are cached while their provider is unavailable.
    pub credential_cache: CacheLimits,
    /// The node and its cluster.
    pub cluster: muster_cluster::Config,
    /// The number of copies that a committed change needs: one or two.
    pub copies_min: u8,
    /// Whether logs may contain JIDs.
    pub log_jids: bool,
    /// How other servers are reached, if they are.
    pub federation: Option<Federation>,
    /// The features, in the order in which their hooks run.
    pub features: Vec<Box<dyn Feature>>,
    /// Additional kinds of entities. The router asks them before the built-in kinds. All nodes
    /// need the same ones.
    pub more_kinds: Vec<KindSpec>,
    /// The code for sites. `None`: the cluster is no site, and never becomes one.
    pub sites: Option<SiteSupport>,
    /// The supervisor of the node. The caller must watch [`Tasks::failure`].
    pub tasks: Tasks,
}

/// Why the actors of a node could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store failed.
    #[error(transparent)]
    Storage(#[from] storage::StartError),
    /// The cluster failed.
    #[error(transparent)]
    Cluster(#[from] muster_cluster::StartError),
    /// The cluster is a site that must not run.
    #[error("{0}")]
    Site(String),
    /// A thread could not be started.
    #[error("a thread could not be started: {0}")]
    Thread(#[from] std::io::Error),
}

/// The actors of a node.
#[derive(Clone)]
pub struct System {
    sites: Option<Arc<dyn OtherSites>>,
    context: Arc<NodeContext>,
    cluster: Cluster<NodeMessage>,
    arbiters: Arc<Vec<Arbiter>>,
    since: Instant,
}

impl System {
    /// Opens the store, starts the threads, and enters the cluster. Waits for an unreachable store.
    ///
    /// # Errors
    /// A fault that another attempt would not solve. The error names what to fix.
    pub async fn start(setup: Setup) -> Result<Self, StartError> {
        Self::start_with(setup, async |_, _, _| Ok(())).await
    }

    /// As [`System::start`]. `prepare` runs when the store is open, before the node
    /// enters the cluster.
    ///
    /// # Errors
    /// As [`System::start`], or the error of `prepare`.
    pub async fn start_with(
        mut setup: Setup,
        prepare: impl AsyncFnOnce(
            Arc<dyn Storage>,
            Arc<AccountProviders>,
            &mut Options,
        ) -> Result<(), StartError>,
    ) -> Result<Self, StartError> {
        let storage = storage::open_when_reachable(&setup.storage).await?;
        // The node must not start if a restore from a backup is incomplete, or has replaced
        // the server secret.
        storage::restore_marker::RestoreMarker::admit(
            &*storage,
            &setup.options.server_secret.current(),
        )
        .await?;

        // A domain with sources keeps a mirror of their users in the store.
        let mirrors = std::mem::take(&mut setup.sources)
            .into_iter()
            .filter(|(_, sources)| !sources.is_empty());
        let mirrors = mirrors.map(|(domain, sources)| {
            (
                domain,
                StoredAccounts::with_sources(storage.clone(), sources),
            )
        });
        let providers = AccountProviders::new(
            storage.clone(),
            mirrors
                .chain(std::mem::take(&mut setup.providers))
                .collect(),
            setup.credential_cache,
        );

        // Each domain records what its provider can do.
        let with_provider = |domain: DomainRef| {
            let provider = providers.capabilities(&domain.name);
            (
                domain.name.clone(),
                Some(Domain {
                    provider,
                    ..Domain::clone(&domain)
                }),
            )
        };
        setup
            .options
            .domains
            .apply(setup.options.domains.iter().map(with_provider));

        // These checks refuse a site that must not run, and a store that belongs to other nodes.
        // They come before the node changes any view.
        if let Some(sites) = setup.sites {
            (sites.admit)(&*storage, &setup.options.sites).await?;
        }
        muster_cluster::admission::admit(&setup.cluster, &*storage.register()).await?;

        prepare(storage.clone(), providers.clone(), &mut setup.options).await?;
        Self::enter(setup, storage, providers).await
    }

    /// Starts the threads and enters the cluster.
    ///
    /// The future is boxed so that this crate, and not the caller's, compiles the code of the
    /// links. The profile `release` explains why that matters.
    fn enter(
        setup: Setup,
        storage: Arc<dyn Storage>,
        providers: Arc<AccountProviders>,
    ) -> LocalBoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let workers = setup.arbiters.max(1);
            let links = if workers >= LINK_THREADS_WORKERS_MIN {
                workers / 2
            } else {
                0
            };

            let arbiters = (0..workers + links)
                .map(|_| Arbiter::try_new())
                .collect::<Result<Vec<_>, _>>()?;
            let mut executors: Vec<_> = arbiters
                .iter()
                .map(|it| Executor::Arbiter(it.handle()))
                .collect();
            let link_executors = executors.split_off(workers);

            let parts = ContextParts {
                sockets: Box::new(SocketRegistry::new(&executors, &setup.options.limits)),
                options: setup.options,
                features: Features::new(setup.features),
                storage: storage.clone(),
                providers,
                executors,
                link_executors,
                copies_min: setup.copies_min,
                log_jids: setup.log_jids,
                tasks: setup.tasks,
            };
            let context = assemble(
                parts,
                setup.more_kinds,
                setup.sites.map_or(&[], |sites| sites.kinds),
            );

            context.requests.register::<ScramHashes>(&context);
            let sites = setup.sites.map(|sites| (sites.attach)(&context));

            // The quarantine refuses inputs that have crashed processes. It is loaded before the
            // node enters the cluster, where other nodes would repeat such an input.
            context.quarantine.open(&setup.data);
            // The task repeats this at once, and reports a failure.
            let _ = context
                .quarantine
                .refresh(storage.as_ref(), crate::runtime::clock::now())
                .await;
            tasks::follow_quarantine(&context);

            if let Some(federation) = setup.federation {
                let set = SocketRegistry::of(&context)
                    .dialer
                    .set(Dialer::new(federation));
                debug_assert!(set.is_ok(), "a new context has no dialer");
            }

            let dispatcher = Arc::new(Dispatcher::default());
            dispatcher.open(&context);
            context.broadcast_credential_changes();

            let mut threads = Vec::new();
            let link_threads = if links == 0 {
                &context.executors
            } else {
                &context.link_executors
            };
            for executor in link_threads {
                threads.extend(executor.thread().await);
            }
            let cluster =
                Cluster::start(setup.cluster, storage.register(), dispatcher, threads).await?;
            context.connect(cluster.clone());

            let system = Self {
                sites,
                context,
                cluster,
                arbiters: Arc::new(arbiters),
                since: Instant::now(),
            };
            Ok(system.spawn_tasks())
        })
    }

    /// As [`System::start`], for a simulation. The node runs in the caller's local task set
    /// and on its thread.
    ///
    /// # Errors
    /// The configuration cannot be used.
    pub fn simulate(
        options: Options,
        features: Vec<Box<dyn Feature>>,
        more_kinds: Vec<KindSpec>,
        sites: SiteSupport,
        config: muster_cluster::Config,
        storage: Arc<dyn Storage>,
        environment: Arc<dyn Environment>,
    ) -> Result<Self, StartError> {
        let limits = CacheLimits {
            accounts_max: 1_000,
            time_max: Duration::MAX,
        };

        let executors = vec![Executor::Local];
        let parts = ContextParts {
            sockets: Box::new(SocketRegistry::new(&executors, &options.limits)),
            options,
            features: Features::new(features),
            storage: storage.clone(),
            providers: AccountProviders::new(storage.clone(), HashMap::new(), limits),
            executors,
            link_executors: Vec::new(),
            copies_min: 1,
            log_jids: true,
            tasks: Tasks::default(),
        };

        let context = assemble(parts, more_kinds, sites.kinds);
        context.requests.register::<ScramHashes>(&context);
        SocketRegistry::of(&context)
            .dialer
            .get_or_init(|| Dialer::simulated(environment.clone()));
        let sites = Some((sites.attach)(&context));

        let dispatcher = Arc::new(Dispatcher::default());
        dispatcher.open(&context);
        let cluster = Cluster::simulate(config, storage.register(), dispatcher, environment)?;
        context.connect(cluster.clone());

        let system = Self {
            sites,
            context,
            cluster,
            arbiters: Arc::default(),
            since: Instant::now(),
        };
        Ok(system.spawn_tasks())
    }

    pub(crate) fn context(&self) -> &Arc<NodeContext> {
        &self.context
    }

    /// Starts the permanent background tasks, including the one that joins the cluster.
    fn spawn_tasks(self) -> Self {
        let tasks = self.tasks();
        let system = self.clone();

        self.start_restoring();
        self.start_loading_unconfirmed();
        tasks.critical("views", self.clone().follow_tables());
        tasks.critical("membership", self.clone().follow_liveness());
        tasks.critical("timers", self.clone().run_periodic_tasks());
        tasks.serve("join", async move || system.join().await);
        follow_settings(&self.context);

        let threads = self
            .context
            .executors
            .iter()
            .chain(&self.context.link_executors);
        self.context.overload.load.start(threads, tasks);

        self.report_fitness();
        reload::start(&self.context);
        access_log::start(&self.context);
        crate::services::login_limits::start(&self.context);
        crate::services::block_lists::start(&self.context, self.on_owner());

        self
    }

    /// Accepts a connection of a simulation, unless a real port would refuse it.
    pub fn connect(&self, pipe: Box<dyn Pipe>, peer: SocketAddr, listener: &Arc<ClientListener>) {
        if self.takes_connections(listener.profile)
            && let Some(admission) = self.admit(peer, listener, usize::MAX)
        {
            self.accept(AcceptedStream::Simulated(pipe), admission, listener);
        }
    }

    /// Admits a connection from this address. The node has room for `free` more. `None`: the
    /// address has too many connections without a session, or the node has no room. A listener
    /// that is not `rate_limited` admits all connections.
    pub fn admit(
        &self,
        peer: SocketAddr,
        listener: &ClientListener,
        free: usize,
    ) -> Option<Admission> {
        if !listener.rate_limited {
            return Some(Admission::unlimited(peer.ip()));
        }

        let admitted = self.context.overload.rate_limits.admit(peer.ip(), free);
        if admitted.is_none() {
            metrics::connection_refused();
        }

        admitted
    }

    /// Accepts a connection when the admission queue allows it. The caller checks
    /// [`Self::takes_connections`] first.
    pub fn accept(
        &self,
        transport: impl Into<AcceptedStream>,
        admission: Admission,
        listener: &Arc<ClientListener>,
    ) {
        let connection = Connection {
            transport: transport.into(),
            listener: listener.clone(),
            admission,
            attempt: None,
        };

        crate::connection::admission::admit(&self.context, connection);
    }

    /// The queue of new connections. [`Self::accept`] uses it, unless the admission
    /// has a permit already.
    pub fn admission_queue(&self) -> &Arc<AdmissionQueue> {
        &self.context.overload.admission
    }

    /// The number of further connections for which the node has room, if it has file descriptors
    /// for `connections_max`.
    pub fn free_connections(&self, connections_max: usize) -> usize {
        connections_max.saturating_sub(self.connections() + self.admission_queue().waiting())
    }

    /// The number of connections that the admission queue has admitted.
    pub fn connections(&self) -> usize {
        SocketRegistry::of(&self.context).count()
    }

    /// The store.
    pub fn storage(&self) -> Arc<dyn Storage> {
        self.context.storage.clone()
    }

    /// Iterations of PBKDF2 for new passwords.
    pub fn iterations(&self) -> u32 {
        self.context.options.load().sasl_iterations
    }

    /// The domains and limits.
    pub fn options(&self) -> Arc<Options> {
        self.context.options.load_full()
    }

    /// Uses other options from the next step on. They must share the registries and the secrets of
    /// the present ones. Calls must not overlap.
    pub fn replace_options(&self, options: Options) {
        self.context.options.replace(options);
        self.context
            .overload
            .address_limits
            .replace(self.options().limits.clone());
        SocketRegistry::of(&self.context).set_limits(&self.options().limits);
    }

    /// The invitation of this token, if it is valid.
    ///
    /// # Errors
    /// The error for the user who has presented the token.
    pub async fn invitation(&self, token: &Token) -> Result<Invitation, StanzaError> {
        self.context.invitation(token).await
    }

    /// Creates an account for an invited person, or at a domain with open registration. `from` is
    /// the IP address of the new user.
    ///
    /// # Errors
    /// The reason, for the new user.
    pub async fn register(
        &self,
        registrant: Registrant,
        from: Option<IpAddr>,
    ) -> Result<(), StanzaError> {
        self.context.register(registrant, from).await
    }

    /// Uses other certificates for new links.
    ///
    /// # Errors
    /// The certificates cannot be used. The old ones stay in use.
    pub fn reload_links(&self, material: &TlsMaterial) -> Result<(), StartError> {
        Ok(self.cluster.reload_tls(material)?)
    }

    /// Whether the node can accept clients.
    ///
    /// # Errors
    /// The reason why it cannot.
    pub fn is_ready(&self) -> Result<(), &'static str> {
        if self.context.lifecycle.is_draining() {
            return Err("draining");
        }
        if self.context.lifecycle.has_reached(Stage::Leaving) {
            return Err("about to drain: waiting until load balancers have noticed");
        }
        // A node stays ready without the store if its peers have lost it, too.
        if let Some(why) = self.why_withdrawn() {
            return Err(why);
        }
        // Epoch zero means that this node has applied no view yet. The next check
        // reports that case.
        if self.context.is_fenced() && self.context.membership.epoch() > Epoch::ZERO {
            return Err(self.why_no_lease());
        }
        if !self.cluster.is_ready() || self.context.membership.epoch() == Epoch::ZERO {
            return Err("not a member of the view, or isolated from most of its members");
        }
        // The current table may be older than the view.
        let owner_exists = self
            .context
            .membership
            .table()
            .owner(Role::Sessions, Slot(0))
            .is_some();
        if !owner_exists {
            return Err("no node owns accounts yet");
        }

        // A site that was recovered must first learn which accounts and rooms have their
        // home at other sites.
        if !self.knows_homes() {
            return Err("recovering: reading the home registries of the other sites");
        }

        // Only the start waits for slots and replicas. Later handovers do not
        // make the node unready.
        if !self.context.lifecycle.has_settled() {
            if !self.has_finished_start() {
                return Err("starting: receiving slots and building replicas");
            }
            self.context.lifecycle.note_settled();
        }

        if !self.takes_connections(Profile::Client) || self.lagging_listeners() > 0 {
            return Err("opening the ports for clients, servers and components");
        }

        Ok(())
    }

    /// Whether all slots have arrived and all nodes have their replicas, or the time limit has
    /// passed. Then the next node may be stopped.
    ///
    /// Unlike [`Load::is_settled`], this ignores the slots that are still moving to other nodes.
    fn has_finished_start(&self) -> bool {
        let status = self.cluster.status();
        let has_copies = |seen: &MemberStatus| {
            seen.gossip
                .as_ref()
                .is_some_and(|facts| facts.load.is_replicated(status.epoch))
        };

        let others_have = status
            .members
            .iter()
            .filter(|seen| self.is_other_up_member(&seen.member))
            .all(has_copies);

        let is_behind = self.context.membership.epoch() < status.epoch;
        let missing =
            self.context.handovers.arriving_count() + self.context.repair.under_replicated_slots();
        let is_done = !is_behind && others_have && missing == 0 && !self.has_partial_share();
        is_done || self.since.elapsed() > SETTLE_TIME_MAX
    }

    /// Whether this node is up with only a part of its slots.
    fn has_partial_share(&self) -> bool {
        let table = self.cluster.table();
        let own = table.member_of(self.cluster.incarnation());
        own.is_some_and(|it| it.state == State::Up && it.share_percent < Member::SHARE_FULL)
    }

    /// Ends at once without telling other nodes, like a killed process.
    pub fn kill(&self) {
        self.tasks().stop();
        self.cluster.stop();
        for arbiter in self.arbiters.iter() {
            arbiter.stop();
        }
    }

    /// Joins the cluster, once at the start. The node first loads the data that its entities need,
    /// and waits until a view lists it. Only then does it request slots.
    async fn join(&self) {
        self.context.sites.load(SiteData::Table).await;
        self.stop_outdated_site();
        self.context.sites.load(SiteData::Homes).await;
        self.context.load_groups().await;

        let is_member =
            |table: &Arc<RoutingTable>| table.member_of(self.cluster.incarnation()).is_some();
        drop(self.cluster.watch().wait_for(is_member).await);
        self.context
            .handover()
            .apply_table(self.cluster.table(), NodeContext::handle_message);

        // `restore` looks for the snapshots of an earlier stop of the whole cluster. With them, the
        // first node continues the cluster time of that stop. After a failure, the slots wait for
        // the next attempt.
        drop(self.restore().await);
        // A drain or a stop has begun meanwhile, so the node must not ask for slots.
        if self.context.lifecycle.is_draining() {
            return;
        }

        match self.cluster.join().await {
            Ok(()) => tracing::info!("this node is a member of the cluster"),
            Err(error) => tracing::warn!(%error, "this node could not join the cluster"),
        }
    }

    /// Applies each new routing table, which starts its handovers and failovers.
    async fn follow_tables(self) {
        let mut tables = self.cluster.watch();
        loop {
            let table = tables.borrow_and_update().clone();
            // Deaths in quick succession can come from one input that crashes each new owner. The
            // failover then pauses, so that a dead node can restart and publish that input.
            if let Some(pause) = self
                .context
                .quarantine
                .note_table(&self.context.membership.table(), &table)
            {
                tokio::time::sleep(pause).await;
            }

            // The members get the running traces of administrators before the handover
            // sends them an entity.
            self.context.diagnostics.share_traces(&table);
            self.context
                .handover()
                .apply_table(table, NodeContext::handle_message);
            // Settings and groups are read again after each view. Only members are told when these
            // change, and a node that died may have told only some of them.
            self.context.settings_outdated.request(None);
            self.context.group_reloads.refresher.request(None);

            if tables.changed().await.is_err() {
                return;
            }
        }
    }

    /// Rejoins after other nodes declared this one dead. Its former entities belong to other nodes,
    /// so it drops their state.
    async fn follow_liveness(self) {
        let mut liveness = self.cluster.liveness();
        loop {
            let now = *liveness.borrow_and_update();
            match now {
                Liveness::Member => {}
                Liveness::Stopped => return,
                // A later process has this node's name, or the store belongs to other nodes. This
                // process must end, so it does not rejoin.
                Liveness::Replaced | Liveness::Refused => {
                    self.tasks().stop();
                    self.context.lifecycle.enter(Stage::Draining);
                    return drop(
                        self.discard_state("this node was replaced; please connect again"),
                    );
                }
                Liveness::Evicted => {
                    tracing::warn!(
                        "this node was declared down; it closes its client connections and joins again"
                    );
                    self.end_incarnation().await;
                    match self.cluster.rejoin().await {
                        Ok(incarnation) => self.context.membership.set_me(incarnation),
                        Err(TransitionError::Stopped) => return,
                        Err(error) => tracing::warn!(%error, "this node could not join again yet"),
                    }
                }
            }

            if liveness.changed().await.is_err() {
                return;
            }
        }
    }

    /// Closes the client connections and ends all entities. The future completes
    /// when they have ended.
    fn discard_state(&self, why: &str) -> impl Future<Output = Vec<()>> + use<> {
        let ended = join_all(
            self.context
                .kinds
                .iter()
                .map(|registry| registry.discard_all()),
        );

        // With `usize::MAX`, `close_all` ends connections however full their mailboxes are.
        let why = StreamError::with_text(StreamCondition::SystemShutdown, why);
        SocketRegistry::of(&self.context).close_all(&why, usize::MAX);
        ended
    }

    /// Drops all state of a removed incarnation, and waits for its work.
    ///
    /// A busy entity can have seconds of work in its mailbox. On the links of the next incarnation,
    /// its handover would replace newer state.
    async fn end_incarnation(&self) {
        let context = &self.context;
        context
            .handover()
            .apply_table(self.cluster.table(), NodeContext::handle_message);
        context.lifecycle.note_removed();
        // A node that is removed during its drain can take the last copies of entities with it.
        // `stop` reports that as an error.
        if context.lifecycle.has_reached(Stage::Leaving) && self.may_have_last_copies() {
            context
                .lifecycle
                .stops
                .has_lost_entities
                .store(true, Ordering::Relaxed);
        }

        let why = "this node was cut off; please connect again";
        // A slow node needs many seconds to end all connections. It first ends those whose input
        // waits for this node. So active users reach the other nodes before idle devices do.
        if self.cluster.withdrawn_for() == Some(Fitness::Slow) {
            SocketRegistry::of(context).close_waiting(&StreamError::with_text(
                StreamCondition::SystemShutdown,
                why,
            ));
            self.wait_for_executors().await;
        }

        // During the first round, a call by the previous table or a promoted replica can
        // still start an entity.
        for _ in 0..2 {
            self.discard_state(why).await;
            self.wait_for_executors().await;
            context.deliveries.clear();
            context.handovers.clear();
            context.repair.revocations.lock().clear();
            for registry in context.kinds.iter() {
                registry.replicas.clear();
            }
        }

        // While it was cut off, this node may have missed the removal of accounts.
        context.diagnostics.logins.clear();
        // All other nodes can have stopped meanwhile, and left snapshots in the store.
        context.lifecycle.stops.expect_snapshots();
    }

    /// Waits until all executors, also those of the links, have run the work that is queued now.
    async fn wait_for_executors(&self) {
        let executors = self
            .context
            .link_executors
            .iter()
            .chain(&self.context.executors);
        join_all(executors.map(Executor::barrier)).await;
    }

    /// Updates the time for which entities keep idempotency keys, by which they recognise a
    /// repeated input. Called at each tick. A fault can delay repetitions, so the update says
    /// whether there is one.
    fn update_key_retention(&self) {
        let context = &self.context;
        // The cluster time jumps when a starting node learns it, so a joining
        // node skips the update.
        if context
            .membership
            .table()
            .member_of(self.cluster.incarnation())
            .is_some_and(|member| member.is_active())
        {
            let has_fault = context.store_outage.is_ongoing()
                || context.is_fenced()
                || context.handovers.has_moves()
                || self.cluster.status().members.iter().any(delays_repetitions);
            let resume_seconds_max = context.options.load().limits.resume_seconds_max;
            context.deliveries.retention.update(
                seconds(context.now()),
                resume_seconds_max,
                has_fault,
            );
        }
    }

    /// Does the periodic work of the node at each [`TICK`], until the node has stopped.
    async fn run_periodic_tasks(self) {
        let mut tick = tokio::time::interval(TICK);
        let mut before = Epoch::ZERO;
        let mut announcing = None;
        let handover_stall = muster_metrics::Outage::of("handover", "");

        while *self.cluster.liveness().borrow() != Liveness::Stopped {
            tick.tick().await;
            let began = Instant::now();

            self.stop_outdated_site();
            // These two calls repeat what can have failed: notices of changed credentials that a
            // full link has refused, and requests for the slots that this node waits for.
            self.context.send_missed_notices();
            self.context.handover().request_slots();
            self.context
                .handover()
                .check_handover_progress(&handover_stall);

            // A node that has handed slots over tells all others when it has finished. Overlapping
            // announcements would delay each other beyond their time limit.
            if announcing.as_ref().is_none_or(JoinHandle::is_finished) {
                let announcement = self.context.handover().announce_handover_end();
                announcing = announcement
                    .map(|it| actix_rt::spawn(muster_cluster::critical::task("handover-end", it)));
            }

            // This drops old replicas that the view no longer needs, once all members
            // have their replicas.
            self.context.handover().drop_unclaimed_replicas();
            self.update_key_retention();
            let time = self.context.tracker_time();
            for registry in self.context.kinds.iter() {
                // Passive entities have no actor, so this loop serves their timers.
                registry.activate_due();
                registry.replicas.compress_quiet(
                    &self.context.executors,
                    time.with_fanout(registry.kind.fans_out),
                );
            }

            // This tells the other nodes whether this node's writes wait for the store.
            self.context.report_queue_state();
            self.context.resend_unconfirmed();
            self.context.sites.notify(NodeEvent::Tick);
            // This closes the client connections if the node has been without a lease for too long.
            SocketRegistry::of(&self.context).update_fence(&self.context);
            SocketRegistry::of(&self.context).check_idle();
            // Entities that still lack a replica send their state to their backup node.
            self.context.send_missing_snapshots();

            // Missing replicas are reported for the new view after all entities have applied it.
            let load = Load {
                epoch: before,
                ..self.load()
            };
            before = self.context.membership.epoch();
            self.context.overload.tick(self.cluster.peer_delay());
            gauges::set(&self.context, load);
            self.cluster.report_load(load);
            // If all members report that no replica is missing, this records full redundancy.
            self.context.handover().check_redundancy(load);

            // A round visits each arriving slot. On a slow node, overdue rounds would leave no time
            // to start these slots.
            if began.elapsed() > TICK / 2 {
                tick.reset();
            }
        }
    }

    /// The time that the work of online users waits at this node, or at its busier peers.
    pub fn cluster_delay(&self) -> Duration {
        self.context.overload.load.cluster_delay()
    }

    /// The load of this node. Gossip carries it to the other nodes at each tick, and the status for
    /// operators shows it.
    pub fn load(&self) -> Load {
        let meter = &self.context.overload.load;
        let admission = &self.context.overload.admission;
        // With steps of 10 ms, gossip need not spread the jitter of an idle node.
        let rounded_millis = |time: Duration| millis(time) / 10 * 10;
        let number = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);

        let is_draining = self.context.lifecycle.is_draining();
        let phase = match (is_draining, self.context.membership.epoch()) {
            (true, _) => Phase::Draining,
            (false, Epoch::ZERO) => Phase::Starting,
            (false, _) => Phase::Serving,
        };

        Load {
            connections: number(SocketRegistry::of(&self.context).count()),
            waiting_logins: number(admission.waiting_users()),
            sessions: number(
                self.context
                    .kinds
                    .iter()
                    .map(|registry| registry.sessions())
                    .sum(),
            ),
            rooms: number(self.context.kinds.of::<Room>().count()),
            lacking: number(self.context.repair.under_replicated_slots()),
            epoch: self.context.membership.epoch(),
            phase,
            delay_millis: rounded_millis(meter.delay()),
            admission_wait_millis: rounded_millis(meter.admission_wait()),
            utilization_percent: (meter.utilization() * 100.0) as u8,
            thread_millicores: (meter.thread_cores() * 1_000.0) as u16,
            arriving: number(self.context.handovers.arriving_count()),
        }
    }
}
