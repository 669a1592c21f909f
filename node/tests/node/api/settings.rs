//! The settings of the cluster, its tokens and its webhooks, on a running node.

use std::io::{BufRead, BufReader};

use super::*;

impl Api {
    pub(super) fn configure(&self, changes: Value) {
        let outcome = self.does(
            "PATCH",
            "/settings",
            "/settings",
            json!({ "changes": changes }),
        );
        assert_eq!(outcome["failed"], json!([]));
    }

    fn at(&self, method: &str, path: &str, body: Value) -> Value {
        self.does(method, path, path, body)
    }
}

#[test]
fn an_invalid_change_is_refused_whole_and_reads_no_file() {
    let api = Api::new();
    for (key, value, why) in [
        ("limits.stanza_bytes_max", json!("1kB"), "too small"),
        ("limits.resume_seconds_max", json!("5MB"), "a time"),
        ("limits.colour", json!(1), "no such key"),
        ("admin.tokens_file", json!("/etc/passwd"), "one node"),
        ("calls.secret_file", json!("/etc/passwd"), "read no files"),
        (
            "domain.accounts.jwt",
            json!({ "public_key_file": "/etc/passwd" }),
            "read no files",
        ),
        (
            "domain.accounts.jwt",
            json!([null, "/etc/passwd"]),
            "no such key",
        ),
        ("domain.accounts.jwt.public_key", json!("no key"), "jwt"),
        ("domain.other.lit.title", json!("a"), "other.lit is no"),
        ("token.mine", json!({ "digest": "" }), "no such key"),
        (
            "component.irc.lit.secret",
            json!("short"),
            "component.irc.lit.secret: the value has 5 bytes",
        ),
    ] {
        api.is_refused(
            &format!(
                "PATCH /settings {}",
                json!({ "changes": { key: value, "rooms.public": false } })
            ),
            400,
            why,
        );
    }
    api.is_refused(r#"PATCH /settings {"revision":7}"#, 409, "meanwhile");
    api.at(
        "PATCH",
        "/settings",
        json!({ "changes": { "rooms.public": false }, "dry_run": true }),
    );
    assert_eq!(api.at("GET", "/settings", Value::Null)["revision"], 0);
}

#[test]
fn the_first_domain_gets_and_loses_a_source_of_accounts() {
    let api = Api::new();
    let system = api.running.as_ref().unwrap().system().unwrap();
    let has_sources = || {
        system
            .options()
            .domain("capulet.lit")
            .unwrap()
            .provider
            .has_sources
    };
    let patch =
        json!({ "title": "Verona", "accounts": { "jwt": { "secret": "mandrake".repeat(4) } } });
    assert_eq!(
        api.does("PATCH", "/domains/{name}", "/domains/capulet.lit", patch)["title"],
        "Verona"
    );
    assert!(has_sources());
    for path in ["/settings", "/settings/revisions"] {
        assert!(
            !api.at("GET", path, Value::Null)
                .to_string()
                .contains("mandrake")
        );
    }
    api.at("POST", "/settings/undo", json!({}));
    assert!(!has_sources());
}

#[test]
fn a_token_has_its_scopes_until_it_is_revoked() {
    let api = Api::new();
    let issued = api.at(
        "POST",
        "/tokens",
        json!({ "name": "shop", "scopes": ["read"] }),
    );
    let bearer = format!("Bearer {}", issued["secret"].as_str().unwrap());
    let status = |method| {
        api.call(
            method,
            "/settings",
            &[("authorization", &bearer)],
            &Value::Null,
        )
        .0
    };
    assert_eq!(["GET", "PATCH"].map(status), [200, 403]);
    assert_eq!(
        api.at("GET", "/tokens", Value::Null)["tokens"][0]["author"],
        "node token"
    );
    api.is_refused(
        r#"POST /tokens {"name":"shop","scopes":["all"]}"#,
        409,
        "exists",
    );
    api.does("DELETE", "/tokens/{name}", "/tokens/shop", Value::Null);
    api.is_refused("POST /settings/undo {}", 409, "stays revoked");
    assert_eq!(status("GET"), 401);
}

#[test]
#[ignore = "slow: make test-all"]
fn a_new_webhook_gets_the_next_event() {
    let api = Api::new();
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/mandrake", receiver.local_addr().unwrap());
    api.at(
        "POST",
        "/accounts",
        json!({ "jid": "juliet@capulet.lit", "password": "secret" }),
    );
    api.at(
        "POST",
        "/webhooks",
        json!({ "name": "shop", "url": url, "events": ["message"], "addresses": ["*"] }),
    );
    api.at(
        "POST",
        "/messages",
        json!({ "to": "juliet@capulet.lit", "body": "Hist!" }),
    );
    receiver.set_nonblocking(true).unwrap();
    let (socket, _) = eventually(|| receiver.accept().map_err(|error| error.to_string()));
    assert!(
        BufReader::new(socket)
            .lines()
            .next()
            .unwrap()
            .unwrap()
            .starts_with("POST /mandrake")
    );
    for path in ["/webhooks", "/settings"] {
        assert!(
            !api.at("GET", path, Value::Null)
                .to_string()
                .contains("mandrake")
        );
    }
    api.does("DELETE", "/webhooks/{name}", "/webhooks/shop", Value::Null);
    assert_eq!(
        api.at("GET", "/webhooks", Value::Null)["webhooks"],
        json!([])
    );
}

#[test]
fn a_claimed_user_cannot_imitate_another_author() {
    let api = Api::new();
    let long = "a".repeat(99);
    for (token, user, expected) in [
        (
            api.token.as_str(),
            "admin@capulet.lit",
            "admin_capulet.lit (node token)",
        ),
        (&api.token, "token x\t\"(<", "token_x____ (node token)"),
        (&api.token, &long, &format!("{} (node token)", &long[..32])),
        ("Bearer 0123456789abcdef", "laurence", "token grafana"),
    ] {
        let headers = [("authorization", token), ("x-muster-user", user)];
        assert_eq!(
            api.call("GET", "/session", &headers, &Value::Null).1["name"],
            expected
        );
    }
}
