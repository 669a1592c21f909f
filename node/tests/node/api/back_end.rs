//! The calls of an app's back end: the rooms of a user, and a message with the caller's id. No call
//! ignores a query parameter.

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
    let headers = vec![("authorization", bearer)];
    let own = api.send(&headers, &format!("GET {path}?limit=3"));
    assert_eq!(own.1, json!({ "rooms": all[..2], "next": null }));

    // Hidden rooms fill the first range that is read, and must not end the list.
    let last = "zoo@conference.capulet.lit";
    for room in ["jail@conference.montague.lit", last] {
        let declared = json!({ "affiliations": [{ "jid": JULIET, "affiliation": "member" }] });
        api.does("PUT", "/rooms/{jid}", &format!("/rooms/{room}"), declared);
    }
    let own = api
        .send(&headers, &format!("GET {path}?limit=1&after={garden}"))
        .1;
    assert_eq!(own["rooms"][0]["jid"], last);
    assert_eq!(own["next"], Value::Null);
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
