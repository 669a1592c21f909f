//! Clusters of integers in one process, over loopback or a simulated network. Every wait is for an
//! event, and bounded.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use muster_cluster::{
    Addresses, Cluster, Config, Endpoint, Epoch, Inbox, Incarnation, MemoryRegister, Network,
    NodeId, Peer, RegisterError, RoutingTable, Secret, State, ViewRegister,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::authority::Authority;
use crate::network::SimulatedNetwork;
use crate::proxy::Proxy;

/// The longest that anything may take.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Received messages, in order.
#[derive(Default)]
pub(crate) struct TestInbox {
    held: Mutex<Vec<(NodeId, u64)>>,
    count: watch::Sender<usize>,
}

impl Inbox<u64> for TestInbox {
    fn receive(&self, from: &Peer, message: u64) {
        let mut held = self.held.lock();
        held.push((from.node.clone(), message));
        self.count.send_replace(held.len());
    }
}

impl TestInbox {
    /// Waits for that many messages and returns all.
    pub(crate) async fn of(&self, count: usize) -> Vec<u64> {
        let mut counts = self.count.subscribe();
        timeout(PATIENCE, counts.wait_for(|n| *n >= count))
            .await
            .expect("messages in time")
            .unwrap();
        self.held.lock().iter().map(|(_, n)| *n).collect()
    }
}

pub(crate) struct Node {
    pub(crate) cluster: Cluster<u64>,
    pub(crate) inbox: Arc<TestInbox>,
}

/// The register behind a network.
struct RemoteRegister {
    register: Arc<MemoryRegister>,
    latency_ms: Arc<AtomicU64>,
}

#[async_trait::async_trait]
impl ViewRegister for RemoteRegister {
    async fn load(&self) -> Result<Option<Vec<u8>>, RegisterError> {
        self.register.load().await
    }

    async fn compare_and_set(
        &self,
        expected: Epoch,
        epoch: Epoch,
        view: Vec<u8>,
    ) -> Result<bool, RegisterError> {
        tokio::time::sleep(Duration::from_millis(
            self.latency_ms.load(Ordering::Relaxed),
        ))
        .await;
        self.register.compare_and_set(expected, epoch, view).await
    }

    async fn claim(
        &self,
        holder: Incarnation,
        epoch: Epoch,
        time: Duration,
    ) -> Result<bool, RegisterError> {
        self.register.claim(holder, epoch, time).await
    }
}

/// Resources that all nodes of a test share.
pub(crate) struct Fixture {
    pub(crate) authority: Authority,
    pub(crate) register: Arc<MemoryRegister>,
    /// How many milliseconds the register takes to replace a view.
    pub(crate) latency_ms: Arc<AtomicU64>,
    seeds: Mutex<Vec<String>>,
    simulated: Option<Arc<SimulatedNetwork>>,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if self.simulated.is_some() {
            muster_cluster::simulation::enter(None);
        }
    }
}

impl Fixture {
    pub(crate) fn new() -> Fixture {
        Fixture {
            authority: Authority::new(),
            register: Arc::default(),
            latency_ms: Arc::default(),
            seeds: Mutex::default(),
            simulated: None,
        }
    }

    /// Pauses the clock, and gives all nodes a simulated network. The test needs a runtime of
    /// the flavor `local`.
    pub(crate) fn simulated() -> Fixture {
        tokio::time::pause();
        let mut fixture = Fixture::new();
        fixture.simulated = Some(SimulatedNetwork::enter());
        fixture
    }

    pub(crate) fn config(&self, name: &str) -> Config {
        let node = NodeId::new(name).unwrap();
        let any = Endpoint::at("127.0.0.1:0".parse().unwrap());
        let network = Network {
            cluster_id: "test".into(),
            gossip: any,
            link: any,
            seeds: self.seeds.lock().clone(),
            keys: Secret(vec![7; 32]).into(),
            join_requests: None,
            tls: self.authority.issue(name),
        };
        Config {
            network: Some(network),
            ..Config::stand_alone(node)
        }
    }

    /// Nodes that start from now on know this one.
    pub(crate) fn add_seed(&self, addresses: Option<Addresses>) {
        self.seeds
            .lock()
            .extend(addresses.map(|a| a.gossip.to_string()));
    }

    pub(crate) async fn start(&self, name: &str) -> Node {
        self.start_with(self.config(name)).await
    }

    pub(crate) async fn start_with(&self, config: Config) -> Node {
        self.start_behind(config, Proxy::default()).await
    }

    /// The proxy applies only to a simulated network.
    async fn start_behind(&self, config: Config, proxy: Proxy) -> Node {
        let inbox = Arc::<TestInbox>::default();
        let register = Arc::new(RemoteRegister {
            register: self.register.clone(),
            latency_ms: self.latency_ms.clone(),
        });
        let cluster = match &self.simulated {
            Some(network) => {
                let host = network.add(config.node.clone(), proxy);
                Cluster::simulate(config, register, inbox.clone(), host)
            }
            // With eight threads, the writer of a lane is a task of its own.
            None => {
                Cluster::start(config, register, inbox.clone(), vec![Handle::current(); 8]).await
            }
        };
        let cluster = cluster.unwrap();
        self.add_seed(cluster.addresses());
        Node { cluster, inbox }
    }

    /// Starts a node to which others link through a wire that can be cut.
    pub(crate) async fn start_behind_a_wire(&self, name: &str) -> (Node, Proxy) {
        let mut config = self.config(name);
        let proxy = if self.simulated.is_some() {
            Proxy::default()
        } else {
            Proxy::before(&mut config).await
        };
        (self.start_behind(config, proxy.clone()).await, proxy)
    }

    /// The same, and waits until the node is up.
    pub(crate) async fn behind_a_wire(&self, name: &str) -> (Node, Proxy) {
        let (node, proxy) = self.start_behind_a_wire(name).await;
        node.join().await;
        (node, proxy)
    }

    /// Starts nodes one after the other and waits until all are up in everyone's view.
    pub(crate) async fn form<const N: usize>(&self, names: [&str; N]) -> [Node; N] {
        let mut nodes = Vec::new();
        for name in names {
            let node = self.start(name).await;
            node.join().await;
            nodes.push(node);
        }
        for node in &nodes {
            for name in names {
                node.sees(name, State::Up).await;
            }
        }
        nodes
            .try_into()
            .unwrap_or_else(|_| unreachable!("as many nodes as names"))
    }
}

impl Node {
    /// Whether the node holds its lease and is ready. Only a simulated test can assert this for
    /// a node with peers.
    pub(crate) fn serves(&self) -> bool {
        self.cluster.holds_lease() && self.cluster.is_ready()
    }

    pub(crate) async fn join(&self) {
        timeout(PATIENCE, self.cluster.join())
            .await
            .expect("up in time")
            .unwrap();
    }

    /// Waits until the view has that node in that state.
    pub(crate) async fn sees(&self, name: &str, state: State) {
        let name = NodeId::new(name).unwrap();
        self.until(&format!("{name} {state:?}"), |table| {
            table.member(&name).is_some_and(|m| m.state == state)
        })
        .await;
    }

    pub(crate) async fn until(&self, what: &str, condition: impl Fn(&RoutingTable) -> bool) {
        let mut watch = self.cluster.watch();
        if timeout(PATIENCE, watch.wait_for(|table| condition(table)))
            .await
            .is_err()
        {
            panic!(
                "{} waited in vain for {what}: {:#?}",
                self.cluster.me(),
                self.cluster.status()
            );
        }
    }

    /// Sends as soon as there is room.
    pub(crate) async fn send(&self, to: &Node, message: u64) {
        let patient = async {
            while self
                .cluster
                .send(to.cluster.incarnation(), message)
                .is_err()
            {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(PATIENCE, patient).await.expect("room in time");
    }
}

/// Asserts that these simulated nodes serve without a pause for this time.
pub(crate) async fn serve_for(nodes: &[Node], time: Duration) {
    let start = Instant::now();
    while start.elapsed() < time {
        for node in nodes {
            assert!(
                node.serves(),
                "{} after {:?}",
                node.cluster.me(),
                start.elapsed()
            );
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
