//! Runs one history with sites: clients of all sites talk, faults happen and are removed, and all
//! invariants are checked.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use muster_kit::protocol::{sasl, xml};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, sleep_until};

use super::checks::{Checks, StoredData};
use super::colleagues::{self, Colleagues};
use super::operations::shrink_outboxes;
use super::plan::{HOMES, NODES, Plan, SUBSCRIBER_HOMES, SiteAct, SiteFault};
use super::world::others;
use super::{Layout, PASSWORD, SITES, SiteId, User, VERONA, World, account, name, room, simulate};
use crate::client::connection::{Connection, DisconnectReason};
use crate::client::{Client, Role};
use crate::fault::ScheduledFault;
use crate::invariant::Invariant;
use crate::network::Port;
use crate::note;
use crate::oracle::{Oracle, Phase};
use crate::platform::{self, Platform};
use crate::rng::Rng;
use crate::runner::{self, Outcome};
use crate::subscribers::{self, Subscribers};

/// The time in which clients talk before the first fault.
const WARM_UP: Duration = Duration::from_secs(3);
/// The time limit for a site to learn of a recovery, and for the old site to stop.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(45);
/// The body of a message that the old site accepts after its recovery elsewhere.
const OLD_MESSAGE: &str = "from-the-old-site";

/// Runs the history with sites of a seed. A verbose history is printed as it happens.
///
/// # Panics
/// A node panics.
pub fn play(seed: u64, loud: bool) -> Outcome {
    play_plan(seed, Plan::of_seed(seed), loud)
}

/// Runs the history of a seed with given faults.
///
/// # Panics
/// A node panics.
pub fn play_plan(seed: u64, mut plan: Plan, loud: bool) -> Outcome {
    let Plan {
        clocks_ahead,
        two_versions,
        ..
    } = plan;
    let options = plan.options();
    let mut layout = Layout {
        seed,
        nodes: NODES,
        clocks_ahead,
        options,
        two_versions,
        loud,
        ..Layout::default()
    };
    if plan.small_outboxes {
        layout.configure = |_, options| shrink_outboxes(options);
    }
    plan.platform &= !plan.small_outboxes && plan.recovered().is_none();
    if plan.platform {
        layout.configure = |_, options| platform::configure(options);
    }
    simulate(layout, async move |world| {
        note!(world.history, "{plan:?}");
        let stores = SITES.map(|site| world.site(site).store).into();
        let oracle = Rc::new(Oracle::new(world.history.clone(), stores));
        let roles = roles(&mut world.rng());
        let standby_time = Cell::new(None);
        let data = StoredData::default();
        Rc::new(Checks {
            world,
            plan,
            oracle,
            roles,
            standby_time,
            data,
        })
        .direct()
        .await
    })
}

/// Each client writes to a user of its own site, to one of the next site, and to the
/// user who is offline.
fn roles(rng: &mut Rng) -> Vec<Role> {
    let awake = HOMES.len() - 1;
    let role = |number| {
        let (peers, rooms) = match number {
            _ if number == awake => (vec![], vec![]),
            _ => (
                vec![(number + 3) % awake, (number + 1) % awake, awake],
                (0..=rng.below(2)).collect(),
            ),
        };
        Role {
            number,
            peers,
            rooms,
            pace: 500 + rng.draw() % 1_000,
            asks_again: false,
            ends: rng.one_in(4),
        }
    };
    (0..HOMES.len()).map(role).collect()
}

/// Logs in with the password, and requests a token (XEP-0484).
async fn request_token(world: &World, site: SiteId, user: &str) -> Result<(), DisconnectReason> {
    let mut connection = Connection::dial(&world.site(site).network, 0, Port::Clients).await?;
    connection.header().await?;
    let plain = sasl::plain(user, PASSWORD);
    let request = "<user-agent id='phone'/><request-token xmlns='urn:xmpp:fast:0' mechanism='HT-SHA-256-NONE'/>";
    connection
        .send(&xml::authenticate("PLAIN", plain.as_bytes(), request))
        .await?;
    let success = connection.expect("success").await?;
    success
        .has("<token")
        .then_some(())
        .ok_or(DisconnectReason(success.xml))
}

impl Checks {
    async fn direct(self: Rc<Self>) -> Outcome {
        let Self {
            world,
            plan,
            oracle,
            roles,
            ..
        } = &*self;
        let subscribers = self.prepare().await;
        let platform = if plan.platform {
            Some(self.start_platform().await)
        } else {
            None
        };
        let (awake, sleepers): (Vec<_>, Vec<_>) =
            roles.iter().partition(|role| !role.peers.is_empty());
        for role in awake {
            self.start_client(role);
        }
        // A recovered site can forget a grant and a subscription, and a full outbox
        // refuses a subscription.
        let contest = Instant::now() + WARM_UP + world.rng().millis(0, 5_000);
        let colleagues = Colleagues::start(
            world,
            oracle,
            contest,
            !plan.small_outboxes && plan.recovered().is_none(),
        );
        let creations = spawn_local(self.clone().create_one_name_everywhere(contest));
        sleep(WARM_UP).await;
        self.data.remember(&self.world);
        let acts: Vec<_> = plan
            .acts
            .iter()
            .map(|act| spawn_local(self.clone().perform(act.clone())))
            .collect();
        sleep(Duration::from_secs(6)).await;
        for task in acts {
            task.await.expect("faults do not panic");
        }
        sleep(world.rng().millis(500, 2_000)).await;

        world.heal();
        for site in SITES {
            runner::heal(&world.site(site));
        }
        oracle.set_phase(Phase::Rest);
        platform.iter().for_each(Platform::rest);
        subscribers.iter().for_each(Subscribers::rest);
        self.sites_converge(&colleagues).await;
        for site in SITES {
            runner::look_under_way(&world.site(site), oracle).await;
        }
        for role in sleepers {
            self.start_client(role);
        }
        runner::exchange_last_messages(oracle, roles).await;
        let epochs = SITES.map(|site| runner::converged(&world.site(site), oracle));
        creations.await.expect("creations do not panic");
        self.check_all().await;
        if let Some(platform) = platform {
            platform
                .check(&SITES.map(|site| world.site(site).store), oracle)
                .await;
        }
        if let Some(subscribers) = subscribers {
            let home = world.home(&subscribers::address()).unwrap_or(VERONA);
            subscribers.check(&world.site(home), oracle).await;
        }
        runner::verdict(
            oracle,
            |invariant, what| plan.demands(invariant, what),
            epochs[0],
            &world.history,
        )
    }

    /// Creates the accounts with a token and a contact each, and the persistent room.
    async fn prepare(&self) -> Option<Subscribers> {
        let mut users = vec![];
        for (number, home) in HOMES.into_iter().enumerate() {
            users.push(self.world.user(home, &format!("u{number}")).await);
            request_token(&self.world, home, &format!("u{number}"))
                .await
                .expect("it gets a token");
        }
        users[0].enter(&room("r0"), "founder").await;
        for (one, other) in [(0, 1), (2, 3), (4, 5), (5, 6)] {
            users[one].befriend(&users[other]).await;
        }
        let mut subscribers = None;
        if self.plan.has_subscribers {
            subscribers = Some(self.start_subscribers(&users[0]).await);
        }
        drop(users);
        colleagues::prepare(&self.world, &mut self.world.rng()).await;
        sleep(Duration::from_secs(1)).await;
        subscribers
    }

    /// Creates these accounts at one site after the other.
    async fn create_accounts(&self, users: &[String], homes: [SiteId; 3]) {
        for (user, home) in users.iter().zip(homes.into_iter().cycle()) {
            self.world
                .create_account(home, user)
                .await
                .expect("the account is created");
            self.world
                .wait_home(&account(user), home, Duration::from_secs(2))
                .await;
        }
    }

    async fn start_subscribers(&self, owner: &User) -> Subscribers {
        self.create_accounts(&subscribers::users(), SUBSCRIBER_HOMES)
            .await;
        let world = self.world.clone();
        let locate = move |address: &str| world.site(world.home(address).unwrap_or(VERONA));
        Subscribers::start(owner, locate, &mut self.world.rng()).await
    }

    async fn start_platform(&self) -> Platform {
        self.create_accounts(&platform::users(), SITES).await;
        Platform::start(
            &SITES.map(|site| self.world.site(site)),
            None,
            &mut self.world.rng(),
        )
        .await
    }

    /// A client connects at the present home of its account. A traveller connects anywhere.
    fn start_client(&self, role: &Role) {
        let world = self.world.clone();
        let mut rng = self.world.rng();
        let address = account(&format!("u{}", role.number));
        let travels = self.plan.traveller == Some(role.number);
        let first = world.site(HOMES[role.number]);
        let client = Client::new(
            role.clone(),
            rng.fork(),
            first.network,
            first.nodes,
            self.oracle.clone(),
        );
        let locate = move || {
            world.site(if travels {
                *rng.pick(&SITES)
            } else {
                world.home(&address).unwrap_or(VERONA)
            })
        };
        spawn_local(client.among_sites(locate).run());
    }

    /// All sites try to create the same account at the same moment.
    async fn create_one_name_everywhere(self: Rc<Self>, at: Instant) {
        let user = *self
            .world
            .rng()
            .pick(&["twin", "mantua-twin", "padua-twin"]);
        sleep_until(at).await;
        let attempts = SITES.map(|site| {
            let world = self.world.clone();
            spawn_local(async move { world.create_account(site, user).await })
        });
        let mut results = vec![];
        for attempt in attempts {
            results.push(attempt.await.expect("a creation does not panic"));
        }
        self.one_creation(&account(user), &results);
    }

    async fn perform(self: Rc<Self>, SiteAct { at, lasts, fault }: SiteAct) {
        let world = &self.world;
        let mut rng = self.world.rng();
        sleep(at).await;
        note!(world.history, "** {fault:?} for {lasts:?}");
        let both_ways = |one, other| vec![(one, other), (other, one)];
        let all_ways = |site| {
            others(site)
                .flat_map(|other| both_ways(site, other))
                .collect::<Vec<_>>()
        };
        match fault {
            SiteFault::CutOff(site) => self.cut(&all_ways(site), sleep(lasts)).await,
            SiteFault::CutOffForDays(site) => {
                let are_connected = || self.oracle.online_count() == HOMES.len() - 1;
                self.cut(&all_ways(site), world.pass_two_days(lasts, are_connected))
                    .await;
            }
            SiteFault::Cut(one, other) => self.cut(&both_ways(one, other), sleep(lasts)).await,
            SiteFault::CutOneWay(one, other) => self.cut(&[(one, other)], sleep(lasts)).await,
            SiteFault::Flap(one, other) => {
                let end = Instant::now() + lasts;
                while Instant::now() < end {
                    let longest = *rng.pick(&[500, 4_000, 18_000]);
                    self.cut(
                        &both_ways(one, other),
                        sleep(rng.millis(longest * 3 / 4, longest)),
                    )
                    .await;
                    sleep(rng.millis(0, 400)).await;
                    if rng.one_in(2) {
                        world.links.reset(one, other);
                    }
                    sleep(rng.millis(0, 1_500)).await;
                }
            }
            SiteFault::Resets(site) => {
                let end = Instant::now() + lasts;
                while Instant::now() < end {
                    for other in others(site) {
                        world.links.reset(site, other);
                    }
                    sleep(rng.millis(250, 700)).await;
                }
            }
            SiteFault::Inside(site, fault) => {
                ScheduledFault {
                    at: Duration::ZERO,
                    lasts,
                    fault,
                }
                .play(world.site(site), rng)
                .await;
            }
            SiteFault::Recover(site, returns) => self.recover(site, lasts, returns).await,
            SiteFault::Move(address, to) => {
                self.data.remember(world);
                if let Err(error) = world.move_address(&address, to).await {
                    self.oracle.fault(
                        Invariant::SitesConverge,
                        &format!("{address} does not move: {error}"),
                    );
                }
            }
        }
    }

    async fn cut(&self, ways: &[(SiteId, SiteId)], until: impl Future<Output = ()>) {
        for (from, to) in ways.iter() {
            self.world.cut_one_way(*from, *to);
        }
        until.await;
        note!(self.world.history, "** the cut of {ways:?} ends");
        for (from, to) in ways.iter() {
            self.world.links.set_cut(*from, *to, false);
        }
    }

    /// Recovers a site from a standby with this lag. If the old site returns, it has a message for
    /// a peer in its outbox.
    async fn recover(&self, site: SiteId, lag: Duration, returns: bool) {
        let world = &self.world;
        let standby = world.site(site).store.snapshot();
        self.standby_time.set(Some(Instant::now()));
        sleep(lag).await;
        world.cut_off(site);
        if returns {
            // The accounts `p0`, `p1` and `p2` have their homes at the three sites.
            let user = world
                .connect(site, 0, &format!("p{}", site.0), "old")
                .await
                .expect("it logs in");
            for other in others(site) {
                user.chat(&account(&format!("p{}", other.0)), OLD_MESSAGE);
            }
            user.acknowledged().await;
        } else {
            world.kill(site, true);
        }
        sleep(world.rng().millis(1_000, 20_000)).await;
        let old = world.recover(site, &standby).await;
        let is_known = || {
            others(site).all(|peer| world.generations(peer, site).iter().all(|known| *known > 0))
        };
        if !world.until(RECOVERY_TIME_MAX, is_known).await {
            self.oracle.fault(
                Invariant::Recovery,
                "the peers do not learn the new generation",
            );
        }
        world.heal();
        let places = 0..old.nodes.count();
        if !world
            .until(RECOVERY_TIME_MAX, || {
                !places.clone().any(|place| old.nodes.is_ready(place))
            })
            .await
        {
            self.oracle
                .fault(Invariant::Recovery, "the old site does not stop");
        }
        sleep(Duration::from_secs(1)).await;
        for place in places {
            old.nodes.kill(place, false);
        }
        for peer in
            others(site).filter(|peer| !world.site(*peer).store.find(OLD_MESSAGE).is_empty())
        {
            self.oracle.fault(
                Invariant::Recovery,
                &format!("{} accepts a message of the old site", name(peer)),
            );
        }
    }
}
