//! Each node follows the settings of the cluster. No node is told of a change here, so each must
//! find it by itself.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use muster_actors::System;
use muster_config::Config;
use muster_proto::store::CLUSTER;
use muster_simulation::{Fault, FaultTargets, ScheduledFault, play_with_tasks};
use muster_tenant_state::settings::{
    CLUSTER_SETTINGS, Edit, Editor, SettingChange, SettingsError, SettingsPatch,
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Runtime, Webhooks};

const KEYS: [&str; 3] = [
    "limits.resources_max",
    "archive.days_max",
    "archive.messages_max",
];
/// The interval of the follower, and the time of its read.
const POLL_TIME_MAX: Duration = Duration::from_millis(5_050);
/// A read that has begun during an outage of the store fails within this time.
const FAILURE_TIME_MAX: Duration = Duration::from_secs(1);

/// The values of [`KEYS`] in the options of a node. Null: the node has no process.
fn in_use(scene: &FaultTargets, place: usize) -> Value {
    json!(scene.nodes.ask(place, |system| {
        let options = &*system.options();
        json!([
            options.limits.resources_max,
            options.archive_days_max,
            options.archive_messages_max
        ])
    }))
}

/// Returns the number of the new revision.
async fn set(
    system: &System,
    config: &Config,
    key: &str,
    value: u64,
) -> Result<u64, SettingsError> {
    let patch = SettingsPatch {
        changes: [(key.into(), value.into())].into(),
        ..SettingsPatch::default()
    };
    Ok(Editor::new(config, &*system.storage())
        .change("test", &Edit::Patch(&patch))
        .await?
        .revision)
}

#[test]
fn a_change_reaches_a_node_that_was_paused_or_cut_off_or_restarted() {
    for (seed, fault) in (0..).zip([Fault::Pause(2), Fault::StoreCut(2), Fault::Kill(2, false)]) {
        println!("{fault:?}");
        // The file of the restarted node must not revert the change.
        let runtime = Runtime::new("[limits]\nresources_max = 7", Webhooks::default());
        let config = runtime.config(0);
        play_with_tasks(seed, 3, runtime, async move |scene, rng| {
            let act = ScheduledFault {
                at: Duration::ZERO,
                lasts: Duration::from_secs(12),
                fault,
            };
            let fault = tokio::task::spawn_local(act.play(scene.clone(), rng));
            sleep(Duration::from_secs(1)).await;
            scene.nodes.spawn(0, async move |system| {
                _ = set(&system, &config, KEYS[0], 8).await.unwrap()
            });
            let have_change = || [0, 1, 2].map(|place| in_use(&scene, place)[0] == 8);
            sleep(POLL_TIME_MAX).await;
            assert_eq!(have_change(), [true, true, false]);
            fault.await.unwrap();
            sleep(FAILURE_TIME_MAX + POLL_TIME_MAX).await;
            assert_eq!(have_change(), [true; 3]);
        });
    }
}

#[test]
fn concurrent_changes_under_random_faults_are_kept_and_reach_all_nodes() {
    for seed in 0..5 {
        println!("seed {seed}");
        let runtime = Runtime::new("", Webhooks::default());
        play_with_tasks(
            seed,
            3,
            Arc::<Runtime>::clone(&runtime),
            async move |scene, mut rng| {
                let confirmed = Rc::new(RefCell::new(vec![]));
                let start = Instant::now();
                for (place, key) in KEYS.into_iter().enumerate() {
                    let config = runtime.config(place);
                    let confirmed = confirmed.clone();
                    scene.nodes.spawn(place, async move |system| {
                        for round in 0..8 {
                            sleep_until(start + Duration::from_secs(round)).await;
                            match set(&system, &config, key, 1_000 + round).await {
                                Ok(revision) => {
                                    confirmed.borrow_mut().push((revision, key, 1_000 + round))
                                }
                                Err(error) => {
                                    assert!(matches!(error, SettingsError::Store(_)), "{error}")
                                }
                            }
                        }
                    });
                }
                scene.play_random_faults(&mut rng).await;
                // Each writer holds a reference until it ends or dies.
                while Rc::strong_count(&confirmed) > 1 {
                    sleep(Duration::from_millis(100)).await;
                }
                sleep(FAILURE_TIME_MAX + POLL_TIME_MAX).await;
                let document = scene
                    .store
                    .select(CLUSTER_SETTINGS.get(CLUSTER))
                    .await
                    .unwrap();
                assert!(confirmed.borrow().len() >= KEYS.len());
                for (number, key, value) in confirmed.take() {
                    let changes = SettingChange::all(
                        document
                            .revisions
                            .iter()
                            .find(|it| it.number == number)
                            .unwrap(),
                    );
                    assert_eq!(
                        Vec::from_iter(changes.iter().map(|it| (&*it.key, &it.new))),
                        [(key, &json!(value))]
                    );
                }
                let stored =
                    json!(KEYS.map(|key| document.entries[key].value.as_ref().unwrap().shown()));
                for place in 0..scene.nodes.count() {
                    assert_eq!(in_use(&scene, place), stored, "n{place}");
                }
            },
        );
    }
}
