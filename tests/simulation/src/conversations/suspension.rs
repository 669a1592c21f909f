//! An administrator disables the account `u1` and enables it again, while its owner dies.

use muster_proto::accounts::Operation;
use tokio::task::spawn_local;

use super::fences::operate;
use super::socket_copies::around_owner;
use super::*;
use crate::sites::User;

const REASON: &str = "The invoice is open.";

/// The owner dies before, during or after the change. An administrator repeats a change
/// that is not confirmed.
#[test]
fn a_disabled_account_gets_no_session_through_a_failover_and_returns_with_its_password() {
    for seed in 0..16 {
        around_owner(seed, async move |scene, [owner, backup, third]| {
            let phone = User::connect(&scene, backup, "u1", "phone").await.unwrap();
            let tablet = User::connect(&scene, third, "u1", "tablet").await.unwrap();
            sleep(Duration::from_secs(5)).await;

            scene.network.slow(third, owner, Duration::from_millis(20));
            scene.network.slow(owner, backup, Duration::from_millis(20));
            let nodes = scene.nodes.clone();
            let death = spawn_local(async move {
                sleep(Duration::from_millis(10 * seed)).await;
                nodes.kill(owner, seed.is_multiple_of(2));
            });
            let disable = Operation::Disable(Some(REASON.to_owned().try_into().unwrap()));
            let since = Instant::now();
            while !operate(&scene, third, disable.clone()).await {
                assert!(
                    since.elapsed() < Duration::from_secs(120),
                    "seed {seed}: no confirmation"
                );
                sleep(Duration::from_millis(100)).await;
            }

            // Each user has an IP address, whose failed logins are limited. So
            // the attempts are few.
            for _ in 0..4 {
                for place in [backup, third] {
                    let refusal = User::connect(&scene, place, "u1", "laptop").await.err();
                    assert!(
                        refusal.as_ref().is_some_and(|it| it.0.contains(REASON)),
                        "seed {seed}: {refusal:?}"
                    );
                }
                sleep(Duration::from_secs(2)).await;
            }
            death.await.unwrap();
            assert!(
                phone.end().is_some() && tablet.end().is_some(),
                "seed {seed}: a session continues"
            );

            assert!(
                operate(&scene, third, Operation::Enable).await,
                "seed {seed}"
            );
            for place in [backup, third] {
                let user = User::connect(&scene, place, "u1", "phone").await.unwrap();
                user.chat(&user.address, "paid");
                user.expect("<body>paid").await;
            }
        });
    }
}
