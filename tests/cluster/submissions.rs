//! Messages that the API sends in the name of a user, across nodes and sites.

use std::sync::Arc;

use muster_kit::poll_until;
use muster_tests::Stage;
use muster_tests::stage::Nodes;
use serde_json::{Value, json};

fn bodies(nodes: &Nodes, account: &str) -> Value {
    let (_, page) = nodes.api("GET", &format!("accounts/{account}/archive"), &Value::Null);
    page["messages"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|message| message["body"].clone())
        .collect()
}

#[test]
#[ignore = "slow: make test-all"]
fn after_a_failover_only_the_refused_message_is_sent_again() {
    let nodes = Arc::new(Nodes::start(3, ""));
    let mut stage = Stage::at(&nodes, vec![1]);
    let [romeo, juliet] = [("romeo", "node-2"), ("juliet", "node-1")].map(|(name, owner)| {
        let mut accounts = (0..).map(|number| format!("{name}{number}@verona.lit"));
        accounts
            .find(|account| nodes.owner_of(&stage.real(account)) == owner)
            .unwrap()
    });
    stage.account(&romeo);
    let client = stage.bind(&format!("{juliet}/balcony"));
    let change = |verb: &str| {
        let request = format!("<{verb} xmlns='urn:xmpp:blocking'><item jid='{romeo}'/></{verb}>");
        client.asks(
            &format!("<iq id='b' type='set'>{request}</iq>"),
            "<iq id='b' type='result'/>",
        );
    };
    let send = |node: usize, body: &str| {
        let message =
            json!({ "from": stage.real(&romeo), "to": stage.real(&juliet), "body": body });
        nodes
            .api_at(
                node,
                &[("idempotency-key", body)],
                "POST",
                "messages",
                &message,
            )
            .0
    };
    assert_eq!(send(0, "one"), 200);
    change("block");
    assert_eq!([0, 1, 2].map(|node| send(node, "two")), [400; 3]);
    change("unblock");
    nodes.take(2).kill();
    nodes.wait_for(2);
    assert_eq!([send(1, "one"), send(1, "two"), send(0, "two")], [200; 3]);
    assert_eq!(bodies(&nodes, &stage.real(&juliet)), json!(["one", "two"]));
}

#[test]
#[ignore = "slow: make test-all"]
fn the_home_of_the_sender_takes_the_message() {
    let sites = Nodes::sites(&[1, 1], "");
    let juliet = "juliet@capulet.lit";
    let romeo = "romeo@capulet.lit";
    let verona = sites.site(0);
    for (jid, site) in [(juliet, 0), (romeo, 1)] {
        let account =
            json!({ "jid": jid, "password": "a long password", "site": sites.name(site) });
        assert_eq!(verona.api("POST", "accounts", &account).0, 201);
    }
    let message = json!({ "from": romeo, "to": juliet, "body": "Hist!" });
    let send = || verona.api_at(0, &[("idempotency-key", "1")], "POST", "messages", &message);
    poll_until("the primary site knows the home", send, |answer| {
        answer.0 == 200
    });
    assert_eq!((send().0, bodies(verona, romeo)), (200, json!(["Hist!"])));
    poll_until(
        "the message arrives",
        || bodies(verona, juliet),
        |it| *it == json!(["Hist!"]),
    );
}
