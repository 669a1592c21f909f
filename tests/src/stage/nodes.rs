//! The stages with real nodes: one, or a cluster of three over one SQLite file, in this process, on
//! loopback ports of its own.
//!
//! Scenes share them: they are started when the first scene needs them and end with the process.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use muster_config::{Config, Kind};
use muster_kit::client::mask::DOMAINS;
use muster_kit::client::pipe::Tcp;
use muster_kit::client::{LocalpartSuffix, Pipe};
use muster_server::node::{Node, Running};
use parking_lot::Mutex;

use super::certificates::Authority;
use super::homes::{NODES, SitesBackend};
use super::sites::SiteNodes;
use super::{PASSWORD, Stage, StageBackend, block_on};

/// How long nodes may take to find each other.
const START_TIME_MAX: Duration = Duration::from_secs(60);
/// Scenes that one process plays on nodes, at most: each has an administrator of its own.
const SCENES_MAX: usize = 2_000;

/// The client listeners of each node, in the order of its configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// Without TLS.
    Plain,
    /// TLS by STARTTLS.
    StartTls,
    /// TLS from the first byte.
    Direct,
}

/// Some nodes that act as one domain.
pub struct Nodes {
    folder: TempDir,
    authority: Authority,
    gossip: Vec<SocketAddr>,
    settings: String,
    /// For the nodes of a site: the addresses by which they reach the other sites.
    pub(super) site_addresses: Option<BTreeMap<String, Vec<String>>>,
    nodes: Mutex<Vec<Option<Running>>>,
    accounts: Mutex<HashSet<String>>,
}

/// A directory that is removed when dropped.
struct TempDir(PathBuf);

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl Nodes {
    /// The one node that scenes share.
    pub fn one() -> Arc<Self> {
        static ONE: OnceLock<Arc<Nodes>> = OnceLock::new();
        ONE.get_or_init(|| Arc::new(Self::start(1, ""))).clone()
    }

    /// Starts so many nodes with these further settings, and waits until all of them see all.
    ///
    /// # Panics
    /// They do not start.
    pub fn start(count: usize, settings: &str) -> Self {
        let nodes = Self::prepare(count, settings);
        for number in 0..count {
            nodes.run(number);
        }
        nodes.wait_for(count);
        nodes
    }

    /// Makes all that so many nodes need, and runs none of them.
    pub fn prepare(most: usize, settings: &str) -> Self {
        static NUMBER: AtomicUsize = AtomicUsize::new(0);
        sweep();
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let folder = std::env::temp_dir().join(format!("{FOLDER}{}-{number}", std::process::id()));
        // An earlier process with the same id may have left its databases.
        drop(std::fs::remove_dir_all(&folder));
        std::fs::create_dir(&folder).expect("a new folder for the nodes");
        let gossip = (0..most).map(|_| muster_kit::free_address()).collect();
        let authority = Authority::new();
        authority.write(&folder, most);
        let nodes = std::iter::repeat_with(|| None).take(most).collect();
        Self {
            folder: TempDir(folder),
            authority,
            gossip,
            settings: settings.to_owned(),
            site_addresses: None,
            nodes: Mutex::new(nodes),
            accounts: Mutex::default(),
        }
    }

    /// Runs a node.
    ///
    /// # Panics
    /// It does not start.
    pub fn run(&self, number: usize) {
        let running = Node::start(self.config(number))
            .unwrap_or_else(|error| panic!("node {number}: {error}"));
        self.nodes.lock()[number] = Some(running);
    }

    /// Takes a node out of the hands of this, to stop or kill it.
    ///
    /// # Panics
    /// It does not run.
    pub fn take(&self, number: usize) -> Running {
        self.nodes.lock()[number]
            .take()
            .expect("the node is running")
    }

    /// Waits until all nodes that run agree that so many are up, and each of them is ready.
    ///
    /// # Panics
    /// They do not in time.
    pub fn wait_for(&self, up: usize) {
        self.wait_until(START_TIME_MAX, &format!("{up} nodes are up"), |statuses| {
            let first = statuses[0]["epoch"].as_u64();
            statuses
                .iter()
                .all(|status| status["epoch"].as_u64() == first && Self::count(status, "up") == up)
        });
        let nodes = self.nodes.lock();
        for node in nodes.iter().flatten() {
            assert!(
                node.wait_until_ready(START_TIME_MAX),
                "a member becomes ready"
            );
        }
    }

    /// How many nodes are in this state, as one of them sees it.
    fn count(status: &serde_json::Value, state: &str) -> usize {
        let nodes = status["nodes"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        // The node's own table decides which slots a member owns.
        let acts =
            |node: &&serde_json::Value| state != "up" || node["sessions_owned"].as_u64() > Some(0);
        nodes
            .iter()
            .filter(|node| node["member"]["state"] == state)
            .filter(acts)
            .count()
    }

    /// Waits until this is true of what all running nodes see of the cluster.
    ///
    /// # Panics
    /// It is not in time.
    fn wait_until(&self, most: Duration, what: &str, is_so: impl Fn(&[serde_json::Value]) -> bool) {
        let deadline = Instant::now() + most;
        loop {
            let statuses: Vec<_> = self.statuses();
            if statuses.iter().all(|status| !status.is_null()) && is_so(&statuses) {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "{what}: not within {most:?}; the nodes see {statuses:#?}"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// The status of the cluster from each running node; null while a node starts.
    fn statuses(&self) -> Vec<serde_json::Value> {
        let nodes = self.nodes.lock();
        let status = |node: &Running| match node.system() {
            Some(system) => serde_json::to_value(system.status()).expect("a status is JSON"),
            None => serde_json::Value::Null,
        };
        nodes.iter().flatten().map(status).collect()
    }

    /// The name of the node that owns an account or a room now.
    ///
    /// # Panics
    /// No node runs.
    pub fn owner_of(&self, jid: &str) -> String {
        let nodes = self.nodes.lock();
        let system = nodes
            .iter()
            .flatten()
            .find_map(Running::system)
            .expect("a node runs");
        let jid = muster_proto::Jid::new(jid).expect("the scene's JID is valid");
        system.ring(&jid).owner.expect("every slot has an owner")
    }

    /// The address of a node's listener.
    ///
    /// # Panics
    /// It does not run.
    pub fn address(&self, number: usize, door: ListenerKind) -> SocketAddr {
        self.addresses(number, Kind::Client)[door as usize]
    }

    /// The addresses of a node's listeners of a kind.
    ///
    /// # Panics
    /// It does not run.
    pub fn addresses(&self, number: usize, kind: Kind) -> Vec<SocketAddr> {
        let nodes = self.nodes.lock();
        nodes[number]
            .as_ref()
            .expect("the node is running")
            .addresses(kind)
    }

    /// The authority of the certificates.
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// How many nodes there can be.
    pub fn most(&self) -> usize {
        self.gossip.len()
    }

    /// Makes an account through the admin API of a node that runs.
    ///
    /// # Panics
    /// It refuses.
    pub fn account(&self, jid: &str) {
        if !self.accounts.lock().insert(jid.to_owned()) {
            return;
        }
        let (status, text) = self.api(
            "POST",
            "accounts",
            &serde_json::json!({ "jid": jid, "password": PASSWORD }),
        );
        assert!(
            [201, 409].contains(&status),
            "{jid} can be made: {status} {text}"
        );
    }

    /// Calls the admin API of the first node that runs, and returns the status and the answer.
    /// `path` follows `/api/v1/`.
    ///
    /// # Panics
    /// No node answers.
    pub fn api(
        &self,
        method: &str,
        path: &str,
        body: &serde_json::Value,
    ) -> (u16, serde_json::Value) {
        let number = self
            .nodes
            .lock()
            .iter()
            .position(Option::is_some)
            .expect("a node runs");
        self.api_at(number, &[], method, path, body)
    }

    /// As [`Nodes::api`], at this node and with further headers.
    ///
    /// # Panics
    /// The node does not answer.
    pub fn api_at(
        &self,
        number: usize,
        headers: &[(&str, &str)],
        method: &str,
        path: &str,
        body: &serde_json::Value,
    ) -> (u16, serde_json::Value) {
        let address = self.addresses(number, Kind::Http)[0];
        let token =
            std::fs::read_to_string(self.folder.0.join(format!("node-{number}/admin-token")));
        let agent: ureq::Agent = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .build()
            .into();
        let request = ureq::http::Request::builder()
            .method(method)
            .uri(format!("http://{address}/api/v1/{path}"))
            .header(
                "Authorization",
                format!("Bearer {}", token.expect("a token").trim()),
            )
            .header("Content-Type", "application/json");
        let request = headers.iter().fold(request, |request, (name, value)| {
            request.header(*name, *value)
        });
        let answer = if body.is_null() {
            agent.run(request.body(()).expect("a request"))
        } else {
            agent.run(request.body(body.to_string()).expect("a request"))
        };
        let mut answer = answer.expect("the admin API answers");
        (
            answer.status().as_u16(),
            answer.body_mut().read_json().unwrap_or_default(),
        )
    }

    /// Applies a function to a node, if it runs.
    pub fn with_node<T>(&self, number: usize, ask: impl FnOnce(&Running) -> T) -> Option<T> {
        self.nodes.lock()[number].as_ref().map(ask)
    }

    /// The configuration of a node.
    ///
    /// # Panics
    /// The settings are invalid.
    pub fn config(&self, number: usize) -> Config {
        let seeds: Vec<_> = self
            .gossip
            .iter()
            .map(|address| format!("{address:?}"))
            .map(|it| format!("\"{it}\""))
            .collect();
        let links = match self.gossip.len() {
            1 => String::new(),
            _ => format!(
                "[[listener]]\nkind = \"link\"\naddress = \"127.0.0.1:5\"\n[[listener]]\nkind = \"gossip\"\naddress = \"{}\"\n\
                 [cluster]\nkey_file = \"cluster.key\"\nca = \"ca.pem\"\ncertificate = \"node-{number}.crt\"\nkey = \"node-{number}.key\"\nseeds = [{}]\n",
                self.gossip[number],
                seeds.join(", "),
            ),
        };
        let text = format!(
            "[node]\nid = \"node-{number}\"\ndata = \"node-{number}\"\nthreads = 2\n{}\
             [[listener]]\nkind = \"client\"\naddress = \"127.0.0.1:1\"\ntls = \"none\"\nrate_limited = false\n\
             [[listener]]\nkind = \"client\"\naddress = \"127.0.0.1:2\"\ntls = \"starttls\"\nrate_limited = false\n\
             [[listener]]\nkind = \"client\"\naddress = \"127.0.0.1:3\"\ntls = \"direct\"\nrate_limited = false\n\
             [[listener]]\nkind = \"http\"\naddress = \"127.0.0.1:4\"\n{links}\
             [tls]\ncertificate = \"tls.crt\"\nkey = \"tls.key\"\nclient_ca = \"ca.pem\"\n\
             [rooms]\ndomain_only = false\n\
             [storage]\nkind = \"sqlite\"\npath = \"muster.db\"\nsynchronous = \"normal\"\n{}",
            domains(),
            self.settings,
        );
        std::fs::create_dir_all(self.folder.0.join(format!("node-{number}")))
            .expect("a folder for the node");
        let mut config = Config::parse(&self.folder.0.join("muster.toml"), &text, &[])
            .unwrap_or_else(|error| panic!("the nodes' configuration is valid: {error}"));
        for listener in &mut config.listeners {
            // Any free port; the file may not say so.
            if listener.kind != Kind::Gossip {
                listener.address.set_port(0);
            }
        }
        if let Some(addresses) = &self.site_addresses {
            config
                .auth
                .secret_file
                .get_or_insert_with(|| self.folder.0.join("cluster.key"));
            config.sites.listen = SocketAddr::from(([127, 0, 0, 1], 0));
            config.sites.addresses = addresses.clone();
        }
        config
    }

    /// Where the nodes keep their files.
    pub fn folder(&self) -> &Path {
        &self.folder.0
    }
}

/// The domains of every stage, with an administrator for each scene.
fn domains() -> String {
    let one = |name: &&str| {
        let admins: Vec<_> = (0..SCENES_MAX)
            .map(|scene| format!("\"{}@{name}\"", LocalpartSuffix::of(scene).name("admin")))
            .collect();
        let is_open = *name == "verona.lit";
        format!(
            "[[domain]]\nname = \"{name}\"\nadmins = [{}]\nanonymous = {is_open}\nregistration = {is_open}\n",
            admins.join(", ")
        )
    };
    DOMAINS.iter().map(one).collect()
}

const FOLDER: &str = "muster-scenes-";

/// Removes what processes that were killed have left behind.
fn sweep() {
    let Ok(entries) = std::fs::read_dir(std::env::temp_dir()) else {
        return;
    };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let Some(owner) = name.to_str().and_then(|name| name.strip_prefix(FOLDER)) else {
            continue;
        };
        let pid = owner.split('-').next().unwrap_or_default();
        if !Path::new("/proc").join(pid).exists() {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

impl Stage {
    /// A real node that other scenes use, too.
    pub fn real_node(_scene: &str) -> Self {
        Self::on(&Nodes::one())
    }

    /// As [`Stage::cluster`], with real nodes that other scenes use, too.
    pub fn real_cluster(_scene: &str) -> Self {
        static THREE: OnceLock<Arc<Nodes>> = OnceLock::new();
        Self::on(THREE.get_or_init(|| Arc::new(Nodes::start(3, ""))))
    }

    /// As [`Stage::sites`], with real nodes that other scenes use, too.
    pub fn real_sites(scene: &str) -> Self {
        static SITES: OnceLock<SiteNodes> = OnceLock::new();
        let sites = SITES.get_or_init(|| Nodes::sites(&NODES, ""));
        let number = next_scene();
        let backends =
            [0, 1].map(|site| backend(sites.site(site), (0..NODES[site]).collect(), number));
        Self::new(
            Box::new(SitesBackend::new(scene, backends)),
            LocalpartSuffix::of(number),
        )
    }

    /// A scene on these nodes.
    pub fn on(nodes: &Arc<Nodes>) -> Self {
        Self::at(nodes, (0..nodes.most()).collect())
    }

    /// A scene on these nodes, whose players connect only to some of them.
    pub fn at(nodes: &Arc<Nodes>, doors: Vec<usize>) -> Self {
        let number = next_scene();
        Self::new(backend(nodes, doors, number), LocalpartSuffix::of(number))
    }

    /// The same scene from other nodes: its accounts are those of the earlier stage.
    pub fn resume(earlier: &Stage, nodes: &Arc<Nodes>, doors: Vec<usize>) -> Self {
        Self::new(backend(nodes, doors, 0), earlier.mask.clone())
    }
}

/// The number of a new scene on shared nodes.
fn next_scene() -> usize {
    static SCENES: AtomicUsize = AtomicUsize::new(0);
    SCENES.fetch_add(1, Ordering::Relaxed)
}

/// Nodes as the back end of one scene.
struct NodesBackend {
    nodes: Arc<Nodes>,
    doors: Vec<usize>,
    next: usize,
}

/// Players connect to these nodes in turn, beginning with the one at this place.
fn backend(nodes: &Arc<Nodes>, doors: Vec<usize>, first: usize) -> Box<dyn StageBackend> {
    Box::new(NodesBackend {
        nodes: nodes.clone(),
        doors,
        next: first,
    })
}

impl StageBackend for NodesBackend {
    fn name(&self) -> String {
        format!("real nodes {:?}", self.doors)
    }

    fn has_real_time(&self) -> bool {
        true
    }

    fn account(&mut self, jid: &str) {
        self.nodes.account(jid);
    }

    fn group(&mut self, group: &super::SharedGroup) {
        let system = self
            .nodes
            .nodes
            .lock()
            .iter()
            .flatten()
            .find_map(Running::system);
        block_on(group.apply(&system.expect("a node runs")));
    }

    fn dial(&mut self) -> Box<dyn Pipe> {
        let number = self.doors[self.next % self.doors.len()];
        self.next += 1;
        Box::new(Tcp::dial(self.nodes.address(number, ListenerKind::Plain)))
    }
}
