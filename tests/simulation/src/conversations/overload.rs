//! Storms of returning clients at nodes with little processor time. The clients give up after four
//! seconds of silence.

use std::cell::Cell;
use std::rc::Rc;

use muster_cluster::State;

use super::crowds::{Crowd, log_in};
use super::*;
use crate::network::Port;

/// While clients wait, some complete within this time.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const CLIENTS: usize = 500;

/// Runs a test on three nodes with this share of a core each, in percent. The crowd is connected
/// to the first node.
fn with_crowd<T: 'static>(
    percent: u32,
    test: impl AsyncFnOnce(FaultTargets, Rc<Crowd>) -> T + 'static,
) -> T {
    simulate(
        0,
        Script {
            nodes: Some(3),
            ..Script::default()
        },
        false,
        async move |scene, script, mut rng| {
            start(&scene, 0, script.slow, &mut rng).await;
            let crowd = Crowd::start(&scene, CLIENTS, false).await;
            for place in 0..3 {
                scene.nodes.cpu(place).limit(percent);
            }

            // A node reads its CPU quota once a second.
            sleep(Duration::from_secs(1)).await;
            test(scene, crowd).await
        },
    )
}

/// Waits until all clients have resumed, and checks their progress. Returns the time from the
/// first to the last.
async fn recovery(crowd: &Crowd) -> Duration {
    let mut first = None;
    let mut last = (0, Instant::now());
    while last.0 < CLIENTS {
        sleep(Duration::from_millis(100)).await;
        if crowd.resumed.get() > last.0 {
            last = (crowd.resumed.get(), Instant::now());
            first.get_or_insert(last.1);
        }
        assert!(
            last.1.elapsed() < PROGRESS_INTERVAL,
            "no client resumes after {} of {CLIENTS}",
            last.0
        );
    }
    first.unwrap().elapsed()
}

/// Kills the node of the crowd. Returns the time of the recovery.
fn kill(percent: u32) -> Duration {
    with_crowd(percent, async |scene, crowd| {
        let epoch = scene.nodes.status(1).unwrap().epoch;
        scene.nodes.kill(0, false);
        let took = recovery(&crowd).await;
        crowd.expect(1).await;
        assert_eq!(
            scene.nodes.status(1).unwrap().epoch,
            epoch.next(),
            "only the dead node is removed"
        );
        took
    })
}

#[test]
fn all_clients_of_a_dead_node_resume_and_twice_the_processor_time_admits_them_twice_as_fast() {
    let slow = kill(4);
    let fast = kill(8);
    // Two nodes with 4 % of a core need 12.5 s for the handshakes alone.
    assert!(slow < Duration::from_secs(25), "{slow:?}");
    assert!(slow.div_duration_f64(fast) >= 1.6, "{slow:?} and {fast:?}");
}

#[cfg(feature = "sabotage")]
#[test]
#[should_panic(expected = "no client resumes")]
fn without_the_admission_queue_the_cluster_does_not_recover() {
    muster_actors::sabotage::enable(muster_actors::sabotage::ADMIT_ALL);
    kill(4);
}

/// Lets a user write to itself, with one message in flight. Notes the longest round trip, and
/// counts the messages.
async fn chat(
    mut client: Connection,
    user: String,
    longest: Rc<Cell<Duration>>,
    count: Rc<Cell<usize>>,
) {
    loop {
        let since = Instant::now();
        client
            .send(&burst(&format!("{user}@{DOMAIN}/r"), "headline", 1))
            .await
            .unwrap();
        wait_for(&mut client, "<body>").await;
        longest.set(longest.get().max(since.elapsed()));
        count.set(count.get() + 1);
    }
}

#[test]
fn online_users_and_logins_each_keep_a_share_of_the_time() {
    with_crowd(4, async |scene, crowd| {
        let longest = Rc::default();
        let count = Rc::new(Cell::new(0));
        let mut online = Vec::new();
        for number in 0..200 {
            let user = format!("online{number}");
            online.push((log_in(&scene, 1 + number % 2, &user).await, user));
        }
        for (client, user) in online {
            tokio::task::spawn_local(chat(client, user, Rc::clone(&longest), count.clone()));
        }
        let rate = async |seconds: usize| {
            count.set(0);
            sleep(Duration::from_secs(seconds as u64)).await;
            count.get() / seconds
        };
        let alone = rate(2).await;
        scene.nodes.kill(0, false);
        sleep(Duration::from_secs(8)).await;
        longest.set(Duration::ZERO);
        let before = crowd.resumed.get();
        let beside = rate(5).await;
        // Without online users, two nodes could do 200 handshakes in that time.
        let resumed = crowd.resumed.get() - before;
        assert!(
            resumed >= 35 && beside >= alone / 2,
            "{resumed} logins; {beside} of {alone} messages"
        );
        assert!(
            longest.get() < Duration::from_secs(2),
            "{:?}",
            longest.get()
        );
    });
}

#[test]
fn a_drain_closes_connections_only_as_fast_as_the_other_nodes_admit_them() {
    with_crowd(6, async |scene, crowd| {
        let nodes = scene.nodes.clone();
        tokio::task::spawn_local(async move { nodes.drain(0).await });
        recovery(&crowd).await;
        crowd.expect(1).await;
        assert!(
            crowd.longest_absence.get() <= Duration::from_secs(15),
            "{:?}",
            crowd.longest_absence.get()
        );
    });
}

/// Lets a managed client write to itself until its connection ends.
async fn chat_until_closed(mut client: Connection, user: String, closed: Rc<Cell<usize>>) {
    let message = burst(&format!("{user}@{DOMAIN}/r"), "headline", 1);
    let mut handled = 0;
    while client
        .send(&format!(
            "{message}<a xmlns='urn:xmpp:sm:3' h='{handled}'/>"
        ))
        .await
        .is_ok()
    {
        while let Ok(element) = client.receive().await {
            handled += usize::from(element.is_stanza());
            if element.has("<body>") {
                break;
            }
        }
    }
    closed.set(closed.get() + 1);
}

/// A simulated node has one thread, so a heavier load would also stop its pings. `overload-slow` of
/// `muster-chaos` has such a load.
#[test]
fn a_slow_node_keeps_the_clients_that_it_can_serve() {
    with_crowd(1_000, async |scene, crowd| {
        let epoch = scene.nodes.status(1).unwrap().epoch;
        let closed = overload_first_node(&scene, 1_000).await;
        sleep(Duration::from_secs(40)).await;
        let status = scene.nodes.status(1).unwrap();
        assert_eq!(
            (status.epoch, status.nodes[0].seen.member.state),
            (epoch.next(), State::Draining)
        );
        assert_eq!((closed.get(), crowd.resumed.get()), (0, 0));
    });
}

/// Gives the first node a hundredth of a core, and more active clients than it can serve without
/// delay. Its two peers get this share of a core. Returns the number of those clients whose
/// connections have ended.
async fn overload_first_node(scene: &FaultTargets, peer_percent: u32) -> Rc<Cell<usize>> {
    let closed = Rc::new(Cell::new(0));
    let mut chats = Vec::new();
    for user in (0..150).map(|number| format!("active{number}")) {
        let mut client = log_in(scene, 0, &user).await;
        client
            .send("<enable xmlns='urn:xmpp:sm:3'/>")
            .await
            .unwrap();
        wait_for(&mut client, "<enabled").await;
        chats.push(chat_until_closed(client, user, closed.clone()));
    }

    for (place, percent) in [1, peer_percent, peer_percent].into_iter().enumerate() {
        scene.nodes.cpu(place).limit(percent);
    }
    for chat in chats {
        tokio::task::spawn_local(chat);
        sleep(Duration::from_millis(40)).await;
    }
    closed
}

#[test]
fn a_node_that_only_has_more_work_than_its_peers_stays() {
    on_three_nodes(0, 0, 0, async |scene, _| {
        let epoch = scene.nodes.status(1).unwrap().epoch;
        let closed = overload_first_node(&scene, 1).await;
        sleep(Duration::from_secs(40)).await;

        assert_eq!(
            (scene.nodes.status(1).unwrap().epoch, closed.get()),
            (epoch, 0)
        );
        let load = scene.nodes.status(0).unwrap().load;
        assert!(
            load.delay_millis >= 250 && load.utilization_percent >= 90,
            "{load:?}"
        );
        assert!((8..=10).contains(&load.thread_millicores), "{load:?}");
    });
}

#[test]
fn a_node_that_is_too_slow_for_the_work_of_its_peers_gives_up_its_clients() {
    on_three_nodes(0, 0, 0, async |scene, _| {
        // These users do not depend on the first node, so they keep its peers at work.
        let users = (0..).map(|number| format!("online{number}"));
        let users = users.filter(|user| owner_of(&scene, &format!("{user}@{DOMAIN}")) != 0);
        for user in users.take(8) {
            let place = owner_of(&scene, &format!("{user}@{DOMAIN}"));
            let client = log_in(&scene, 3 - place, &user).await;
            tokio::task::spawn_local(chat(client, user, Rc::default(), Rc::default()));
        }

        let closed = overload_first_node(&scene, 20).await;
        sleep(Duration::from_secs(20)).await;
        assert_eq!(
            closed.get(),
            150,
            "{:?}",
            scene.nodes.status(1).unwrap().load
        );
    });
}

#[test]
fn silent_connections_hold_up_a_login_only_briefly() {
    on_three_nodes(0, 0, 0, async |scene, _| {
        let mut silent = Vec::new();
        for _ in 0..400 {
            silent.push(
                Connection::dial(&scene.network, 0, Port::Clients)
                    .await
                    .unwrap(),
            );
        }
        // All connections have one address here, so the order of addresses does not help.
        log_in(&scene, 0, "romeo").await;
        sleep(Duration::from_secs(6)).await;
        assert_eq!(scene.nodes.status(0).unwrap().load.waiting_logins, 0);
    });
}

#[test]
fn a_login_that_waits_for_the_server_has_more_time() {
    simulate(
        0,
        Script {
            nodes: Some(2),
            ..Script::default()
        },
        false,
        async |scene, script, mut rng| {
            scene
                .nodes
                .configure(|options| options.limits.login_seconds_max = 1);
            start(&scene, 0, script.slow, &mut rng).await;
            let owner = scene.nodes.ask(0, |system| {
                system
                    .ring(&format!("romeo@{DOMAIN}").parse().unwrap())
                    .owner
            });
            let owner =
                usize::from(owner.flatten().unwrap() != crate::environment::name(0).to_string());
            let mut stranger = Connection::dial(&scene.network, 1 - owner, Port::Clients)
                .await
                .unwrap();
            stranger.header().await.unwrap();
            scene.nodes.pause(owner, true);
            let nodes = scene.nodes.clone();
            tokio::task::spawn_local(async move {
                sleep(Duration::from_millis(1_300)).await;
                nodes.pause(owner, false);
            });
            let since = Instant::now();
            log_in(&scene, 1 - owner, "romeo").await;
            assert!(since.elapsed() > Duration::from_secs(1));
            assert!(
                stranger
                    .answer()
                    .await
                    .unwrap_err()
                    .0
                    .contains("<connection-timeout")
            );
        },
    );
}
