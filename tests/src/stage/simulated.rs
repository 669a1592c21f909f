//! The simulated stages: all parts of a node below its listeners, with a simulated
//! network, store and clock.
//!
//! Each scene has its own nodes, and its name determines its seed. `SEED=n` plays other seeds, and
//! `LOG=debug` prints the log.

use std::time::Duration;

use muster_actors::System;
use muster_kit::client::{LocalpartSuffix, PATIENCE, Pipe};
use muster_proto::accounts::{self, AccountError, Operation};
use muster_proto::options::Options;
use muster_proto::{BareJid, Jid};
use muster_simulation::BlockingWorld;
use muster_simulation::sites::{Layout, MANTUA, SiteId, VERONA, World};
use tokio::time::sleep;

use super::homes::{NODES, SitesBackend};
use super::{PASSWORD, SharedGroup, Stage, StageBackend, credentials, options_with_admins};

/// The number of suffixes of localparts. The seed selects one, so the owners of the same names
/// differ between scenes.
const SUFFIXES: usize = 16;
/// The time in which a stanza that must not arrive would arrive. It is longer than the server's
/// wait for an acknowledgement.
const QUIET_TIME: Duration = Duration::from_millis(300);
/// Sites repeat all presence after their start, in up to three steps of one second.
const SITE_REPAIR_TIME: Duration = Duration::from_secs(4);

/// The nodes of one simulated cluster or site. A handle.
#[derive(Clone)]
pub struct SimulatedNodes {
    /// The simulation of all sites.
    pub world: BlockingWorld,
    /// The seed of all random decisions.
    pub seed: u64,
    pub(super) site: SiteId,
}

impl SimulatedNodes {
    /// Starts a cluster for the scene with this name, and waits until it is settled.
    pub fn start(scene: &str, count: usize) -> Self {
        Self::start_with(scene, count, |_, _| {})
    }

    /// As [`Self::start`], with changed options.
    pub fn start_with(scene: &str, count: usize, configure: fn(SiteId, &mut Options)) -> Self {
        let layout = Layout {
            nodes: [count, 0, 0],
            configure,
            table: |_| None,
            ..layout(scene)
        };
        Self {
            seed: layout.seed,
            world: BlockingWorld::start(layout),
            site: VERONA,
        }
        .prepared(count)
    }

    /// Starts the primary site and another site with these numbers of nodes.
    pub fn sites(scene: &str, counts: [usize; 2]) -> [Self; 2] {
        let layout = Layout {
            nodes: [counts[0], counts[1], 0],
            ..layout(scene)
        };
        let seed = layout.seed;
        let world = BlockingWorld::start(layout);
        let sites = [(VERONA, counts[0]), (MANTUA, counts[1])].map(|(site, count)| {
            Self {
                world: world.clone(),
                seed,
                site,
            }
            .prepared(count)
        });
        sites[0].pass(SITE_REPAIR_TIME);
        sites
    }

    fn prepared(self, count: usize) -> Self {
        for number in 0..count {
            self.start_tasks(number);
        }
        self.wait_for(count);
        self
    }

    /// Starts the tasks of `muster_actors` that the program starts.
    fn start_tasks(&self, number: usize) {
        self.on_node(number, async |system| {
            system.maintain_lists();
            system.check_sleeping_accounts();
        });
    }

    /// A stage whose players connect to these nodes in turn. All stages of a simulation have
    /// the same accounts.
    pub fn stage(&self, doors: impl IntoIterator<Item = usize>) -> Stage {
        Stage::new(self.backend(doors), self.mask())
    }

    pub(super) fn backend(&self, doors: impl IntoIterator<Item = usize>) -> Box<dyn StageBackend> {
        let doors = Vec::from_iter(doors);
        Box::new(SimulatedBackend {
            nodes: self.clone(),
            next: self.seed as usize % doors.len(),
            doors,
        })
    }

    pub(super) fn dial_resuming(&self, number: usize, fallback: usize) -> Box<dyn Pipe> {
        self.world.dial_resuming(self.site, number, fallback)
    }

    pub(super) fn mask(&self) -> LocalpartSuffix {
        LocalpartSuffix::of(self.seed as usize % SUFFIXES)
    }

    /// Runs a function in the process of a node.
    ///
    /// # Panics
    /// The node does not run, or the function panics.
    pub fn on_node<T: Send + 'static>(
        &self,
        number: usize,
        task: impl AsyncFnOnce(System) -> T + Send + 'static,
    ) -> T {
        let site = self.site;
        self.world
            .run(async move |world| world.on_node(site, number, task).await)
            .expect("the task ends")
    }

    /// Creates an account through the first node, unless it exists. The address gets no suffix.
    pub fn create_account(&self, jid: &str) {
        let jid = BareJid::new(jid).expect("the scene's account is valid");
        self.on_node(0, async move |system| {
            match accounts::run(
                &system.accounts(),
                &jid,
                Operation::Create(Box::new(credentials(PASSWORD))),
            )
            .await
            {
                Ok(()) | Err(AccountError::Exists | AccountError::Elsewhere(_)) => {}
                Err(error) => panic!("{jid} is not created: {error}"),
            }
        });
    }

    /// Lets simulated time pass.
    pub fn pass(&self, time: Duration) {
        self.world.run(async move |_| sleep(time).await);
    }

    /// Starts a node again, or adds the next node.
    pub fn run(&self, number: usize) {
        let site = self.site;
        self.world.run(async move |world| {
            let nodes = world.site(site).nodes;
            nodes.start(if number == nodes.count() {
                nodes.add()
            } else {
                number
            });
        });
        self.start_tasks(number);
    }

    /// Kills the process of a node. No time passes.
    pub fn kill(&self, number: usize) {
        let site = self.site;
        self.world
            .run(async move |world| world.site(site).nodes.kill(number, false));
    }

    /// Begins the orderly stop of a node.
    pub fn drain(&self, number: usize) {
        let site = self.site;
        self.world.run(async move |world| {
            tokio::task::spawn_local(async move { world.site(site).nodes.drain(number).await });
        });
    }

    /// Whether exactly so many nodes run, are ready, and own all slots in one view.
    pub fn are_settled(&self, up: usize) -> bool {
        let site = self.site;
        self.world
            .run(async move |world| are_settled(&world, site, up))
    }

    /// Waits until [`Self::are_settled`] holds.
    ///
    /// # Panics
    /// It does not hold in time.
    pub fn wait_for(&self, up: usize) {
        let site = self.site;
        let wait = async move |world: World| {
            world
                .until(PATIENCE, || are_settled(&world, site, up))
                .await
        };
        assert!(self.world.run(wait), "{up} nodes settle");
    }

    /// The number of the node that owns a scene's account or room, as the first node sees it.
    ///
    /// # Panics
    /// The first node does not run.
    pub fn owner_of(&self, address: &str) -> usize {
        let jid = Jid::new(&self.mask().hide(address)).expect("the scene's JID is valid");
        let owner = self.on_node(0, async move |system| system.ring(&jid).owner);
        owner
            .and_then(|name| name.strip_prefix('n')?.parse().ok())
            .expect("every slot has an owner")
    }

    /// The first address of this name, a number and this domain that the node owns.
    pub fn address_at(&self, owner: usize, name: &str, domain: &str) -> String {
        let mut addresses = (0..1_000).map(|number| format!("{name}{number}@{domain}"));
        addresses
            .find(|address| self.owner_of(address) == owner)
            .expect("the node owns slots")
    }
}

/// Two sites with the seed of a scene.
fn layout(scene: &str) -> Layout {
    let offset = std::env::var("SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or(0);
    let hash = scene
        .bytes()
        .fold(0, |hash, byte| (hash * 31 + u64::from(byte)) % 1_000_003);
    Layout {
        seed: hash + offset,
        delay: Duration::from_millis(2),
        options: || options_with_admins((0..SUFFIXES).map(LocalpartSuffix::of).collect()),
        table: |mut table| {
            table.sites.truncate(2);
            Some(table)
        },
        ..Layout::default()
    }
}

fn are_settled(world: &World, site: SiteId, up: usize) -> bool {
    let nodes = world.site(site).nodes;
    let running = Vec::from_iter((0..nodes.count()).filter(|number| nodes.exists(*number)));
    if running.len() != up || !running.iter().all(|number| nodes.is_ready(*number)) {
        return false;
    }
    let statuses = Vec::from_iter(
        running
            .into_iter()
            .filter_map(|number| nodes.status(number)),
    );
    statuses.iter().all(|status| {
        status.epoch == statuses[0].epoch
            && status.slots_arriving + status.slots_leaving == 0
            && status
                .nodes
                .iter()
                .filter(|node| node.sessions_owned > 0)
                .count()
                == up
    })
}

impl Stage {
    /// One simulated node for the scene with this name.
    pub fn node(scene: &str) -> Self {
        SimulatedNodes::start(scene, 1).stage([0])
    }

    /// Three simulated nodes. Each player connects to the next of them.
    pub fn cluster(scene: &str) -> Self {
        SimulatedNodes::start(scene, 3).stage(0..3)
    }

    /// Two simulated sites. Consecutive accounts have different homes, and each
    /// player connects at home.
    pub fn sites(scene: &str) -> Self {
        let sites = SimulatedNodes::sites(scene, NODES);
        let backends = [0, 1].map(|site| sites[site].backend(0..NODES[site]));
        Self::new(
            Box::new(SitesBackend::new(scene, backends)),
            sites[0].mask(),
        )
    }
}

struct SimulatedBackend {
    nodes: SimulatedNodes,
    doors: Vec<usize>,
    next: usize,
}

impl StageBackend for SimulatedBackend {
    fn name(&self) -> String {
        format!(
            "simulated nodes {:?} with the seed {}",
            self.doors, self.nodes.seed
        )
    }

    fn account(&mut self, jid: &str) {
        self.nodes.create_account(jid);
    }

    fn dial(&mut self) -> Box<dyn Pipe> {
        self.next += 1;
        self.nodes
            .world
            .dial(self.nodes.site, self.doors[self.next % self.doors.len()])
    }

    fn group(&mut self, group: &SharedGroup) {
        let group = group.clone();
        self.nodes.on_node(self.doors[0], async move |system| {
            group.apply(&system).await
        });
    }

    fn wait_until_quiet(&mut self) {
        self.nodes.pass(QUIET_TIME);
    }
}
