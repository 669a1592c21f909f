//! A program with its own login form checks passwords, within the limits for failed logins.

use super::back_end::{JULIET, NURSE, ROMEO, start};
use super::roles::PASSWORD;
use super::scopes::Headers;
use super::*;

/// The headers of a new token with the scope `logins`.
fn form(api: &Api, name: &str, domain: Option<&str>) -> Headers {
    let token = json!({ "name": name, "scopes": ["logins"], "domain": domain });
    let token = api.does("POST", "/tokens", "/tokens", token);
    vec![(
        "authorization",
        format!("Bearer {}", token["secret"].as_str().unwrap()),
    )]
}

/// The value of `accepted`, or the status of an error.
fn check(api: &Api, token: &Headers, jid: &str, password: &str, client: Option<&str>) -> Value {
    let path = format!("/accounts/{jid}/password-check");
    let body = json!({ "password": password, "client_address": client });
    match api.call("POST", &path, &[(token[0].0, &token[0].1)], &body) {
        Answer(200, mut verdict, _) => verdict["accepted"].take(),
        Answer(status, ..) => json!(status),
    }
}

#[test]
fn a_password_is_accepted_only_if_the_user_can_log_in() {
    let api = start("");
    let verdict = |jid: &str, password: &str| {
        let path = format!("/accounts/{jid}/password-check");
        api.does(
            "POST",
            "/accounts/{jid}/password-check",
            &path,
            json!({ "password": password }),
        )
    };
    let refused = json!({ "accepted": false, "reason": null });

    assert_eq!(
        verdict(JULIET, PASSWORD),
        json!({ "accepted": true, "reason": null })
    );
    let logins = api.send(&api.operator(), &format!("GET /accounts/{JULIET}/logins"));
    assert_eq!(logins.1["logins"], json!([]));
    assert_eq!(verdict(JULIET, "wrong"), refused);
    assert_eq!(verdict(JULIET, ""), refused);
    assert_eq!(verdict("paris@capulet.lit", PASSWORD), refused);

    // These are the keys of RFC 5802 §5.
    let keys = "SCRAM-SHA-1$4096:QSXCR+Q6sek8bf92$6dlGYMOdZcOPutkcNY8U2g7vK9Y=:D+CSWLOshSulAsxiupA+qs2/fTE=";
    let line = json!(format!("peter@capulet.lit {keys}"));
    api.does("POST", "/accounts/import", "/accounts/import", line);
    assert_eq!(verdict("peter@capulet.lit", "pencil")["accepted"], true);
    assert_eq!(verdict("peter@capulet.lit", keys), refused);

    let change = json!({ "enabled": false, "reason": "Unpaid" });
    api.does(
        "PATCH",
        "/accounts/{jid}",
        &format!("/accounts/{NURSE}"),
        change,
    );
    assert_eq!(verdict(NURSE, "wrong"), refused);
    assert_eq!(
        verdict(NURSE, PASSWORD),
        json!({ "accepted": false, "reason": "This account is disabled. Reason: Unpaid" })
    );
}

#[test]
fn the_scope_checks_only_the_passwords_of_ordinary_users_of_its_domain() {
    let api = start(&format!("[admin]\nadmins = ['{NURSE}']\n"));
    let token = form(&api, "form", Some("capulet.lit"));

    assert_eq!(check(&api, &token, JULIET, PASSWORD, None), true);
    assert_eq!(check(&api, &token, NURSE, PASSWORD, None), 403);
    assert_eq!(check(&api, &token, ROMEO, PASSWORD, None), 403);
    assert_eq!(check(&api, &token, JULIET, PASSWORD, Some("home")), 400);
    assert_eq!(api.send(&token, &format!("GET /accounts/{JULIET}")).0, 403);
}

#[test]
fn strangers_at_the_form_block_no_other_user() {
    let api = start("[limits]\nfailures_per_address_max = 1\n");
    let token = form(&api, "form", None);
    let stranger = |number| format!("stranger{number}@capulet.lit");

    for number in 0..5 {
        assert_eq!(check(&api, &token, &stranger(number), "wrong", None), false);
    }
    assert_eq!(check(&api, &token, JULIET, PASSWORD, None), true);

    let client = Some("192.0.2.1");
    assert_eq!(check(&api, &token, &stranger(5), "wrong", client), false);
    assert_eq!(check(&api, &token, JULIET, PASSWORD, client), 429);
    assert_eq!(
        check(&api, &token, JULIET, PASSWORD, Some("192.0.2.2")),
        true
    );

    // The program's own address has no failures.
    let login = json!({ "jid": NURSE, "password": "wrong" });
    assert_eq!(api.call("POST", "/session", &[], &login).0, 401);
}

#[test]
fn failed_checks_count_for_the_account_and_spare_its_known_devices() {
    let api = start("[limits]\nfailures_from_new_addresses_max = 1\n");
    let tokens = ["shop", "forum"].map(|name| form(&api, name, None));
    let own = Some("127.0.0.1");
    let log_in = |jid: &str| {
        let login = json!({ "jid": jid, "password": "wrong" });
        api.call("POST", "/session", &[], &login).0
    };
    // Only the nurse logs in. A correct check makes no address familiar.
    api.bind(NURSE, "desk");
    assert_eq!(check(&api, &tokens[0], JULIET, PASSWORD, own), true);

    for jid in [JULIET, NURSE] {
        assert_eq!(
            check(&api, &tokens[0], jid, "wrong", Some("192.0.2.1")),
            false
        );
        for token in &tokens {
            assert_eq!(check(&api, token, jid, PASSWORD, own), 429);
        }
    }
    assert_eq!(log_in(JULIET), 429);
    assert_eq!(log_in(NURSE), 401);
    api.bind(NURSE, "phone");
}
