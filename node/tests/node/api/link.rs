//! The rules for a change of an account's source.

use serde_json::{Value, json};

use super::Api;

#[test]
#[ignore = "slow: make test-all"]
fn a_link_gives_no_source_and_no_tenant_more_rights() {
    let api =
        Api::with("[admin]\nadmins = [\"root@shop.lit\"]\n[[domain]]\nname = \"capulet.lit\"\n");
    let oidc = json!({ "issuer": "https://id.shop.lit", "client_id": "muster" });
    let domain =
        json!({ "name": "shop.lit", "admins": ["boss@shop.lit"], "accounts": { "oidc": oidc } });
    api.does("POST", "/domains", "/domains", domain);
    for name in ["root", "boss", "clerk"].iter() {
        api.add(&format!("{name}@shop.lit"));
    }
    let [root, boss] = ["root@shop.lit", "boss@shop.lit"].map(|jid| api.log_in(jid));
    for (caller, name, source, subject, flags, expected) in [
        (
            &boss,
            "clerk",
            "ldap",
            None,
            "",
            "does not have that source",
        ),
        (&boss, "clerk", "oidc", None, "", "give the user's subject"),
        (&boss, "clerk", "oidc", Some(""), "", "empty or too long"),
        (&boss, "clerk", "oidc", Some("1"), "", "\"linked\""),
        (&boss, "clerk", "oidc", None, "by_name", "\"unchanged\""),
        (
            &boss,
            "clerk",
            "oidc",
            Some("2"),
            "",
            "only an administrator of the cluster",
        ),
        (
            &boss,
            "clerk",
            "local",
            None,
            "",
            "only an administrator of the cluster",
        ),
        (&root, "boss", "oidc", Some("2"), "", "\"skipped\""),
        (
            &root,
            "boss",
            "oidc",
            None,
            "with_roles by_name",
            "needs the user's subject",
        ),
        (
            &root,
            "root",
            "oidc",
            Some("3"),
            "with_roles",
            "must stay local",
        ),
        (&root, "boss", "oidc", Some("2"), "with_roles", "\"linked\""),
    ] {
        let mut body = json!({ "source": source, "accounts": [{ "jid": format!("{name}@shop.lit"), "subject": subject }] });
        for flag in flags.split_whitespace() {
            body[flag] = true.into();
        }
        let answer = api.send(caller, &format!("POST /accounts/link {body}")).1;
        assert!(answer.to_string().contains(expected), "{body}: {answer}");
    }
    assert_eq!(api.send(&boss, "GET /accounts").0, 401);

    api.does(
        "PATCH",
        "/accounts/{jid}",
        "/accounts/clerk@shop.lit",
        json!({ "enabled": false }),
    );
    let back = json!({ "source": "local", "accounts": [{ "jid": "clerk@shop.lit" }] });
    assert_eq!(
        api.does("POST", "/accounts/link", "/accounts/link", back)["failed"],
        0
    );
    api.does(
        "POST",
        "/accounts",
        "/accounts",
        json!({ "jid": "new@shop.lit", "source": "oidc" }),
    );
    let page = api.does("GET", "/accounts", "/accounts?domain=shop.lit", Value::Null);
    let row = |it: &Value| json!([it["source"], it["state"], it["last_login"].is_u64()]);
    assert_eq!(
        Value::from_iter(page["accounts"].as_array().unwrap().iter().map(row)),
        json!([
            ["oidc", "active", true],
            [null, "disabled", false],
            ["oidc", "pending", false],
            [null, "active", true]
        ])
    );
}
