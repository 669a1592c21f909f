//! Runs one history from its seed: nodes start, clients exchange messages, faults happen and are
//! removed, and then service must return.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use muster_actors::KindSpec;
use muster_actors::storage::{self, Batch};
use muster_cluster::{LINK_CLOSURE, Limits, marks};
use muster_proto::BareJid;
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::options::{Domain, Options};
use muster_proto::registries::Registries;
use muster_proto::sasl::Credentials;
use muster_proto::store::Write;
use muster_proto::wire::VERSION;
use parking_lot::Mutex;
use tokio::task::{JoinHandle, LocalSet};
use tokio::time::{Instant, sleep};

use crate::archives;
use crate::client::connection::{DOMAIN, PASSWORD};
use crate::client::{Client, Role};
use crate::commits::Commits;
use crate::crashes;
use crate::environment::{self, Clock, GossipBoard, NodeEnvironment};
use crate::external::{self, COMPONENT, Promise, SERVER};
use crate::fault::{self, FaultTargets, ScheduledFault};
use crate::history::History;
use crate::invariant::{FaultTolerance, Invariant};
use crate::leftovers;
use crate::log;
use crate::network::{Network, OUTSIDE};
use crate::nodes::{self, NodeConfig, Nodes, SETTLE, SETTLE_LONG};
use crate::note;
use crate::oracle::{Oracle, Phase};
use crate::platform::{self, Defect, Platform};
use crate::races;
use crate::rng::Rng;
use crate::service_gaps::{Provider, ServiceGaps};
use crate::sites::User;
use crate::store::Store;
use crate::subscribers::{self, Subscribers};
use crate::tasks::NodeTasks;

/// The clients exchange messages for this time before the faults begin.
const WARM_UP: Duration = Duration::from_secs(2);
/// The time limit for the last messages.
const SERVICE_TIME_MAX: Duration = Duration::from_secs(10);

/// After this time without messages no delivery may be in progress. It is shorter than the time
/// after which failed deliveries are dropped.
const REST: Duration = Duration::from_secs(14);
/// The time limit for the orderly stop of a node without other faults.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(5);
/// The time in which all nodes learn by gossip that the replicas of a view are complete.
const REPAIR_TIME: Duration = Duration::from_secs(2);
/// [`DRAIN_TIME_MAX`] for a handover in steps. A step that waited for its own time
/// limit would exceed it.
const STEPPED_DRAIN_TIME_MAX: Duration = Duration::from_secs(14);

/// The result of a history.
pub struct Outcome {
    /// Violations of invariants that must hold under the faults of the history.
    pub violations: Vec<(Invariant, String)>,
    /// Violations of invariants that need not hold under these faults.
    pub tolerated: Vec<Invariant>,
    /// The epoch of the last view.
    pub epoch: u64,
    /// All events.
    pub history: String,
    /// The hash of all events.
    pub sum: u64,
    /// All marks of the server, each with the number of times that the history has reached it.
    pub marks: BTreeMap<&'static str, u64>,
}

/// Parameters of a history that its seed does not determine.
#[derive(Clone, Debug, Default)]
pub struct Script {
    /// The number of nodes.
    pub nodes: Option<usize>,
    /// The number of nodes, counted from the last, that own no slots.
    pub edges: usize,
    /// The faults.
    pub acts: Option<Vec<ScheduledFault>>,
    /// Without given faults: one fault during a planned operation.
    pub paired: bool,
    /// Without given faults: a planned operation beside a stalled connection or another fault.
    /// Further clients check that confirmed changes stay.
    pub attacks_time: bool,
    /// Time limits are up to a thousand times shorter during the faults. That can remove nodes, so
    /// it counts as a further fault.
    pub has_short_limits: bool,
    /// All invariants must hold, however many faults the script has.
    pub is_strict: bool,
    /// The number of clients, all of which enter one room at once.
    pub crowd: Option<usize>,
    /// The delay of small messages between nodes until all faults are removed.
    pub slow: Duration,
    /// The limits of the queue of writes.
    pub storage: storage::Config,
    /// The mean interval between the messages of a client, in milliseconds.
    pub pace: Option<u64>,
    /// Each client ends its session after about a second, and starts a new one.
    pub short_sessions: bool,
    /// A chat state precedes each direct message.
    pub has_chat_states: bool,
    /// Further devices at the address of a client repeat a wrong password.
    pub has_wrong_passwords: bool,
    /// The limits between nodes.
    pub limits: Limits,
    /// Nodes have two versions, and each changes its version with a restart.
    pub two_versions: bool,
    /// A component and the server of another domain exchange messages with the clients.
    pub external: bool,
    /// The number of partitions of both. 0 keeps the default.
    pub partitions: u8,
    /// The number of further clients that send stanzas of all kinds, and look only for duplicates.
    pub probes: usize,
    /// The history has a wall, a journal and lists of conversations. Not with `external`.
    pub platform: bool,
    /// A deliberate defect of these.
    pub defect: Option<Defect>,
    /// The persistent room has subscribers. Not with `ends_empty`.
    pub has_subscribers: bool,
    /// All clients leave at the end, and the nodes must forget them. Not with `external`,
    /// `probes` or `platform`.
    pub ends_empty: bool,
    /// A tenant is suspended, and accounts are in maintenance, around the first fault. Without
    /// given faults, a node is killed or paused. Not with `platform` or `tasks`.
    pub has_service_gaps: bool,
    /// Kinds of entities besides the built-in ones.
    pub more_kinds: Vec<KindSpec>,
    /// The background tasks of each node. Not with `external`.
    pub tasks: Option<Arc<dyn NodeTasks>>,
}

impl Script {
    fn draw_faults(&self, nodes: usize, rng: &mut Rng) -> Vec<ScheduledFault> {
        if self.attacks_time {
            fault::overlap(nodes, rng)
        } else if self.has_service_gaps {
            vec![fault::failover(nodes, rng)]
        } else if self.paired {
            fault::pair(nodes, rng)
        } else {
            fault::plan(nodes, rng)
        }
    }
}

/// Runs the history of a seed. One history in four has a fault during a planned operation, and one
/// in six is one of the [`races`]. One in eight attacks time limits, and one in sixteen has a
/// single node. One in 32 has [`crashes`] with another server and a component. One in three has
/// subscribers. A verbose history is printed as it happens.
///
/// # Panics A node panics.
pub fn play(seed: u64, loud: bool) -> Outcome {
    if seed % 6 == 2 {
        return play_script(
            seed,
            races::ALL[(seed / 6) as usize % races::ALL.len()](),
            loud,
        );
    }
    if seed % 32 == 17 {
        return play_script(seed, crashes::script(seed), loud);
    }
    if seed % 16 == 9 {
        return play_script(
            seed,
            Script {
                nodes: Some(1),
                has_subscribers: seed.is_multiple_of(3),
                ..Script::default()
            },
            loud,
        );
    }

    if seed % 16 == 6 {
        return play_script(seed, races::service_gaps(), loud);
    }

    let common = Script {
        probes: if seed % 5 == 1 { 4 } else { 0 },
        platform: seed % 11 == 10,
        has_chat_states: seed % 3 == 1,
        has_wrong_passwords: seed % 13 == 7 && seed % 25 != 4,
        has_subscribers: seed.is_multiple_of(3) && seed % 25 != 4,
        ..Script::default()
    };
    if seed % 8 == 5 {
        let nodes = Some([3, 2, 3, 4, 3, 2, 5][(seed / 8 % 7) as usize]);
        let has_short_limits = seed % 32 == 29;
        return play_script(
            seed,
            Script {
                nodes,
                attacks_time: true,
                has_short_limits,
                ..common
            },
            loud,
        );
    }

    let ends_empty = seed % 25 == 4 && !common.platform;
    play_script(
        seed,
        Script {
            paired: seed % 4 == 3,
            ends_empty,
            ..common
        },
        loud,
    )
}

/// Runs the history of a seed with given parameters.
///
/// # Panics A node panics.
pub fn play_script(seed: u64, script: Script, loud: bool) -> Outcome {
    simulate(seed, script, loud, direct)
}

/// Runs a function beside simulated nodes, which it must start.
pub(crate) fn simulate<F: Future + 'static>(
    seed: u64,
    script: Script,
    loud: bool,
    direct: impl FnOnce(FaultTargets, Script, Rng) -> F,
) -> F::Output {
    run(seed, loud, |clusters, network, history, mut rng| {
        let store = Store::default();
        let drawn = *rng.pick(&[2, 3, 3, 3, 3, 3, 4, 5]);
        let count = script.nodes.unwrap_or(drawn);
        let config = NodeConfig {
            options: options(),
            more_kinds: script.more_kinds.clone(),
            limits: script.limits.clone(),
            storage: script.storage.clone(),
            owners: count - script.edges,
            two_versions: script.two_versions,
            uplink: None,
            clock_ahead: Duration::ZERO,
        };
        let nodes = Nodes::new(
            count,
            config,
            network.clone(),
            store.clone(),
            history.clone(),
            rng.fork(),
        );
        if script.partitions > 0 {
            nodes.configure(|options| external::set_partitions(options, script.partitions));
        }
        if script.platform {
            nodes.configure(platform::configure);
        }
        if script.has_service_gaps {
            nodes.set_tasks(Arc::new(Provider));
        }
        if script.ends_empty {
            nodes.configure(leftovers::configure);
        }
        for tasks in script.tasks.iter() {
            nodes.set_tasks(tasks.clone());
        }
        clusters.borrow_mut().push(nodes.clone());
        direct(
            FaultTargets {
                nodes,
                network,
                store,
                history,
            },
            script,
            rng,
        )
    })
}

/// The nodes of all clusters that a history runs.
pub(crate) type Clusters = Rc<RefCell<Vec<Nodes>>>;

/// Runs a function on a virtual clock, beside the clusters that it adds.
pub(crate) fn run<F: Future + 'static>(
    seed: u64,
    loud: bool,
    direct: impl FnOnce(Clusters, Network, History, Rng) -> F,
) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    let runtime = runtime.expect("a runtime without input and output");
    runtime.block_on(async {
        let mut rng = Rng::new(seed);
        let history = History::new(loud);
        log::begin();
        marks::take_counts();
        environment::begin();
        note!(history, "seed {seed}");
        let network = Network::new(rng.fork());
        // Clients and the store have an accurate clock.
        let world = Arc::new(NodeEnvironment {
            place: OUTSIDE,
            version: VERSION,
            clock: Clock::new(Instant::now(), 1_000, Duration::ZERO),
            cpu: crate::cpu::Cpu::default(),
            rng: Mutex::new(rng.fork()),
            network: network.clone(),
            gossip_board: GossipBoard::default(),
            commits: Commits::default(),
            writers: Commits::default(),
            uplink: None,
        });
        let inside = nodes::enter(&world);
        let clusters = Clusters::default();
        let mut outside = LocalSet::new();
        let directed = outside.spawn_local(direct(clusters.clone(), network, history, rng));
        let mut directed = pin!(directed);
        let outcome = poll_fn(|cx| {
            for nodes in clusters.borrow().iter() {
                nodes.poll(cx);
            }
            let _: Poll<()> = Pin::new(&mut outside).poll(cx);
            directed.as_mut().poll(cx)
        });
        // The nodes end before a failure is reported, because dropping them during a
        // panic can deadlock.
        let outcome = outcome.await;
        for nodes in clusters.take() {
            for place in 0..nodes.count() {
                nodes.kill(place, true);
            }
        }
        drop(outside);
        drop(inside);
        outcome.expect("the director does not panic")
    })
}

/// The options of all nodes. The account `u0` administers the domain.
pub(crate) fn options() -> Options {
    options_with_admins(&["u0"])
}

/// The options of all nodes, with the names of the accounts that administer the domain.
pub(crate) fn options_with_admins(names: &[&str]) -> Options {
    let conference = format!("conference.{DOMAIN}");
    let pubsub = format!("pubsub.{DOMAIN}");
    let admins = names
        .iter()
        .map(|name| BareJid::new(&format!("{name}@{DOMAIN}")).expect("an address"))
        .collect();
    let domain = Domain {
        name: DOMAIN.into(),
        conference,
        pubsub,
        admins,
        ..Domain::default()
    };
    let mut options = Options {
        registries: Registries::new(vec![domain].into()),
        ..Options::default()
    };
    external::configure(&mut options);
    options
}

/// The clients: pairs of accounts, members of a few rooms, and some that log in at the end.
fn choose_roles(rng: &mut Rng) -> Vec<Role> {
    let pairs = 1 + rng.below(3);
    let rooms = 1 + rng.below(2);
    let sleepers = rng.below(2);
    let awake = 2 * pairs;
    let mut roles: Vec<Role> = (0..awake + sleepers)
        .map(|number| Role {
            number,
            peers: vec![],
            rooms: vec![],
            pace: 150 + rng.draw() % 500,
            asks_again: false,
            ends: rng.one_in(4),
        })
        .collect();
    for role in roles.iter_mut().take(awake) {
        role.peers.push(role.number ^ 1);
        role.peers.extend(awake..awake + sleepers);
        role.rooms = (0..rooms)
            .filter(|room| *room == 0 || rng.one_in(2))
            .collect();
    }
    roles
}

/// Many clients in one room. Each also writes to one neighbour.
fn crowd(count: usize) -> Vec<Role> {
    let role = |number| Role {
        number,
        peers: vec![number ^ 1],
        rooms: vec![0],
        pace: 1_000,
        asks_again: false,
        ends: false,
    };
    (0..count).map(role).collect()
}

/// Creates the accounts `u0`, `u1` and so on, starts all nodes, and then delays their links.
pub(crate) async fn start(scene: &FaultTargets, accounts: usize, slow: Duration, rng: &mut Rng) {
    let FaultTargets {
        nodes,
        network,
        store,
        ..
    } = scene;
    for number in 0..accounts {
        store
            .put(Batch::unfenced(vec![account(&format!(
                "u{number}@{DOMAIN}"
            ))]))
            .await;
    }
    for place in 0..nodes.count() {
        nodes.start(place);
        sleep(rng.millis(0, 300)).await;
    }
    for place in 0..nodes.count() {
        fault::wait_ready(nodes, place).await;
    }
    for (from, to) in
        (0..nodes.count()).flat_map(|from| (0..nodes.count()).map(move |to| (from, to)))
    {
        network.slow(from, to, slow);
    }
}

/// The credentials of every account.
pub(crate) fn credentials() -> Credentials {
    Credentials::derive(PASSWORD, [7; 32], 1).expect("a simple password")
}

/// The write that creates an account.
pub(crate) fn account(address: &str) -> Write {
    let json = serde_json::to_vec(&credentials()).expect("credentials are written as JSON");
    Write::Put(CREDENTIALS.key(address), json)
}

async fn direct(scene: FaultTargets, script: Script, mut rng: Rng) -> Outcome {
    let FaultTargets {
        nodes,
        network,
        store,
        history,
    } = scene.clone();
    let oracle = Rc::new(Oracle::new(history.clone(), vec![store.clone()]));
    let mut roles = match script.crowd {
        Some(count) => crowd(count),
        None => choose_roles(&mut rng),
    };
    let drawn = script.draw_faults(nodes.count(), &mut rng);
    let acts = script.acts.unwrap_or(drawn);
    let borne =
        script.is_strict || !script.has_short_limits && fault::are_borne(nodes.count(), &acts);
    let has_only_crashes = acts.iter().all(|act| act.fault.is_full_crash());
    let single = borne && acts.len() < 2;
    note!(
        history,
        "{} nodes, {} clients, {acts:?}",
        nodes.count(),
        roles.len()
    );
    for role in &mut roles {
        (role.asks_again, role.pace) = (!single, script.pace.unwrap_or(role.pace));
    }
    start(&scene, roles.len(), script.slow, &mut rng).await;
    store.record_appends();
    let mut platform = None;
    if script.platform {
        let accounts = platform::users().map(|it| account(&format!("{it}@{DOMAIN}")));
        store.put(Batch::unfenced(accounts.into())).await;
        let started = Platform::start(std::slice::from_ref(&scene), script.defect, &mut rng).await;
        platform = Some(started.with_tasks(script.tasks));
    }
    let mut subscribers = None;
    if script.has_subscribers {
        subscribers = Some(start_subscribers(&scene, &mut rng).await);
    }
    crate::probes::start(&scene, &oracle, script.probes, &mut rng).await;
    if script.has_wrong_passwords {
        crate::wrong_passwords::start(&scene, rng.below(nodes.count()), &mut rng).await;
    }
    if script.attacks_time {
        crate::changes::start(&scene, &oracle, &mut rng).await;
    }
    if script.external {
        let awake = roles.iter_mut().filter(|role| !role.peers.is_empty());
        for role in awake {
            role.peers.extend([COMPONENT, SERVER]);
        }
        external::start(
            &scene,
            &oracle,
            roles.len(),
            Promise::of(&acts, borne),
            &mut rng,
        );
        // Stanzas for a component are refused until it has connected once.
        sleep(Duration::from_secs(1)).await;
    }
    let begin = |role: &Role, rng: &mut Rng| {
        let client = Client::new(
            role.clone(),
            rng.fork(),
            network.clone(),
            nodes.clone(),
            oracle.clone(),
        );
        let client = client
            .with_short_sessions(script.short_sessions)
            .with_chat_states(script.has_chat_states);
        tokio::task::spawn_local(client.run())
    };
    let (awake, sleepers): (Vec<_>, Vec<_>) = roles.iter().partition(|role| !role.peers.is_empty());
    let mut clients = Vec::from_iter(awake.iter().map(|role| begin(role, &mut rng)));
    let mut gaps = ServiceGaps::default();
    if let Some(act) = acts.first().filter(|_| script.has_service_gaps) {
        gaps = ServiceGaps::start(&scene, &oracle, WARM_UP + act.at, &mut rng).await;
    }
    sleep(WARM_UP).await;
    environment::shorten_time_limits(script.has_short_limits.then(|| rng.draw()));
    inject_and_time_drains(acts, &script.limits, &scene, &oracle, &mut rng).await;
    gaps.end().await;
    sleep(rng.millis(500, 2_000)).await;

    heal(&scene);
    oracle.set_phase(Phase::Rest);
    platform.iter().for_each(Platform::rest);
    subscribers.iter().for_each(Subscribers::rest);
    settle(&scene, &oracle, if single { SETTLE } else { SETTLE_LONG }).await;
    clients.extend(sleepers.iter().map(|role| begin(role, &mut rng)));
    exchange_last_messages(&oracle, &roles).await;
    let epoch = converged(&scene, &oracle);
    oracle.judge(&roles);
    if has_only_crashes {
        crashes::judge(&oracle);
    }
    archives::compare(|_| store.clone(), &roles, &oracle.accepted(), &oracle).await;
    archives::check_commit_times(&store, &oracle);
    if let Some(platform) = platform {
        platform.check(std::slice::from_ref(&store), &oracle).await;
    }
    if let Some(subscribers) = subscribers {
        subscribers.check(&scene, &oracle).await;
    }
    gaps.check(&scene, &oracle).await;
    if script.ends_empty {
        clients.iter().for_each(JoinHandle::abort);
        leftovers::check(&scene, &oracle).await;
    }
    check_owners(&scene, &oracle);
    let demanded =
        |invariant: Invariant, _: &str| borne || invariant.demand() == FaultTolerance::Always;
    verdict(&oracle, demanded, epoch, &history)
}

/// Creates the persistent room and the accounts of its subscribers.
async fn start_subscribers(scene: &FaultTargets, rng: &mut Rng) -> Subscribers {
    let accounts = subscribers::users().map(|it| account(&format!("{it}@{DOMAIN}")));
    scene.store.put(Batch::unfenced(accounts.into())).await;
    let owner = User::connect(scene, 0, "u0", "founder").await;
    let owner = owner.expect("no fault yet");
    owner.enter(&subscribers::address(), "founder").await;

    let scene = scene.clone();
    Subscribers::start(&owner, move |_: &str| scene.clone(), rng).await
}

/// Checks that no address has had two owners, and no slot two writers.
fn check_owners(scene: &FaultTargets, oracle: &Oracle) {
    for fault in scene.nodes.commits().faults() {
        oracle.fault(Invariant::OneOwner, &fault);
    }
    for fault in scene.store.writers().faults() {
        oracle.fault(Invariant::OneWriter, &fault);
    }
}

/// Plays the faults. If all are planned operations, no drain may exceed its time limit.
async fn inject_and_time_drains(
    acts: Vec<ScheduledFault>,
    limits: &Limits,
    scene: &FaultTargets,
    oracle: &Oracle,
    rng: &mut Rng,
) {
    let nodes = &scene.nodes;
    let is_well = acts.iter().all(|act| act.fault.is_wanted());
    // The last node that stops waits while the other one is drained, because that one may be
    // about to stop too.
    let stays = acts
        .iter()
        .filter(|act| nodes.count() == 2 && matches!(act.fault, fault::Fault::DrainAndStay(_)));
    let wait_for_drained: Duration = stays.map(|act| act.lasts).sum();
    // After a restart of all nodes, replicas are missing. If all stop again then, each can wait
    // for its own repair.
    let full_stops = acts
        .iter()
        .filter(|act| matches!(act.fault, fault::Fault::StopAll(_)))
        .count();
    let repairs = if full_stops > 1 {
        nodes.count() as u32
    } else {
        0
    };
    let has_steps = limits.handover_step_entities < Limits::default().handover_step_entities;
    let time_max = if has_steps {
        STEPPED_DRAIN_TIME_MAX
    } else {
        DRAIN_TIME_MAX
    };

    inject_faults(acts, scene, rng).await;
    if is_well && nodes.longest_drain() > time_max + wait_for_drained + repairs * REPAIR_TIME {
        oracle.fault(
            Invariant::LeavesInTime,
            &format!("a node takes {:?}", nodes.longest_drain()),
        );
    }
}

/// Lets each client write to all its receivers, and waits for these messages.
pub(crate) async fn exchange_last_messages(oracle: &Oracle, roles: &[Role]) {
    oracle.set_phase(Phase::Last);
    let last = Instant::now();
    // Each client sends its last messages within one and a half of its intervals.
    sleep(Duration::from_millis(
        roles
            .iter()
            .map(|role| role.pace * 3 / 2)
            .fold(2_000, u64::max),
    ))
    .await;
    while !oracle.is_served(roles) && last.elapsed() < SERVICE_TIME_MAX {
        sleep(Duration::from_millis(200)).await;
    }
    // Late and repeated messages arrive now.
    sleep(Duration::from_secs(1)).await;
}

pub(crate) async fn inject_faults(acts: Vec<ScheduledFault>, scene: &FaultTargets, rng: &mut Rng) {
    let end = acts
        .iter()
        .map(ScheduledFault::end)
        .max()
        .unwrap_or(Duration::from_secs(1));
    let playing: Vec<_> = acts
        .into_iter()
        .map(|act| tokio::task::spawn_local(act.play(scene.clone(), rng.fork())))
        .collect();
    sleep(end).await;
    for play in playing {
        play.await.expect("faults do not panic");
    }
}

/// Removes all faults.
pub(crate) fn heal(scene: &FaultTargets) {
    note!(scene.history, "everything is healed");
    environment::shorten_time_limits(None);
    scene.network.heal();
    scene.store.heal();
    for place in 0..scene.nodes.count() {
        scene.nodes.pause(place, false);
        if !scene.nodes.exists(place) {
            scene.nodes.start(place);
        }
    }
}

/// Gives the healed cluster this time to recover, and checks that its deliveries end.
async fn settle(scene: &FaultTargets, oracle: &Oracle, time: Duration) {
    wait_for_closed_links(&scene.nodes).await;
    sleep(time.min(REST)).await;

    // A node that was just removed shows its closed link only after it has entered the view again.
    if has_closed_link(&scene.nodes) {
        wait_for_closed_links(&scene.nodes).await;
        sleep(time.min(REST)).await;
    }

    look_under_way(scene, oracle).await;
    sleep(time.saturating_sub(REST)).await;
}

/// Waits while a link stays closed because it has carried only pings. A longer closure than
/// documented fails the later checks.
async fn wait_for_closed_links(nodes: &Nodes) {
    let began = Instant::now();
    while has_closed_link(nodes) && began.elapsed() < LINK_CLOSURE.max {
        sleep(Duration::from_secs(1)).await;
    }
}

fn has_closed_link(nodes: &Nodes) -> bool {
    let members =
        (0..nodes.count()).filter_map(|place| nodes.ask(place, |system| system.members()));
    members.flatten().any(|member| member.is_link_stalled)
}

/// Checks that no delivery is in progress after a long time without messages. Pings continue during
/// that time, so each node must be idle at one of several moments.
pub(crate) async fn look_under_way(scene: &FaultTargets, oracle: &Oracle) {
    let busy = |place: usize| {
        let status = scene.nodes.status(place)?;
        let slots = status.slots_arriving + status.slots_leaving;
        let owed = status.deliveries_unconfirmed;
        (slots + owed > 0).then(|| {
            (
                place,
                format!("n{place} has {slots} slots and {owed} deliveries under way"),
            )
        })
    };
    let mut found: Vec<_> = (0..scene.nodes.count()).filter_map(busy).collect();
    for _ in 0..4 {
        sleep(Duration::from_millis(130)).await;
        found.retain(|(place, _)| busy(*place).is_some());
    }
    for (_, what) in found.iter() {
        oracle.fault(Invariant::NothingUnderWay, what);
    }
}

/// Checks that all nodes are ready in one view. Returns its epoch.
pub(crate) fn converged(scene: &FaultTargets, oracle: &Oracle) -> u64 {
    let nodes = &scene.nodes;
    let all: Vec<_> = (0..nodes.count())
        .filter_map(|place| nodes.status(place))
        .collect();
    let epochs: Vec<u64> = all.iter().map(|status| status.epoch.0).collect();
    note!(scene.history, "epochs {epochs:?}");
    if epochs.windows(2).any(|two| two[0] != two[1]) {
        oracle.fault(Invariant::ViewConverges, &format!("epochs {epochs:?}"));
    }
    for place in 0..nodes.count() {
        if let Some(why) = nodes.why_not_ready(place) {
            oracle.fault(
                Invariant::ViewConverges,
                &format!("n{place} is not ready: {why}"),
            );
        }
    }
    epochs.into_iter().max().unwrap_or_default()
}

/// Divides the violations into those of demanded invariants and the others.
pub(crate) fn verdict(
    oracle: &Oracle,
    demanded: impl Fn(Invariant, &str) -> bool,
    epoch: u64,
    history: &History,
) -> Outcome {
    let (violations, tolerated): (Vec<_>, Vec<_>) = oracle
        .faults()
        .into_iter()
        .partition(|(invariant, what)| demanded(*invariant, what));
    let tolerated = tolerated
        .into_iter()
        .map(|(invariant, _)| invariant)
        .collect();
    Outcome {
        violations,
        tolerated,
        epoch,
        history: history.text(),
        sum: history.sum(),
        marks: marks::take_counts(),
    }
}
