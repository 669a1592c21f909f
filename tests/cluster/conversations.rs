//! The list of conversations in the API and by XEP-0430, through a failover and across sites.

use std::sync::Arc;

use muster_kit::poll_until;
use muster_tests::setup::{enter_room, listen_for};
use muster_tests::stage::Nodes;
use muster_tests::{Player, Stage};
use serde_json::{Value, json};

const SETTINGS: &str = "[archive]\ninbox = true\n";

/// Sends numbered messages, and waits until `reader` has the last one.
fn write(author: &Player, to: &str, kind: &str, count: usize, reader: &Player) {
    for number in 1..=count {
        author.says(&format!(
            "<message to='{to}' type='{kind}' id='{kind}{number}'><body>{number}</body></message>"
        ));
    }
    listen_for(reader, |heard| {
        heard.attr("id") == Some(&format!("{kind}{count}"))
    });
}

/// The first complete answer of the API.
fn list(nodes: &Nodes, account: &str, query: &str) -> Value {
    let ask = || {
        nodes
            .api(
                "GET",
                &format!("accounts/{account}/conversations{query}"),
                &Value::Null,
            )
            .1
    };
    poll_until("all rooms answer", ask, |page| page["complete"] == true)
}

#[test]
#[ignore = "slow: make test-all"]
fn unread_counts_survive_a_failover_and_the_api_reads_for_all_devices() {
    let nodes = Arc::new(Nodes::start(3, SETTINGS));
    let mut stage = Stage::at(&nodes, vec![0, 1]);
    let [account, hall] = ["capulet.lit", "conference.capulet.lit"].map(|domain| {
        let mut all = (0..).map(|number| format!("juliet{number}@{domain}"));
        all.find(|address| nodes.owner_of(&stage.real(address)) == "node-2")
            .unwrap()
    });
    let juliet = stage.enter(&format!("{account}/r"));
    let romeo = stage.enter("romeo@capulet.lit/r");
    stage.group(&[&account, "romeo@capulet.lit"], &[&hall]);
    enter_room(&romeo, &format!("{hall}/Romeo"));
    write(&romeo, &hall, "groupchat", 3, &romeo);
    write(&romeo, &account, "chat", 70, &juliet);
    nodes.take(2).kill();
    write(&romeo, &account, "chat", 5, &juliet);

    let [account, hall, peer] =
        [account.as_str(), &hall, "romeo@capulet.lit"].map(|jid| stage.real(jid));
    let first = list(&nodes, &account, "?limit=1");
    assert_eq!(
        (&first["total"], &first["unread_messages"]),
        (&json!(2), &json!(78)),
        "{first}"
    );
    assert_eq!(first["conversations"][0]["message"]["body"], "5");
    let second = list(
        &nodes,
        &account,
        &format!("?after={}", first["next"].as_str().unwrap()),
    );
    assert_eq!(
        (&second["conversations"][0]["kind"], &second["next"]),
        (&json!("room"), &Value::Null)
    );

    let read = |with: &str| {
        nodes
            .api(
                "POST",
                &format!("accounts/{account}/conversations/{with}/read"),
                &json!({}),
            )
            .0
    };
    assert_eq!(
        [read(&peer), read(&peer), read("nobody@capulet.lit")],
        [200, 200, 404]
    );
    let ask = |request: &str| {
        juliet.says(&format!("<iq type='get' id='q'>{request}</iq>"));
        String::from(&listen_for(&juliet, |heard| heard.attr("id") == Some("q")))
    };
    // The later requests share one refresh of the index, and then ask the room at the same time.
    juliet.says(&"<iq type='get' id='q'><inbox xmlns='urn:xmpp:inbox:1'/></iq>".repeat(3));
    for _ in 0..3 {
        let answer = String::from(&listen_for(&juliet, |heard| heard.attr("id") == Some("q")));
        assert!(answer.contains("all-unread='3'"), "{answer}");
    }
    let items = ask(
        "<pubsub xmlns='http://jabber.org/protocol/pubsub'><items node='urn:xmpp:mds:displayed:0'/></pubsub>",
    );
    assert!(
        items.contains(first["conversations"][0]["archive_id"].as_str().unwrap()),
        "{items}"
    );
    assert_eq!(read(&hall), 200);
    assert_eq!(
        list(&nodes, &account, "?unread_only=true")["conversations"],
        json!([])
    );
    assert_eq!(
        nodes
            .api(
                "DELETE",
                &format!("accounts/{account}/archive"),
                &Value::Null
            )
            .0,
        200
    );
    assert_eq!(list(&nodes, &account, "")["total"], 1);
}

#[test]
#[ignore = "slow: make test-all"]
fn the_list_moves_with_its_account_and_includes_rooms_of_another_site() {
    let juliet = "juliet@capulet.lit";
    let hall = "hall@conference.capulet.lit";
    let sites = Nodes::sites(&[1, 1], SETTINGS);
    let verona = sites.site(0);
    let mantua = sites.site(1);
    verona.account(juliet);
    assert_eq!(
        verona
            .api("POST", "rooms", &json!({ "jid": hall, "owner": juliet }))
            .0,
        201
    );
    for to in [juliet, hall, hall] {
        assert!(
            verona
                .api("POST", "messages", &json!({ "to": to, "body": "Hist" }))
                .0
                < 300
        );
    }
    let before = list(verona, juliet, "");
    assert_eq!(before["unread_messages"], 3, "{before}");
    verona.begin_move(juliet, "mantua");
    mantua.wait_for_home(juliet, "mantua");
    for site in [verona, mantua] {
        assert_eq!(list(site, juliet, ""), before);
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn an_absent_member_gets_each_message_once_through_a_failover() {
    let nodes = Arc::new(Nodes::start(3, SETTINGS));
    let mut stage = Stage::at(&nodes, vec![0]);
    let [account, hall] = ["capulet.lit", "conference.capulet.lit"].map(|domain| {
        let mut all = (0..).map(|number| format!("juliet{number}@{domain}"));
        all.find(|address| nodes.owner_of(&stage.real(address)) == "node-2")
            .unwrap()
    });
    let juliet = stage.enter(&format!("{account}/r"));
    let room =
        json!({ "jid": stage.real(&hall), "owner": stage.real(&account), "members_only": true });
    assert_eq!(nodes.api("POST", "rooms", &room).0, 201);
    let message =
        |number| format!("<message to='{hall}' type='groupchat'><body>{number}</body></message>");
    juliet.says(&(0..100).map(message).collect::<String>());
    for number in 0..=100 {
        let notice = listen_for(&juliet, |heard| heard.attr("type") == Some("headline"));
        assert_eq!(notice.children().next().unwrap().text(), number.to_string());
        if number == 0 {
            nodes.take(2).kill();
            juliet.says(&message(100));
        }
    }
}
