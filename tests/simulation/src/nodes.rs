//! The nodes of a history. Each consists of all real parts of a node in its own local set. A paused
//! node is not polled, and a killed node is dropped.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use muster_actors::{ClientListener, KindSpec, ListenerTls, Status, System, storage};
use muster_cluster::{Config, Limits, Roles, simulation};
use muster_proto::events::Events;
use muster_proto::hooks::Feature;
use muster_proto::options::Options;
use muster_proto::registries::Registries;
use muster_proto::stream::Profile;
use muster_proto::wire::{VERSION, VersionGuard};
use muster_sites::{HasSite, SITES};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::{AbortHandle, LocalSet};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::commits::Commits;
use crate::cpu::{Cpu, MeteredEnd};
use crate::environment::{self, Clock, GossipBoard, NodeEnvironment};
use crate::history::History;
use crate::network::{HostId, Network, Port};
use crate::note;
use crate::rng::Rng;
use crate::sites::links::Uplink;
use crate::store::Store;
use crate::tasks::NodeTasks;

/// A drain gives up after this time without progress.
const DRAIN_STALL_TIME_MAX: Duration = Duration::from_secs(20);

/// All nodes. A handle.
#[derive(Clone)]
pub struct Nodes(Rc<RefCell<NodesState>>);

struct NodesState {
    nodes: Vec<Node>,
    rng: Rng,
    network: Network,
    gossip_board: GossipBoard,
    commits: Commits,
    store: Store,
    history: History,
    setting: NodeConfig,
    since: Instant,
    longest_drain: Duration,
    tasks: Option<Arc<dyn NodeTasks>>,
}

/// The configuration of all nodes.
pub struct NodeConfig {
    /// The options for users.
    pub options: Options,
    /// Kinds of entities besides the built-in ones.
    pub more_kinds: Vec<KindSpec>,
    /// The limits of the queue of writes.
    pub storage: storage::Config,
    /// The limits between nodes.
    pub limits: Limits,
    /// The number of initial nodes that own slots. The others only hold connections. Nodes that
    /// join later own slots.
    pub owners: usize,
    /// Nodes have two versions, and each changes its version with a restart.
    pub two_versions: bool,
    /// The way to other sites, if the cluster is a site.
    pub uplink: Option<Uplink>,
    /// The error that the wall clocks of all nodes have in common.
    pub clock_ahead: Duration,
}

struct Node {
    roles: Roles,
    clock: Clock,
    cpu: Cpu,
    /// The version of its records.
    version: u8,
    run: Option<NodeProcess>,
    paused: bool,
}

/// A process.
struct NodeProcess {
    local: Rc<RefCell<LocalSet>>,
    environment: Arc<NodeEnvironment>,
    system: System,
    line: AbortHandle,
    /// Continues the process when its processor is free.
    alarm: Option<Pin<Box<Sleep>>>,
    /// True after the signal to stop. The channel closes when the process ends.
    is_stopping: watch::Sender<bool>,
}

impl Nodes {
    /// This number of nodes, none of which is running.
    pub fn new(
        count: usize,
        setting: NodeConfig,
        network: Network,
        store: Store,
        history: History,
        mut rng: Rng,
    ) -> Self {
        let since = Instant::now();
        let nodes = (0..count)
            .map(|place| {
                let roles = if place < setting.owners {
                    Roles::all()
                } else {
                    Roles::EDGE
                };
                Node::new(roles, since, setting.clock_ahead, &mut rng)
            })
            .collect();
        let gossip_board = GossipBoard::default();
        let commits = Commits::default();
        Self(Rc::new(RefCell::new(NodesState {
            nodes,
            rng,
            network,
            gossip_board,
            commits,
            store,
            history,
            setting,
            since,
            longest_drain: Duration::ZERO,
            tasks: None,
        })))
    }

    /// Adds a node, which is not started yet.
    pub fn add(&self) -> HostId {
        let mut all = self.0.borrow_mut();
        let node = Node::new(
            Roles::all(),
            all.since,
            all.setting.clock_ahead,
            &mut all.rng.clone(),
        );
        all.nodes.push(node);
        all.nodes.len() - 1
    }

    /// The commits of all nodes.
    pub fn commits(&self) -> Commits {
        self.0.borrow().commits.clone()
    }

    /// Changes the options of the nodes that start from now on.
    pub fn configure(&self, change: impl FnOnce(&mut Options)) {
        change(&mut self.0.borrow_mut().setting.options);
    }

    /// Gives these tasks to the nodes that start from now on.
    pub(crate) fn set_tasks(&self, tasks: Arc<dyn NodeTasks>) {
        self.configure(|options| *options = tasks.options());
        self.0.borrow_mut().tasks = Some(tasks);
    }

    /// The processor of a node.
    pub fn cpu(&self, place: HostId) -> Cpu {
        self.0.borrow().nodes[place].cpu.clone()
    }

    /// The number of nodes.
    pub fn count(&self) -> usize {
        self.0.borrow().nodes.len()
    }

    /// Starts a node's process.
    ///
    /// # Panics
    /// It runs already, or is misconfigured.
    pub fn start(&self, place: HostId) {
        self.start_in_zone(place, "");
    }

    /// As [`Self::start`], in this zone.
    pub(crate) fn start_in_zone(&self, place: HostId, zone: &str) {
        let mut all = self.0.borrow_mut();
        assert!(all.nodes[place].run.is_none(), "it runs already");
        if all.setting.two_versions {
            all.nodes[place].version = if all.nodes[place].version == VERSION {
                VERSION - 1
            } else {
                VERSION
            };
        }
        let version = all.nodes[place].version;
        note!(all.history, "n{place} starts with version {version}");
        let rng = all.rng.fork();
        let (storage, lane) = all.store.connect(place, &all.setting.storage, rng);
        let line_task = tokio::task::spawn_local(lane).abort_handle();
        all.network.listen(place, Port::Links);
        let environment = Arc::new(NodeEnvironment {
            place,
            version,
            clock: all.nodes[place].clock,
            cpu: all.nodes[place].cpu.clone(),
            rng: Mutex::new(all.rng.fork()),
            network: all.network.clone(),
            gossip_board: all.gossip_board.clone(),
            commits: all.commits.clone(),
            writers: all.store.writers(),
            uplink: all.setting.uplink.clone(),
        });
        let local = LocalSet::new();
        let guard = local.enter();
        let outside = enter(&environment);
        let limits = all.setting.limits.clone();
        let roles = all.nodes[place].roles;
        let config = Config {
            limits,
            roles,
            zone: zone.into(),
            messages: version,
            ..Config::stand_alone(environment::name(place))
        };
        // Clones of the options share the settings of administrators; real nodes do not.
        let options = Options {
            registries: Registries::new(all.setting.options.domains.clone()),
            ..all.setting.options.clone()
        };
        let system = System::simulate(
            options,
            features(&all.setting.options),
            all.setting.more_kinds.clone(),
            SITES,
            config,
            storage,
            environment.clone(),
        );
        let system = system.expect("the configuration is plain");
        system.site().links.simulate(environment.clone());
        listen(&environment, &system);
        if let Some(uplink) = &all.setting.uplink {
            tokio::task::spawn_local(uplink.listen(place, system.clone()));
        }
        all.start_tasks(place, &system);
        drop(outside);
        drop(guard);
        let run = NodeProcess {
            local: Rc::new(RefCell::new(local)),
            environment,
            system,
            line: line_task,
            alarm: None,
            is_stopping: watch::Sender::new(false),
        };
        all.nodes[place].run = Some(run);
        all.nodes[place].paused = false;
    }

    /// Kills the process of a node, or its whole machine so that the other sides are not told.
    pub fn kill(&self, place: HostId, silently: bool) {
        let mut all = self.0.borrow_mut();
        let Some(run) = all.nodes[place].run.take() else {
            return;
        };
        all.nodes[place].paused = false;
        note!(
            all.history,
            "n{place} is killed{}",
            if silently { " with its machine" } else { "" }
        );
        all.gone(place, silently);
        drop(all);
        end(run);
    }

    /// Pauses or continues the process of a node.
    pub fn pause(&self, place: HostId, paused: bool) {
        let mut all = self.0.borrow_mut();
        if all.nodes[place].paused != paused {
            note!(
                all.history,
                "n{place} is {}",
                if paused { "paused" } else { "woken" }
            );
            all.nodes[place].paused = paused;
        }
    }

    /// The longest time that a node took to stop in order.
    pub fn longest_drain(&self) -> Duration {
        self.0.borrow().longest_drain
    }

    /// Stops a node in order. Returns when its process has ended or was killed.
    /// Like a real process, it stops only once: a further call just waits for that end.
    pub async fn drain(&self, place: HostId) {
        let signal = |run: &NodeProcess| {
            (
                run.is_stopping.send_replace(true),
                run.is_stopping.subscribe(),
            )
        };
        let Some((was_stopping, mut stopping)) =
            self.0.borrow().nodes[place].run.as_ref().map(signal)
        else {
            return;
        };
        if was_stopping {
            return drop(stopping.wait_for(|_| false).await);
        }
        let since = Instant::now();
        let task = {
            let all = self.0.borrow();
            let run = all.nodes[place]
                .run
                .as_ref()
                .expect("the process has just got the signal");
            note!(all.history, "n{place} is drained");
            let system = run.system.clone();
            let _outside = enter(&run.environment);
            let local = run.local.borrow();
            local.spawn_local(async move {
                system
                    .drain(simulation::time_limit(DRAIN_STALL_TIME_MAX))
                    .await;
                // The node logs an incomplete stop, and the invariants judge its effects.
                _ = system.stop(std::future::pending()).await;
            })
        };
        if task.await.is_ok() {
            let mut all = self.0.borrow_mut();
            let Some(run) = all.nodes[place].run.take() else {
                return;
            };
            note!(all.history, "n{place} has ended");
            all.longest_drain = all.longest_drain.max(since.elapsed());
            all.gone(place, false);
            drop(all);
            end(run);
        }
    }

    /// Drains a node without stopping it, and cancels the drain after this time.
    pub async fn drain_for(&self, place: HostId, time: Duration) {
        self.spawn(place, async |system| {
            _ = system.drain(DRAIN_STALL_TIME_MAX).await
        });
        tokio::time::sleep(time).await;

        let stopping = self.0.borrow().nodes[place]
            .run
            .as_ref()
            .map(|run| run.is_stopping.subscribe());
        let Some(is_stopping) = stopping else { return };
        self.spawn(place, async move |system| {
            // The call fails if the node is removed meanwhile. Then an operator repeats it.
            while !*is_stopping.borrow() && system.cancel_drain().await.is_err() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
    }

    /// Whether the process exists and is not paused.
    pub fn is_running(&self, place: HostId) -> bool {
        let all = self.0.borrow();
        all.nodes[place].run.is_some() && !all.nodes[place].paused
    }

    /// Whether the process exists.
    pub fn exists(&self, place: HostId) -> bool {
        self.0.borrow().nodes[place].run.is_some()
    }

    /// Chooses a node that is ready, like a load balancer.
    pub fn choose(&self, rng: &mut Rng) -> HostId {
        let mut places: Vec<HostId> = (0..self.count()).collect();
        rng.shuffle(&mut places);
        places
            .iter()
            .copied()
            .find(|place| self.is_ready(*place))
            .unwrap_or(places[0])
    }

    /// Whether the node is ready for clients.
    pub fn is_ready(&self, place: HostId) -> bool {
        self.why_not_ready(place).is_none()
    }

    /// The reason why the node is not ready for clients.
    pub fn why_not_ready(&self, place: HostId) -> Option<&'static str> {
        if !self.is_running(place) {
            return Some("it does not run");
        }
        self.ask(place, |system| system.is_ready().err()).flatten()
    }

    /// The status for operators.
    pub fn status(&self, place: HostId) -> Option<Status> {
        self.ask(place, System::status)
    }

    /// Calls a function with the system of a node, if its process exists.
    pub fn ask<T>(&self, place: HostId, ask: impl FnOnce(&System) -> T) -> Option<T> {
        let all = self.0.borrow();
        let run = all.nodes[place].run.as_ref()?;
        let _outside = enter(&run.environment);
        Some(ask(&run.system))
    }

    /// Starts a task in the process of a node. The task pauses and dies with the node.
    pub fn spawn(&self, place: HostId, task: impl AsyncFnOnce(System) + 'static) {
        let Some(run) = &self.0.borrow().nodes[place].run else {
            return;
        };
        let system = run.system.clone();
        run.local
            .borrow()
            .spawn_local(async move { task(system).await });
    }

    /// Polls all nodes that are neither paused nor busy, in random order.
    pub fn poll(&self, cx: &mut Context<'_>) {
        let mut turns: Vec<_> = {
            let mut all = self.0.borrow_mut();
            let going = all
                .nodes
                .iter_mut()
                .filter(|node| !node.paused)
                .filter_map(|node| node.run.as_mut());
            let turn = |run: &mut NodeProcess| {
                run.is_free(cx)
                    .then(|| (run.local.clone(), run.environment.clone()))
            };
            let mut turns: Vec<_> = going.filter_map(turn).collect();
            all.rng.shuffle(&mut turns);
            turns
        };
        for (local, environment) in &mut turns {
            let _outside = enter(environment);
            let _: Poll<()> = Pin::new(&mut *local.borrow_mut()).poll(cx);
        }
    }
}

impl NodesState {
    fn start_tasks(&self, place: HostId, system: &System) {
        match &self.tasks {
            Some(tasks) => tasks.start(place, system.clone()),
            None if system.options().receivers.is_empty() => {}
            None => system.check_announced_sessions(),
        }
    }

    fn gone(&self, place: HostId, silently: bool) {
        self.network.gone(place, silently);
        for uplink in self.setting.uplink.iter() {
            uplink.gone(place, silently);
        }
    }
}

impl NodeProcess {
    /// Whether the processor has done its work. If not, the task is woken then.
    fn is_free(&mut self, cx: &mut Context<'_>) -> bool {
        // Timers have a resolution of one millisecond.
        let free_at = self.environment.cpu.now() - Duration::from_millis(1);
        free_at <= Instant::now()
            || self
                .alarm
                .insert(Box::pin(sleep_until(free_at)))
                .as_mut()
                .poll(cx)
                .is_ready()
    }
}

impl Node {
    fn new(roles: Roles, since: Instant, ahead: Duration, rng: &mut Rng) -> Self {
        Self {
            roles,
            clock: clock(since, ahead, rng),
            cpu: Cpu::default(),
            version: VERSION,
            run: None,
            paused: false,
        }
    }
}

/// All features, and the events if they have a receiver.
fn features(options: &Options) -> Vec<Box<dyn Feature>> {
    let mut features = muster_features::all();
    if !options.receivers.is_empty() {
        features.push(Box::new(Events));
    }
    features
}

fn clock(since: Instant, ahead: Duration, rng: &mut Rng) -> Clock {
    // Clocks run with an error of up to a tenth of a percent, and wall clocks differ by what time
    // synchronisation allows.
    let rate = 999 + rng.draw() % 3;
    let wild = rng.one_in(4);
    let rate = if wild { 950 + rng.draw() % 101 } else { rate };
    Clock::new(since, rate, ahead + rng.millis(0, 400))
}

/// Until this value is dropped, the thread runs as that node.
struct NodeGuard(
    Option<Arc<NodeEnvironment>>,
    #[allow(dead_code)] VersionGuard,
);

thread_local! {
    static ENTERED: RefCell<Option<Arc<NodeEnvironment>>> = const { RefCell::new(None) };
}

/// The environment for code outside the nodes.
pub fn enter(environment: &Arc<NodeEnvironment>) -> impl Drop + use<> {
    simulation::enter(Some(environment.clone()));
    NodeGuard(
        ENTERED.replace(Some(environment.clone())),
        VersionGuard::new(environment.version),
    )
}

/// The environment of the code that is running now.
pub fn current() -> Option<Arc<NodeEnvironment>> {
    ENTERED.with_borrow(Clone::clone)
}

impl Drop for NodeGuard {
    fn drop(&mut self) {
        let before = self.0.take();
        simulation::enter(before.clone().map(|environment| environment as _));
        ENTERED.set(before);
    }
}

fn end(run: NodeProcess) {
    run.line.abort();
    let NodeProcess {
        local,
        environment,
        system,
        ..
    } = run;
    let _outside = enter(&environment);
    // The system may be in use by the present poll. It ends afterwards.
    drop(system);
    drop(local);
}

/// Accepts the connections of clients, components and servers.
fn listen(environment: &NodeEnvironment, system: &System) {
    let ports = [
        (Port::Clients, Profile::Client),
        (Port::Components, Profile::Component),
        (Port::Servers, Profile::Server),
    ];
    for (port, profile) in ports {
        let network = environment.network.clone();
        let place = environment.place;
        let cpu = environment.cpu.clone();
        let listener =
            Arc::new(ClientListener::new(ListenerTls::None, true, None).with_profile(profile));
        let system = system.clone();
        network.listen(place, port);
        tokio::task::spawn_local(async move {
            loop {
                let (end, address) = network.accept_with_address(place, port).await;
                system.connect(
                    Box::new(MeteredEnd::new(end, cpu.clone())),
                    (address, 0).into(),
                    &listener,
                );
            }
        });
    }
}

/// The time after a single fault in which nothing is expected of the cluster.
pub const SETTLE: Duration = Duration::from_secs(8);
/// The time after several faults.
pub const SETTLE_LONG: Duration = Duration::from_secs(30);
