//! Storms of returning clients, whose parameters come from a seed. All limits have their defaults.
//!
//! The checks use only what clients see, and the view. Each seed prints one line, so two builds can
//! be compared. `SEEDS` and `FIRST` choose further seeds, and `SEED` plays one with its logs.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fmt;
use std::net::IpAddr;
use std::rc::Rc;

use muster_actors::storage::Batch;
use muster_cluster::State;
use muster_proto::ns::{self, BIND, SM};
use muster_proto::session::Item;
use muster_proto::session::roster::ROSTER;
use muster_proto::store::Write;
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::timeout_at;

use super::crowds::log_in;
use super::*;
use crate::client::connection::{DisconnectReason, PASSWORD};
use crate::environment::name;
use crate::network::{OUTSIDE, Port};
use crate::rng::Rng;

const DEFAULT_SEEDS: u64 = 3;
const NODES: usize = 3;
const CLIENTS: usize = 400;
const ONLINE_USERS: usize = 6;
/// The time between two messages of an online user.
const CHAT_INTERVAL: Duration = Duration::from_millis(250);
/// While clients wait, one gets in within this time and their pause before a retry.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The limit for a message of an online user. It includes a failover.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(10);
/// A storm ends after this time without progress.
const STALL_TIME_MAX: Duration = Duration::from_secs(60);

/// The cause of a storm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// The first node has all clients, and dies.
    Kill,
    /// The first node has all clients, and stops in order.
    Drain,
    /// The clients of all nodes lose their connections, as in an outage of their carrier.
    Disconnect,
}

/// The values that a seed determines.
#[derive(Clone, Copy)]
struct Parameters {
    cause: Cause,
    /// Each node's share of a core.
    cpu_percent: [u32; NODES],
    addresses: usize,
    networks: usize,
    /// A client gives up an attempt after this time of silence.
    patience: Duration,
    /// A client waits for a random part of this time before each attempt.
    pause_max: Duration,
    /// The round-trip time between a client and a node.
    round_trip: Duration,
    /// The part of the clients that resume. The others start a new session, read their roster
    /// and send presence.
    resuming_percent: usize,
    /// The size of each roster. All contacts are clients of the storm.
    contacts: usize,
    store_latency: Duration,
}

impl Parameters {
    fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed).fork();

        // No node is twice as fast as another, so none has a reason to go down.
        let percent_min = *rng.pick(&[2, 4, 8, 16]);
        let cpu_percent = std::array::from_fn(|_| (percent_min + rng.below(percent_min)) as u32);

        let addresses = *rng.pick(&[1, 6, 40, CLIENTS]);
        let networks = (*rng.pick(&[1, 4, CLIENTS])).clamp(addresses.div_ceil(250), addresses);

        Self {
            cause: [Cause::Kill, Cause::Drain, Cause::Disconnect][(seed % 3) as usize],
            cpu_percent,
            addresses,
            networks,
            patience: Duration::from_secs(*rng.pick(&[3, 5, 10, 30])),
            pause_max: Duration::from_millis(*rng.pick(&[200, 1_000, 3_000, 10_000])),
            round_trip: Duration::from_millis(*rng.pick(&[0, 40, 150, 600])),
            resuming_percent: *rng.pick(&[0, 50, 90, 100]),
            contacts: *rng.pick(&[0, 10, 30, 100]),
            store_latency: Duration::from_millis(*rng.pick(&[0, 0, 20, 200])),
        }
    }

    /// The IP address of a client.
    fn address(&self, number: usize) -> IpAddr {
        let address = number % self.addresses;
        let network = address % self.networks;
        let host = 1 + address / self.networks;
        IpAddr::from([
            100,
            64 + (network / 256) as u8,
            (network % 256) as u8,
            host as u8,
        ])
    }

    /// The nodes that must stay members.
    fn healthy_nodes(&self) -> std::ops::Range<usize> {
        match self.cause {
            Cause::Kill | Cause::Drain => 1..NODES,
            Cause::Disconnect => 0..NODES,
        }
    }
}

impl fmt::Display for Parameters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} cpu={:?}% ", self.cause, self.cpu_percent)?;
        write!(
            f,
            "addresses={} networks={} ",
            self.addresses, self.networks
        )?;
        write!(
            f,
            "patience={:?} pause={:?} rtt={:?} ",
            self.patience, self.pause_max, self.round_trip
        )?;
        write!(
            f,
            "resuming={}% contacts={} ",
            self.resuming_percent, self.contacts
        )?;
        write!(f, "store={:?}", self.store_latency)
    }
}

/// The state that the clients of a storm share.
struct Storm {
    scene: FaultTargets,
    parameters: Parameters,
    /// Makes all clients drop their connections. The online users keep theirs.
    disconnect: Notify,
    /// The clients that have a connection with a complete session.
    connected: Cell<usize>,
    /// The clients that have got in again after the loss of their first connection.
    returned: Cell<usize>,
    failed_attempts: Cell<usize>,
    /// The times of the online users' messages.
    round_trips: RefCell<Vec<Duration>>,
    /// The online users send no further messages.
    is_over: Cell<bool>,
    violations: RefCell<Vec<String>>,
}

fn user(number: usize) -> String {
    format!("c{number}")
}

fn account(number: usize) -> String {
    format!("{}@{DOMAIN}", user(number))
}

/// One of the clients that return.
struct Client {
    storm: Rc<Storm>,
    number: usize,
    rng: Rng,
    can_resume: bool,
    /// The id with which the client resumes its session.
    session_id: Option<String>,
    /// The number of stanzas that the session has received.
    handled: usize,
}

impl Client {
    async fn run(mut self) {
        let storm = self.storm.clone();
        let first_node = if storm.parameters.cause == Cause::Disconnect {
            self.number % NODES
        } else {
            0
        };
        let mut connection = self
            .connect(first_node)
            .await
            .expect("an idle cluster admits the client");
        let mut has_returned = false;

        loop {
            storm.connected.update(|count| count + 1);
            tokio::select! {
                biased;
                () = storm.disconnect.notified() => {}
                _ = self.serve(&mut connection) => {}
            }
            drop(connection);
            storm.connected.update(|count| count - 1);

            connection = self.reconnect().await;
            if !std::mem::replace(&mut has_returned, true) {
                storm.returned.update(|count| count + 1);
            }
        }
    }

    async fn reconnect(&mut self) -> Connection {
        loop {
            sleep(
                self.rng
                    .millis(50, self.storm.parameters.pause_max.as_millis() as u64),
            )
            .await;
            let place = self.storm.scene.nodes.choose(&mut self.rng);
            match self.connect(place).await {
                Ok(connection) => return connection,
                Err(_) => self.storm.failed_attempts.update(|count| count + 1),
            }
        }
    }

    /// One attempt to get a complete session.
    async fn connect(&mut self, place: usize) -> Result<Connection, DisconnectReason> {
        let address = self.storm.parameters.address(self.number);
        let mut connection =
            Connection::dial_from(address, &self.storm.scene.network, place, Port::Clients).await?;
        connection.set_patience(self.storm.parameters.patience);
        connection.log_in(&user(self.number), PASSWORD).await?;

        if let Some(id) = &self.session_id {
            connection
                .send(&format!(
                    "<resume xmlns='{SM}' previd='{id}' h='{}'/>",
                    self.handled
                ))
                .await?;
            let answer = connection.answer().await?;
            if answer.name == "resumed" {
                return Ok(connection);
            }
            self.storm.report("a resumption is refused".to_owned());
            self.session_id = None;
        }

        self.start_session(&mut connection).await?;
        Ok(connection)
    }

    /// Binds a resource, reads the roster and becomes available.
    async fn start_session(&mut self, connection: &mut Connection) -> Result<(), DisconnectReason> {
        self.ask(
            connection,
            "set",
            &format!("<bind xmlns='{BIND}'><resource>r</resource></bind>"),
        )
        .await?;

        let mut session_id = None;
        if self.can_resume {
            connection
                .send(&format!("<enable xmlns='{SM}' resume='true'/>"))
                .await?;
            let enabled = self
                .wait_for(connection, |element| element.name == "enabled")
                .await?;
            session_id = enabled.attr("id").map(str::to_owned);
            self.handled = 0;
        }

        self.ask(
            connection,
            "get",
            &format!("<query xmlns='{}'/>", ns::ROSTER),
        )
        .await?;

        let own_address = format!("{}/r", account(self.number));
        let is_own_presence = |element: &Element| {
            element.name == "presence"
                && element.attr("from") == Some(own_address.as_str())
                && element.attr("type").is_none()
        };
        connection.send("<presence/>").await?;
        self.wait_for(connection, is_own_presence).await?;

        self.session_id = session_id;
        Ok(())
    }

    async fn ask(
        &mut self,
        connection: &mut Connection,
        kind: &str,
        payload: &str,
    ) -> Result<(), DisconnectReason> {
        connection
            .send(&format!("<iq type='{kind}' id='q'>{payload}</iq>"))
            .await?;
        let answer = self
            .wait_for(connection, |element| element.attr("id") == Some("q"))
            .await?;
        if answer.attr("type") == Some("result") {
            Ok(())
        } else {
            Err(DisconnectReason(answer.xml))
        }
    }

    async fn wait_for(
        &mut self,
        connection: &mut Connection,
        is_wanted: impl Fn(&Element) -> bool,
    ) -> Result<Element, DisconnectReason> {
        loop {
            let element = connection.answer().await?;
            self.handle(connection, &element).await?;
            if is_wanted(&element) {
                return Ok(element);
            }
        }
    }

    /// Reads until the connection ends.
    async fn serve(&mut self, connection: &mut Connection) -> Result<(), DisconnectReason> {
        loop {
            let element = connection.receive().await?;
            self.handle(connection, &element).await?;
        }
    }

    /// Counts a stanza, and answers a request for an acknowledgement or a ping.
    async fn handle(
        &mut self,
        connection: &mut Connection,
        element: &Element,
    ) -> Result<(), DisconnectReason> {
        self.handled += usize::from(element.is_stanza());

        if element.name == "r" {
            connection
                .send(&format!("<a xmlns='{SM}' h='{}'/>", self.handled))
                .await?;
        } else if element.name == "iq" && element.attr("type") == Some("get") {
            let id = element.attr("id").unwrap_or_default();
            connection
                .send(&format!("<iq type='result' id='{id}' to='{DOMAIN}'/>"))
                .await?;
        }
        Ok(())
    }
}

impl Storm {
    /// Creates the accounts and their rosters, and connects all clients.
    async fn start(scene: FaultTargets, parameters: Parameters, rng: &mut Rng) -> Rc<Self> {
        let item = serde_json::to_vec(&Item {
            to: true,
            from: true,
            ..Item::default()
        })
        .unwrap();
        for number in 0..CLIENTS {
            let mut writes = vec![crate::runner::account(&account(number))];
            for distance in 1..=parameters.contacts / 2 {
                for contact in [number + distance, number + CLIENTS - distance] {
                    let roster = ROSTER.key(account(number));
                    writes.push(Write::SetField(
                        roster,
                        account(contact % CLIENTS),
                        item.clone(),
                    ));
                }
            }
            scene.store.put(Batch::unfenced(writes)).await;
        }

        let storm = Rc::new(Self {
            scene,
            parameters,
            disconnect: Notify::new(),
            connected: Cell::new(0),
            returned: Cell::new(0),
            failed_attempts: Cell::new(0),
            round_trips: RefCell::default(),
            is_over: Cell::new(false),
            violations: RefCell::default(),
        });
        for number in 0..CLIENTS {
            let can_resume = rng.below(100) < parameters.resuming_percent;
            let client = Client {
                storm: storm.clone(),
                number,
                rng: rng.fork(),
                can_resume,
                session_id: None,
                handled: 0,
            };
            spawn_local(client.run());
            sleep(Duration::from_millis(20)).await;
        }

        sleep(Duration::from_secs(5)).await;
        assert_eq!((storm.connected.get(), storm.returned.get()), (CLIENTS, 0));
        storm
    }

    fn report(&self, violation: String) {
        let mut violations = self.violations.borrow_mut();
        if !violations.contains(&violation) {
            violations.push(violation);
        }
    }

    /// Slows down the processors, the store and the clients' network. The preparation runs
    /// without these limits.
    fn apply_limits(&self) {
        let FaultTargets {
            nodes,
            network,
            store,
            ..
        } = &self.scene;
        for place in 0..NODES {
            nodes.cpu(place).limit(self.parameters.cpu_percent[place]);
            network.set_distance(OUTSIDE, place, self.parameters.round_trip / 2);
            network.set_distance(place, OUTSIDE, self.parameters.round_trip / 2);
        }
        store.set_latency(self.parameters.store_latency);
    }

    fn begin_fault(&self) {
        let nodes = self.scene.nodes.clone();
        match self.parameters.cause {
            Cause::Kill => nodes.kill(0, false),
            Cause::Drain => drop(spawn_local(async move { nodes.drain(0).await })),
            Cause::Disconnect => self.disconnect.notify_waiters(),
        }
    }

    /// Lets an online user write to itself. The user does not wait for its messages, so a stall
    /// counts for many of them.
    async fn chat(&self, mut connection: Connection, user: &str) -> Result<(), DisconnectReason> {
        let message = burst(&format!("{user}@{DOMAIN}/r"), "chat", 1);
        let mut sent_at = VecDeque::new();
        let mut handled = 0;

        // Without stream management, the death of a node can lose a stanza in transit.
        connection.send(&format!("<enable xmlns='{SM}'/>")).await?;
        connection.expect("enabled").await?;

        let mut next_at = Instant::now();
        while !self.is_over.get() || !sent_at.is_empty() {
            if let Ok(received) = timeout_at(next_at, connection.receive()).await {
                let element = received?;
                if element.attr("type") == Some("error") {
                    return Err(DisconnectReason(element.xml));
                }
                handled += usize::from(element.is_stanza());
                if element.name == "r" {
                    connection
                        .send(&format!("<a xmlns='{SM}' h='{handled}'/>"))
                        .await?;
                }
                if element.has("<body>") {
                    let since: Instant = sent_at.pop_front().expect("each message arrives once");
                    self.round_trips.borrow_mut().push(since.elapsed());
                }
                continue;
            }

            if sent_at
                .front()
                .is_some_and(|since| since.elapsed() > STALL_TIME_MAX)
            {
                return Err(DisconnectReason("no answer".to_owned()));
            }
            if !self.is_over.get() {
                sent_at.push_back(Instant::now());
                connection.send(&message).await?;
            }
            next_at += CHAT_INTERVAL;
        }
        Ok(())
    }

    /// Checks that each healthy node has the others in its view. A slower node may drain.
    fn check_members(&self) {
        for observer in self.parameters.healthy_nodes() {
            let members = self
                .scene
                .nodes
                .ask(observer, |system| system.members())
                .unwrap();
            for place in self.parameters.healthy_nodes() {
                let seen = members.iter().find(|seen| seen.member.node == name(place));
                if !seen
                    .is_some_and(|seen| matches!(seen.member.state, State::Up | State::Draining))
                {
                    self.report(format!("node {place} is removed"));
                }
            }
        }
    }

    /// Waits until all clients are in again. Returns the longest time in which none has returned.
    async fn wait_for_clients(&self) -> Duration {
        let mut returned = 0;
        let mut progress_at = Instant::now();
        let mut longest_stall = Duration::ZERO;

        while returned < CLIENTS || self.connected.get() < CLIENTS {
            sleep(Duration::from_millis(100)).await;
            self.check_members();

            longest_stall = longest_stall.max(progress_at.elapsed());
            if self.returned.get() > returned {
                returned = self.returned.get();
                progress_at = Instant::now();
            }
            if longest_stall > STALL_TIME_MAX {
                self.report(format!(
                    "{returned} clients have returned, and {} are in",
                    self.connected.get()
                ));
                break;
            }
        }
        longest_stall
    }
}

/// Plays the storm of a seed, and prints its line. Returns whether it has passed all checks.
fn play(seed: u64, is_loud: bool) -> bool {
    let parameters = Parameters::draw(seed);
    let script = Script {
        nodes: Some(NODES),
        ..Script::default()
    };

    simulate(
        seed,
        script,
        is_loud,
        async move |scene, script, mut rng| {
            start(&scene, 0, script.slow, &mut rng).await;
            let storm = Storm::start(scene.clone(), parameters, &mut rng).await;

            let mut chats = Vec::new();
            for (number, place) in parameters
                .healthy_nodes()
                .cycle()
                .take(ONLINE_USERS)
                .enumerate()
            {
                let user = format!("online{number}");
                let connection = log_in(&scene, place, &user).await;
                let storm = storm.clone();
                chats.push(spawn_local(async move {
                    if let Err(reason) = storm.chat(connection, &user).await {
                        storm.report(format!("an online user is not served: {}", reason.0));
                    }
                }));
            }
            storm.apply_limits();
            sleep(Duration::from_secs(3)).await;

            let epoch = || scene.nodes.status(1).unwrap().epoch.0;
            let first_epoch = epoch();
            let began = Instant::now();
            storm.round_trips.borrow_mut().clear();
            storm.begin_fault();
            let longest_stall = storm.wait_for_clients().await;
            let took = began.elapsed();

            // The presence of the last clients still causes work.
            sleep(Duration::from_secs(2)).await;
            storm.is_over.set(true);
            for chat in chats {
                chat.await.unwrap();
            }
            storm.check_members();

            let mut round_trips = storm.round_trips.take();
            round_trips.sort();
            let p95 = round_trips
                .get(round_trips.len() * 95 / 100)
                .copied()
                .unwrap_or_default();
            let longest = round_trips.last().copied().unwrap_or_default();
            if longest > ROUND_TRIP_MAX {
                storm.report("online users wait too long".to_owned());
            }
            if longest_stall > PROGRESS_INTERVAL + parameters.pause_max {
                storm.report("the progress is not steady".to_owned());
            }

            let violations = storm.violations.take();
            let verdict = if violations.is_empty() {
                "ok".to_owned()
            } else {
                format!("FAILED: {}", violations.join("; "))
            };
            println!(
                "seed {seed}: {parameters} | all_in={took:.1?} stall={longest_stall:.1?} failed_attempts={} \
             p95={}ms longest={}ms views={} | {verdict}",
                storm.failed_attempts.get(),
                p95.as_millis(),
                longest.as_millis(),
                epoch() - first_epoch,
            );
            violations.is_empty()
        },
    )
}

#[test]
fn all_clients_get_in_while_online_users_are_served() {
    let number = |variable: &str| {
        std::env::var(variable)
            .ok()
            .and_then(|text| text.parse::<u64>().ok())
    };
    if let Some(seed) = number("SEED") {
        crate::log::aloud();
        assert!(play(seed, true));
        return;
    }

    let first = number("FIRST").unwrap_or(0);
    let count = number("SEEDS").unwrap_or(DEFAULT_SEEDS);
    let failed: Vec<u64> = (first..first + count)
        .filter(|seed| !play(*seed, false))
        .collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}
