//! Very large rooms, and a drain of many connections. `make test-long T=crowds`
//! runs the full sizes.

use std::cell::Cell;
use std::rc::Rc;

use muster_actors::storage::{self, Batch};
use muster_cluster::Limits;
use muster_proto::ns::{BIND, MUC, SM};
use muster_testbed::measure::own_cpu;

use super::*;
use crate::rng::Rng;

/// The clients that log in at the same time.
const LOGINS_AT_ONCE: usize = 200;
/// The time for one measured message, with its delayed work.
const WINDOW: Duration = Duration::from_secs(3);
const MEASURED_MESSAGES: usize = 6;

/// Clients that resume their sessions, and check that messages arrive once and in order.
pub(super) struct Crowd {
    scene: FaultTargets,
    count: usize,
    /// The clients are in the room. Otherwise all connect to the first node, and write to a partner
    /// when they have resumed.
    is_in_room: bool,
    ready: Cell<usize>,
    pub(super) resumed: Cell<usize>,
    /// The longest time from the end of a connection to the resumption.
    pub(super) longest_absence: Cell<Duration>,
    received: Cell<usize>,
}

/// All names have the same length, so bytes are comparable between sizes.
fn user(number: usize) -> String {
    format!("c{number:06}")
}

fn join(nick: &str) -> String {
    format!("<presence to='{ROOM}/{nick}'><x xmlns='{MUC}'/></presence>")
}

fn size(variable: &str, default: usize) -> usize {
    std::env::var(variable)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(default)
}

/// Waits while the counter rises towards the goal.
async fn reach(what: &str, counter: &Cell<usize>, goal: usize) {
    let mut last = (counter.get(), Instant::now());
    while counter.get() < goal {
        sleep(Duration::from_millis(10)).await;
        if counter.get() > last.0 {
            last = (counter.get(), Instant::now());
        }
        assert!(
            last.1.elapsed() < Duration::from_secs(60),
            "{what}: {} of {goal}",
            last.0
        );
    }
}

pub(super) async fn log_in(scene: &FaultTargets, place: usize, user: &str) -> Connection {
    scene
        .store
        .put(Batch::unfenced(vec![crate::runner::account(&format!(
            "{user}@{DOMAIN}"
        ))]))
        .await;
    let mut client = Connection::open(&scene.network, place, user).await.unwrap();
    ask(
        &mut client,
        "",
        &format!("<bind xmlns='{BIND}'><resource>r</resource></bind>"),
    )
    .await;
    client
}

impl Crowd {
    pub(super) async fn start(scene: &FaultTargets, count: usize, is_in_room: bool) -> Rc<Self> {
        let (ready, resumed, longest_absence, received) = Default::default();
        let crowd = Rc::new(Self {
            scene: scene.clone(),
            count,
            is_in_room,
            ready,
            resumed,
            longest_absence,
            received,
        });
        for number in 0..count {
            reach(
                "logins",
                &crowd.ready,
                number.saturating_sub(LOGINS_AT_ONCE),
            )
            .await;
            tokio::task::spawn_local(crowd.clone().run(number));
        }
        reach("logins", &crowd.ready, count).await;
        crowd
    }

    async fn run(self: Rc<Self>, number: usize) {
        let place = if self.is_in_room {
            number % self.scene.nodes.count()
        } else {
            0
        };
        let mut client = log_in(&self.scene, place, &user(number)).await;
        client
            .send(&format!("<enable xmlns='{SM}' resume='true'/>"))
            .await
            .unwrap();
        let id = client
            .expect("enabled")
            .await
            .unwrap()
            .attr("id")
            .unwrap()
            .to_owned();
        if self.is_in_room {
            client.send(&join(&user(number))).await.unwrap()
        } else {
            self.ready.set(self.ready.get() + 1)
        }
        let mut handled = 0;
        let mut next = 0;
        loop {
            let Ok(element) = client.receive().await else {
                drop(client);
                client = self
                    .resume(
                        number,
                        &format!("<resume xmlns='{SM}' previd='{id}' h='{handled}'/>"),
                    )
                    .await;
                continue;
            };
            assert!(
                !matches!(element.attr("type"), Some("error" | "unavailable")),
                "{}",
                element.xml
            );
            handled += usize::from(element.is_stanza());
            if element.name == "r" {
                drop(
                    client
                        .send(&format!("<a xmlns='{SM}' h='{handled}'/>"))
                        .await,
                );
            } else if element.has("<subject") {
                self.ready.set(self.ready.get() + 1);
            } else if element.has("<body>") {
                self.received.set(self.received.get() + 1);
                assert!(
                    element.has(&format!("<body>{next}</body>")),
                    "{next}: {}",
                    element.xml
                );
                next += 1;
            }
        }
    }

    async fn resume(&self, number: usize, request: &str) -> Connection {
        let FaultTargets { nodes, network, .. } = &self.scene;
        let mut rng = Rng::new(number as u64);
        let since = Instant::now();
        loop {
            sleep(rng.millis(100, 3_000)).await;
            if let Ok(mut client) =
                Connection::open(network, nodes.choose(&mut rng), &user(number)).await
                && client.send(request).await.is_ok()
                && let Ok(answer) = client.answer().await
            {
                assert_eq!(answer.name, "resumed", "{}", answer.xml);
                self.longest_absence
                    .set(self.longest_absence.get().max(since.elapsed()));
                self.resumed.set(self.resumed.get() + 1);
                if !self.is_in_room {
                    let partner = format!("{}@{DOMAIN}/r", user(self.count - 1 - number));
                    client.send(&burst(&partner, "chat", 1)).await.unwrap();
                }
                return client;
            }
        }
    }

    /// Checks that each client has got so many messages, and that none has failed.
    pub(super) async fn expect(self: &Rc<Self>, messages: usize) {
        reach("messages", &self.received, messages * self.count).await;
        sleep(WINDOW).await;
        assert_eq!(
            (self.received.get(), Rc::strong_count(self)),
            (messages * self.count, self.count + 1)
        );
    }
}

/// Runs a test on three nodes. It gets the creator of the room, and the place of the room's owner.
fn with_room<T: 'static>(
    script: Script,
    test: impl AsyncFnOnce(FaultTargets, Connection, usize) -> T + 'static,
) -> T {
    simulate(
        0,
        Script {
            nodes: Some(3),
            ..script
        },
        false,
        async move |scene, script, mut rng| {
            scene.nodes.configure(|options| {
                options.limits.room_occupants_max = 100_000;
                options.limits.room_presence_occupants_max = 10;
                options.limits.room_sent_bytes_per_minute_max = 1 << 40;
            });
            start(&scene, 0, script.slow, &mut rng).await;
            let mut creator = log_in(&scene, bystander(&scene, ROOM), "creator").await;
            creator.send(&join("creator")).await.unwrap();
            wait_for(&mut creator, "<subject").await;
            ask(
                &mut creator,
                &format!("to='{ROOM}'"),
                &crate::client::configuration(true),
            )
            .await;
            let name = scene
                .nodes
                .ask(0, |system| system.ring(&ROOM.parse().unwrap()).owner)
                .flatten()
                .unwrap();
            let owner = (0..3)
                .find(|place| crate::environment::name(*place).to_string() == name)
                .unwrap();
            test(scene, creator, owner).await
        },
    )
}

async fn say(client: &mut Connection, number: usize) {
    client
        .send(&format!(
            "<message to='{ROOM}' type='groupchat'><body>{number}</body></message>"
        ))
        .await
        .unwrap();
}

/// Fills a room, and kills its node while messages are pending. Returns the frames, bytes and CPU
/// microseconds of one delivery.
fn measure_and_kill(occupants: usize) -> [f64; 3] {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    let metrics = recorder.handle();
    let totals = move || {
        let text = metrics.render();
        let sent = |name: &str| -> f64 {
            let series = format!("muster_link_{name}_total{{direction=\"out\"}} ");
            text.lines()
                .find_map(|line| line.strip_prefix(&series)?.parse().ok())
                .unwrap_or_default()
        };
        [
            sent("messages"),
            sent("bytes"),
            own_cpu().as_secs_f64() * 1e6,
        ]
    };
    with_room(Script::default(), async move |scene, mut creator, owner| {
        let crowd = Crowd::start(&scene, occupants, true).await;
        say(&mut creator, 0).await;
        sleep(WINDOW * 10).await;
        let first = totals();
        sleep(WINDOW * MEASURED_MESSAGES as u32).await;
        let idle = totals();
        for number in 1..=MEASURED_MESSAGES {
            say(&mut creator, number).await;
            sleep(WINDOW).await;
        }
        let last = totals();
        let deliveries = (occupants * MEASURED_MESSAGES) as f64;
        let cost = [0, 1, 2].map(|at| (last[at] - idle[at] - (idle[at] - first[at])) / deliveries);
        println!(
            "{occupants} occupants: frames, bytes and CPU microseconds of a delivery: {cost:.3?}"
        );
        for number in 1..=5 {
            say(&mut creator, MEASURED_MESSAGES + number).await;
            sleep(Duration::from_millis(6)).await;
            if number == 3 {
                scene.nodes.kill(owner, false);
            }
        }
        crowd.expect(MEASURED_MESSAGES + 6).await;
        cost
    })
}

#[test]
fn a_large_room_survives_the_death_of_its_node() {
    measure_and_kill(300);
}

#[test]
#[ignore = "make test-long T=crowds"]
fn a_delivery_in_a_very_large_room_costs_no_more_than_in_a_room_of_500() {
    let [small, large] = [500, size("OCCUPANTS", 50_000)].map(measure_and_kill);
    assert!(small[0] > 0.0 && large[0] <= small[0] * 1.05 && large[1] <= small[1] * 1.05);
}

#[test]
fn the_receivers_of_a_large_room_do_not_fill_the_queue_of_writes() {
    let storage = storage::Config {
        queue_bytes_max: 60_000,
        ..storage::Config::default()
    };
    with_room(
        Script {
            storage,
            ..Script::default()
        },
        async |scene, mut creator, owner| {
            let crowd = Crowd::start(&scene, 300, true).await;
            scene.store.set_unavailable(true);
            for number in 0..12 {
                say(&mut creator, number).await;
                sleep(Duration::from_millis(300)).await;
            }
            crowd.expect(12).await;
            scene.nodes.kill(owner, false);
            scene.store.heal();
            say(&mut creator, 12).await;
            crowd.expect(13).await;
            assert_eq!(
                scene
                    .store
                    .log(muster_proto::archive::HISTORY.key(ROOM))
                    .await
                    .len(),
                13
            );
        },
    );
}

#[test]
fn a_room_refuses_occupants_before_its_snapshot_is_too_large_for_a_link() {
    let limits = Limits {
        message_bytes_max: 256 << 10,
        ..Limits::default()
    };
    with_room(
        Script {
            limits,
            ..Script::default()
        },
        async |scene, mut creator, owner| {
            let place = bystander(&scene, ROOM);
            let mut occupants = Vec::new();
            for number in 0..100 {
                let mut client = log_in(&scene, place, &user(number)).await;
                client
                    .send(&join(&format!("{number:01000}")))
                    .await
                    .unwrap();
                if !wait_for(&mut client, "<presence")
                    .await
                    .has("<resource-constraint")
                {
                    occupants.push(client);
                }
            }
            assert!((30..70).contains(&occupants.len()), "{}", occupants.len());
            scene.nodes.drain(owner).await;
            occupants.truncate(20);
            sleep(WINDOW * 4).await;
            say(&mut creator, 0).await;
            for client in &mut occupants {
                receives_burst(client, 1).await;
            }
        },
    );
}

#[test]
fn a_drain_of_many_connections_loses_no_session() {
    simulate(
        0,
        Script {
            nodes: Some(3),
            ..Script::default()
        },
        false,
        async |scene, script, mut rng| {
            start(&scene, 0, script.slow, &mut rng).await;
            let crowd = Crowd::start(&scene, size("CONNECTIONS", 450), false).await;
            let is_empty = Rc::new(Cell::new(None));
            let result = is_empty.clone();
            let since = Instant::now();
            scene.nodes.spawn(0, async move |system| {
                result.set(Some(system.drain(Duration::from_secs(20)).await))
            });
            while is_empty.get().is_none() {
                sleep(Duration::from_millis(100)).await;
            }
            println!(
                "{} connections: the drain took {:?} of simulated time",
                crowd.count,
                since.elapsed()
            );
            scene.nodes.kill(0, false);
            crowd.expect(1).await;
            assert_eq!(
                (is_empty.get(), crowd.resumed.get()),
                (Some(true), crowd.count)
            );
        },
    );
}

#[test]
fn a_new_node_is_not_ready_before_its_own_entities_have_replicas() {
    simulate(
        0,
        Script {
            nodes: Some(2),
            ..Script::default()
        },
        false,
        async |scene, script, mut rng| {
            start(&scene, 0, script.slow, &mut rng).await;
            let _crowd = Crowd::start(&scene, 900, false).await;
            let new = scene.nodes.add();
            for place in 0..new {
                scene
                    .network
                    .set_distance(new, place, Duration::from_millis(400))
            }
            scene.nodes.start(new);
            while !scene.nodes.is_ready(new) {
                sleep(Duration::from_millis(10)).await;
            }
            assert_eq!(scene.nodes.status(new).unwrap().load.lacking, 0);
        },
    );
}
