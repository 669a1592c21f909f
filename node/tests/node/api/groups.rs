//! Shared groups through the API: settings, members, pages, invitations, and the rights
//! that a change needs.

use super::*;

const GROUPS: &str = "/groups/capulet.lit";
const SALES: &str = "/groups/capulet.lit/sales%2Feast";
const ONE: &str = "/groups/{domain}/{id}";
const MEMBERS: &str = "/groups/{domain}/{id}/members";

fn column(page: &Value, list: &str, field: &str) -> Vec<Value> {
    page[list]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| entry[field].clone())
        .collect()
}

#[test]
fn a_group_is_created_filled_searched_and_removed() {
    let api = Api::new();
    let names = ["juliet", "julius", "nurse"].map(|name| format!("{name}@capulet.lit"));
    for jid in names.iter() {
        api.add(jid);
    }
    for id in ["sales/east", "kitchen"] {
        assert_eq!(
            api.does("POST", "/groups/{domain}", GROUPS, json!({ "id": id }))["name"],
            id
        );
    }
    let changed = api.does(
        "PATCH",
        ONE,
        SALES,
        json!({ "name": "Merchants", "sees": ["kitchen"] }),
    );
    assert_eq!(
        (&changed["name"], &changed["members_see_each_other"]),
        (&json!("Merchants"), &json!(true))
    );

    let members = format!("{SALES}/members");
    let add = names.clone().map(|jid| json!({ "jid": jid }));
    assert_eq!(
        api.does("POST", MEMBERS, &members, json!({ "add": add }))["added"],
        3
    );
    let page = |query| api.does("GET", MEMBERS, &format!("{members}?{query}"), Value::Null);
    assert_eq!(page("limit=2")["next"], names[1]);
    assert_eq!(
        column(&page("after=julius@capulet.lit"), "members", "jid"),
        names[2..]
    );
    assert_eq!(column(&page("prefix=JULIU"), "members", "jid"), names[1..2]);
    assert_eq!(
        column(&page("prefix=juliet@capulet.lit"), "members", "jid"),
        names[..1]
    );

    let found = api.does(
        "GET",
        "/groups/{domain}",
        &format!("{GROUPS}?prefix=chant"),
        Value::Null,
    );
    assert_eq!(column(&found, "groups", "members"), [3]);
    let of_nurse = || {
        api.does(
            "GET",
            "/accounts/{jid}/groups",
            "/accounts/nurse@capulet.lit/groups",
            Value::Null,
        )
    };
    assert_eq!(column(&of_nurse(), "groups", "id"), ["sales/east"]);
    api.does("DELETE", ONE, SALES, Value::Null);
    assert_eq!(of_nurse()["groups"], json!([]));
}

#[test]
fn bad_requests_change_no_group_and_nobody_gains_a_role() {
    let api = Api::with("[[domain]]\nname = \"capulet.lit\"\nadmins = [\"lord@capulet.lit\"]\n");
    api.add("lord@capulet.lit");
    for group in [
        json!({ "id": "root", "role": "cluster-admin" }),
        json!({ "id": "sales" }),
    ] {
        api.does("POST", "/groups/{domain}", GROUPS, group);
    }
    let lord = api.log_in("lord@capulet.lit");
    let token = vec![("authorization", api.token.clone())];
    let refused = [
        (
            &lord,
            r#"POST /groups/capulet.lit/root/members {"add":[{"jid":"lord@capulet.lit"}]}"#,
            403,
        ),
        (
            &lord,
            r#"PATCH /groups/capulet.lit/root {"role":"none"}"#,
            403,
        ),
        (
            &lord,
            r#"PATCH /groups/capulet.lit/sales {"role":"viewer"}"#,
            403,
        ),
        (&lord, "DELETE /groups/capulet.lit/root", 403),
        (
            &token,
            r#"POST /invitations {"days":1,"groups":["root"]}"#,
            409,
        ),
        (
            &token,
            r#"POST /invitations {"days":1,"groups":["none"]}"#,
            404,
        ),
        (&token, r#"POST /groups/capulet.lit {"id":"sales"}"#, 409),
        (&token, r#"POST /groups/capulet.lit {"id":".."}"#, 400),
        (&token, r#"POST /groups/mantua.lit {"id":"sales"}"#, 404),
        (
            &token,
            r#"PATCH /groups/capulet.lit/sales {"sees":["none"]}"#,
            400,
        ),
        (
            &token,
            r#"PATCH /groups/capulet.lit/sales {"rooms":["hall@mantua.lit"]}"#,
            400,
        ),
        (
            &token,
            r#"POST /groups/capulet.lit/sales/members {"add":[{"jid":"lord@capulet.lit"},{"jid":"x@capulet.lit"}]}"#,
            404,
        ),
    ];
    let all = || api.does("GET", "/groups/{domain}", GROUPS, Value::Null);
    let before = all();
    for (caller, request, status) in refused {
        assert_eq!(api.send(caller, request).0, status, "{request}");
    }
    assert_eq!(all(), before);
    assert_eq!(
        api.send(&lord, r#"POST /invitations {"days":1,"groups":["sales"]}"#)
            .0,
        201
    );
    let open = api.does("GET", "/invitations", "/invitations", Value::Null);
    assert_eq!(column(&open, "invitations", "groups"), [json!(["sales"])]);
}
