//! A kind of entity that is defined outside `proto` and `actors` gets routing,
//! failover and handover.

use muster_actors::storage::Batch;
use muster_actors::{EntityKind, KindId, KindSpec};
use muster_proto::machine::{Machine, Step};
use muster_proto::options::Options;
use muster_proto::session::offline::WAITING;
use muster_proto::stanza::MessageType;
use muster_proto::{BareJid, Jid, Stanza};
use serde::{Deserialize, Serialize};

use super::{on_nodes, owner_of, wait_for};
use crate::client::connection::Connection;
use crate::environment::name;
use crate::fault::{FaultTargets, wait_ready};
use crate::runner::Script;

const COUNTERS: usize = 24;
const RECORD_OWNER: &str = "counters.lit";

/// Counts the stanzas that it gets, and answers each with the count. It stores nothing, so only a
/// replica or a handover keeps the count. A stanza with the id `erase` removes a record before its
/// answer, and `flush` waits for earlier writes.
#[derive(Clone, Serialize, Deserialize)]
struct Counter(u32);

impl Machine for Counter {
    type Input = Stanza;
    type Change = u32;

    fn new(_: BareJid) -> Self {
        Self(0)
    }

    fn handle(&mut self, stanza: Stanza, step: &mut Step<'_, Self>) {
        self.commit(1, step);
        let mut answer = Stanza::message(MessageType::Headline);
        (answer.from, answer.to) = (stanza.to.clone(), stanza.from.clone());
        answer.id = Some(self.0.to_string().into());

        let writes = match stanza.id.as_deref() {
            Some("erase") => vec![WAITING.clear(RECORD_OWNER)],
            Some("flush") => vec![],
            _ => return step.route(answer),
        };
        step.persist_then(writes, |_, step| step.route(answer));
    }

    fn apply(&mut self, more: u32) {
        self.0 += more;
    }

    fn is_idle(&self) -> bool {
        self.0 == 0
    }
}

impl EntityKind for Counter {
    const ID: KindId = KindId(128);
    const NAME: &'static str = "counter";

    fn entity_for(to: &Jid, _: Option<&Stanza>, _: &Options) -> Option<BareJid> {
        (to.domain().as_str() == "counters.lit").then(|| to.to_bare())
    }
}

fn counters() -> impl Iterator<Item = String> {
    (0..COUNTERS).map(|number| format!("c{number}@counters.lit"))
}

/// Sends one stanza to each counter, and expects that count from each.
async fn count(client: &mut Connection, expected: u32) {
    for counter in counters() {
        client
            .send(&format!("<message to='{counter}'/>"))
            .await
            .unwrap();
        let answer = wait_for(client, &counter).await;
        assert_eq!(
            answer.attr("id"),
            Some(expected.to_string().as_str()),
            "{}",
            answer.xml
        );
    }
}

fn owns_a_counter(scene: &FaultTargets, place: usize) -> bool {
    let owner = |counter: String| {
        scene
            .nodes
            .ask(0, |system| system.ring(&counter.parse().unwrap()).owner)
    };
    counters().any(|counter| owner(counter).flatten() == Some(name(place).to_string()))
}

#[test]
fn an_added_kind_survives_its_owner_and_moves_to_a_new_node() {
    for seed in 0..3 {
        let script = Script {
            nodes: Some(3),
            more_kinds: vec![KindSpec::of::<Counter>()],
            ..Script::default()
        };
        on_nodes(seed, script, 1, async |scene, mut clients| {
            // Only a managed session drops an answer that a new owner repeats after the
            // session has moved, too.
            clients[0]
                .send("<enable xmlns='urn:xmpp:sm:3'/>")
                .await
                .unwrap();
            // The first change sends a snapshot, and the second one is sent alone.
            count(&mut clients[0], 1).await;
            count(&mut clients[0], 2).await;

            assert!(owns_a_counter(&scene, 1));
            scene.nodes.kill(1, false);
            count(&mut clients[0], 3).await;
            assert!(!owns_a_counter(&scene, 1));

            let new = scene.nodes.add();
            scene.nodes.start(new);
            wait_ready(&scene.nodes, new).await;
            assert!(owns_a_counter(&scene, new));
            count(&mut clients[0], 4).await;

            // The new owner has replicas, too.
            scene.nodes.kill(new, false);
            count(&mut clients[0], 5).await;
            assert_eq!(scene.nodes.commits().faults(), Vec::<String>::new());
        });
    }
}

#[test]
fn a_new_owner_of_an_added_kind_does_not_repeat_a_confirmed_write() {
    let script = Script {
        nodes: Some(3),
        more_kinds: vec![KindSpec::of::<Counter>()],
        ..Script::default()
    };
    on_nodes(0, script, 1, async |scene, mut clients| {
        let owner = super::bystander(&scene, &format!("u0@{}", super::DOMAIN));
        let counter = counters()
            .find(|counter| owner_of(&scene, counter) == owner)
            .unwrap();
        clients[0]
            .send(&format!("<message to='{counter}' id='erase'/>"))
            .await
            .unwrap();
        wait_for(&mut clients[0], &counter).await;

        let entry = WAITING.set(RECORD_OWNER, &counter.parse().unwrap(), &());
        scene.store.put(Batch::unfenced(vec![entry])).await;
        scene.nodes.kill(owner, false);

        clients[0]
            .send(&format!("<message to='{counter}' id='flush'/>"))
            .await
            .unwrap();
        assert_eq!(
            wait_for(&mut clients[0], &counter).await.attr("id"),
            Some("2")
        );
        assert_eq!(scene.store.select(WAITING.count(RECORD_OWNER)).await, 1);
    });
}
