//! The daily pass removes exactly the expired entries of archives, also when its owner dies or the
//! cluster is overloaded.

use std::time::Duration;

use muster_actors::storage::Batch;
use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::archive::{ARCHIVE, sweep};
use muster_proto::store::{Key, Write};
use muster_simulation::{
    Fault, FaultTargets, Rng, ScheduledFault, play_with_tasks, skip_with_deadlines,
};
use tokio::time::{Instant, sleep};

use super::{DOMAIN, Runtime, Webhooks};

const DAY: Duration = Duration::from_secs(86_400);
/// The interval of the task, and a minute for the cluster's recovery and the pass.
const PASS_TIME_MAX: Duration = Duration::from_secs(660);
const ARCHIVES: usize = 8;

fn archive(number: usize) -> Key {
    ARCHIVE.key(format!("u{number}@{DOMAIN}"))
}

/// The entry that was this number of days and a half old at the start.
fn entry(days: u64) -> Vec<u8> {
    format!("<message xmlns='jabber:client' id='{days}'/>").into()
}

/// Stores five entries in each archive, and enough accounts for four pages.
async fn fill(scene: &FaultTargets) {
    let now = muster_actors::now().0 * 1_000;
    let day = DAY.as_micros() as u64;
    let mut writes = vec![];
    for number in 0..ARCHIVES {
        let append = |days| Write::Append(archive(number), now - days * day - day / 2, entry(days));
        writes.extend((0..5).rev().map(append));
        let names = (1..sweep::STEP / 2)
            .map(|it| format!("u{number}x{it}"))
            .chain([format!("u{number}")]);
        writes.extend(names.map(|name| ACCOUNTS.set(DOMAIN, &format!("{name}@{DOMAIN}"), &())));
    }
    scene.store.put(Batch::unfenced(writes)).await;
}

/// Waits until an archive has at most this number of entries, which must be the youngest.
async fn shrinks(scene: &FaultTargets, number: usize, kept: u64, since: Instant) {
    while scene.store.log(archive(number)).await.len() as u64 > kept {
        assert!(
            since.elapsed() < PASS_TIME_MAX,
            "u{number} has more than {kept} entries"
        );
        sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(
        scene.store.log(archive(number)).await,
        Vec::from_iter((0..kept).rev().map(entry))
    );
}

#[test]
fn each_day_removes_the_expired_entries_although_the_owner_dies_in_the_pass() {
    for seed in 0..3 {
        println!("seed {seed}");
        let runtime = Runtime::new("[archive]\ndays_max = 3", Webhooks::default());
        play_with_tasks(seed, 3, runtime, async |scene, mut rng| {
            fill(&scene).await;
            for kept in [3, 2] {
                shrinks(&scene, 0, kept, Instant::now()).await;
                assert!(
                    scene.store.log(archive(ARCHIVES - 1)).await.len() as u64 > kept,
                    "the pass has ended"
                );
                let owns = |place: &usize| {
                    scene.nodes.ask(*place, |it| it.owns_name(DOMAIN)) == Some(true)
                };
                scene
                    .nodes
                    .kill((0..scene.nodes.count()).find(owns).unwrap(), rng.one_in(2));
                scene.play_random_faults(&mut rng).await;
                let healed = Instant::now();
                for number in (0..ARCHIVES).rev() {
                    shrinks(&scene, number, kept, healed).await;
                }
                // The last page has further accounts.
                sleep(Duration::from_secs(10)).await;
                skip_with_deadlines(DAY);
            }
        });
    }
}

#[test]
fn a_pass_ends_under_a_permanent_overload() {
    // Starved nodes make the pass pause. With a slow store, a page takes longer than the request
    // for it. With outages, each page fails.
    for (faults, latency) in [
        ((0..3).map(Fault::Starve).collect(), 0),
        (vec![], 1_200),
        (vec![Fault::StoreAway], 50),
    ] {
        println!("{faults:?} {latency}");
        let runtime = Runtime::new("[archive]\ndays_max = 3", Webhooks::default());
        play_with_tasks(0, 3, runtime, async move |scene, _| {
            fill(&scene).await;
            scene.store.set_latency(Duration::from_millis(latency));
            for fault in faults {
                let scene = scene.clone();
                let lasts = if matches!(fault, Fault::StoreAway) {
                    Duration::from_secs(1)
                } else {
                    DAY
                };
                tokio::task::spawn_local(async move {
                    loop {
                        let act = ScheduledFault {
                            at: Duration::ZERO,
                            lasts,
                            fault: fault.clone(),
                        };
                        act.play(scene.clone(), Rng::new(0)).await;
                        sleep(Duration::from_secs(5)).await;
                    }
                });
            }
            // The last page is not among those of the first step.
            shrinks(&scene, ARCHIVES - 2, 3, Instant::now()).await;
        });
    }
}
