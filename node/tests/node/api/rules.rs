//! Delivery rules through the API: lists, counters, explanations, and messages in
//! the name of a user.

use super::*;

#[test]
#[ignore = "slow: make test-all"]
fn a_wall_is_set_explained_and_applied_to_the_api() {
    let api = Api::with("[[domain]]\nname = \"capulet.lit\"\nadmins = [\"lord@capulet.lit\"]\n");
    let token = vec![("authorization", api.token.clone())];
    let send = |headers: &Vec<_>, method: &str, path: &str, body: &Value| {
        let body = if body.is_null() {
            String::new()
        } else {
            format!(" {body}")
        };
        let Answer(status, answer, _) = api.send(headers, &format!("{method} {path}{body}"));
        (status, answer.to_string())
    };
    let file =
        include_str!("../../../../docs/rules/wall.toml").replace("example.org", "capulet.lit");
    let mut list: Value = toml::from_str(&file).unwrap();
    let (status, answer) = send(&token, "PUT", "/rules", &list);
    assert!(
        status == 400 && answer.contains("does not exist"),
        "{answer}"
    );
    for (id, jid) in [
        ("research", "ann@capulet.lit"),
        ("trading", "bob@capulet.lit"),
    ] {
        api.add(jid);
        api.does(
            "POST",
            "/groups/{domain}",
            "/groups/capulet.lit",
            json!({ "id": id }),
        );
        let members = format!("/groups/capulet.lit/{id}/members");
        api.does(
            "POST",
            "/groups/{domain}/{id}/members",
            &members,
            json!({ "add": [{ "jid": jid }] }),
        );
    }
    let spammer = |number| json!({ "name": format!("spammer {number}"), "from": [format!("u{number}@mantua.lit")], "action": "drop" });
    list["rules"]
        .as_array_mut()
        .unwrap()
        .extend((3..2_000).map(spammer));
    assert_eq!(
        api.does("PUT", "/rules", "/rules", list)["unanswered"],
        json!([])
    );
    let get = |route, query: &str| api.does("GET", route, &format!("{route}?{query}"), Value::Null);
    assert_eq!(get("/rules", "")["rules"][1_999]["name"], "spammer 1999");
    assert_eq!(
        get("/rules/explain", "from=u1999@mantua.lit&to=ann@capulet.lit")["action"],
        "drop"
    );
    let pair = "from=bob@capulet.lit&to=ann@capulet.lit";
    for more in ["text=a", "kind=room", "stanza=%3Cpresence/%3E"] {
        assert_eq!(
            get("/rules/explain", &format!("{pair}&{more}"))["matches"][0]["name"],
            "wall"
        );
    }

    let message = json!({ "from": "ann@capulet.lit", "to": "bob@capulet.lit", "body": "Buy" });
    let (_, answer) = send(&token, "POST", "/messages", &message);
    assert!(answer.contains("may not communicate"), "{answer}");
    assert_eq!(
        get("/rules/counters", "")["counters"][0],
        json!({ "name": "wall", "matches": 1 })
    );

    api.add("lord@capulet.lit");
    let (_, answer) = send(
        &api.log_in("lord@capulet.lit"),
        "GET",
        &format!("/rules/explain?{pair}"),
        &Value::Null,
    );
    assert!(
        answer.contains("refuse") && !answer.contains("wall"),
        "{answer}"
    );

    let lord = api.log_in("lord@capulet.lit");
    let spy = json!({ "rules": [{ "name": "a", "text": ["merger"], "action": "drop", "count_only": true }] });
    assert_eq!(
        [&lord, &token].map(|it| send(it, "PUT", "/rules?domain=capulet.lit", &spy).0),
        [400, 200]
    );
    let remove_group = || send(&lord, "DELETE", "/groups/capulet.lit/trading", &Value::Null).0;
    assert_eq!(remove_group(), 403);
    let app = api.does(
        "POST",
        "/tokens",
        "/tokens",
        json!({ "name": "shop", "scopes": ["accounts"] }),
    );
    let app = vec![(
        "authorization",
        format!("Bearer {}", app["secret"].as_str().unwrap()),
    )];
    let leave = r#"POST /groups/capulet.lit/trading/members {"remove":["bob@capulet.lit"]}"#;
    assert_eq!(api.send(&app, leave).0, 403);
    assert_eq!(api.send(&app, "DELETE /groups/capulet.lit/trading").0, 403);

    api.does("PUT", "/rules", "/rules", json!({ "rules": [] }));
    api.does("POST", "/messages", "/messages", message);
    assert_eq!(remove_group(), 200);
}
