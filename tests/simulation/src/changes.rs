//! Clients that check [`Invariant::ChangeStays`]. Each blocks one address after the other
//! (XEP-0191 §3.3), and reads its list again.

use std::convert::Infallible;
use std::rc::Rc;

use muster_actors::storage::Batch;
use muster_proto::ns::{BIND, BLOCKING};
use tokio::time::sleep;

use crate::client::connection::{Connection, DOMAIN, DisconnectReason};
use crate::fault::FaultTargets;
use crate::invariant::Invariant;
use crate::oracle::{Oracle, Phase};
use crate::parser::Element;
use crate::rng::Rng;
use crate::runner;

/// The number of clients. Their accounts have different owners.
const CLIENTS: usize = 4;
/// The number of addresses that a client blocks.
const CHANGES_MAX: usize = 20;

/// Creates the accounts, and starts a client for each.
pub(crate) async fn start(scene: &FaultTargets, oracle: &Rc<Oracle>, rng: &mut Rng) {
    for number in 0..CLIENTS {
        let user = format!("c{number}");
        scene
            .store
            .put(Batch::unfenced(vec![runner::account(&format!(
                "{user}@{DOMAIN}"
            ))]))
            .await;

        let client = BlockingClient {
            user,
            oracle: oracle.clone(),
            rng: rng.fork(),
            confirmed: vec![],
        };
        tokio::task::spawn_local(client.run(scene.clone()));
    }
}

struct BlockingClient {
    user: String,
    oracle: Rc<Oracle>,
    rng: Rng,
    /// The addresses whose block the server has confirmed.
    confirmed: Vec<String>,
}

impl BlockingClient {
    async fn run(mut self, scene: FaultTargets) {
        loop {
            let Err(why) = self.run_session(&scene).await;
            crate::note!(scene.history, "{} is disconnected: {}", self.user, why.0);
            sleep(self.rng.millis(200, 800)).await;
        }
    }

    async fn run_session(&mut self, scene: &FaultTargets) -> Result<Infallible, DisconnectReason> {
        let node = scene.nodes.choose(&mut self.rng);
        let mut connection = Connection::open(&scene.network, node, &self.user).await?;
        let bind = format!("<bind xmlns='{BIND}'><resource>x</resource></bind>");
        self.request(&mut connection, "set", &bind).await?;

        loop {
            let list = self
                .request(
                    &mut connection,
                    "get",
                    &format!("<blocklist xmlns='{BLOCKING}'/>"),
                )
                .await?;
            for address in self.confirmed.extract_if(.., |address| !list.has(address)) {
                self.oracle.fault(
                    Invariant::ChangeStays,
                    &format!("{} no longer blocks {address}", self.user),
                );
            }

            if self.oracle.phase() != Phase::Talk || self.confirmed.len() >= CHANGES_MAX {
                sleep(self.rng.millis(3_000, 6_000)).await;
                continue;
            }
            let address = format!("b{}@{DOMAIN}", self.rng.draw());
            let block = format!("<block xmlns='{BLOCKING}'><item jid='{address}'/></block>");
            self.request(&mut connection, "set", &block).await?;
            self.confirmed.push(address);
            sleep(self.rng.millis(300, 1_200)).await;
        }
    }

    /// Returns the result of a request. An error ends the session.
    async fn request(
        &mut self,
        connection: &mut Connection,
        kind: &str,
        child: &str,
    ) -> Result<Element, DisconnectReason> {
        let id = self.rng.draw().to_string();
        connection
            .send(&format!("<iq type='{kind}' id='{id}'>{child}</iq>"))
            .await?;

        loop {
            let element = connection.answer().await?;
            match element.attr("type") {
                _ if element.attr("id") != Some(&id) => {}
                Some("result") => return Ok(element),
                _ => return Err(DisconnectReason(element.xml)),
            }
        }
    }
}
