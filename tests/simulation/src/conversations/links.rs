//! One link between nodes is slow and full.

use muster_cluster::Limits;

use super::*;
use crate::environment::name;
use crate::sites::User;

const ACCOUNTS: usize = 100;
const DELAY: Duration = Duration::from_millis(400);

/// The local parts whose addresses have this owner, and the second node as their backup node.
fn owned_by(scene: &FaultTargets, owner: usize, domain: &str) -> Vec<String> {
    let is_there = |local: &String| {
        let ring = scene
            .nodes
            .ask(0, |system| {
                system.ring(&format!("{local}@{domain}").parse().unwrap())
            })
            .unwrap();
        [ring.owner, ring.preference.get(1).cloned()]
            == [owner, 1].map(|place| Some(name(place).to_string()))
    };
    (0..ACCOUNTS)
        .map(|number| format!("u{number}"))
        .filter(is_there)
        .collect()
}

#[test]
fn one_slow_link_delays_only_the_rooms_that_use_it() {
    let limits = Limits {
        outbox_bytes_max: 256 << 10,
        ..Limits::default()
    };
    let script = Script {
        nodes: Some(3),
        limits,
        ..Script::default()
    };
    simulate(0, script, false, async |scene, _, mut rng| {
        start(&scene, ACCOUNTS, Duration::ZERO, &mut rng).await;
        sleep(Duration::from_secs(10)).await;
        let service = format!("conference.{DOMAIN}");
        let accounts = owned_by(&scene, 0, DOMAIN);
        let rooms = owned_by(&scene, 0, &service);
        let [free, delayed] = [0, 1].map(|index| format!("{}@{service}", rooms[index]));
        let near = User::connect(&scene, 0, &accounts[0], "r").await.unwrap();
        let flooder = User::connect(&scene, 0, &accounts[1], "r").await.unwrap();
        let far = User::connect(&scene, 2, &owned_by(&scene, 2, DOMAIN)[0], "r")
            .await
            .unwrap();
        near.enter(&free, "near").await;
        near.enter(&delayed, "near").await;
        far.enter(&delayed, "far").await;

        // The pacer would slow down a burst, so one large stanza fills the link.
        flooder.send(&format!(
            "<message to='{}' type='headline'><body>{}",
            far.bare(),
            "x".repeat(160_000)
        ));
        sleep(Duration::from_secs(1)).await;
        scene.network.slow(0, 2, DELAY);
        flooder.send("</body></message>");
        sleep(DELAY / 8).await;
        near.say(&delayed, "late");
        near.say(&free, "prompt");
        assert!(near.within(DELAY / 4, &["<body>prompt"]).await.is_some());
        assert!(
            near.within(DELAY / 4, &["<body>late"]).await.is_none(),
            "the link is not full"
        );
        far.expect("<body>late").await;
    });
}

#[test]
fn the_pacer_slows_down_only_the_busy_rooms_that_use_a_slow_link() {
    for uses_link in [false, true] {
        simulate(
            0,
            Script {
                nodes: Some(3),
                ..Script::default()
            },
            false,
            async move |scene, _, mut rng| {
                start(&scene, ACCOUNTS, Duration::ZERO, &mut rng).await;
                sleep(Duration::from_secs(10)).await;
                let service = format!("conference.{DOMAIN}");
                let room = format!("{}@{service}", owned_by(&scene, 0, &service)[0]);
                let near = owned_by(&scene, 0, DOMAIN);
                let far = owned_by(&scene, 2, DOMAIN);
                let mut users = Vec::new();
                for name in near[..8].iter().chain(&far[..usize::from(uses_link)]) {
                    let user = User::connect(&scene, 0, name, "r").await.unwrap();
                    user.enter(&room, name).await;
                    users.push(user);
                }
                scene.network.slow(0, 2, DELAY);
                for number in 0..160 {
                    users[number % 8].say(&room, &number.to_string());
                    sleep(Duration::from_millis(1)).await;
                }
                assert_eq!(
                    users[0].within(DELAY / 4, &["<body>159"]).await.is_none(),
                    uses_link
                );
            },
        );
    }
}
