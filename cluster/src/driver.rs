//! One [incarnation](crate::Incarnation) of a node: performs what [`Membership`] decides and
//! reports events to it.
//!
//! `thread.rs` runs one driver for each incarnation, on the cluster's own thread. `Membership` has
//! no I/O, so the driver owns the links, gossip and timers, and publishes the results in `Shared`.

mod gossiping;
mod register_calls;
mod reporting;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::gossip::DatagramCipher;
use crate::health::Advice;
use crate::link::{self, Event, LinkContext, Receivers, Remote};
use crate::log_throttle::LogThrottle;
use crate::map::{HashMap, IdMap};
use crate::membership::{DesiredState, Effect, GRACE_MAX, GossipEntry, Input, Membership};
use crate::shared::Shared;
use crate::simulation::Environment;
use crate::wire::Control;
use crate::{
    Config, Epoch, Fitness, GossipReport, Incarnation, Liveness, Member, NodeId, Peer, Roles,
    RoutingTable, State, View, ViewRegister, metrics,
};
use gossiping::{gossip, simulated_gossip};
use register_calls::{claim, load, propose};
use reporting::report;

// queue: Returns of a node that has withdrawn | one | – | triples from 5 s to 5 min, without jitter | –

/// Interval at which timeouts are checked.
const TICK: Duration = Duration::from_millis(100);
/// The same interval for a node without a network.
const TICK_STAND_ALONE: Duration = Duration::from_millis(500);
/// How long a leaving node waits for its peers to confirm its messages.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(1);

/// Commands of the [`Cluster`](crate::Cluster) handle.
#[derive(Debug)]
pub(crate) enum Command {
    DesiredState(DesiredState),
    Forget(NodeId),
    Resign(Incarnation),
    Rejoin(oneshot::Sender<Incarnation>),
    Stop,
}

/// Why an incarnation ended.
pub(crate) enum ExitReason {
    /// The node stops.
    Stop,
    /// The node begins again as a new incarnation with the same desired state.
    Rejoin(oneshot::Sender<Incarnation>, DesiredState),
}

/// Sockets that were bound at the start and outlive incarnations.
pub(crate) struct BoundSockets {
    pub(crate) links: Arc<TcpListener>,
    pub(crate) gossip: Arc<UdpSocket>,
    pub(crate) link_address: SocketAddr,
    pub(crate) gossip_address: SocketAddr,
    pub(crate) cipher: DatagramCipher,
}

/// Everything that outlives incarnations.
pub(crate) struct NodeResources {
    pub(crate) config: Config,
    pub(crate) shared: Arc<Shared>,
    pub(crate) register: Arc<dyn ViewRegister>,
    pub(crate) receivers: Receivers,
    pub(crate) bound: Option<BoundSockets>,
    /// The network of a simulation, in place of bound sockets.
    pub(crate) environment: Option<Arc<dyn Environment>>,
    pub(crate) log_throttle: Arc<LogThrottle>,
}

/// A request to leave the cluster, which waits until the peers have confirmed all messages.
#[derive(Clone, Copy)]
struct Leaving {
    since: Instant,
    /// The state that the node asks for after the wait.
    state: DesiredState,
}

/// Runs the [`Membership`] of one incarnation.
pub(crate) struct MembershipDriver<'a> {
    resources: &'a NodeResources,
    membership: Membership,
    context: Arc<LinkContext>,
    events: mpsc::UnboundedReceiver<Event>,
    /// Calls to the register, listeners and gossip. They end with the incarnation.
    calls: JoinSet<Input>,
    tasks: JoinSet<()>,
    dials: HashMap<Incarnation, AbortHandle>,
    desired_state: DesiredState,
    leaving: Option<Leaving>,
    /// Whether the lease held at the last check.
    had_lease: bool,
    lease_outage: muster_metrics::Outage,
    /// Number of ticks so far.
    ticks: u32,
    /// Number of ticks since the lease last held, or this node was last impaired.
    ticks_without_lease: u32,
}

impl NodeResources {
    fn is_stand_alone(&self) -> bool {
        self.bound.is_none() && self.environment.is_none()
    }

    /// The entry with which this incarnation enters the view.
    fn member(&self, incarnation: Incarnation) -> Member {
        Member {
            node: self.config.node.clone(),
            incarnation,
            started: Some(self.shared.started),
            zone: self.config.zone.clone(),
            weight: self.config.weight,
            roles: self.config.roles & Roles::all(),
            state: State::Joining,
            share_percent: Member::SHARE_FULL,
            voter: false,
            link: self
                .bound
                .as_ref()
                .map(|b| b.link_address)
                .or(self.environment.as_ref().map(|e| e.address())),
            gossip: self.bound.as_ref().map(|b| b.gossip_address),
            messages: self.config.messages,
        }
    }
}

impl<'a> MembershipDriver<'a> {
    /// Begins an incarnation: listens, gossips, and reads the register.
    pub(crate) fn begin(
        resources: &'a NodeResources,
        me: Incarnation,
        desired_state: DesiredState,
    ) -> MembershipDriver<'a> {
        let shared = &resources.shared;
        let me = resources.member(me);
        let (sender, events) = mpsc::unbounded_channel();
        let network = resources.config.network.as_ref();

        let context = Arc::new(LinkContext {
            me: Peer {
                node: me.node.clone(),
                incarnation: me.incarnation,
            },
            cluster: network.map(|n| n.cluster_id.clone()).unwrap_or_default(),
            limits: resources.config.limits.clone(),
            tls: shared.tls.clone(),
            remotes: shared.remotes.clone(),
            time: shared.time.clone(),
            epoch: Arc::new(AtomicU64::new(0)),
            events: sender,
            receivers: resources.receivers.clone(),
            expected_lanes: Arc::default(),
            handshakes: Arc::new(Semaphore::new(link::HANDSHAKES_AT_ONCE)),
            log_throttle: resources.log_throttle.clone(),
            environment: resources.environment.clone(),
        });

        if !resources.is_stand_alone() {
            // A new incarnation has no lease until peers answer its pings. It also takes the
            // cluster time from them.
            shared.set_lease(Duration::ZERO);
            shared.time.unset();
        }

        let mut tasks = JoinSet::new();
        if !resources.is_stand_alone() {
            tasks.spawn_local(link::send_pings(context.clone()));
        }
        if let Some(bound) = &resources.bound {
            let join_requests = network.and_then(|network| network.join_requests.clone());
            tasks.spawn_local(link::listen(
                context.clone(),
                bound.links.clone(),
                join_requests,
            ));
            tasks.spawn_local(gossip(resources, bound, &me, context.clone()));
        }
        if let Some(environment) = &resources.environment {
            tasks.spawn_local(link::listen_simulated(context.clone(), environment.clone()));
            tasks.spawn_local(simulated_gossip(
                environment.clone(),
                shared.clone(),
                me.clone(),
                context.clone(),
            ));
        }

        // `Membership` uses the configuration to refuse a store of another cluster. A
        // simulation skips that check.
        let identity = resources
            .environment
            .is_none()
            .then(|| resources.config.clone());
        let membership = Membership::new(
            me,
            desired_state,
            resources.is_stand_alone(),
            &resources.config.limits,
        )
        .with_identity(identity);
        MembershipDriver {
            membership,
            resources,
            context,
            events,
            calls: JoinSet::new(),
            tasks,
            dials: HashMap::default(),
            desired_state,
            leaving: None,
            had_lease: false,
            lease_outage: muster_metrics::Outage::of("lease", ""),
            ticks: 0,
            ticks_without_lease: 0,
        }
    }

    /// Runs until a command or a new view ends the incarnation.
    pub(crate) async fn run(
        mut self,
        commands: &mut mpsc::UnboundedReceiver<Command>,
    ) -> ExitReason {
        let mut tick = interval(if self.resources.is_stand_alone() {
            TICK_STAND_ALONE
        } else {
            TICK
        });
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.check_health();

        loop {
            let input = tokio::select! {
                // A fixed order lets a simulation repeat the run. Links bound the number of events.
                biased;
                Some(event) = self.events.recv() => {
                    self.refresh_peer_of(&event);
                    self.translate(event)
                }
                Some(answer) = self.calls.join_next() => Some(answer.unwrap_or(Input::RegisterUnavailable)),
                _ = tick.tick() => {
                    self.reap_tasks();
                    self.refresh_all_peers();
                    self.check_health();
                    self.step(Input::Tick);
                    self.update_grace();
                    self.update_metrics();
                    None
                }
                command = commands.recv() => match command {
                    // A request to leave (`Gone` or `GoneUnlessLast`) reaches `Membership` only
                    // after the wait below.
                    Some(Command::DesiredState(gone)) if gone.is_gone() => {
                        let since = self.leaving.map_or_else(Instant::now, |it| it.since);
                        self.leaving = Some(Leaving { since, state: gone });
                        None
                    }
                    Some(Command::DesiredState(desired_state)) => {
                        // Another wish cancels a waiting `GoneUnlessLast`, as when the node has
                        // become the last owner of its slots. A waiting `Gone` stays.
                        self.leaving.take_if(|it| it.state == DesiredState::GoneUnlessLast);
                        self.desired_state = desired_state;
                        Some(Input::DesiredState(desired_state))
                    }
                    Some(Command::Forget(node)) => Some(Input::Forget(node)),
                    Some(Command::Resign(incarnation)) => Some(Input::Resign(incarnation)),
                    Some(Command::Rejoin(reply)) => return self.end(ExitReason::Rejoin(reply, self.desired_state)),
                    Some(Command::Stop) | None => return self.end(ExitReason::Stop),
                },
            };

            let was_member = self.is_member();
            if let Some(input) = input {
                self.step(input);
            }
            if !was_member && self.is_member() {
                // Only now can the node choose its first share.
                self.check_health();
                self.step(Input::Tick);
            }

            // A leaving node first lets its peers confirm its messages, because its
            // links end with it.
            if let Some(Leaving { since, state }) = self.leaving
                && (since.elapsed() >= FLUSH_TIME_MAX || self.is_flushed())
            {
                self.leaving = None;
                self.step(Input::DesiredState(state));
            }

            // `left`: the node has left the view by its own decision.
            if self.membership.left() {
                self.flush_control_frames().await;
                return self.end(ExitReason::Stop);
            }
        }
    }

    fn is_member(&self) -> bool {
        self.membership
            .view()
            .member_of(self.context.me.incarnation)
            .is_some()
    }

    /// Measures this node, and tells [`Membership`] whether it withdraws, and which share
    /// of slots it takes.
    fn check_health(&mut self) {
        if self.resources.is_stand_alone() {
            return;
        }

        let NodeResources { shared, config, .. } = self.resources;
        let now = crate::clock::now();
        let remotes = self.context.remotes.load();
        let rtts = || {
            remotes
                .values()
                .filter(|remote| remote.is_up())
                .filter_map(|remote| remote.rtt())
        };

        // A single link does not show which of its ends is slow.
        let rtt = rtts()
            .min()
            .filter(|_| rtts().count() > 1)
            .unwrap_or_default();

        // Before the first view, the register does not count as lost.
        let lacks_register =
            self.membership.view().epoch > Epoch::ZERO && !self.membership.is_register_up();
        let mut load = *shared.load.lock();
        // The delay of a node includes the one-way delay of its fastest link.
        load.delay_millis = load.delay_millis.max(rtt.as_millis() as u64 / 2);

        let own = self
            .membership
            .view()
            .member_of(self.context.me.incarnation);
        let is_draining = own.is_some_and(|own| own.state == State::Draining);
        let fitness = shared
            .meter
            .lock()
            .tick(lacks_register, is_draining, load.delay(), now);

        // A node with weight zero owns no slots, so it compares itself only with nodes
        // that accept clients.
        let roles = if config.weight == 0 {
            Roles::EDGE
        } else {
            config.roles
        };
        let advice = match self.desired_state {
            // A node that drains by request keeps its share, and does not withdraw.
            DesiredState::Draining => Advice::Serve(shared.health.lock().share()),
            _ => shared
                .health
                .lock()
                .advise(roles, fitness, load, || shared.status(), now),
        };

        // Health gives the share to aim at. `steps` approaches it gradually, so that few
        // slots move at once.
        let advice = match advice {
            Advice::Serve(share) => Advice::Serve(shared.steps.lock().next(
                share,
                own,
                || shared.status(),
                now,
            )),
            Advice::Wait | Advice::Withdraw(_) => advice,
        };

        if let Advice::Withdraw(state) = advice
            && self.resources.log_throttle.due("withdrawal").is_some()
        {
            let keeps_clients = state == State::Draining;
            tracing::error!(cause = ?fitness, keeps_clients, "this node withdraws: it is impaired, so other nodes take over its work");
        }
        self.membership.set_advice(advice);
    }

    /// Updates the extra time that the removal of a silent member can take.
    ///
    /// A removal waits for the slowest voter of its majority. If any member reports that it is
    /// slow, this node assumes the longest grace.
    fn update_grace(&self) {
        let shared = &self.resources.shared;
        let view = self.membership.view();

        // `>= Slow` includes `Stalled`. Only active members count.
        let is_slow = |it: &GossipReport| {
            it.alive
                && it.fitness >= Fitness::Slow
                && view
                    .member_of(it.incarnation)
                    .is_some_and(Member::is_active)
        };
        let grace = if shared.reports.load().values().any(is_slow) {
            GRACE_MAX
        } else {
            self.membership.grace()
        };

        let mut until = shared.grace_until.lock();
        *until = (crate::clock::now() + grace).max(*until);
    }

    fn end(&self, end: ExitReason) -> ExitReason {
        self.close_links();
        end
    }

    /// Passes one input to [`Membership`], publishes the new lease and promises, and
    /// performs the effects.
    fn step(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.membership
            .handle(input, self.context.now(), &mut effects);

        // Readiness is updated before the table is published, because a waiting caller
        // may check it at once.
        self.resources
            .shared
            .ready
            .store(self.membership.is_ready(), Ordering::Relaxed);
        self.resources.shared.set_lease(self.membership.lease());

        // The answers to a peer's pings contain no promise if this node has voted against that
        // peer, or may be out of the view itself.
        for (peer, remote) in self.context.remotes.load().iter() {
            remote.set_promises(self.membership.promises(*peer, self.context.now()));
        }
        for effect in effects {
            self.perform(effect);
        }

        let register = self.membership.is_register_up();
        let was_up = self
            .resources
            .shared
            .is_register_up
            .swap(register, Ordering::Relaxed);
        if was_up != register {
            tracing::debug!(reached = register, "the view register");
            metrics::muster_cluster_register_up().set(f64::from(u8::from(register)));
        }
    }

    /// Carries out one decision of [`Membership`]. A call to the register runs in the background,
    /// and its result becomes a later input.
    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Load => {
                let register = self.resources.register.clone();
                self.calls.spawn_local(load(
                    register,
                    self.context.me.incarnation,
                    self.resources.config.clone(),
                ));
            }
            Effect::Propose { expected, view } => {
                let register = self.resources.register.clone();
                self.calls
                    .spawn_local(async move { propose(&*register, expected, view).await });
            }
            // This node cannot reach the register, so a peer writes the view for it.
            Effect::ForwardProposal { to, view } => self.send_control(
                to,
                &Control::Propose {
                    bytes: view.to_bytes(),
                },
            ),
            Effect::Adopt { view, broadcast } => self.adopt(view, broadcast),
            Effect::RequestVotes { suspect } => {
                let epoch = self.membership.view().epoch;
                self.broadcast_control(&Control::RequestVote { epoch, suspect });
            }
            // The store's key is an expiring lock. It counts as one more vote if the number
            // of voters is even.
            Effect::Claim {
                epoch,
                requested_at,
            } => {
                let register = self.resources.register.clone();
                let me = self.context.me.incarnation;
                self.calls
                    .spawn_local(async move { claim(&*register, me, epoch, requested_at).await });
            }
            Effect::Vote {
                to,
                epoch,
                suspect,
                agree,
            } => {
                self.send_control(
                    to,
                    &Control::Vote {
                        epoch,
                        suspect,
                        agree,
                    },
                );
            }
            Effect::Reset(peer) => {
                if let Some(remote) = self.context.remotes.load().get(&peer) {
                    tracing::debug!(peer = %remote.peer.node, "a link is silent and is opened again");
                    remote.reset();
                }
            }
            Effect::Evicted => {
                tracing::debug!(incarnation = %self.context.me.incarnation, "this node was removed from the cluster");
                self.close_links();
                self.resources
                    .shared
                    .liveness
                    .send_replace(Liveness::Evicted);
            }
            Effect::Replaced => {
                let view = self.membership.view();
                let address = view
                    .member(&self.context.me.node)
                    .and_then(|other| other.link);
                tracing::error!(
                    ?address,
                    "another process, which started later, has this node's name"
                );
                self.close_links();
                self.resources
                    .shared
                    .liveness
                    .send_replace(Liveness::Replaced);
            }
            Effect::Refused(conflict) => {
                self.close_links();
                self.resources.shared.conflict.get_or_init(|| conflict);
                self.resources
                    .shared
                    .liveness
                    .send_replace(Liveness::Refused);
            }
        }
    }

    /// Makes a new view the current one: updates the links, tells the peers its epoch, and
    /// publishes its routing table. With `broadcast`, the peers also get the view itself.
    fn adopt(&mut self, view: View, broadcast: bool) {
        let shared = &self.resources.shared;
        let before = shared.table.load_full();
        reporting::log_changes(before.view(), &view, &self.context.me.node);

        self.context.epoch.store(view.epoch.0, Ordering::Relaxed);
        self.update_links(&view);
        if broadcast {
            self.broadcast_control(&Control::View {
                bytes: view.to_bytes(),
            });
        }
        self.broadcast_control(&Control::Known {
            epoch: self.context.epoch(),
        });

        // The table is published last, so that its users find an outbox for each new member.
        // `next` only saves time: it reuses the present table to compute the owners.
        let table = Arc::new(if before.epoch() == Epoch::ZERO {
            RoutingTable::new(view)
        } else {
            before.next(view)
        });
        // Sets the metrics of the new table.
        report(&table, self.context.me.incarnation);
        shared.table.store(table.clone());
        shared.watch.send_replace(table);
    }

    /// Keeps links with all members that are not down, and with no other node.
    ///
    /// A node that the view has removed drops all links. A node that has left by itself keeps them,
    /// because it still sends that view to its peers.
    fn update_links(&mut self, view: &View) {
        let mine = self.context.me.incarnation;
        let me = self.resources.member(mine);
        let own_end =
            view.member_of(mine).is_some_and(|m| m.state == State::Down) && !self.membership.left();

        let mut remotes = IdMap::clone(&self.context.remotes.load());
        let wanted =
            |m: &Member| m.state != State::Down && m.node != self.context.me.node && !own_end;
        remotes.retain(|incarnation, remote| {
            let keep = view.member_of(*incarnation).is_some_and(wanted);
            if !keep {
                remote.end();
                self.dials.remove(incarnation).inspect(AbortHandle::abort);
            }
            keep
        });

        let mut fresh = Vec::new();
        for member in view.members.iter().filter(|m| wanted(m)) {
            let Some(address) = member.link else { continue };
            remotes.entry(member.incarnation).or_insert_with(|| {
                let peer = Peer { node: member.node.clone(), incarnation: member.incarnation };
                let version = me.common_version(member);
                if version.is_none() {
                    let theirs = member.messages;
                    let ours = me.messages;
                    tracing::error!(member = %member.node, theirs, ours, "the versions of two nodes are too far apart for a link; stop all nodes of the older version");
                }
                // A link that repeatedly passed only pings stays closed for a while. That record
                // outlives incarnations.
                let closure = self.resources.shared.closures.of(&member.node, self.context.now());
                let remote = Arc::new(Remote::new(peer, address, version, &self.context.limits, closure));
                fresh.push(remote.clone());
                remote
            });
        }

        self.context.remotes.store(Arc::new(remotes));
        if !self.resources.is_stand_alone() {
            for remote in fresh {
                let incarnation = remote.peer.incarnation;
                let task = self
                    .tasks
                    .spawn_local(link::maintain(self.context.clone(), remote));
                self.dials.insert(incarnation, task);
            }
        }
    }

    /// Ends all links. The node is then not ready, and has no lease unless it is stand-alone.
    fn close_links(&self) {
        for remote in self.context.remotes.swap(Arc::default()).values() {
            remote.end();
        }

        self.resources.shared.ready.store(false, Ordering::Relaxed);
        if !self.resources.is_stand_alone() {
            self.resources.shared.set_lease(Duration::ZERO);
        }
    }

    /// Waits until the last view has reached the peers.
    async fn flush_control_frames(&self) {
        let told = async {
            while self
                .context
                .remotes
                .load()
                .values()
                .any(|r| r.is_up() && r.control_outbox.has_control())
            {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        let _ = timeout(FLUSH_TIME_MAX, told).await;
    }

    /// Whether the peers have confirmed all messages.
    fn is_flushed(&self) -> bool {
        self.context
            .remotes
            .load()
            .values()
            .all(|r| r.outbox.bytes() == 0)
    }

    fn send_control(&self, to: Incarnation, control: &Control) {
        if let Some(remote) = self.context.remotes.load().get(&to) {
            remote.send_control(control);
        }
    }

    fn broadcast_control(&self, control: &Control) {
        for remote in self.context.remotes.load().values() {
            remote.send_control(control);
        }
    }

    /// Translates an event of a link into an input of [`Membership`].
    fn translate(&self, event: Event) -> Option<Input> {
        match event {
            Event::Up(peer, epoch) => {
                // `epoch` is that of the view which the peer knew. A peer that is behind
                // gets the current view.
                let view = self.membership.view();
                if view.epoch > epoch {
                    self.send_control(
                        peer,
                        &Control::View {
                            bytes: view.to_bytes(),
                        },
                    );
                }
                Some(Input::Up(peer))
            }
            Event::Lost(peer) => Some(Input::Lost(peer)),
            // No process listens at the peer's address, or another incarnation does. `Lost` only
            // says that the link broke.
            Event::Gone(peer) => Some(Input::Gone(peer)),
            Event::Epoch(epoch) => Some(Input::Epoch(epoch)),
            Event::UnknownNode => Some(Input::UnknownNode),
            Event::Control(_, Control::View { bytes }) => {
                View::from_bytes(&bytes).ok().map(Input::ViewReported)
            }
            Event::Control(_, Control::Propose { bytes }) => {
                View::from_bytes(&bytes).ok().map(Input::ProposalForwarded)
            }
            Event::Control(by, Control::RequestVote { suspect, .. }) => {
                Some(Input::VoteRequested { by, suspect })
            }
            Event::Control(
                by,
                Control::Vote {
                    epoch,
                    suspect,
                    agree,
                },
            ) => Some(Input::Voted {
                by,
                epoch,
                suspect,
                agree,
            }),
            Event::Control(by, Control::Known { epoch }) => Some(Input::EpochKnown(by, epoch)),
            // The other frames, such as pings, concern only the link.
            Event::Control(..) => None,
        }
    }

    /// Removes finished tasks. The panic of a task ends the cluster's thread, and
    /// the node then stops.
    fn reap_tasks(&mut self) {
        while let Some(ended) = self.tasks.try_join_next() {
            if let Err(error) = ended
                && error.is_panic()
            {
                std::panic::resume_unwind(error.into_panic());
            }
        }
    }

    /// Reports to [`Membership`] when each peer was last heard, and what gossip says of it.
    fn refresh_all_peers(&mut self) {
        for (peer, remote) in self.context.remotes.load_full().iter() {
            self.refresh_peer(*peer, remote);
        }
        // Gossip spreads this number of members whose links have been missing for a while.
        self.resources.shared.missing.store(
            self.membership.missing(self.context.now()),
            Ordering::Relaxed,
        );
    }

    /// Refreshes the status of the peer that an event concerns, before the event is handled.
    fn refresh_peer_of(&mut self, event: &Event) {
        if let Event::Lost(peer) | Event::Control(_, Control::RequestVote { suspect: peer, .. }) =
            event
            && let Some(remote) = self.context.remotes.load().get(peer)
        {
            self.refresh_peer(*peer, remote);
        }
    }

    /// Tells [`Membership`] when the peer was last heard, which ping it last answered, and what
    /// gossip says of it. The only possible effect is the reset of a silent link; votes and
    /// proposals wait for the next input.
    fn refresh_peer(&mut self, peer: Incarnation, remote: &Remote) {
        let facts = self.resources.shared.reports.load();
        let fact = facts
            .get(&remote.peer.node)
            .filter(|f| f.incarnation == peer);

        let gossiped = fact.map(|f| GossipEntry {
            alive: f.alive,
            missing: f.missing,
            register: f.register,
        });
        let signs = Input::PeerStatus {
            peer,
            heard: remote.heard(),
            answered: remote.answered(),
            gossiped,
        };

        let mut effects = Vec::new();
        self.membership
            .handle(signs, self.context.now(), &mut effects);
        for effect in effects {
            self.perform(effect);
        }
    }
}
