//! One history has the keys of the cluster, the rules, the hosted domains and the settings
//! of ad-hoc commands.

use muster_proto::ns;
use muster_proto::revisions::REVISIONS_MAX;

use super::domains::{ask, start};
use super::*;

const VERONA: &str = "verona.example";
const PRINCE: &str = "prince@verona.example";

impl Api {
    fn revisions(&self, query: &str) -> Vec<Value> {
        let list = self.does(
            "GET",
            "/settings/revisions",
            &format!("/settings/revisions{query}"),
            Value::Null,
        );
        list["revisions"].as_array().unwrap().clone()
    }

    fn undo(&self, revision: &Value) -> Value {
        self.does(
            "POST",
            "/settings/undo",
            "/settings/undo",
            json!({ "revision": revision }),
        )
    }

    fn set_rules(&self, names: &[String]) {
        let rule = |name: &String| json!({ "name": name, "from": [format!("{name}@mantua.lit")], "action": "drop" });
        self.does(
            "PUT",
            "/rules",
            "/rules",
            json!({ "rules": Value::from_iter(names.iter().map(rule)) }),
        );
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn each_undo_goes_further_back_through_all_kinds_of_settings() {
    let (api, _files) = start(json!({ "accounts": { "jwt": { "secret": "mandrake".repeat(4) } } }));
    api.configure(json!({ "admin.admins": [PRINCE] }));
    let system = api.running.as_ref().unwrap().system().unwrap();
    let names = Vec::from_iter((0..2_000).map(|it| format!("r{it}")));
    let state = || {
        let options = system.options();
        let rules = Vec::from_iter(options.rules.list("*").unwrap_or_default().counts());
        let domain = options.domain(VERONA).unwrap();
        let notices = options.runtime_settings.for_domain(VERONA);
        json!([
            options.limits.resources_max,
            rules,
            domain.provider.has_sources,
            notices.welcome
        ])
    };
    let welcome = format!(
        "<command xmlns='{}' node='{}#set-welcome'><x xmlns='jabber:x:data' type='submit'>\
         <field var='welcome'><value>Peace</value></field></x></command>",
        ns::COMMANDS,
        ns::ADMIN
    );
    let changes: [&dyn Fn(); 5] = [
        &|| api.set_rules(&names),
        &|| api.configure(json!({ "limits.resources_max": 7 })),
        &|| {
            drop(api.does(
                "PATCH",
                "/domains/{name}",
                "/domains/verona.example",
                json!({ "accounts": null }),
            ))
        },
        &|| assert!(ask(&mut api.bind(PRINCE, "a"), "set", VERONA, &welcome).contains("result")),
        &|| api.set_rules(&names[1..]),
    ];
    let earlier = changes.map(|change| {
        let before = state();
        change();
        assert!(before != state());
        before
    });
    let history = api.revisions("");
    let last = state();
    assert_eq!(
        json!([history[0]["changes"][1]["key"], history[1]["author"]]),
        json!(["rule.r0", PRINCE])
    );
    assert!(!json!(history).to_string().contains("mandrake"));
    api.is_refused(
        &format!(
            "POST /settings/undo {}",
            json!({ "revision": history[4]["number"] })
        ),
        409,
        "has changed",
    );
    api.undo(&api.undo(&Value::Null)["revision"]);
    assert!(state() == last, "the undo of an undo restores the change");
    for expected in earlier.iter().rev() {
        api.undo(&Value::Null);
        assert!(state() == *expected);
    }
    api.is_refused(
        r#"POST /settings/undo {"revision":1}"#,
        409,
        "erases no data",
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_tenant_neither_reads_nor_undoes_nor_displaces_foreign_revisions() {
    let (api, _files) = start(
        json!({ "quota": { "rooms_max": 1 }, "accounts": { "jwt": { "secret": "s".repeat(32), "issuer": "hidden" } } }),
    );
    api.does(
        "POST",
        "/domains",
        "/domains",
        json!({ "name": "padua.example" }),
    );
    api.set_rules(&["wall".into()]);
    let prince = api.log_in(PRINCE);
    let before = api.revisions("");
    let status = |request: &str| api.send(&prince, request).0;
    for query in ["", "?domain=padua.example", "?domain=cluster"] {
        assert_eq!(status(&format!("GET /settings/revisions{query}")), 403);
        assert_eq!(status(&format!("POST /settings/undo{query} {{}}")), 403);
    }
    let undo = |number| {
        status(&format!(
            "POST /settings/undo?domain={VERONA} {}",
            json!({ "revision": number })
        ))
    };
    assert_eq!([1, 2, 3, 4].map(Some).map(undo), [403, 403, 404, 404]);
    for number in 0..=REVISIONS_MAX {
        assert_eq!(
            status(&format!(
                r#"PATCH /domains/{VERONA} {{"title":"{number}"}}"#
            )),
            200
        );
    }
    assert_eq!(undo(None), 200);
    let own = api
        .send(&prince, &format!("GET /settings/revisions?domain={VERONA}"))
        .1;
    assert_eq!(
        own["revisions"].as_array().unwrap().len(),
        REVISIONS_MAX + 2
    );
    assert!(!own.to_string().contains("hidden"));
    assert!(api.revisions("").ends_with(&before));
    assert_eq!(api.undo(&Value::Null)["changes"][1]["key"], "rule.wall");
}

#[test]
#[ignore = "slow: make test-all"]
fn an_undo_skips_no_revision_of_a_domain_that_the_overview_omits() {
    let api = Api::new();
    let names = Vec::from_iter((0..21).map(|it| format!("d{it}.example")));
    for name in &names {
        api.does("POST", "/domains", "/domains", json!({ "name": name }));
    }
    api.configure(json!({ "limits.resources_max": 7 }));
    for name in &names {
        api.does(
            "PATCH",
            "/domains/{name}",
            &format!("/domains/{name}"),
            json!({ "title": "a" }),
        );
    }
    for _ in 0..20 {
        drop(api.undo(&Value::Null));
    }
    api.is_refused("POST /settings/undo {}", 404, "name of that domain");
    assert_eq!(api.revisions("?domain=d0.example")[0]["is_undone"], false);
}
