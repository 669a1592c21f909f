//! The event sender keeps the promises of docs/events.md and docs/journal.md.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat_n;
use std::sync::Arc;
use std::time::Duration;

use muster_actors::storage::Batch;
use muster_proto::domains::DomainState;
use muster_proto::events::{EVENTS, QUEUES, queue};
use muster_proto::options::Domain;
use muster_proto::store::StoreError;
use muster_simulation::{
    FaultTargets, Outcome, Rng, Script, play_script, play_with_tasks, skip_with_deadlines,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Runtime;
use super::webhooks::Reaction::{
    Accepts, AcceptsAndHangs, Hangs, IsGone, Refuses, Rejects, Throttles,
};
use super::webhooks::{ANSWER_TIME, Webhooks};

/// A journal that takes batches, and a webhook that takes single events.
const KEYS: &str = "[archive]\ninbox = true
    [[webhook]]\nname = 'vault'\nurl = 'https://vault'\nsecret_file = 'SECRET'\naddresses = ['*']
    journal = true\nbatch_max = 3
    [[webhook]]\nname = 'shop'\nurl = 'https://shop'\nsecret_file = 'SECRET'\naddresses = ['*']
    events = ['message', 'message_sent', 'room_message']";
const NAMES: [&str; 2] = ["vault", "shop"];

/// Plays a history of [`Script::platform`] with unsteady webhooks, and asserts that both get
/// their events in order.
///
/// The invariants of the history check the messages and the chains that the journal has accepted.
pub fn play_with_webhooks(seed: u64, script: Script, loud: bool) -> Outcome {
    play(seed, script, loud, &Webhooks::default())
}

fn play(seed: u64, script: Script, loud: bool, webhooks: &Webhooks) -> Outcome {
    let mut rng = Rng::new(seed);
    let reactions = [&[Accepts; 25][..], &[Refuses; 3], &[Hangs, AcceptsAndHangs]].concat();
    for name in NAMES {
        webhooks.plan(name, (0..200).map(|_| *rng.pick(&reactions)));
    }
    let script = Script {
        platform: true,
        tasks: Some(Runtime::new(KEYS, webhooks.clone())),
        ..script
    };
    let outcome = play_script(seed, script, loud);
    let [records, events] = NAMES.map(|name| webhooks.accepted(name));
    let mut last = BTreeMap::new();
    for record in &records {
        let number = record["number"].as_u64().unwrap();
        let before = last
            .insert(record["address"].to_string(), number)
            .unwrap_or(0);
        assert_eq!(number, before + 1, "seed {seed}: {record}");
    }
    assert!(!messages(&events).is_empty());
    assert_eq!(messages(&events), messages(&records), "seed {seed}");
    outcome
}

/// The events of the clients' numbered messages, by address and in order.
fn messages(events: &[Value]) -> BTreeMap<String, Vec<String>> {
    let is_numbered =
        |it: &&Value| it["type"] != "error" && it["id"].is_string() && it["body"] == it["id"];
    // Only a journal records a message to a room at its sender, too.
    let is_for_both = |it: &&Value| it["event"] != "message_sent" || it["type"] != "groupchat";
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for it in events.iter().filter(is_numbered).filter(is_for_both) {
        all.entry(it["address"].to_string())
            .or_default()
            .push(format!("{} {}", it["event"], it["id"]));
    }
    all
}

#[test]
fn a_cluster_without_faults_repeats_only_unconfirmed_events() {
    let script = Script {
        nodes: Some(3),
        acts: Some(vec![]),
        ..Script::default()
    };
    let webhooks = Webhooks::default();
    assert_eq!(play(0, script, false, &webhooks).violations, []);
    for name in NAMES {
        let attempts = webhooks.attempts(name);
        let mut confirmed = BTreeSet::new();
        for attempt in &attempts {
            let id = attempt.event["event_id"].to_string();
            assert!(!confirmed.contains(&id), "{attempt:?}");
            confirmed.extend((attempt.reaction == Accepts).then_some(id));
        }
        assert!(attempts.len() > confirmed.len());
        assert_eq!(webhooks.accepted(name).len(), confirmed.len());
    }
}

/// Adds events to the first queue of a receiver. Each has an address, a number and this body.
async fn store(
    scene: &FaultTargets,
    name: &str,
    events: impl IntoIterator<Item = (String, u64)>,
    body: &str,
) {
    store_in(scene, &queue(name, 0), events, body).await;
}

async fn store_in(
    scene: &FaultTargets,
    queue: &str,
    events: impl IntoIterator<Item = (String, u64)>,
    body: &str,
) {
    let write = |(address, id): (String, u64)| {
        let domain = address.split_once('@').unwrap().1;
        let at = muster_actors::now().0 * 1_000 + id;
        let json = json!({ "event_id": id, "body": body }).to_string();
        EVENTS.set(queue, &format!("{domain} {address} {at:016}"), &json.into())
    };
    scene
        .store
        .put(Batch::unfenced(events.into_iter().map(write).collect()))
        .await;
}

/// Waits, and returns the numbers of all events that have arrived at a webhook.
async fn arrived_after(seconds: u64, webhooks: &Webhooks, name: &str) -> Vec<u64> {
    sleep(Duration::from_secs(seconds)).await;
    webhooks
        .attempts(name)
        .iter()
        .map(|it| it.event["event_id"].as_u64().unwrap())
        .collect()
}

/// Sets the state of the domain `a.test`.
fn set_state(scene: &FaultTargets, state: DomainState) {
    let domain = Domain {
        name: "a.test".into(),
        state,
        ..Domain::default()
    };
    scene.nodes.ask(0, |system| {
        system
            .options()
            .domains
            .apply([(domain.name.clone(), Some(domain))])
    });
}

#[test]
fn a_journal_gets_large_records_of_a_suspended_domain_in_separate_requests() {
    let webhooks = Webhooks::default();
    play_with_tasks(
        0,
        1,
        Runtime::new(KEYS, webhooks.clone()),
        async move |scene, _| {
            set_state(&scene, DomainState::Suspended);
            webhooks.plan("vault", [Refuses].into_iter());
            store(
                &scene,
                "vault",
                [1, 2].map(|id| ("u@a.test".into(), id)),
                &"x".repeat(600_000),
            )
            .await;
            assert_eq!(arrived_after(3, &webhooks, "vault").await, [1, 1, 2]);
            assert!(
                webhooks
                    .attempts("vault")
                    .is_sorted_by(|one, next| one.at < next.at)
            );
        },
    );
}

#[test]
fn domains_take_turns_in_a_queue_and_a_suspended_one_waits() {
    let webhooks = Webhooks::default();
    play_with_tasks(
        0,
        1,
        Runtime::new(KEYS, webhooks.clone()),
        async move |scene, _| {
            let of = |domain: &str, id| (format!("u@{domain}"), id);
            set_state(&scene, DomainState::Suspended);
            webhooks.plan("shop", [Hangs].into_iter());
            store(
                &scene,
                "shop",
                (0..102)
                    .map(|id| of("b.test", id))
                    .chain([of("a.test", 200)]),
                "",
            )
            .await;
            assert_eq!(arrived_after(1, &webhooks, "shop").await, [0]);
            // An open request delays only its own address.
            store(&scene, "shop", [of("c.test", 201)], "").await;
            assert_eq!(arrived_after(1, &webhooks, "shop").await, [0, 201]);
            assert_eq!(
                arrived_after(20, &webhooks, "shop").await[2..],
                Vec::from_iter(0..102)
            );
            set_state(&scene, DomainState::Active);
            assert_eq!(arrived_after(1, &webhooks, "shop").await[104..], [200]);

            // A node has 32 requests open, each for another address. The turn of a
            // domain has 100 events.
            webhooks.plan("shop", repeat_n(Hangs, 200));
            let users = (300..500).map(|id| (format!("u{id}@b.test"), id));
            store(&scene, "shop", users.chain([of("c.test", 202)]), "").await;
            assert_eq!(arrived_after(1, &webhooks, "shop").await[105..].len(), 32);
            assert_eq!(arrived_after(46, &webhooks, "shop").await[105 + 100], 202);
        },
    );
}

#[test]
fn rejected_events_take_turns_with_the_new_events_of_their_domain() {
    let webhooks = Webhooks::default();
    play_with_tasks(
        0,
        1,
        Runtime::new(KEYS, webhooks.clone()),
        async move |scene, _| {
            webhooks.plan("shop", repeat_n(Rejects, 100_000));
            store(
                &scene,
                "shop",
                (0..1_000).map(|id| (format!("u{id}@b.test"), id)),
                "",
            )
            .await;
            sleep(Duration::from_secs(20)).await;
            webhooks.plan("shop", repeat_n(Hangs, 10_000));
            sleep(Duration::from_secs(40)).await;
            // This address sorts after all others. It waits for one turn of 100 rejected events,
            // and one event in the channel.
            store(&scene, "shop", [("z@b.test".into(), 1_000)], "").await;
            let before = webhooks.attempts("shop").len();
            sleep(Duration::from_secs(70)).await;
            let position = webhooks.attempts("shop")[before..]
                .iter()
                .position(|it| it.event["event_id"] == 1_000);
            // Up to 32 requests begin together, in any order.
            assert!(position.is_some_and(|it| it <= 101 + 32), "{position:?}");
        },
    );
}

#[test]
fn pauses_double_up_to_five_minutes_and_only_a_journal_keeps_an_event_after_a_week() {
    /// The most seconds from the end of one attempt to the next attempt.
    const PAUSES: [u64; 11] = [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300];
    /// A sender looks at its queue every 500 ms, and each read takes some milliseconds.
    const DELAY_MAX: Duration = Duration::from_millis(550);
    let runtime = Runtime::new(KEYS, Webhooks::default());
    play_with_tasks(
        0,
        1,
        Arc::<Runtime>::clone(&runtime),
        async move |scene, _| {
            let webhooks = &runtime.webhooks;
            for name in NAMES {
                webhooks.plan(
                    name,
                    [Hangs].into_iter().chain(repeat_n(Refuses, PAUSES.len())),
                );
                store(&scene, name, [("u@a.test".into(), 1)], "").await;
            }
            // The event survives a refusal after six days. The week ends before the last refusal.
            for (attempts, days) in [(PAUSES.len() - 1, 6), (PAUSES.len(), 1)] {
                while webhooks.attempts("shop").len() < attempts {
                    sleep(Duration::from_secs(1)).await;
                }
                sleep(Duration::from_secs(1)).await;
                skip_with_deadlines(Duration::from_secs(days * 86_400));
            }
            sleep(Duration::from_secs(1_200)).await;
            for name in NAMES {
                for (two, pause) in webhooks.attempts(name).windows(2).zip(PAUSES) {
                    let answer = if two[0].reaction == Hangs {
                        Duration::from_secs(15)
                    } else {
                        ANSWER_TIME
                    };
                    let limit = Duration::from_secs(pause);
                    let pause = two[1].at - two[0].at - answer;
                    assert!(
                        (limit / 2..limit + DELAY_MAX).contains(&pause),
                        "{limit:?}: {two:?}"
                    );
                }
                assert!(
                    scene
                        .store
                        .select(EVENTS.all(queue(name, 0)))
                        .await
                        .is_empty()
                );
            }
            assert_eq!(NAMES.map(|name| webhooks.attempts(name).len()), [13, 12]);
            assert_eq!(NAMES.map(|name| webhooks.accepted(name).len()), [1, 0]);
        },
    );
}

#[test]
fn an_event_that_grew_old_in_a_suspension_survives_a_short_outage() {
    let webhooks = Webhooks::default();
    play_with_tasks(
        0,
        1,
        Runtime::new(KEYS, webhooks.clone()),
        async move |scene, _| {
            set_state(&scene, DomainState::Suspended);
            webhooks.plan("shop", repeat_n(Refuses, 2));
            store(&scene, "shop", [("u@a.test".into(), 1)], "").await;
            skip_with_deadlines(Duration::from_secs(8 * 86_400));

            set_state(&scene, DomainState::Active);
            assert_eq!(arrived_after(10, &webhooks, "shop").await, [1, 1, 1]);
        },
    );
}

#[test]
fn refused_events_are_not_repeated_together_and_their_number_adds_no_load_on_the_store() {
    let webhooks = Webhooks::default();
    play_with_tasks(
        0,
        1,
        Runtime::new(KEYS, webhooks.clone()),
        async move |scene, _| {
            let queries_in_five_seconds = async || {
                let before = (scene.store.queries(), webhooks.attempts("shop").len());
                sleep(Duration::from_secs(5)).await;
                // Each attempt reads its event.
                scene.store.queries() - before.0 - (webhooks.attempts("shop").len() - before.1)
            };
            let idle = queries_in_five_seconds().await;
            webhooks.plan("shop", repeat_n(Refuses, 10_000));
            let events = (0..4_000).map(|id| (format!("u{}@b.test", id / 100), id));
            store(&scene, "shop", events, "").await;
            sleep(Duration::from_secs(70)).await;
            // A scan reads ten pages of refused events in a second. Each turn of the domain
            // takes two more queries.
            let loaded = queries_in_five_seconds().await;
            assert!(
                loaded <= idle + 5 * 10 * 3 + 10,
                "{idle} queries without events, {loaded} with them"
            );

            webhooks.plan("vault", repeat_n(Refuses, 10_000));
            store(
                &scene,
                "vault",
                [1, 2, 3].map(|id| (format!("u{id}@b.test"), id)),
                "",
            )
            .await;
            sleep(Duration::from_secs(40)).await;
            let attempts = webhooks.attempts("vault");
            assert!(
                attempts
                    .chunks(3)
                    .any(|three| three[0].at != three[three.len() - 1].at),
                "{attempts:?}"
            );
        },
    );
}

#[test]
fn single_events_share_their_reads_and_removals() {
    let webhooks = Webhooks::default();
    let runtime = Runtime::new(KEYS, webhooks.clone());
    play_with_tasks(0, 1, runtime, async move |scene, _| {
        let cost_of = async |accounts: u64, events: u64| {
            let before = (scene.store.queries(), scene.store.batches());
            let event = |id| (format!("u{}@b.test", id % accounts), id);
            store(&scene, "shop", (0..events).map(event), "").await;
            sleep(Duration::from_secs(20)).await;

            let waiting = scene.store.select(EVENTS.all(queue("shop", 0))).await;
            assert_eq!(waiting, []);
            (
                scene.store.queries() - before.0,
                scene.store.batches() - before.1,
            )
        };
        let idle = cost_of(1, 0).await;

        for accounts in [1, 40] {
            let (queries, batches) = cost_of(accounts, 1_000).await;
            println!("{accounts} accounts: {queries} queries, {batches} batches, idle {idle:?}");
            // Each answer takes 10 ms, so ten answers to one account share a removal.
            assert!(queries <= idle.0 + 200 && batches <= idle.1 + 125);
        }
        assert_eq!(webhooks.attempts("shop").len(), 2_000);
    });
}

#[test]
fn a_failed_removal_repeats_the_events_in_their_order() {
    let webhooks = Webhooks::default();
    let runtime = Runtime::new(KEYS, webhooks.clone());
    play_with_tasks(0, 1, runtime, async move |scene, _| {
        let events = (0..100).map(|id| ("u@a.test".into(), id));
        store(&scene, "shop", events, "").await;
        while webhooks.attempts("shop").len() < 30 {
            sleep(ANSWER_TIME).await;
        }
        let error = StoreError::Failed("told to".into());
        scene.store.fail_writes(Some(error));
        sleep(Duration::from_millis(150)).await;
        scene.store.heal();

        let arrived = arrived_after(20, &webhooks, "shop").await;
        assert!(arrived.len() > 100 && arrived.ends_with(&[99]));
        assert!(
            arrived.is_sorted_by(|one, next| *next <= one + 1),
            "{arrived:?}"
        );
    });
}

#[test]
fn all_nodes_obey_the_pause_that_a_webhook_asks_for() {
    let webhooks = Webhooks::default();
    let runtime = Runtime::new(KEYS, webhooks.clone());
    play_with_tasks(0, 3, runtime, async move |scene, _| {
        webhooks.plan("shop", [Throttles].into_iter());
        store(&scene, "shop", [("u@a.test".into(), 0)], "").await;
        while arrived_after(1, &webhooks, "shop").await.is_empty() {}

        for number in 1..QUEUES {
            let event = (format!("u{number}@a.test"), number.into());
            store_in(&scene, &queue("shop", number), [event], "").await;
        }
        scene.nodes.kill(1, false);
        assert_eq!(arrived_after(115, &webhooks, "shop").await, [0]);
        sleep(Duration::from_secs(8)).await;
        assert_eq!(webhooks.accepted("shop").len(), usize::from(QUEUES));
    });
}

#[test]
fn a_webhook_that_is_gone_gets_no_requests_and_only_a_journal_keeps_its_queue() {
    let webhooks = Webhooks::default();
    let runtime = Runtime::new(KEYS, webhooks.clone());
    play_with_tasks(0, 1, runtime, async move |scene, _| {
        let add = async |name, id| store(&scene, name, [("u@a.test".into(), id)], "").await;
        for name in NAMES {
            add(name, 1).await;
            assert_eq!(arrived_after(2, &webhooks, name).await, [1]);
            // The probe repeats the last accepted event. Its success shows that the webhook works.
            webhooks.plan(name, [IsGone].into_iter());
            add(name, 2).await;
            assert_eq!(arrived_after(5, &webhooks, name).await[1..], [2, 1, 2]);

            webhooks.plan(name, repeat_n(IsGone, 2));
            for id in [3, 4] {
                add(name, id).await;
                assert_eq!(arrived_after(100, &webhooks, name).await[4..], [3, 2]);
            }
            let waiting = scene.store.select(EVENTS.all(queue(name, 0))).await;
            assert_eq!(waiting.len(), if name == "vault" { 2 } else { 0 });
        }
        assert_eq!(arrived_after(1, &webhooks, "vault").await[6..], [3, 4]);
    });
}
