//! Push notifications: failures on the health page, registrations by the API, and their content.

use std::io::{BufRead, BufReader, Read, Write};

use muster_actors::storage::Batch;
use muster_proto::hooks::FEATURES;

use super::diagnostics::Cluster;
use super::*;

#[test]
#[ignore = "slow: make test-all"]
fn the_health_page_advises_to_turn_federation_on() {
    let api = Api::new();
    api.does(
        "POST",
        "/accounts",
        "/accounts",
        json!({ "jid": "juliet@capulet.lit", "password": "secret" }),
    );
    let registration =
        json!([{ "number": 1, "service": "push.example", "node": "phone", "options": null }]);
    let batch = Batch::unfenced(vec![FEATURES.set(
        "juliet@capulet.lit",
        "push",
        &registration.to_string(),
    )]);
    let storage = api.running.as_ref().unwrap().system().unwrap().storage();
    actix_rt::Runtime::new()
        .unwrap()
        .block_on(storage.write(batch))
        .unwrap();
    api.does(
        "POST",
        "/messages",
        "/messages",
        json!({ "to": "juliet@capulet.lit", "body": "Good morrow" }),
    );
    let warning = eventually(|| {
        let health = api.does("GET", "/cluster/health", "/cluster/health", Value::Null);
        let mut warnings = health["warnings"]
            .as_array()
            .unwrap()
            .iter()
            .map(Value::to_string);
        warnings
            .find(|warning| warning.contains("push.example"))
            .ok_or(health.to_string())
    });
    assert!(
        warning.contains("federation is off") && warning.contains("Turn federation on"),
        "{warning}"
    );
    api.running.unwrap().stop().unwrap();
}

/// Answers the next request with this status and body, and returns the request.
fn serve(listener: &TcpListener, status: u16, body: &str) -> String {
    listener.set_nonblocking(true).unwrap();
    let (socket, _) = eventually(|| listener.accept().map_err(|error| error.to_string()));
    let mut reader = BufReader::new(&socket);
    let mut head = String::new();
    while reader.read_line(&mut head).unwrap() > 2 {}
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "))
        .unwrap();
    let mut content = vec![0; length.parse().unwrap()];
    reader.read_exact(&mut content).unwrap();
    write!(
        &socket,
        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    head + &String::from_utf8_lossy(&content)
}

/// A stand-in for FCM, its URL, and the key of a service account there.
fn google() -> (TcpListener, String, Value) {
    let google = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", google.local_addr().unwrap());
    let rsa = openssl::rsa::Rsa::generate(2_048).unwrap();
    let pem = String::from_utf8(rsa.private_key_to_pem().unwrap()).unwrap();
    let key = json!({ "project_id": "p", "private_key": pem, "client_email": "a@p", "token_uri": format!("{url}/token") });
    (google, url, key)
}

#[test]
#[ignore = "slow: make test-all"]
fn an_added_domain_sends_to_fcm_until_the_token_is_unregistered() {
    let api = Api::new();
    let (google, url, key) = google();
    let domain = |fcm: Value| json!({ "name": "mantua.lit", "push": { "fcm": fcm } });
    for wrong in [
        json!({ "key": key["private_key"] }),
        json!({ "key_file": "/etc/passwd" }),
        json!({}),
    ] {
        assert_eq!(
            api.call(
                "POST",
                "/domains",
                &[("authorization", &api.token)],
                &domain(wrong)
            )
            .0,
            400
        );
    }
    let added = api.does(
        "POST",
        "/domains",
        "/domains",
        domain(json!({ "key": key.to_string(), "url": url })),
    );
    assert!(
        added["secrets"] == json!(["fcm.key"]) && !added.to_string().contains("PRIVATE"),
        "{added}"
    );
    api.does(
        "POST",
        "/accounts",
        "/accounts",
        json!({ "jid": "romeo@mantua.lit", "password": "secret" }),
    );
    let route = "/accounts/{jid}/push";
    let path = "/accounts/romeo@mantua.lit/push";
    let [kept, again, other] = ["phone", "phone", "tablet"].map(|token| {
        api.does(
            "POST",
            route,
            path,
            json!({ "service": "fcm", "device_id": token }),
        )
    });
    assert_eq!(kept, again);
    api.does(
        "DELETE",
        "/accounts/{jid}/push/{id}",
        &format!("{path}/{}", other["id"].as_str().unwrap()),
        Value::Null,
    );
    let list = || api.does("GET", route, path, Value::Null)["registrations"].take();
    assert_eq!(list(), json!([kept]));

    let message = json!({ "to": "romeo@mantua.lit", "body": "Good morrow" });
    api.does("POST", "/messages", "/messages", message.clone());
    assert!(serve(&google, 200, r#"{"access_token":"granted"}"#).starts_with("POST /token "));
    // A wrong project gives this status too.
    let request = serve(&google, 404, "{}");
    assert!(
        request.contains("Bearer granted") && request.contains(r#""token":"phone""#),
        "{request}"
    );
    assert!(!request.contains("morrow"), "{request}");

    api.does("POST", "/messages", "/messages", message);
    serve(
        &google,
        404,
        r#"{"error":{"details":[{"errorCode":"UNREGISTERED"}]}}"#,
    );
    eventually(|| {
        (list() == json!([]))
            .then_some(())
            .ok_or("the registration stays".to_owned())
    });
    api.running.unwrap().stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn a_template_is_checked_and_no_message_keeps_the_phone_asleep() {
    let api = Api::new();
    let (google, url, key) = google();
    let set = |request: &str, body: Value| api.send(&api.operator(), &format!("{request} {body}"));
    let fcm = json!({ "key": key.to_string(), "url": url, "content": true });
    let added = set(
        "POST /domains",
        json!({ "name": "mantua.lit", "push": { "fcm": fcm } }),
    );
    assert_eq!(added.0, 201, "{}", added.1);
    api.add("romeo@mantua.lit");
    let device = json!({ "service": "fcm", "device_id": "phone" });
    assert_eq!(set("POST /accounts/romeo@mantua.lit/push", device).0, 201);

    let set_template = |template: &Value| {
        let patch = json!({ "push": { "fcm": { "template": template.to_string() } } });
        set("PATCH /domains/mantua.lit", patch)
    };
    for wrong in [
        json!({ "token": "{{ text }}" }),
        json!({ "data": { "a": "{{ text" } }),
    ] {
        let Answer(status, answer, _) = set_template(&wrong);
        assert!(
            status == 400 && answer.to_string().contains("fcm.template"),
            "{answer}"
        );
    }
    let link = "https://example.org/?size={{ payload.data.size|int * 2 }}";
    let template = json!({ "data": { "text": "{{ text }}", "link": link } });
    let Answer(status, answer, _) = set_template(&template);
    assert_eq!(status, 200, "{answer}");
    assert_eq!(
        answer["settings"]["push"]["fcm"]["template"],
        template.to_string()
    );

    let send = |body: &str, size: &str| {
        let payload = format!("<data xmlns='urn:example:app' size='{size}'/>");
        let message = json!({ "to": "romeo@mantua.lit", "body": body, "payload": payload });
        api.does("POST", "/messages", "/messages", message);
    };
    let answer = |status| {
        let request = serve(&google, status, "{}");
        let body = request.split_once("\r\n\r\n").unwrap().1;
        assert!(body.len() <= 4_096, "{}", body.len());
        let mut body: Value = serde_json::from_str(body).unwrap();
        assert_eq!(body["message"]["token"], "phone");
        body["message"]["data"].take()
    };
    let text = r#""},"token":"other","a":{"b":"{{ account }}"#;
    send(text, "21");
    serve(&google, 200, r#"{"access_token":"granted"}"#);
    let link = "https://example.org/?size=42";
    assert_eq!(
        answer(200),
        json!({ "account": "romeo@mantua.lit", "type": "chat", "text": text, "link": link })
    );

    send(&"é".repeat(9_000), "21");
    assert!(answer(200)["text"].as_str().unwrap().ends_with("é…"));

    send("not rendered", "no number");
    assert_eq!(answer(200)["message"], "not rendered");

    send("rejected", "21");
    assert_eq!(answer(400)["text"], "rejected");
    assert_eq!(answer(200)["message"], "rejected");
    api.running.unwrap().stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn only_a_gateway_that_the_operator_trusts_gets_the_text() {
    let cluster = Cluster::new();
    let api = cluster.start_with(0, "[admin]\ntokens_file = 'tokens'\n");
    let mut gateway = api.component();
    let status = |caller: &Vec<_>, request: &str| api.send(caller, request).0;
    let operator = api.operator();
    let added = r#"POST /domains {"name":"mantua.lit","admins":["admin@mantua.lit"]}"#;
    assert_eq!(status(&operator, added), 201);

    // The first domain is in the node's file.
    for domain in ["capulet.lit", "mantua.lit"] {
        let (user, admin) = (format!("juliet@{domain}"), format!("admin@{domain}"));
        api.add(&user);
        api.add(&admin);
        let enable = "<enable xmlns='urn:xmpp:push:0' jid='bot.capulet.lit' node='n'/>";
        let mut phone = api.bind(&user, "phone");
        phone.request("", enable);
        phone.ask("</stream:stream>", &["</stream:stream>"]);
        let mut notification = |body: &str| {
            let message = json!({ "to": user, "from": admin, "body": body });
            api.does("POST", "/messages", "/messages", message);
            gateway.until("<notification");
            gateway.until("</notification>")
        };

        let patch = |push: Value| format!("PATCH /domains/{domain} {}", json!({ "push": push }));
        let trust = patch(json!({ "trusted_gateways": ["Bot.Capulet.lit"] }));
        let token = api.token_with("read,accounts,rooms,messages,nodes,domains,support");
        for caller in [api.log_in(&admin), token] {
            assert_eq!(status(&caller, &trust), 403);
        }
        let wrong = patch(json!({ "trusted_gateways": ["a@bot.capulet.lit"] }));
        assert_eq!(status(&operator, &wrong), 400);
        let usual = notification("secret");
        assert!(usual.contains("New message"), "{usual}");
        assert!(
            !usual.contains("secret") && !usual.contains(&admin),
            "{usual}"
        );

        assert_eq!(status(&operator, &trust), 200);
        let full = notification("a < b");
        for part in ["last-message-sender", &format!(">{admin}<"), ">a &lt; b<"] {
            assert!(full.contains(part), "{full}");
        }
    }
    api.running.unwrap().stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn only_a_webhook_that_has_asked_gets_the_stanza() {
    let api = Api::new();
    api.add("juliet@capulet.lit");
    let webhooks = [false, true].map(|push_content| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let webhook = json!({
            "name": format!("with-{push_content}"), "url": format!("http://{}", listener.local_addr().unwrap()),
            "events": ["push_needed"], "addresses": ["capulet.lit"], "push_content": push_content,
        });
        api.does("POST", "/webhooks", "/webhooks", webhook);
        listener
    });

    let payload = "<data xmlns='urn:example:app' photo='p.png'/>";
    let message = json!({ "to": "juliet@capulet.lit", "body": "Good morrow", "payload": payload });
    api.does("POST", "/messages", "/messages", message);
    let [without, with] = webhooks.each_ref().map(next_event);
    assert!(without.contains("push_needed"), "{without}");
    assert!(
        !without.contains("morrow") && !without.contains("p.png"),
        "{without}"
    );

    let with: Value = serde_json::from_str(&with).unwrap();
    let xml = with["xml"].as_str().unwrap();
    assert_eq!(with["body"], "Good morrow");
    assert!(
        xml.contains("p.png") && xml.contains(with["archive_id"].as_str().unwrap()),
        "{with}"
    );
    api.running.unwrap().stop().unwrap();
}
