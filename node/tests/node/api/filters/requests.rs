//! A filter that decides on joins, new rooms and contact requests, and answers requests.

use std::collections::BTreeSet;

use muster_proto::ns::{DISCO_INFO, MUC};

use super::super::diagnostics::{Cluster, PASSWORD};
use super::super::failover::Server;
use super::*;

const POINTS: &str = "urn:example:points";
const TEAM: &str = "app1_team@conference.capulet.lit";
const JOINED: &str = "code='110'";

/// Answers as the attribute `do` in the stanza says. `None` closes the connection.
pub(super) fn decide(question: &Value, service: &Mutex<Service>) -> Option<Value> {
    service.lock().questions.push(question.clone());
    let xml = question["xml"].as_str()?;
    let order = xml.split_once(" do='").map(|(_, rest)| rest);
    let order = order.and_then(|rest| rest.split('\'').next());
    if order == Some("wait") {
        let gate = service.lock().gate.clone();
        drop(gate.read());
    }

    let answer = |payload: &str| json!({ "action": "answer", "payload": payload });
    Some(match order {
        Some("die") => return None,
        Some("refuse") => json!({ "action": "refuse", "condition": "forbidden", "reason": "No." }),
        Some("empty") => json!({ "action": "answer" }),
        Some("forge") => answer("<a xmlns='b'/></iq><message><body>forged</body></message><iq>"),
        _ if question["kind"] == "request" => answer(&format!(
            "<points xmlns='{POINTS}'>{}</points>",
            question["user"].as_str()?
        )),
        _ => json!({ "action": "pass" }),
    })
}

fn rules() -> Value {
    json!([
        { "name": "points", "namespace": [POINTS], "action": "ask", "filter": "f" },
        { "name": "rooms", "to": ["app1_*@conference.capulet.lit"], "kinds": ["room"], "action": "ask", "filter": "f" },
        { "name": "contacts", "kinds": ["subscription"], "action": "ask", "filter": "f" },
    ])
}

fn points(attributes: &str, order: &str) -> String {
    format!("<iq type='get' id='p' {attributes}><query xmlns='{POINTS}' do='{order}'/></iq>")
}

fn enter(occupant: &str, order: &str) -> String {
    let x = format!("<x xmlns='{MUC}' do='{order}'><password>sesame</password></x>");
    format!("<presence to='{occupant}'>{x}</presence>")
}

/// Sends a request, and returns its answer from the id on.
fn answer_to(client: &mut Client, request: &str) -> String {
    client.say(request);
    client.until(" id='p' ");
    client.ask("", &["</iq>", "type='result'/>"])
}

/// Creates [`TEAM`], and opens it with its defaults.
fn create(client: &mut Client, nick: &str) {
    client.ask(&enter(&format!("{TEAM}/{nick}"), "pass"), &["code='201'"]);
    let form = "<query xmlns='http://jabber.org/protocol/muc#owner'><x xmlns='jabber:x:data' type='submit'/></query>";
    client.request(&format!("to='{TEAM}'"), form);
}

#[test]
fn a_service_decides_on_rooms_and_contacts_and_learns_no_password() {
    let scene = Scene::new("timeout_ms = 5000", rules());
    let mut juliet = scene.user("juliet");
    let mut nurse = scene.user("nurse");
    // This reads the rest of the nurse's login.
    answer_to(&mut nurse, &points("", "empty"));
    scene.service.lock().questions.clear();
    let as_nurse = format!("{TEAM}/Nurse");

    let refusal = nurse.ask(&enter(&as_nurse, "refuse"), &["</error>"]);
    assert!(
        refusal.contains("<forbidden") && refusal.contains("No."),
        "{refusal}"
    );
    create(&mut juliet, "Juliet");
    let failure = nurse.ask(&enter(&as_nurse, "die"), &["</error>"]);
    assert!(failure.contains("is not available now"), "{failure}");
    nurse.ask(&enter(&as_nurse, "pass"), &[JOINED]);
    let request =
        format!("<presence type='subscribe' to='{JULIET}'><a xmlns='b' do='refuse'/></presence>");
    nurse.ask(&request, &["<forbidden"]);

    let questions = std::mem::take(&mut scene.service.lock().questions);
    let line = |it: &Value| {
        assert!(!it.to_string().contains("sesame"), "{it}");
        let members = ["kind", "user", "room", "nickname", "affiliation"];
        members
            .map(|name| it[name].as_str().unwrap_or("-"))
            .join(" ")
    };
    let mut lines = Vec::from_iter(questions.iter().map(line));
    // The nurse has tried twice to join.
    lines.dedup();
    assert_eq!(
        lines,
        [
            format!("new_room nurse@capulet.lit {TEAM} Nurse none"),
            format!("new_room {JULIET} {TEAM} Juliet none"),
            format!("join nurse@capulet.lit {TEAM} Nurse none"),
            "subscription nurse@capulet.lit - - -".into(),
        ]
    );

    let explain = |query: &str| {
        let path = format!("/rules/explain?from={JULIET}&{query}");
        let explanation = scene.api.does("GET", "/rules/explain", &path, Value::Null);
        explanation["matches"][0]["name"].clone()
    };
    assert_eq!(explain(&format!("to={TEAM}&kind=new_room")), "rooms");
    assert_eq!(
        explain(&format!("to=capulet.lit&namespace={POINTS}")),
        "points"
    );
    assert_eq!(explain("to=capulet.lit&namespace=b"), Value::Null);
}

#[test]
fn a_service_answers_the_requests_of_clients_and_other_servers_and_forges_nothing() {
    let scene = Scene::new("timeout_ms = 5000", rules());
    let mut juliet = scene.user("juliet");
    let mut other = scene.other();
    assert_eq!(
        scene.status("POST", "/rooms", json!({ "jid": TEAM, "public": true })),
        201
    );

    for to in [
        "capulet.lit",
        JULIET,
        "nurse@capulet.lit",
        "conference.capulet.lit",
        "pubsub.capulet.lit",
        TEAM,
    ] {
        for (client, from, user) in [
            (&mut juliet, "", JULIET),
            (&mut other, "from='romeo@other.lit/r'", "romeo@other.lit"),
        ] {
            for (order, expected) in [
                (
                    "answer",
                    format!("type='result'><points xmlns='{POINTS}'>{user}</points></iq>"),
                ),
                ("empty", "type='result'/>".into()),
                ("refuse", "<forbidden".into()),
                ("forge", "<resource-constraint".into()),
            ] {
                let answer = answer_to(client, &points(&format!("{from} to='{to}'"), order));
                assert!(
                    answer.contains(&expected)
                        && !answer.contains("forged")
                        && !answer.contains("urn:muster"),
                    "{user} to {to}: {answer}"
                );
            }
            assert_eq!(std::mem::take(&mut scene.service.lock().questions).len(), 4);
        }
    }
}

#[test]
fn the_capabilities_of_a_domain_follow_its_own_rules() {
    let more = "domains = ['capulet.lit']\n[[domain]]\nname = 'montague.lit'";
    let scene = Scene::new(more, json!([]));
    let hash = |domain: &str| {
        let account = json!({ "jid": format!("paris@{domain}"), "password": "secret" });
        scene.status("POST", "/accounts", account);
        let mut client = scene
            .api
            .authenticate(&format!("paris@{domain}"), "PLAIN", "secret", "");
        client.until(" ver='");
        client.until("'")
    };
    let before = ["capulet.lit", "montague.lit"].map(hash);

    let list = json!({ "rules": rules() });
    assert_eq!(scene.status("PUT", "/rules?domain=capulet.lit", list), 200);
    let after = ["capulet.lit", "montague.lit"].map(hash);
    assert!(before[0] != after[0] && before[1] == after[1]);

    let query = format!(
        "<query xmlns='{DISCO_INFO}' node='urn:muster:server#{}'/>",
        after[0]
    );
    let request = format!("<iq type='get' id='p' to='capulet.lit'>{query}</iq>");
    let info = answer_to(&mut scene.user("juliet"), &request);
    assert!(info.contains(POINTS), "{info}");
}

#[test]
fn a_waiting_join_holds_only_the_later_stanzas_of_its_sender_to_that_room() {
    let scene = Scene::new("timeout_ms = 5000", rules());
    let mut juliet = scene.user("juliet");
    let mut nurse = scene.user("nurse");
    create(&mut juliet, "Juliet");
    let say = |to: &str, kind: &str, text: &str| {
        format!("<message to='{to}' type='{kind}'><body>{text}</body></message>")
    };

    let gate = scene.service.lock().gate.clone();
    let closed = gate.write();
    nurse.say(&enter(&format!("{TEAM}/Nurse"), "wait"));
    nurse.say(&say(TEAM, "groupchat", "third"));
    nurse.say(&say(JULIET, "chat", "first"));
    muster_kit::wait_until(|| scene.service.lock().questions.len() == 2);

    assert_eq!(next_body(&mut juliet), "first");
    juliet.say(&say(TEAM, "groupchat", "second"));
    assert_eq!(next_body(&mut juliet), "second");
    drop(closed);
    assert_eq!(next_body(&mut juliet), "third");
}

/// While the filter decides on a request of the occupant `Romeo` to Juliet, she gets the other
/// traffic of the room. `request` sends the request, and then the private message `last`. `talk`
/// sends a message to all occupants.
fn check_relayed_request(
    scene: &Scene,
    juliet: &mut Client,
    request: impl FnOnce(&mut Client),
    talk: impl Fn(&mut Client, usize),
    mut other: Client,
) {
    /// More than the usual window of the component's connection.
    const COUNT: usize = 100;
    let gate = scene.service.lock().gate.clone();
    let closed = gate.write();
    request(&mut other);
    muster_kit::wait_until(|| scene.service.lock().questions.len() == 1);

    for number in 0..COUNT {
        talk(&mut other, number);
    }
    for number in 0..COUNT {
        assert_eq!(next_body(juliet), number.to_string());
    }

    drop(closed);
    assert_eq!(next_body(juliet), "last");
    other.until("</points>");
}

fn message(addresses: &str, kind: &str, text: impl std::fmt::Display) -> String {
    format!("<message {addresses} type='{kind}'><body>{text}</body></message>")
}

#[test]
fn a_request_in_a_room_of_another_server_holds_only_its_occupant() {
    let scene = Scene::new("timeout_ms = 5000", rules());
    let mut juliet = scene.user("juliet");
    let mut other = scene.other();
    juliet.say(&enter(&format!("tomb@{OTHER}/Juliet"), "pass"));
    other.until("<presence");
    other.until(" from='");
    let to = other.until("'");

    let of = |nick: &str| format!("from='tomb@{OTHER}/{nick}' to='{to}'");
    check_relayed_request(
        &scene,
        &mut juliet,
        |other| {
            other.say(&points(&of("Romeo"), "wait"));
            other.say(&message(&of("Romeo"), "chat", "last"));
        },
        |other, number| {
            let kind = ["groupchat", "chat"][number % 2];
            other.say(&message(&of("Paris"), kind, number));
        },
        other,
    );
}

#[test]
fn a_request_in_a_room_of_another_domain_holds_only_its_occupant() {
    const TOMB: &str = "tomb@conference.montague.lit";
    let more = "timeout_ms = 5000\ndomains = ['capulet.lit']\n[[domain]]\nname = 'montague.lit'";
    let scene = Scene::new(more, json!([]));
    let list = json!({ "rules": [rules()[0]] });
    assert_eq!(scene.status("PUT", "/rules?domain=capulet.lit", list), 200);
    assert_eq!(scene.status("POST", "/rooms", json!({ "jid": TOMB })), 201);
    for jid in [JULIET, "romeo@other.lit", "paris@other.lit"] {
        let member = json!({ "jid": jid, "affiliation": "member" });
        let path = format!("/rooms/{TOMB}/affiliations");
        assert_eq!(scene.status("POST", &path, member), 200);
    }

    let mut juliet = scene.user("juliet");
    juliet.ask(&enter(&format!("{TOMB}/Juliet"), "pass"), &["<subject"]);
    let mut other = scene.other();
    let of = |name: &str, to: &str| format!("from='{name}@{OTHER}/r' to='{TOMB}{to}'");
    for name in ["romeo", "paris"] {
        let addresses = of(name, &format!("/{name}"));
        let join = format!("<presence {addresses}><x xmlns='{MUC}'/></presence>");
        other.ask(&join, &["<subject"]);
    }

    check_relayed_request(
        &scene,
        &mut juliet,
        |other| {
            other.say(&points(&of("romeo", "/Juliet"), "wait"));
            other.say(&message(&of("romeo", "/Juliet"), "chat", "last"));
        },
        |other, number| {
            other.say(&message(&of("paris", ""), "groupchat", number));
        },
        other,
    );
}

#[test]
fn a_waiting_request_of_the_api_delays_no_other_call_and_is_measured() {
    let scene = Scene::new("timeout_ms = 5000", rules());
    let _juliet = scene.user("juliet");
    let payload = format!("<query xmlns='{POINTS}' do='wait'/>");
    let request = json!({ "type": "get", "to": "capulet.lit", "payload": payload });
    let path = format!("/accounts/{JULIET}/requests");

    let gate = scene.service.lock().gate.clone();
    let api = &scene.api;
    std::thread::scope(|threads| {
        let closed = gate.write();
        let call = threads.spawn(|| api.does("POST", "/accounts/{jid}/requests", &path, request));
        muster_kit::wait_until(|| scene.service.lock().questions.len() == 1);
        let presence = format!("/accounts/{JULIET}/presence");
        assert_eq!(scene.status("GET", &presence, Value::Null), 200);

        drop(closed);
        let answer = call.join().unwrap().to_string();
        assert!(answer.contains("</points>"), "{answer}");
    });

    assert_eq!(scene.status("GET", "/nothing", Value::Null), 404);
    let metrics = muster_base::metrics::render();
    for series in [
        "muster_filter_question_seconds_count{filter=\"f\"} ",
        "muster_api_request_seconds_count ",
        "muster_api_requests_total{status=\"2xx\"} ",
        "muster_api_requests_total{status=\"4xx\"} ",
    ] {
        let count = metrics.lines().find_map(|it| it.strip_prefix(series));
        assert!(count.is_some_and(|it| it != "0"), "{series}in {metrics}");
    }
}

#[test]
fn the_api_creates_rooms_where_only_administrators_may() {
    let scene = Scene::new("", json!([]));
    let mut juliet = scene.user("juliet");
    let setting = json!({ "room_creators": "admins" });
    assert_eq!(scene.status("PATCH", "/domains/capulet.lit", setting), 200);

    let join = enter(&format!("{TEAM}/Juliet"), "pass");
    juliet.ask(&join, &["Only administrators can create rooms"]);
    assert_eq!(scene.status("POST", "/rooms", json!({ "jid": TEAM })), 201);
    juliet.ask(&join, &[JOINED]);
}

#[test]
fn open_questions_keep_their_ids_and_outcomes_when_a_node_is_killed() {
    /// With so many users, each node owns some of the accounts and some of the rooms.
    const USERS: usize = 14;
    let (service, _secret, filter) = start_service();
    let cluster = Cluster::new();
    let filter = format!("{filter}timeout_ms = 5000");
    let survivors = [0, 1].map(|it| cluster.start_with(it, &filter));
    let mut victim = Server::start_with(&cluster, 2, &filter);
    victim.wait_for_nodes(3);
    survivors[0].does("PUT", "/rules", "/rules", json!({ "rules": rules() }));

    let mut clients = Vec::from_iter((0..USERS).map(|user| {
        let jid = format!("user{user}@capulet.lit");
        let account = json!({ "jid": jid, "password": PASSWORD });
        survivors[0].does("POST", "/accounts", "/accounts", account);
        survivors[user % 2].bind(&jid, "phone")
    }));

    // The room asks about the join, the next account about one request, and the sender's account
    // about the other.
    let gate = service.lock().gate.clone();
    let closed = gate.write();
    for (user, client) in clients.iter_mut().enumerate() {
        let next = format!("to='user{}@capulet.lit'", (user + 1) % USERS);
        client.say(&enter(
            &format!("app1_{user}@conference.capulet.lit/me"),
            "wait",
        ));
        client.say(&points(&next, "wait"));
        client.say(&points("to='capulet.lit'", "wait"));
    }
    muster_kit::wait_until(|| service.lock().questions.len() == 3 * USERS);
    victim.process.kill().unwrap();
    drop(closed);

    let ping = "<iq type='get' id='end' to='capulet.lit'><ping xmlns='urn:xmpp:ping'/></iq>";
    for (user, client) in clients.iter_mut().enumerate() {
        let result = format!(">user{user}@capulet.lit</points>");
        let mut heard = String::new();
        while !heard.contains("<subject") || heard.matches(&result).count() < 2 {
            heard += &client.ask("", &[">"]);
            assert!(!heard.contains("<error"), "user {user}: {heard}");
        }
        heard += &client.ask(ping, &["id='end'"]);
        let counts = ["code='201'", &result].map(|it| heard.matches(it).count());
        assert_eq!(counts, [1, 2], "user {user}: {heard}");
    }

    let questions = &service.lock().questions;
    let ids = BTreeSet::from_iter(questions.iter().map(|it| it["id"].as_str()));
    assert_eq!(ids.len(), 3 * USERS, "{questions:#?}");
    for kind in ["new_room", "request"] {
        let all = questions.iter().filter(|it| it["kind"] == kind);
        let ids = BTreeSet::from_iter(all.clone().map(|it| it["id"].as_str()));
        assert!(all.count() > ids.len(), "no {kind} was asked again");
    }
}
