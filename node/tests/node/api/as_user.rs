//! A back end acts for a user: it publishes and reads presence, and sends requests.

use super::back_end::{HALL, JULIET, NURSE, ROMEO, start};
use super::diagnostics::{self, Cluster};
use super::failover::Server;
use super::*;

const PING: &str = "<ping xmlns='urn:xmpp:ping'/>";

/// Binds the resource `phone`, and becomes available.
fn become_available(mut client: Client) -> Client {
    let bind = "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>phone</resource></bind>";
    client.request("", bind);
    client.say("<presence/>");
    client.until("<presence");
    client
}

/// Reads the next ping of the API, and returns the result for it.
fn next_ping(client: &mut Client, from: &str) -> String {
    client.until("id='api-");
    let id = client.until("'");
    client.until(PING);
    format!("<iq type='result' id='api-{id}' to='{from}'><pong xmlns='urn:a'/></iq>")
}

impl Api {
    fn available_client(&self, jid: &str) -> Client {
        let (user, domain) = jid.split_once('@').unwrap();
        let listeners = self.running.as_ref().unwrap();
        let mut client = Client::connect(listeners.addresses(muster_config::Kind::Client)[0]);
        client.authenticate(user, domain, roles::PASSWORD);
        become_available(client)
    }

    fn publish(&self, jid: &str, presence: Value) {
        let path = format!("/accounts/{jid}/presence");
        self.does("PUT", "/accounts/{jid}/presence", &path, presence);
    }

    fn query_presence(&self, accounts: Value) -> Value {
        let query = json!({ "accounts": accounts });
        self.does("POST", "/presence/query", "/presence/query", query)
    }

    fn request_as(&self, jid: &str, request: Value) -> Value {
        let path = format!("/accounts/{jid}/requests");
        self.does("POST", "/accounts/{jid}/requests", &path, request)
    }
}

/// The address and one more member of each entry.
fn pairs(list: &Value, member: &str) -> Value {
    let entries = list.as_array().unwrap().iter();
    entries.map(|it| json!([it["jid"], it[member]])).collect()
}

#[test]
fn a_contact_that_the_api_adds_sees_an_online_user_at_once() {
    let api = start("");
    let _juliet = api.available_client(JULIET);
    let mut nurse = api.available_client(NURSE);
    let subscribe = |owner, contact, subscription| {
        let path = format!("/accounts/{owner}/roster/{contact}");
        let item = json!({ "subscription": subscription });
        api.does("PUT", "/accounts/{jid}/roster/{contact}", &path, item);
    };

    subscribe(NURSE, JULIET, "to");
    subscribe(JULIET, NURSE, "from");
    nurse.until(&format!("from='{JULIET}/"));

    subscribe(JULIET, NURSE, "none");
    nurse.until("type='unavailable'");
}

#[test]
fn a_published_presence_reaches_contacts_queries_and_webhooks() {
    let api = start("");
    let webhook = TcpListener::bind("127.0.0.1:0").unwrap();
    webhook.set_nonblocking(true).unwrap();
    let url = format!("http://localhost:{}/", webhook.local_addr().unwrap().port());
    let hook = json!({ "name": "app", "url": url, "events": ["presence"], "addresses": [JULIET] });
    api.does("POST", "/webhooks", "/webhooks", hook);
    for (owner, contact) in [(JULIET, NURSE), (NURSE, JULIET)] {
        let path = format!("/accounts/{owner}/roster/{contact}");
        let item = json!({ "subscription": "both" });
        api.does("PUT", "/accounts/{jid}/roster/{contact}", &path, item);
    }
    let mut nurse = api.available_client(NURSE);

    let status = "</status><b>&";
    api.publish(
        JULIET,
        json!({ "show": "dnd", "status": status, "seconds": "1h" }),
    );
    nurse.until("<show>dnd</show><status>&lt;/status");
    let path = format!("/accounts/{JULIET}/presence");
    let single = api.does("GET", "/accounts/{jid}/presence", &path, Value::Null);
    assert_eq!(single["available"], true);
    assert_eq!(single["published"]["status"], status);
    let all = api.query_presence(json!([ROMEO, NURSE, "Juliet@capulet.lit", JULIET]));
    assert_eq!(
        pairs(&all["accounts"], "available"),
        json!([[JULIET, true], [NURSE, true], [ROMEO, false]])
    );

    api.does("DELETE", "/accounts/{jid}/presence", &path, Value::Null);
    nurse.until("type='unavailable'");
    for expected in [json!([true, "dnd", status]), json!([false, null, null])] {
        let event: Value = serde_json::from_str(&next_event(&webhook)).unwrap();
        let found = json!([event["available"], event["show"], event["status"]]);
        assert_eq!(found, expected);
    }

    for (body, text) in [
        (json!({ "show": "busy" }), "show is"),
        (json!({ "status": "\u{0}" }), "control characters"),
        (json!({ "seconds": 0 }), "86400 seconds"),
        (json!({ "seconds": 86_401 }), "86400 seconds"),
    ] {
        api.is_refused(&format!("PUT {path} {body}"), 400, text);
    }
    let set_enabled = |enabled: bool| {
        let (path, change) = (format!("/accounts/{JULIET}"), json!({ "enabled": enabled }));
        api.does("PATCH", "/accounts/{jid}", &path, change);
    };
    set_enabled(false);
    api.is_refused(&format!("PUT {path} {{}}"), 409, "disabled");
    set_enabled(true);
    api.publish(JULIET, json!({}));
}

#[test]
fn a_query_loads_no_offline_account_and_hides_other_tenants() {
    let mut api = start("");
    drop(api.available_client(NURSE));
    eventually(|| {
        let all = api.query_presence(json!([NURSE]));
        let is_gone = all["accounts"][0]["clients"] == json!([]);
        is_gone.then_some(()).ok_or(all.to_string())
    });
    api.restart();

    let mut accounts = Vec::from_iter((0..996).map(|it| format!("user{it}@capulet.lit")));
    accounts.extend([JULIET, NURSE, ROMEO, "paris@montague.lit"].map(String::from));
    let query = format!("POST /presence/query {}", json!({ "accounts": accounts }));
    let Answer(status, all, _) =
        api.send(&api.tenant_token("app", &["read"], "capulet.lit"), &query);
    assert_eq!(status, 200, "{all}");
    assert_eq!(
        pairs(&all["accounts"], "available"),
        json!([[JULIET, false], [NURSE, false]])
    );
    assert!(all["accounts"][1]["last_active"].is_u64(), "{all}");

    let errors = all["errors"].as_array().unwrap();
    let unknown = errors.iter().filter(|it| it["code"] == "not_found");
    assert_eq!(unknown.count(), 996);
    assert_eq!(errors[0]["jid"], "paris@montague.lit");
    assert_eq!(errors[0]["code"], "forbidden");
    assert_eq!(errors[0]["error"], errors[1]["error"]);

    let system = api.running.as_ref().unwrap().system().unwrap();
    assert!(!system.has_actor(&JULIET.parse().unwrap()));
}

#[test]
fn a_request_returns_its_result_or_its_error_or_times_out() {
    let api = start("");
    let private = |xml: &str| format!("<query xmlns='jabber:iq:private'>{xml}</query>");
    let note = private("<a xmlns='urn:a'>dagger</a>");
    assert_eq!(
        api.request_as(JULIET, json!({ "type": "set", "payload": note })),
        json!({ "type": "result", "payload": null, "error": null })
    );
    let query = json!({ "type": "get", "payload": private("<a xmlns='urn:a'/>") });
    assert_eq!(api.request_as(JULIET, query)["payload"], note);

    let ping =
        json!({ "type": "get", "to": format!("{ROMEO}/phone"), "payload": PING, "seconds": 1 });
    let answer = api.request_as(JULIET, ping.clone());
    assert_eq!(answer["type"], "error");
    assert_eq!(answer["error"]["condition"], "service-unavailable");
    let mut romeo = api.available_client(ROMEO);
    let request = format!("POST /accounts/{JULIET}/requests {ping}");
    api.is_refused(&request, 504, "has not answered within 1 s");
    next_ping(&mut romeo, JULIET);
}

#[test]
fn the_vcard_of_a_room_keeps_the_fields_of_an_app_for_its_members() {
    let api = start("");
    let room = json!({
        "values": { "muc#roomconfig_membersonly": ["1"], "muc#roomconfig_publicroom": ["0"] },
        "affiliations": [
            { "jid": JULIET, "affiliation": "owner" },
            { "jid": NURSE, "affiliation": "member" },
        ],
    });
    api.does("PUT", "/rooms/{jid}", &format!("/rooms/{HALL}"), room);
    let ask = |user: &str, kind: &str, payload: &str| {
        api.request_as(
            user,
            json!({ "type": kind, "to": HALL, "payload": payload }),
        )
    };
    let empty = "<vCard xmlns='vcard-temp'/>";
    let vcard = "<vCard xmlns='vcard-temp'><order xmlns='urn:example:shop'>7</order></vCard>";

    assert_eq!(ask(JULIET, "set", vcard)["type"], "result");
    assert_eq!(ask(NURSE, "set", empty)["error"]["condition"], "forbidden");
    assert_eq!(ask(NURSE, "get", empty)["payload"], vcard);
    assert_eq!(ask(ROMEO, "get", empty)["error"]["condition"], "forbidden");
}

#[test]
fn a_request_needs_its_scope_and_gives_no_further_rights() {
    let api = start("");
    let status = |headers: &scopes::Headers, account: &str, to: &str, payload: &str| {
        let request = json!({ "type": "set", "to": to, "payload": payload });
        let request = format!("POST /accounts/{account}/requests {request}");
        api.send(headers, &request).0
    };
    let vcard = "<vCard xmlns='vcard-temp'/>";

    let earlier = [
        "read", "accounts", "rooms", "messages", "content", "support",
    ];
    assert_eq!(
        status(
            &api.tenant_token("old", &earlier, "capulet.lit"),
            JULIET,
            JULIET,
            vcard
        ),
        403
    );

    let token = api.tenant_token("app", &["requests"], "capulet.lit");
    let hall = "hall@conference.capulet.lit";
    let member = format!(
        "<query xmlns='http://jabber.org/protocol/muc#admin'><item affiliation='member' jid='{ROMEO}'/></query>"
    );
    for (account, to, payload, expected) in [
        (JULIET, JULIET, vcard, 200),
        (ROMEO, ROMEO, vcard, 403),
        (JULIET, ROMEO, vcard, 403),
        (JULIET, hall, &member, 403),
        ("paris@capulet.lit", JULIET, vcard, 404),
        (
            JULIET,
            JULIET,
            "<query xmlns='jabber:iq:register'><remove/></query>",
            403,
        ),
        (JULIET, JULIET, "<query xmlns='urn:xmpp:mam:2'/>", 403),
        (
            JULIET,
            JULIET,
            "<erase xmlns='urn:muster:inspection:0'/>",
            400,
        ),
        (
            JULIET,
            JULIET,
            "<e:erase xmlns:e='urn:&#109;uster:inspection:0'/>",
            400,
        ),
        (JULIET, JULIET, "<a xmlns='urn:a'/><b xmlns='urn:a'/>", 400),
        (JULIET, JULIET, "<a xmlns='urn:a'/></message><message>", 400),
        (JULIET, JULIET, "<query/>", 400),
    ] {
        assert_eq!(
            status(&token, account, to, payload),
            expected,
            "{payload} to {to}"
        );
    }
}

#[test]
fn the_calls_run_at_the_home_of_each_account() {
    let ([verona, mantua], _secret) = sites::two_sites();
    sites::succeeds(
        &verona,
        "/accounts",
        json!({ "jid": JULIET, "password": roles::PASSWORD }),
    );
    let romeo = json!({ "jid": ROMEO, "password": roles::PASSWORD, "site": "mantua" });
    sites::succeeds(&verona, "/accounts", romeo);
    eventually(|| {
        let all = verona.query_presence(json!([JULIET, ROMEO]));
        (all["errors"] == json!([]))
            .then_some(())
            .ok_or(all.to_string())
    });

    verona.publish(ROMEO, json!({ "show": "xa" }));
    let all = verona.query_presence(json!([JULIET, ROMEO]));
    assert_eq!(
        pairs(&all["accounts"], "available"),
        json!([[JULIET, false], [ROMEO, true]])
    );
    let all = mantua.query_presence(json!([ROMEO]));
    assert_eq!(all["accounts"][0]["published"]["show"], "xa");

    let vcard = "<vCard xmlns='vcard-temp'><FN>Romeo</FN></vCard>";
    verona.request_as(ROMEO, json!({ "type": "set", "payload": vcard }));
    let query = json!({ "type": "get", "to": ROMEO, "payload": "<vCard xmlns='vcard-temp'/>" });
    let answer = verona.request_as(JULIET, query);
    assert!(answer["payload"].to_string().contains("Romeo"), "{answer}");
}

/// Three processes. `user0` has a client at the first. The last one runs the returned account,
/// which is offline and shares a group with `user0`.
fn three_nodes(cluster: &Cluster) -> ([Server; 3], Client, String) {
    let nodes = [0, 1, 2].map(|number| Server::start(cluster, number));
    for node in &nodes {
        node.wait_for_nodes(3);
    }
    let call = |path: &str, body: Value| nodes[0].call("POST", path, &body.to_string());

    let is_on_last = |jid: &String| {
        let ring = nodes[0].call("GET", &format!("/ring?jid={jid}"), "");
        ring["owner"].as_str().unwrap() == "node-2"
    };
    let mut accounts = (1..).map(|number| format!("user{number}@capulet.lit"));
    let account = accounts.find(is_on_last).unwrap();

    call("/groups/capulet.lit", json!({ "id": "house" }));
    for jid in ["user0@capulet.lit", &account] {
        call(
            "/accounts",
            json!({ "jid": jid, "password": diagnostics::PASSWORD }),
        );
        call(
            "/groups/capulet.lit/house/members",
            json!({ "add": [{ "jid": jid }] }),
        );
    }
    let client = become_available(nodes[0].log_in(0));
    (nodes, client, account)
}

#[test]
fn a_published_presence_survives_its_node_and_then_expires() {
    let cluster = Cluster::new();
    let ([first, second, mut victim], mut contact, account) = three_nodes(&cluster);
    let path = format!("/accounts/{account}/presence");
    let publish = |seconds: u64| {
        let presence = json!({ "status": "In a call", "seconds": seconds });
        assert_eq!(first.call("PUT", &path, &presence.to_string()), json!({}));
    };
    publish(3_600);
    contact.until("In a call");

    victim.process.kill().unwrap();
    second.wait_for_nodes(2);
    let presence = second.call("GET", &path, "");
    assert_eq!(presence["published"]["status"], "In a call", "{presence}");

    // The new owner knows the presence, so a renewal only moves the expiry.
    publish(1);
    let before = contact.until("type='unavailable'");
    assert!(!before.contains("In a call"), "{before}");
    assert_eq!(first.call("GET", &path, "")["available"], false);
}

#[test]
fn the_answer_to_a_request_survives_the_node_of_its_account_and_the_request_is_audited() {
    let cluster = Cluster::new();
    let ([first, second, mut victim], mut receiver, account) = three_nodes(&cluster);
    let path = format!("/accounts/{account}/requests");
    let ping =
        json!({ "type": "get", "to": "user0@capulet.lit/phone", "payload": PING, "seconds": 60 });

    std::thread::scope(|scope| {
        let call = scope.spawn(|| first.call("POST", &path, &ping.to_string()));
        let result = next_ping(&mut receiver, &account);
        victim.process.kill().unwrap();
        second.wait_for_nodes(2);

        receiver.say(&result);
        let answer = call.join().unwrap();
        assert_eq!(answer["payload"], "<pong xmlns='urn:a'/>", "{answer}");
    });

    let marker = json!({ "from": account, "to": "user0@capulet.lit", "body": "The end" });
    first.call("POST", "/messages", &marker.to_string());
    let before = receiver.until("The end");
    assert!(!before.contains(PING), "{before}");

    let log = eventually(|| {
        let log = first.call("GET", "/audit", "").to_string();
        let has_line = log.contains("get urn:xmpp:ping to user0@capulet.lit/phone");
        has_line.then(|| log.clone()).ok_or(log)
    });
    assert!(!log.contains("<ping"), "{log}");
}
