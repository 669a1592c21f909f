//! Disabled accounts and suspended domains on several nodes: push notifications, and who
//! learns the reason.

use muster_proto::ns;

use super::diagnostics::{Cluster, PASSWORD, message};
use super::*;

const JULIET: &str = "juliet@capulet.lit";
const PRINCE: &str = "prince@verona.example";
const APP_SERVER: &str = "bot.capulet.lit";
const REASON: &str = "Unpaid invoice";

fn change(node: &Api, body: Value) {
    node.does(
        "PATCH",
        "/accounts/{jid}",
        &format!("/accounts/{JULIET}"),
        body,
    );
}

/// The answer to a login that fails.
fn refusal(node: &Api, jid: &str, password: &str) -> String {
    node.authenticate(jid, "PLAIN", password, "")
        .until("</failure>")
}

/// Whether a message to Juliet causes a notification at the app server.
fn is_notified(node: &Api, app_server: &mut Client) -> bool {
    // The API answers when all effects of the message are safe. So a notification
    // precedes the marker.
    for (to, body) in [(JULIET, "Good morrow"), (APP_SERVER, "marker")] {
        node.does(
            "POST",
            "/messages",
            "/messages",
            json!({ "to": to, "body": body }),
        );
    }
    app_server.until("marker").contains("<notification")
}

#[test]
#[ignore = "slow: make test-all"]
fn a_disabled_account_gets_no_notification_also_after_the_death_of_its_owner() {
    let cluster = Cluster::new();
    let nodes = [0, 1, 2].map(|number| cluster.start(number));
    nodes[0].add_users();
    let owner = nodes[0].owner(JULIET);
    let (mut victims, mut others): (Vec<_>, Vec<_>) = nodes
        .into_iter()
        .partition(|node| node.config.node.id == owner);
    let mut app_server = others[0].component();
    let mut juliet = others[1].bind(JULIET, "phone");
    juliet.request(
        "",
        &format!(
            "<enable xmlns='{}' jid='{APP_SERVER}' node='phone'/>",
            ns::PUSH
        ),
    );

    change(&others[0], json!({ "enabled": false, "reason": REASON }));
    juliet.until(REASON);
    assert!(!is_notified(&others[0], &mut app_server));

    victims[0].running.take().unwrap().kill();
    eventually(|| {
        (others[0].owner(JULIET) != owner)
            .then_some(())
            .ok_or("no failover".to_owned())
    });
    assert!(!is_notified(&others[0], &mut app_server));
    // Refusals of the correct password do not use up the limit for failed logins.
    for _ in 0..5 {
        assert!(refusal(&others[1], JULIET, PASSWORD).contains(REASON));
    }

    change(&others[1], json!({ "enabled": true }));
    assert!(is_notified(&others[0], &mut app_server));
    others[1].bind(JULIET, "laptop");

    others[1].does(
        "DELETE",
        "/accounts/{jid}/access",
        &format!("/accounts/{JULIET}/access"),
        Value::Null,
    );
    let push = others[0].does(
        "GET",
        "/accounts/{jid}/push",
        &format!("/accounts/{JULIET}/push"),
        Value::Null,
    );
    assert_eq!(push["registrations"], json!([]));
    for node in others.iter_mut() {
        node.running.take().unwrap().kill();
    }
}

#[test]
fn a_reason_is_one_short_line_and_needs_a_suspension() {
    let api = Api::new();
    api.add(JULIET);
    let refuses =
        |body: Value, why| api.is_refused(&format!("PATCH /accounts/{JULIET} {body}"), 400, why);

    for reason in ["", " ", "two\nlines", "\u{ffff}", &"é".repeat(201)] {
        refuses(json!({ "enabled": false, "reason": reason }), "one line");
    }
    refuses(
        json!({ "enabled": true, "reason": REASON }),
        "can only be given",
    );
    api.is_refused(
        "POST /domains/capulet.lit/resume?reason=paid",
        400,
        "can only be given",
    );
    api.is_refused(
        r#"POST /domains/capulet.lit/suspend {"reason":"unpaid"}"#,
        400,
        "in the query",
    );

    let longest = "é".repeat(200);
    change(&api, json!({ "enabled": false, "reason": longest }));
    change(&api, json!({ "password": "a new password" }));
    let account = api.does(
        "GET",
        "/accounts/{jid}",
        &format!("/accounts/{JULIET}"),
        Value::Null,
    );
    assert_eq!(
        (&account["enabled"], &account["reason"]),
        (&json!(false), &json!(longest))
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn only_the_users_of_a_suspended_domain_learn_the_reason() {
    let cluster = Cluster::new();
    let first = cluster.start(0);
    let second = cluster.start(1);
    first.does(
        "POST",
        "/domains",
        "/domains",
        json!({ "name": "verona.example" }),
    );
    first.add_users();
    first.does(
        "POST",
        "/accounts",
        "/accounts",
        json!({ "jid": PRINCE, "password": PASSWORD }),
    );
    let mut prince = second.bind(PRINCE, "a");
    let mut juliet = second.bind(JULIET, "a");
    let act = |action: &str| {
        first.does(
            "POST",
            "/domains/{name}/{action}",
            &format!("/domains/verona.example/{action}"),
            Value::Null,
        )
    };
    let dashboard = |password: &str| {
        second
            .call(
                "POST",
                "/session",
                &[],
                &json!({ "jid": PRINCE, "password": password }),
            )
            .1
            .to_string()
    };

    act("suspend?reason=Unpaid%20invoice");
    prince.until(REASON);
    for answer in [refusal(&second, PRINCE, PASSWORD), dashboard(PASSWORD)] {
        assert!(answer.contains(REASON), "{answer}");
    }

    juliet.say(&message(PRINCE, "refused"));
    let wrong_password = refusal(&second, PRINCE, "a guess");
    assert!(
        wrong_password.contains("<account-disabled"),
        "{wrong_password}"
    );
    let unknown_user = refusal(&second, "nobody@verona.example", PASSWORD);
    for answer in [
        wrong_password,
        unknown_user,
        dashboard("a guess"),
        juliet.until("</message>"),
    ] {
        assert!(
            answer.contains("is suspended") && !answer.contains(REASON),
            "{answer}"
        );
    }

    act("resume");
    second.bind(PRINCE, "a");
    first.does(
        "POST",
        "/settings/undo",
        "/settings/undo?domain=verona.example",
        json!({}),
    );
    let domain = first.does(
        "GET",
        "/domains/{name}",
        "/domains/verona.example",
        Value::Null,
    );
    assert_eq!(
        (&domain["state"], &domain["reason"]),
        (&json!("suspended"), &json!(REASON))
    );
}
