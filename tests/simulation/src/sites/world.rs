//! Three sites, and the operations of a script on them.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use muster_actors::System;
use muster_actors::storage::{self, Batch};
use muster_cluster::Limits;
use muster_proto::BareJid;
use muster_proto::accounts::{self, Operation};
use muster_proto::options::Options;
use muster_proto::site::homes::HomeRecord;
use muster_proto::site::{Site, SiteId, SiteTable};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::links::{self, Links};
use super::{SITES, User, account, name};
use crate::fault::FaultTargets;
use crate::history::History;
use crate::network::{HostId, Network};
use crate::nodes::{NodeConfig, Nodes};
use crate::rng::Rng;
use crate::runner::{self, Clusters};
use crate::store::{Snapshot, Store};
use crate::{environment, note};

/// The time limit for a site to become ready, and for a record to reach all sites.
const READY_TIME_MAX: Duration = Duration::from_secs(40);

/// The parameters of a world.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The seed of all random decisions.
    pub seed: u64,
    /// The number of nodes of each site.
    pub nodes: [usize; 3],
    /// The one-way delay of each link.
    pub delay: Duration,
    /// The error of the wall clocks of each site.
    pub clocks_ahead: [Duration; 3],
    /// The options of all nodes.
    pub options: fn() -> Options,
    /// Changes the options of the nodes of a site.
    pub configure: fn(SiteId, &mut Options),
    /// Changes the table of sites before a site stores it. `None`: the cluster is no site.
    pub table: fn(SiteTable) -> Option<SiteTable>,
    /// Nodes have two versions, and each changes its version with a restart.
    pub two_versions: bool,
    /// Events are printed as they happen. The variable `LOG` also switches this on, and prints
    /// the log of the nodes.
    pub loud: bool,
}

impl Default for Layout {
    fn default() -> Self {
        Self {
            seed: 0,
            nodes: [3, 2, 1],
            delay: Duration::from_millis(40),
            clocks_ahead: [Duration::ZERO; 3],
            options: runner::options,
            configure: |_, _| {},
            table: Some,
            two_versions: false,
            loud: false,
        }
    }
}

/// Three sites. A handle.
#[derive(Clone)]
pub struct World {
    /// The network between the sites.
    pub links: Links,
    pub(super) history: History,
    pub(super) layout: Layout,
    /// The present cluster of each site.
    sites: Rc<RefCell<Vec<FaultTargets>>>,
    clusters: Clusters,
    rng: Rc<RefCell<Rng>>,
}

/// Starts three sites, waits until all nodes are ready, and runs the script. Time is virtual:
/// `tokio::time::sleep` advances it.
///
/// # Panics
/// The script or a node panics, or a site does not become ready.
pub fn simulate<T: 'static>(layout: Layout, script: impl AsyncFnOnce(World) -> T + 'static) -> T {
    let is_logged = std::env::var_os("LOG").is_some();
    if is_logged {
        crate::aloud();
    }
    runner::run(
        layout.seed,
        layout.loud || is_logged,
        |clusters, network, history, rng| async move {
            let links = Links::new(network);
            let rng = Rc::new(RefCell::new(rng));
            let world = World {
                links,
                history,
                layout,
                sites: Rc::default(),
                clusters,
                rng,
            };
            world.begin().await;
            script(world).await
        },
    )
}

impl World {
    async fn begin(&self) {
        for site in SITES {
            let cluster = self.new_cluster(site);
            let table = (self.layout.table)(self.table(site));
            cluster
                .store
                .put(Batch::unfenced(
                    table.iter().map(SiteTable::write).collect(),
                ))
                .await;
            self.sites.borrow_mut().push(cluster);
        }
        for site in SITES {
            self.start(site);
        }
        for site in SITES {
            self.wait_ready(site).await;
        }
    }

    /// The first table of a site.
    pub fn table(&self, me: SiteId) -> SiteTable {
        let site = |(id, nodes): (SiteId, usize)| Site {
            name: name(id).into(),
            prefix: format!("{}-", name(id)),
            addresses: (0..nodes).map(|place| links::address(id, place)).collect(),
            ..Site::default()
        };
        SiteTable {
            me,
            version: 1,
            sites: SITES.into_iter().zip(self.layout.nodes).map(site).collect(),
        }
    }

    fn new_cluster(&self, site: SiteId) -> FaultTargets {
        let count = self.layout.nodes[usize::from(site.0)];
        let mut options = (self.layout.options)();
        options.sasl_iterations = 1;
        (self.layout.configure)(site, &mut options);
        let config = NodeConfig {
            options,
            more_kinds: vec![],
            limits: Limits::default(),
            storage: storage::Config::default(),
            owners: count,
            two_versions: self.layout.two_versions,
            uplink: Some(self.links.attach(site)),
            clock_ahead: self.layout.clocks_ahead[usize::from(site.0)],
        };
        for other in others(site) {
            self.links.set_delay(site, other, self.layout.delay);
        }
        let network = Network::new(self.rng());
        let store = Store::default();
        let history = self.history.of_site(name(site));
        let nodes = Nodes::new(
            count,
            config,
            network.clone(),
            store.clone(),
            history.clone(),
            self.rng(),
        );
        self.clusters.borrow_mut().push(nodes.clone());
        FaultTargets {
            nodes,
            network,
            store,
            history,
        }
    }

    pub(super) fn rng(&self) -> Rng {
        self.rng.borrow_mut().fork()
    }

    /// The nodes, the inner network and the store of a site.
    pub fn site(&self, site: SiteId) -> FaultTargets {
        self.sites.borrow()[usize::from(site.0)].clone()
    }

    /// Starts all nodes of a site that do not run.
    pub fn start(&self, site: SiteId) {
        let nodes = self.site(site).nodes;
        for place in (0..nodes.count()).filter(|place| !nodes.exists(*place)) {
            nodes.start(place);
        }
    }

    /// Kills all nodes of a site at once, or their machines so that the other sides are not told.
    pub fn kill(&self, site: SiteId, silently: bool) {
        let nodes = self.site(site).nodes;
        for place in 0..nodes.count() {
            nodes.kill(place, silently);
        }
    }

    /// Kills all nodes of a site, starts them again, and waits until they are ready.
    pub async fn restart(&self, site: SiteId) {
        self.kill(site, false);
        self.start(site);
        self.wait_ready(site).await;
    }

    /// Waits until all nodes of a site are ready for clients.
    ///
    /// # Panics
    /// A node is not ready in time.
    pub async fn wait_ready(&self, site: SiteId) {
        let nodes = self.site(site).nodes;
        let reason = || (0..nodes.count()).find_map(|place| nodes.why_not_ready(place));
        self.until(READY_TIME_MAX, || reason().is_none()).await;
        assert_eq!(reason(), None, "{} is not ready", name(site));
    }

    /// Waits until the condition holds, or the time is over. Returns whether it holds.
    pub async fn until(&self, time_max: Duration, holds: impl Fn() -> bool) -> bool {
        let end = Instant::now() + time_max;
        while !holds() && Instant::now() < end {
            sleep(Duration::from_millis(50)).await;
        }
        holds()
    }

    /// Interrupts the traffic from one site to another. The other direction stays.
    pub fn cut_one_way(&self, from: SiteId, to: SiteId) {
        note!(
            self.history,
            "** {} does not reach {}",
            name(from),
            name(to)
        );
        self.links.set_cut(from, to, true);
    }

    /// Interrupts the link between two sites.
    pub fn cut(&self, one: SiteId, other: SiteId) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Interrupts all links of a site.
    pub fn cut_off(&self, site: SiteId) {
        for other in others(site) {
            self.cut(site, other);
        }
    }

    /// Ends all cuts between sites.
    pub fn heal(&self) {
        note!(self.history, "** all links are healed");
        self.links.heal();
    }

    /// Advances all wall clocks at once. Timers and monotonic clocks stay, so this costs nothing.
    pub fn skip(&self, time: Duration) {
        note!(self.history, "** wall clocks skip {time:?}");
        environment::skip(time);
    }

    /// Gives a site new machines, whose store has the content of the snapshot. The new nodes are
    /// not started. Returns the old cluster. It continues to run and can dial other sites, but the
    /// addresses of the site lead to the new one.
    pub fn replace(&self, site: SiteId, snapshot: &Snapshot) -> FaultTargets {
        note!(
            self.history,
            "** {} gets new machines and an older store",
            name(site)
        );
        let cluster = self.new_cluster(site);
        cluster.store.restore(snapshot);
        std::mem::replace(&mut self.sites.borrow_mut()[usize::from(site.0)], cluster)
    }

    /// Runs a function in the process of a node. `None`: the node does not run, or has
    /// died before the end.
    pub async fn on_node<T: 'static>(
        &self,
        site: SiteId,
        place: HostId,
        task: impl AsyncFnOnce(System) -> T + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        self.site(site).nodes.spawn(place, async move |system| {
            drop(sender.send(task(system).await))
        });
        result.await.ok()
    }

    /// Runs a function in the process of any ready node of a site. `None`: the node has
    /// died before the end.
    pub async fn on_site<T: 'static>(
        &self,
        site: SiteId,
        task: impl AsyncFnOnce(System) -> T + 'static,
    ) -> Option<T> {
        self.on_node(site, self.site(site).nodes.choose(&mut self.rng()), task)
            .await
    }

    /// Asks a site to create an account, as an administrator does.
    ///
    /// # Errors
    /// The error of the site, or the death of the asked node.
    pub async fn create_account(&self, site: SiteId, name: &str) -> Result<(), String> {
        let address = BareJid::new(&account(name)).map_err(|error| error.to_string())?;
        let create = async move |system: System| {
            let operation = Operation::Create(Box::new(runner::credentials()));
            accounts::run(&system.accounts(), &address, operation)
                .await
                .map(drop)
                .map_err(|error| error.to_string())
        };
        self.on_site(site, create)
            .await
            .unwrap_or_else(|| Err("the node has died".into()))
    }

    /// The record of a bare address at each running node of a site.
    pub fn records(&self, site: SiteId, address: &str) -> Vec<Option<HomeRecord>> {
        let nodes = self.site(site).nodes;
        let record = |place| nodes.ask(place, |system| system.options().sites.homes().get(address));
        (0..nodes.count()).filter_map(record).collect()
    }

    /// Waits until all running nodes have a record with this home. Returns whether
    /// they have it in time.
    pub async fn wait_home(&self, address: &str, home: SiteId, time_max: Duration) -> bool {
        let records = || {
            SITES
                .into_iter()
                .flat_map(|site| self.records(site, address))
        };
        self.until(time_max, || {
            records().all(|record| record.is_some_and(|it| it.home == home))
        })
        .await
    }

    /// Creates an account at a site, and connects a client to its first node. The
    /// client is available.
    ///
    /// # Panics
    /// The creation or the login fails.
    pub async fn user(&self, site: SiteId, name: &str) -> User {
        self.create_account(site, name)
            .await
            .expect("the account is created");
        self.wait_home(&account(name), site, Duration::from_secs(2))
            .await;
        let user = self
            .connect(site, 0, name, "r")
            .await
            .expect("the client logs in");
        user.send("<presence/>");
        user.expect("<presence").await;
        user
    }

    /// Connects a client to a node, binds the resource and enables stream management. The client
    /// sends no presence.
    ///
    /// # Errors
    /// The reason why the login has failed.
    pub async fn connect(
        &self,
        site: SiteId,
        place: HostId,
        name: &str,
        resource: &str,
    ) -> Result<User, String> {
        User::connect(&self.site(site), place, name, resource)
            .await
            .map_err(|reason| reason.0)
    }
}

/// The sites except this one.
pub(super) fn others(site: SiteId) -> impl Iterator<Item = SiteId> {
    SITES.into_iter().filter(move |other| *other != site)
}
