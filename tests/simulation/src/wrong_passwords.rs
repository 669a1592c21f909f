//! Forgotten devices that repeat an old password. They share the address of the user `u0`, and must
//! not keep anybody out.

use muster_actors::storage::Batch;
use tokio::time::sleep;

use crate::client::connection::{Connection, DOMAIN, address_of};
use crate::fault::FaultTargets;
use crate::rng::Rng;
use crate::runner::account;

/// Together they fail four times as often as their address may.
const DEVICES: usize = 20;

/// Starts the devices. They connect to this node until the history ends.
pub(crate) async fn start(scene: &FaultTargets, place: usize, rng: &mut Rng) {
    for user in (0..DEVICES).map(|number| format!("old{number}")) {
        scene
            .store
            .put(Batch::unfenced(vec![account(&format!("{user}@{DOMAIN}"))]))
            .await;

        let network = scene.network.clone();
        let mut rng = rng.fork();
        tokio::task::spawn_local(async move {
            sleep(rng.millis(0, 2_000)).await;
            loop {
                let login =
                    Connection::open_from(address_of("u0"), &network, place, &user, "old").await;
                assert!(login.is_err(), "{user} has logged in with a wrong password");
                sleep(rng.millis(4_000, 6_000)).await;
            }
        });
    }
}
