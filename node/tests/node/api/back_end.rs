//! The calls of an app's back end: the check of a password, the rooms of a user, and a message with
//! the caller's id. No call ignores a query parameter.

use super::roles::PASSWORD;
use super::*;

pub(super) const JULIET: &str = "juliet@capulet.lit";
pub(super) const NURSE: &str = "nurse@capulet.lit";
pub(super) const ROMEO: &str = "romeo@montague.lit";
pub(super) const HALL: &str = "hall@conference.capulet.lit";

/// A node with two domains, three accounts and these further sections.
pub(super) fn start(sections: &str) -> Api {
    let api = Api::with(&format!(
        "[[listener]]\nkind = 'client'\naddress = '{}'\ntls = 'none'\n[auth]\niterations = 4096\n\
         [[domain]]\nname = 'capulet.lit'\n[[domain]]\nname = 'montague.lit'\n{sections}",
        free_address()
    ));
    for jid in [JULIET, NURSE, ROMEO] {
        api.add(jid);
    }
    api
}

pub(super) fn check_password(api: &Api, jid: &str, password: &str) -> Value {
    api.does(
        "POST",
        "/accounts/{jid}/password-check",
        &format!("/accounts/{jid}/password-check"),
        json!({ "password": password }),
    )
}

#[test]
fn a_password_is_accepted_only_if_the_user_can_log_in() {
    let api = start("");
    assert_eq!(
        check_password(&api, JULIET, PASSWORD),
        json!({ "accepted": true, "reason": null })
    );

    let wrong = check_password(&api, JULIET, "wrong");
    assert_eq!(wrong["accepted"], false);
    assert_eq!(check_password(&api, JULIET, ""), wrong);
    assert_eq!(check_password(&api, "paris@capulet.lit", PASSWORD), wrong);

    let change = json!({ "enabled": false, "reason": "Unpaid" });
    api.does(
        "PATCH",
        "/accounts/{jid}",
        &format!("/accounts/{NURSE}"),
        change,
    );
    assert_eq!(check_password(&api, NURSE, "wrong"), wrong);
    assert_eq!(
        check_password(&api, NURSE, PASSWORD),
        json!({ "accepted": false, "reason": "This account is disabled. Reason: Unpaid" })
    );
}

#[test]
fn a_wrong_password_counts_as_a_failed_login() {
    let api = start("[limits]\nfailures_per_account_max = 1\n");
    let body = json!({ "jid": JULIET, "password": PASSWORD });
    for _ in 0..3 {
        assert_eq!(check_password(&api, JULIET, PASSWORD)["accepted"], true);
    }
    assert_eq!(check_password(&api, JULIET, "wrong")["accepted"], false);

    let Answer(status, answer, _) = api.call(
        "POST",
        &format!("/accounts/{JULIET}/password-check"),
        &[("authorization", &api.token)],
        &json!({ "password": PASSWORD }),
    );
    assert_eq!(status, 429, "{answer}");
    assert_eq!(api.call("POST", "/session", &[], &body).0, 429);
    assert_eq!(check_password(&api, NURSE, PASSWORD)["accepted"], true);
}

#[test]
fn the_rooms_of_a_user_are_paged_and_include_those_of_groups() {
    let api = start("");
    let [attic, cellar, garden] =
        ["attic", "cellar", "garden"].map(|name| format!("{name}@conference.capulet.lit"));
    let inn = "inn@conference.montague.lit";
    for (room, affiliation) in [(&*attic, "owner"), (&*cellar, "outcast"), (inn, "member")] {
        let declared = json!({
            "values": { "muc#roomconfig_roomname": ["A name"] },
            "affiliations": [{ "jid": JULIET, "affiliation": affiliation }],
        });
        api.does("PUT", "/rooms/{jid}", &format!("/rooms/{room}"), declared);
    }
    let group = json!({ "id": "house", "rooms": [attic, cellar, garden] });
    api.does("POST", "/groups/{domain}", "/groups/capulet.lit", group);
    api.does(
        "POST",
        "/groups/{domain}/{id}/members",
        "/groups/capulet.lit/house/members",
        json!({ "add": [{ "jid": JULIET }] }),
    );

    let path = format!("/accounts/{JULIET}/rooms");
    let page = |query: &str| {
        let path = format!("{path}?{query}");
        api.does("GET", "/accounts/{jid}/rooms", &path, Value::Null)
    };
    let all = [
        json!({ "jid": attic, "name": "A name", "affiliation": "owner", "through_group": true }),
        json!({ "jid": garden, "name": null, "affiliation": "member", "through_group": true }),
        json!({ "jid": inn, "name": "A name", "affiliation": "member", "through_group": false }),
    ];
    eventually(|| {
        let found = page("");
        let is_complete = found == json!({ "rooms": all, "next": null });
        is_complete.then_some(()).ok_or(found.to_string())
    });
    assert_eq!(page("limit=1"), json!({ "rooms": all[..1], "next": attic }));
    assert_eq!(page(&format!("after={attic}"))["rooms"], json!(all[1..]));
    assert_eq!(page("prefix=In")["rooms"], json!(all[2..]));
    api.is_refused(
        "GET /accounts/paris@capulet.lit/rooms",
        404,
        "does not exist",
    );

    // The token of one domain learns nothing about the rooms of another, not even from `next`.
    let token = json!({ "name": "app", "scopes": ["read"], "domain": "capulet.lit" });
    let token = api.does("POST", "/tokens", "/tokens", token);
    let bearer = format!("Bearer {}", token["secret"].as_str().unwrap());
    let own = api.send(
        &vec![("authorization", bearer)],
        &format!("GET {path}?limit=3"),
    );
    assert_eq!(own.1, json!({ "rooms": all[..2], "next": null }));
}

#[test]
fn a_message_has_the_id_of_its_caller() {
    let api = start("");
    api.does("POST", "/rooms", "/rooms", json!({ "jid": HALL }));
    let send = |key: &str, to: &str, id: &str| {
        let mut headers = api.operator();
        headers.extend((!key.is_empty()).then(|| ("idempotency-key", key.to_owned())));
        let from = if to == HALL { "Bot" } else { JULIET };
        let message = json!({ "from": from, "to": to, "body": "Hist!", "id": id });
        let Answer(status, answer, _) = api.send(&headers, &format!("POST /messages {message}"));
        json!([status, answer["id"], answer["repeated"]])
    };
    let has_ids = |owner: String, expected: &[&str]| {
        eventually(|| {
            let page = api.send(&api.operator(), &format!("GET {owner}/archive")).1;
            let ids = page["messages"]
                .as_array()
                .unwrap()
                .iter()
                .map(|it| &it["id"]);
            ids.eq(expected).then_some(()).ok_or(page.to_string())
        });
    };

    assert_eq!(send("", HALL, "notice:1"), json!([200, "notice:1", false]));
    has_ids(format!("/rooms/{HALL}"), &["notice:1"]);

    // Only the key prevents a duplicate. Equal ids and texts do not.
    assert_eq!(send("a", NURSE, "order-7"), json!([200, "order-7", false]));
    assert_eq!(send("a", NURSE, "order-7"), json!([200, "order-7", true]));
    assert_eq!(send("a", NURSE, "order-8")[0], 409);
    assert_eq!(send("b", NURSE, "order-7"), json!([200, "order-7", false]));
    assert_eq!(send("a", ROMEO, "order-7"), json!([200, "order-7", false]));

    let long = "x".repeat(129);
    for id in [
        "",
        "a b",
        "a/b",
        "..",
        "é",
        "1798465365739000",
        long.as_str(),
    ] {
        assert_eq!(send("", NURSE, id)[0], 400, "{id}");
    }
    has_ids(format!("/accounts/{NURSE}"), &["order-7", "order-7"]);
    has_ids(format!("/accounts/{ROMEO}"), &["order-7"]);
}

#[test]
fn an_unknown_query_parameter_is_refused() {
    let api = start("");
    api.is_refused(
        &format!("GET /rooms?limit=1&member={JULIET}"),
        400,
        "which takes: prefix, after, limit, domain, search, site",
    );
    api.is_refused("GET /tokens?limit=50", 400, "not a query parameter");
    api.is_refused(
        &format!("DELETE /accounts/{JULIET}?dry_run"),
        400,
        "dry_run",
    );

    let request = format!("GET /accounts/{JULIET}?archive=false&site=verona&");
    assert_eq!(api.send(&api.operator(), &request).0, 200);
    assert_eq!(api.send(&vec![], "GET /rooms?member=a").0, 401);
}
