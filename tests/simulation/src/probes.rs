//! Clients that check [`Invariant::OncePerConnection`]. Every second one has stream management.
//! None resumes its session. Beside each, a script sends single messages, and checks
//! [`Invariant::CleanClose`].

use std::convert::Infallible;
use std::rc::Rc;

use muster_actors::storage::Batch;
use muster_kit::duplicates::DuplicateProbe;
use tokio::time::{Instant, sleep, timeout_at};

use crate::client::connection::{Connection, DOMAIN, DisconnectReason};
use crate::fault::FaultTargets;
use crate::invariant::Invariant;
use crate::oracle::{Oracle, Phase};
use crate::rng::Rng;
use crate::runner;

const SM: &str = "xmlns='urn:xmpp:sm:3'";

fn account(number: usize) -> String {
    format!("p{number}@{DOMAIN}")
}

/// Creates this number of accounts, and starts a client for each.
pub(crate) async fn start(scene: &FaultTargets, oracle: &Rc<Oracle>, count: usize, rng: &mut Rng) {
    for number in 0..count {
        scene
            .store
            .put(Batch::unfenced(vec![runner::account(&account(number))]))
            .await;
        tokio::task::spawn_local(run_script(
            scene.clone(),
            oracle.clone(),
            number,
            rng.fork(),
        ));
        let scene = scene.clone();
        let oracle = oracle.clone();
        let mut rng = rng.fork();
        tokio::task::spawn_local(async move {
            while oracle.phase() == Phase::Talk {
                let Err(why) =
                    connect(&scene, &oracle, number, (number + 1) % count, &mut rng).await;
                crate::note!(scene.history, "p{number} is disconnected: {}", why.0);
                sleep(rng.millis(200, 800)).await;
            }
        });
    }
}

/// Runs one session until its connection ends.
async fn connect(
    scene: &FaultTargets,
    oracle: &Oracle,
    number: usize,
    peer: usize,
    rng: &mut Rng,
) -> Result<Infallible, DisconnectReason> {
    let node = scene.nodes.choose(rng);
    let name = format!("s{}", rng.draw());
    let mut connection = Connection::open(&scene.network, node, &format!("p{number}")).await?;
    let bind = format!(
        "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>{name}</resource></bind>"
    );
    connection
        .send(&format!("<iq type='set' id='b'>{bind}</iq>"))
        .await?;
    connection.expect("iq").await?;
    if number % 2 == 1 {
        connection.send(&format!("<enable {SM}/>")).await?;
        connection.expect("enabled").await?;
    }
    let address = format!("{}/{name}", account(number));
    let mut probe = DuplicateProbe::new(
        name,
        address,
        account(peer),
        format!("probes@conference.{DOMAIN}"),
    );
    let mut received = 0;
    let mut has_ended = false;
    loop {
        match oracle.phase() {
            Phase::Talk => connection.send(&probe.compose()).await?,
            Phase::Last if !std::mem::replace(&mut has_ended, true) => {
                connection.send(&probe.compose_last()).await?
            }
            Phase::Rest | Phase::Last => {}
        }
        let next = Instant::now() + rng.millis(50, 250);
        while let Ok(element) = timeout_at(next, connection.receive()).await {
            let element = element?;
            received += u32::from(element.is_stanza());
            match probe.receive(&element.xml) {
                Err(what) => oracle.fault(Invariant::OncePerConnection, &what),
                Ok(Some(stanza)) => connection.send(&stanza).await?,
                Ok(None) if element.name == "r" => {
                    connection
                        .send(&format!("<a {SM} h='{received}'/>"))
                        .await?
                }
                Ok(None) => {}
            }
        }
    }
}

/// Logs in repeatedly, and sends the closing tag together with a message to the own account.
async fn run_script(scene: FaultTargets, oracle: Rc<Oracle>, number: usize, mut rng: Rng) {
    let user = format!("s{number}");
    scene
        .store
        .put(Batch::unfenced(vec![runner::account(&format!(
            "{user}@{DOMAIN}"
        ))]))
        .await;
    while oracle.phase() == Phase::Talk {
        let node = scene.nodes.choose(&mut rng);
        let pause = rng.millis(200, 1_500);
        let body = rng.draw();
        let script = async {
            let mut connection = Connection::open(&scene.network, node, &user).await?;
            connection
                .send("<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>")
                .await?;
            let is_bound = connection.expect("iq").await?.attr("type") == Some("result");
            sleep(pause).await;
            let message =
                format!("<message to='{user}@{DOMAIN}' type='chat'><body>{body}</body></message>");
            connection
                .send(&format!("{message}</stream:stream>"))
                .await?;
            // Only an error can precede the closing tag.
            connection
                .receive()
                .await
                .map(drop)
                .or_else(|why| if is_bound { Err(why) } else { Ok(()) })
        };
        if script.await.is_err_and(|why| why.is_clean())
            && scene.store.find(&body.to_string()).is_empty()
        {
            oracle.fault(
                Invariant::CleanClose,
                &format!("the message {body} of {user} is not stored"),
            );
        }
        sleep(rng.millis(50, 200)).await;
    }
}
