//! State that all actors of a node share. Actors call it directly, so no single actor
//! handles all stanzas.
//!
//! `connection/copies.rs` describes the copy of a connection, which the next owner reads after a
//! failover.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::future::LocalBoxFuture;
use jid::{BareJid, Jid};
use muster_cluster::{Cluster, Encoded, Incarnation, Role, Slot, simulation};
use muster_proto::groups::GroupId;
use muster_proto::hooks::Features;
use muster_proto::machine::{
    Clocks, ClusterTime, Connect, Env, SocketCopy, SocketId, ToSocket, UnreplicatedOutput,
};
use muster_proto::options::Options;
use muster_proto::push::{DirectPush, PushError};
use muster_proto::rules::ask::{FilterAnswer, Question};
use muster_proto::site::SiteId;
use muster_proto::stanza::Condition;
use serde::Serialize;

use crate::account_providers::removal_hooks::RemovalHooks;
use crate::account_providers::{ALL_ACCOUNTS, AccountProviders};
use crate::delivery::completion::Completion;
use crate::delivery::store_outage::StoreOutage;
use crate::delivery::tracker::TrackerTime;
use crate::diagnostics::Diagnostics;
use crate::kinds::{EntityKind, KindId};
use crate::message::call::{Call, Inspector};
use crate::message::draft::Link;
use crate::message::{NodeMessage, with_condition};
use crate::other_sites::SiteHandle;
use crate::overload::Overload;
use crate::overload::backpressure::Backpressure;
use crate::poison::Quarantine;
use crate::poison::panic_guard::PanicGuard;
use crate::requests::{NodeLinks, RequestError, RequestMessage, Requests};
use crate::runtime::clock::now;
use crate::runtime::executor::Executor;
use crate::runtime::live_options::LiveOptions;
use crate::runtime::membership::Membership;
use crate::runtime::redacted::Redacted;
use crate::runtime::sabotage;
use crate::state::lifecycle::Lifecycle;
use crate::state::moving_slots::Handovers;
use crate::state::registry::Kinds;
use crate::state::replicas::ReplicaRepair;
use crate::state::unconfirmed::Deliveries;
use crate::storage::Storage;
use crate::tasks::{Refresher, Tasks};

/// The connections of a node, as its entities see them.
pub trait Sockets: std::any::Any + Send + Sync {
    /// Sends a message to a connection.
    fn send(&self, context: &Arc<NodeContext>, socket: SocketId, message: ToSocket);
    /// Adds an output of the node `owner` to the copy of a connection, confirms it, and
    /// passes its stanzas on.
    fn receive_output(
        &self,
        context: &Arc<NodeContext>,
        owner: Incarnation,
        socket: SocketId,
        output: UnreplicatedOutput,
    );
    /// The copy of a connection. Later outputs of `dead_owner` are dropped.
    fn seal_copy(&self, socket: SocketId, dead_owner: Incarnation) -> SocketCopy;
    /// Whether the successor of the node `owner` has read the copy of a connection.
    fn is_sealed(&self, socket: SocketId, owner: Incarnation) -> bool;
    /// Keeps the copy of a closed connection while the completion is open.
    fn retain_copy(&self, context: &Arc<NodeContext>, socket: SocketId) -> Completion;
    /// The owner of some accounts has died, and their connections must hold back new events. `lost`
    /// has a flag for each slot.
    fn begin_failover(&self, lost: Vec<bool>);
    /// Tells these connections to repeat their events to the new owners.
    fn finish_failover(&self);
    /// Completes when all connections have repeated their events.
    fn failovers_handled(&self) -> BoxFuture<'_, ()>;
    /// Connects to another server for the entity of its domain.
    fn connect_to_server(&self, context: &Arc<NodeContext>, connect: Connect);
}

/// The shared state of a node.
pub struct NodeContext {
    /// The configured domains and limits.
    pub options: LiveOptions,
    /// Every feature.
    pub features: Features,
    /// The store.
    pub storage: Arc<dyn Storage>,
    /// Whether writes wait for the store on any node.
    pub store_outage: StoreOutage,
    /// The providers of accounts.
    pub providers: Arc<AccountProviders>,
    /// The entities and the replicas of each kind.
    pub kinds: Kinds,
    /// The connections of this node: of clients, other servers and components.
    pub sockets: Box<dyn Sockets>,
    /// The other sites of the domain.
    pub sites: SiteHandle,
    /// Slots that are moving to or from this node.
    pub handovers: Handovers,
    /// Messages to other nodes that are not confirmed yet.
    pub deliveries: Deliveries,
    /// Messages that rooms have produced and not sent yet.
    pub backpressure: Backpressure,
    /// Addresses whose entities panicked.
    pub panic_guard: PanicGuard,
    /// Inputs that have ended processes.
    pub quarantine: Quarantine,
    /// The requests between nodes and between sites.
    pub requests: Arc<Requests>,
    /// The members of the cluster, and their slots.
    pub membership: Arc<Membership>,
    /// The limits for connections, logins and bursts.
    pub overload: Overload,
    /// The records for administrators.
    pub diagnostics: Arc<Diagnostics>,
    /// The threads on which actors run.
    pub executors: Vec<Executor>,
    /// The threads that only run links. Without any, links run on the threads of actors.
    pub link_executors: Vec<Executor>,
    /// Makes the node read the settings of administrators again.
    pub settings_outdated: Refresher<String>,
    /// The background tasks.
    pub tasks: Tasks,
    /// The shared groups that must be read again.
    pub group_reloads: GroupReloads,
    /// Entities without a replica.
    pub repair: ReplicaRepair,
    /// Whether the node is starting or leaving.
    pub lifecycle: Lifecycle,
    /// The work outside this crate that the removal of an account needs.
    pub(crate) removal_hooks: RemovalHooks,
    pub(crate) clients: ServiceClients,
    cluster: OnceLock<Cluster<NodeMessage>>,
    pub(crate) log_jids: bool,
}

/// Makes one attempt to send a notification to APNs, FCM or Web Push, within a time limit.
pub(crate) type PushSender =
    Box<dyn Fn(&DirectPush) -> LocalBoxFuture<'_, Result<(), PushError>> + Send + Sync>;

/// Asks a filter, within a time limit. The number is equal for all repetitions of a message.
pub(crate) type FilterClient =
    Box<dyn Fn(u64, Question) -> LocalBoxFuture<'static, FilterAnswer> + Send + Sync>;

/// The clients of outside services, which `node` sets.
#[derive(Default)]
pub(crate) struct ServiceClients {
    pub(crate) push_sender: OnceLock<PushSender>,
    pub(crate) filters: tokio::sync::SetOnce<FilterClient>,
}

/// The parts of a [`NodeContext`].
pub struct ContextParts {
    /// See [`NodeContext::options`].
    pub options: Options,
    /// See [`NodeContext::features`].
    pub features: Features,
    /// See [`NodeContext::storage`].
    pub storage: Arc<dyn Storage>,
    /// See [`NodeContext::providers`].
    pub providers: Arc<AccountProviders>,
    /// The threads on which actors run.
    pub executors: Vec<Executor>,
    /// See [`NodeContext::link_executors`].
    pub link_executors: Vec<Executor>,
    /// See [`NodeContext::sockets`].
    pub sockets: Box<dyn Sockets>,
    /// See [`ReplicaRepair::copies_min`].
    pub copies_min: u8,
    /// Whether logs may contain JIDs.
    pub log_jids: bool,
    /// See [`NodeContext::tasks`].
    pub tasks: Tasks,
}

impl NodeContext {
    /// A node that has not joined a cluster yet.
    pub fn new(
        parts: ContextParts,
        kinds: impl FnOnce(&Weak<Self>, &[Executor]) -> Kinds,
    ) -> Arc<Self> {
        // With the secret, the guard hides addresses in its log lines.
        let panic_guard =
            PanicGuard::new((!parts.log_jids).then(|| parts.options.sasl_secret.clone()));

        Arc::new_cyclic(|context: &Weak<Self>| {
            let membership = Arc::new(Membership::default());
            let requests = Arc::new(Requests::new(
                context.clone(),
                membership.clone(),
                parts.executors.clone(),
            ));

            Self {
                sites: SiteHandle::new(parts.options.sites.clone(), requests.clone()),
                overload: Overload::new(&parts.options, &parts.executors, &membership, &requests),
                diagnostics: Diagnostics::new(&membership, &requests, parts.executors.len()),
                membership,
                requests,
                options: LiveOptions::new(parts.options),
                features: parts.features,
                storage: parts.storage,
                store_outage: StoreOutage::default(),
                providers: parts.providers,
                kinds: kinds(context, &parts.executors),
                sockets: parts.sockets,
                handovers: Handovers::default(),
                deliveries: Deliveries::default(),
                backpressure: Backpressure::default(),
                panic_guard,
                quarantine: Quarantine::default(),
                executors: parts.executors,
                link_executors: parts.link_executors,
                settings_outdated: Refresher::default(),
                tasks: parts.tasks,
                group_reloads: GroupReloads::default(),
                repair: ReplicaRepair::new(parts.copies_min),
                lifecycle: Lifecycle::default(),
                removal_hooks: RemovalHooks::default(),
                clients: ServiceClients::default(),
                cluster: OnceLock::new(),
                log_jids: parts.log_jids,
            }
        })
    }

    /// Connects the node to its cluster. Called once.
    pub fn connect(&self, cluster: Cluster<NodeMessage>) {
        debug_assert!(self.cluster().is_none(), "a node connects once");
        self.membership.set_me(cluster.incarnation());
        drop(self.cluster.set(cluster));
    }

    /// The cluster.
    pub fn cluster(&self) -> Option<&Cluster<NodeMessage>> {
        self.cluster.get()
    }

    /// See [`Cluster::grace`].
    pub fn grace(&self) -> Duration {
        self.cluster().map_or(Duration::ZERO, Cluster::grace)
    }

    /// Whether this node has no lease. It must not act as an owner then.
    pub fn is_fenced(&self) -> bool {
        self.lacks_lease() && !sabotage::is_on(sabotage::FENCE_OFF)
    }

    /// Whether this node continues without a lease. Only a sabotaged build does.
    pub fn ignores_fence(&self) -> bool {
        sabotage::is_on(sabotage::FENCE_OFF) && self.lacks_lease()
    }

    fn lacks_lease(&self) -> bool {
        self.cluster
            .get()
            .is_some_and(|cluster| !cluster.holds_lease())
    }

    /// The role and the slot of the entity that serves an address.
    /// An address that no kind of entity serves is treated like an account.
    pub fn slot_of(&self, address: &BareJid) -> (Role, Slot) {
        match self.kinds.entity_for(address, None, &self.options.load()) {
            Some((registry, entity)) => (registry.kind.role, Slot::of(entity.as_str().as_bytes())),
            None => (Role::Sessions, Slot::of(address.as_str().as_bytes())),
        }
    }

    /// The time for limits and timers. A node without a cluster uses the monotonic
    /// clock of its machine.
    pub fn now(&self) -> ClusterTime {
        let time = self
            .cluster()
            .map_or_else(muster_cluster::clock::now, Cluster::time);
        ClusterTime::from_millis(time.as_secs() * 1_000 + u64::from(time.subsec_millis()))
    }

    /// The cluster time and the date.
    pub fn clocks(&self) -> Clocks {
        Clocks {
            now: self.now(),
            date: now(),
        }
    }

    /// The time at which a tracker records an input now.
    pub(crate) fn tracker_time(&self) -> TrackerTime {
        TrackerTime {
            retention_seconds: self.deliveries.retention.seconds(),
            ..self.now().into()
        }
    }

    /// Time, randomness and settings for one step of a machine.
    pub fn env<'a>(&'a self, options: &'a Options) -> Env<'a> {
        Env {
            now: self.now(),
            date: now(),
            random: simulation::random(),
            options,
            features: &self.features,
            queue: Default::default(),
            arrival: None,
        }
    }

    /// A JID for a log line, hidden if logs may not contain JIDs.
    pub fn redacted<'a>(&'a self, jid: &'a Jid) -> Redacted<'a> {
        Redacted {
            jid,
            secret: (!self.log_jids).then(|| self.options.load().sasl_secret.clone()),
        }
    }

    /// From now on, informs other nodes when credentials change, because they may
    /// have cached old ones.
    pub fn broadcast_credential_changes(self: &Arc<Self>) {
        let context = Arc::downgrade(self);
        self.providers.cache.on_change(move |account| {
            let Some(context) = context.upgrade() else {
                return;
            };
            for node in context.membership.others() {
                // `send_missed_notices` later makes that node drop all its cached credentials.
                if !context.send_keys_changed(node, account) {
                    context.providers.missed_notices.add(node);
                }
            }
        });
    }

    /// Informs the nodes that have missed a change of credentials. Returns those whose
    /// link is still full.
    pub(crate) fn send_missed_notices(&self) -> Vec<Incarnation> {
        self.providers
            .missed_notices
            .flush(|node| self.send_keys_changed(node, ALL_ACCOUNTS))
    }

    /// Tells a node that the credentials of an account have changed. Returns `false`
    /// if the link is full.
    fn send_keys_changed(&self, to: Incarnation, account: &str) -> bool {
        let sent = self.send(
            to,
            NodeMessage::KeysChanged {
                account: account.to_owned(),
            },
        );
        !matches!(sent, Err((_, Condition::ResourceConstraint)))
    }

    /// Whether the address belongs to an account of a local domain.
    pub fn is_account(&self, jid: &Jid) -> bool {
        jid.node().is_some() && self.options.domain(jid.domain().as_str()).is_some()
    }

    /// Whether the link to that node is so full that no new work should begin.
    pub fn is_full(&self, node: Incarnation) -> bool {
        node != self.membership.me() && self.cluster().is_some_and(|cluster| cluster.is_full(node))
    }

    /// The link to another node.
    pub(crate) fn link(&self, node: Incarnation) -> Link<'_> {
        Link {
            cluster: self.cluster(),
            node,
        }
    }

    /// Sends a message to another node.
    ///
    /// # Errors
    /// Gives the message back with the reason. `resource-constraint`: the link is full.
    /// `recipient-unavailable`: there is no link. `feature-not-implemented`: the node runs a
    /// version that does not know the message. `policy-violation`: the message is too large.
    pub fn send(
        &self,
        to: Incarnation,
        message: NodeMessage,
    ) -> Result<(), (NodeMessage, Condition)> {
        let Some(cluster) = self.cluster() else {
            return Err((message, Condition::RecipientUnavailable));
        };
        // Most stanzas join the batch that the link sends next. The other messages come back, and
        // are sent directly.
        let Some(message) = self.link(to).merge(message) else {
            return Ok(());
        };

        // `offer` refuses when the link's queue is three quarters full. The rest is reserved for
        // work that has begun.
        let sent = if message.is_new_work() {
            cluster.offer(to, message)
        } else {
            cluster.send(to, message)
        };
        sent.map_err(with_condition)
    }

    /// Sends a message that even a full link takes. It is lost only if one of both nodes is
    /// no longer a member.
    pub fn send_essential(&self, to: Incarnation, message: NodeMessage) {
        debug_assert!(muster_cluster::Message::is_essential(&message));
        let sent = self.send(to, message);
        debug_assert!(
            !matches!(sent, Err((_, Condition::ResourceConstraint))),
            "a full link takes an essential message"
        );
    }

    /// Sends a message with its body.
    ///
    /// # Errors
    /// As [`NodeContext::send`].
    pub fn send_with(
        &self,
        to: Incarnation,
        message: NodeMessage,
        body: &impl Serialize,
    ) -> Result<(), Condition> {
        let cluster = self.cluster().ok_or(Condition::RecipientUnavailable)?;
        cluster
            .send_with(to, message, body)
            .map_err(|error| with_condition(error).1)
    }

    /// Encodes a message with its body for that node, without sending it.
    ///
    /// Replication uses this for changes that must not overtake a snapshot that is still being
    /// encoded. It keeps the results, and sends them after the snapshot with
    /// `Cluster::send_encoded`.
    ///
    /// # Errors
    /// As [`NodeContext::send`], except that a full link is no error here.
    pub fn encode(
        &self,
        to: Incarnation,
        message: NodeMessage,
        body: &impl Serialize,
    ) -> Result<Encoded, Condition> {
        let cluster = self.cluster().ok_or(Condition::RecipientUnavailable)?;
        cluster
            .encode(to, message, body)
            .map_err(|error| with_condition(error).1)
    }

    /// Calls an entity if it is running on this node.
    pub fn call_if_running(&self, kind: KindId, address: &BareJid, call: Call) {
        if let Some(registry) = self.kinds.get(kind) {
            registry.call_if_running(Slot::of(address.as_str().as_bytes()), address, call);
        }
    }

    /// Calls the function with the machine of each selected entity of that kind, on the
    /// thread of the entity.
    pub fn inspect<M: EntityKind>(
        &self,
        is_selected: impl Fn(&BareJid) -> bool,
        inspect: impl Fn(&M) + Send + Sync + 'static,
    ) {
        let inspect: Inspector = Arc::new(move |machine| {
            if let Some(machine) = machine.downcast_ref::<M>() {
                inspect(machine);
            }
        });

        self.kinds
            .of::<M>()
            .call_each(|address| is_selected(address).then(|| Call::Inspect(inspect.clone())));
    }
}

/// The state of the task that reads groups.
#[derive(Default)]
pub struct GroupReloads {
    /// Lets the task read one group, or all changed groups.
    pub refresher: Refresher<GroupId>,
    /// Requests that the entities under a list of rules hear of its change. The key is the
    /// owner of the list.
    pub(crate) rule_changes: Refresher<String>,
    pub(crate) is_started: AtomicBool,
    oversized: AtomicUsize,
}

impl GroupReloads {
    /// The number of oversized groups at the last comparison of revisions.
    pub fn oversized(&self) -> usize {
        self.oversized.load(Ordering::Relaxed)
    }

    pub(crate) fn set_oversized(&self, groups: usize) {
        if groups > self.oversized.swap(groups, Ordering::Relaxed) {
            tracing::warn!(
                groups,
                "groups with more members than limits.roster_items_max share no contacts"
            );
        }
    }
}

impl NodeLinks for NodeContext {
    fn rtt(&self, node: Incarnation) -> Duration {
        self.cluster()
            .and_then(|cluster| cluster.rtt(node))
            .unwrap_or_default()
    }

    fn site(&self) -> SiteId {
        self.options.sites.me()
    }

    fn deliver(&self, to: Incarnation, message: RequestMessage) -> Result<(), RequestError> {
        if to != self.membership.me() {
            return self
                .send(to, NodeMessage::Request(message))
                .map_err(|_| RequestError::Unreachable);
        }

        self.requests.receive(to, message);
        Ok(())
    }
}
