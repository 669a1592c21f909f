//! The HTTP API of a node: every answer is as `openapi.json` describes, and only
//! authorised requests get one.

mod account_page;
mod as_user;
mod back_end;
mod billing;
mod content;
mod dashboard;
mod declarations;
mod delivery_status;
mod diagnostics;
mod domains;
mod failover;
mod failures;
mod filters;
mod groups;
mod helpdesk;
mod histories;
mod holders;
mod input;
mod journal;
mod limited_addresses;
mod link;
mod lists;
mod live;
mod lockout;
mod password_checks;
mod password_links;
mod push;
mod revisions;
mod roles;
mod rules;
mod scopes;
mod settings;
mod sites;
mod subscribers;
mod suspension;
mod tasks;
mod tenants;
mod tickets;
mod top;
mod upgrades;
mod usage;

use std::net::{SocketAddr, TcpListener};

use muster_config::Config;
use muster_kit::client::Client;
use muster_kit::{eventually, free_address, free_port};
use muster_server::node::Running;
use serde_json::{Value, json};

pub(crate) use self::tenants::next_event;
use crate::{http_client, make_private, start_node};

struct Api {
    running: Option<Running>,
    config: Config,
    folder: tempfile::TempDir,
    address: SocketAddr,
    agent: ureq::Agent,
    document: Value,
    token: String,
}

/// An answer: the status, the body, and the cookie.
struct Answer(u16, Value, String);

impl Api {
    fn new() -> Self {
        Self::with(
            "[admin]\ntokens_file = \"tokens\"\nadmins = [\"admin@capulet.lit\"]\nviewers = [\"nurse@capulet.lit\"]\n\
             [[domain]]\nname = \"capulet.lit\"\n",
        )
    }

    /// A node with these further sections in its configuration.
    fn with(sections: &str) -> Self {
        Self::with_environment(sections, &[])
    }

    fn with_environment(sections: &str, environment: &[(String, String)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let address = free_address();
        let tokens = folder.path().join("tokens");
        std::fs::write(&tokens, "grafana read 0123456789abcdef\n").unwrap();
        make_private(&tokens);
        let text = format!(
            "[node]\ndata = \"data\"\n[storage]\npath = \"db\"\n\
             [[listener]]\nkind = \"http\"\naddress = \"{address}\"\nserves = [\"admin\", \"dashboard\", \"chat\", \"websocket\"]\n{sections}"
        );
        let config = Config::parse(&folder.path().join("muster.toml"), &text, environment).unwrap();
        let running = start_node(config.clone());
        let token = format!(
            "Bearer {}",
            std::fs::read_to_string(config.admin_token_file()).unwrap()
        );
        let mut api = Self {
            running: Some(running),
            config,
            folder,
            address,
            agent: http_client(),
            document: Value::Null,
            token,
        };
        api.document = api.call("GET", "/openapi.json", &[], &Value::Null).1;
        api
    }

    fn restart(&mut self) {
        self.running.take().unwrap().stop().unwrap();
        // A new process knows only the domains of its file.
        let configured = self.config.options.domains.configured();
        self.config.options.registries.domains =
            configured.map(|domain| (*domain).clone()).collect();
        self.running = Some(start_node(self.config.clone()));
        self.token = format!(
            "Bearer {}",
            std::fs::read_to_string(self.config.admin_token_file()).unwrap()
        );
    }

    fn call(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &Value) -> Answer {
        let mut request = ureq::http::Request::builder()
            .method(method)
            .uri(format!("http://{}/api/v1{path}", self.address))
            .header("content-type", "application/json");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let body = match body {
            Value::Null => String::new(),
            Value::String(text) => text.clone(),
            json => json.to_string(),
        };
        let mut answer = self.agent.run(request.body(body).unwrap()).unwrap();
        let cookie = answer
            .headers()
            .get("set-cookie")
            .map(|cookie| cookie.to_str().unwrap().to_owned());
        let text = answer.body_mut().read_to_string().unwrap();
        let json =
            serde_json::from_str(&text).unwrap_or_else(|_| panic!("{method} {path}: {text}"));
        Answer(answer.status().as_u16(), json, cookie.unwrap_or_default())
    }

    /// Calls with the node's token, and compares the answer with the description of `route`.
    fn does(&self, method: &str, route: &str, path: &str, body: Value) -> Value {
        let Answer(status, answer, _) =
            self.call(method, path, &[("authorization", &self.token)], &body);
        let responses = &self.document["paths"][route][method.to_lowercase()]["responses"];
        let schema = &responses[status.to_string()]["content"]["application/json"]["schema"];
        assert!(schema.is_object(), "{method} {path}: {status} {answer}");
        self.fits(&answer, schema, path);
        answer
    }

    /// As much of JSON Schema as the description uses. Fields that it does not
    /// name are faults, too.
    fn fits(&self, value: &Value, schema: &Value, at: &str) {
        if let Some(name) = schema["$ref"].as_str() {
            let name = name.rsplit('/').next().unwrap();
            return self.fits(value, &self.document["components"]["schemas"][name], at);
        }
        if let Some(all) = schema["enum"].as_array() {
            return assert!(all.contains(value), "{at}: {value}");
        }
        if let Some(one) = schema["oneOf"].as_array() {
            let other = one.iter().find(|schema| schema["type"] != "null").unwrap();
            assert_eq!(one.len(), 2, "{at}: a value or null");
            return if value.is_null() {
            } else {
                self.fits(value, other, at)
            };
        }
        if schema.is_object() && schema.get("type").is_none() {
            return; // any value
        }
        let kinds = schema["type"]
            .as_array()
            .cloned()
            .unwrap_or_else(|| vec![schema["type"].clone()]);
        let kind = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
        };
        let is_known = kinds
            .iter()
            .any(|known| known == kind || (known == "number" && kind == "integer"));
        assert!(is_known, "{at}: {value} is no {kinds:?}");
        for (index, item) in value.as_array().into_iter().flatten().enumerate() {
            self.fits(item, &schema["items"], &format!("{at}.{index}"));
        }
        let Some(fields) = value.as_object().filter(|_| {
            schema["properties"].is_object() || schema["additionalProperties"].is_object()
        }) else {
            return;
        };
        for name in schema["required"].as_array().into_iter().flatten() {
            assert!(
                fields.contains_key(name.as_str().unwrap()),
                "{at} has no {name}"
            );
        }
        for (name, field) in fields {
            let known = schema["properties"]
                .get(name)
                .or(schema.get("additionalProperties"));
            self.fits(
                field,
                known.unwrap_or_else(|| panic!("{at}.{name} is not described")),
                &format!("{at}.{name}"),
            );
        }
    }
}

/// The address and one more member of the only account on a page.
fn only_account(page: &Value, member: &str) -> Value {
    let [account] = &page["accounts"].as_array().unwrap()[..] else {
        panic!("{page}")
    };
    json!([account["jid"], account[member]])
}

#[test]
#[allow(clippy::too_many_lines, reason = "the steps share running nodes")]
fn every_answer_is_as_described() {
    let api = Api::new();
    for path in [
        "/session",
        "/status",
        "/cluster",
        "/audit",
        "/backups",
        "/imports",
        "/import-request",
    ] {
        api.does("GET", path, path, Value::Null);
    }
    for topic in [
        "events",
        "traffic",
        "health",
        "settings",
        "support-bundle",
        "waiting",
    ] {
        let path = format!("/cluster/{topic}");
        api.does("GET", &path, &path, Value::Null);
    }
    api.does(
        "DELETE",
        "/backups/failures",
        "/backups/failures",
        Value::Null,
    );
    api.does("GET", "/ring", "/ring?jid=juliet@capulet.lit", Value::Null);
    for name in ["juliet", "nurse", "romeo"] {
        let jid = format!("{name}@capulet.lit");
        api.does(
            "POST",
            "/accounts",
            "/accounts",
            json!({ "jid": jid, "password": "secret" }),
        );
    }
    let import = api.does(
        "POST",
        "/accounts/import",
        "/accounts/import?replace=true",
        json!("romeo@capulet.lit other"),
    );
    assert_eq!(import, json!({ "added": 1 }));
    let page = api.does("GET", "/accounts", "/accounts?limit=2", Value::Null);
    assert_eq!(page["next"], "nurse@capulet.lit");
    let page = api.does(
        "GET",
        "/accounts",
        "/accounts?limit=2&after=nurse@capulet.lit",
        Value::Null,
    );
    assert_eq!(
        (&page["accounts"][0]["jid"], &page["next"]),
        (&json!("romeo@capulet.lit"), &Value::Null)
    );
    let page = api.does("GET", "/accounts", "/accounts?prefix=JU", Value::Null);
    assert_eq!(page["accounts"].as_array().unwrap().len(), 1);

    let juliet = "/accounts/juliet@capulet.lit";
    api.does(
        "PATCH",
        "/accounts/{jid}",
        juliet,
        json!({ "enabled": false }),
    );
    assert_eq!(
        api.does("GET", "/accounts/{jid}", juliet, Value::Null)["enabled"],
        false
    );
    let disabled = api.does("GET", "/accounts", "/accounts?enabled=false", Value::Null);
    assert_eq!(
        only_account(&disabled, "state"),
        json!(["juliet@capulet.lit", "disabled"])
    );
    api.does(
        "PATCH",
        "/accounts/{jid}",
        juliet,
        json!({ "enabled": true }),
    );
    let contact = format!("{juliet}/roster/romeo@capulet.lit");
    let item = json!({ "name": "Romeo", "groups": ["Verona"], "subscription": "both" });
    api.does("PUT", "/accounts/{jid}/roster/{contact}", &contact, item);
    let roster = api.does(
        "GET",
        "/accounts/{jid}/roster",
        &format!("{juliet}/roster"),
        Value::Null,
    );
    let expected = json!([{ "jid": "romeo@capulet.lit", "name": "Romeo", "subscription": "both", "groups": ["Verona"] }]);
    assert_eq!(roster["contacts"], expected);
    api.does(
        "DELETE",
        "/accounts/{jid}/roster/{contact}",
        &contact,
        Value::Null,
    );

    let hello = json!({ "to": "juliet@capulet.lit", "body": "Good morrow" });
    let key = [
        ("authorization", &*api.token),
        ("idempotency-key", "morning"),
    ];
    let first = api.call("POST", "/messages", &key, &hello).1;
    let again = api.call("POST", "/messages", &key, &hello).1;
    assert_eq!(
        (&first["repeated"], &again["repeated"]),
        (&json!(false), &json!(true))
    );
    assert_eq!(first["id"], again["id"]);
    assert_eq!(
        api.does("GET", "/accounts/{jid}", juliet, Value::Null)["waiting"],
        1
    );
    let waiting = api.does("GET", "/accounts", "/accounts?waiting=true", Value::Null);
    assert_eq!(
        only_account(&waiting, "messages"),
        json!(["juliet@capulet.lit", 1])
    );

    let new = json!({ "jid": "hall@conference.capulet.lit", "name": "The hall", "owner": "juliet@capulet.lit" });
    api.does("POST", "/rooms", "/rooms", new.clone());
    let again = api.call("POST", "/rooms", &[("authorization", &api.token)], &new);
    assert_eq!(again.0, 409, "{}", again.1);
    assert_eq!(
        api.does("GET", "/rooms", "/rooms", Value::Null)["rooms"][0]["name"],
        "The hall"
    );
    let hall = "/rooms/hall@conference.capulet.lit";
    assert_eq!(
        api.does("GET", "/rooms/{jid}", hall, Value::Null)["owners"],
        json!(["juliet@capulet.lit"])
    );
    let hello = json!({ "to": "hall@conference.capulet.lit", "body": "A feast at eight" });
    api.does("POST", "/messages", "/messages", hello.clone());
    api.does(
        "DELETE",
        "/rooms/{jid}/archive",
        &format!("{hall}/archive"),
        Value::Null,
    );
    api.does(
        "DELETE",
        "/accounts/{jid}/archive",
        &format!("{juliet}/archive"),
        Value::Null,
    );
    let as_account = "/accounts/hall@conference.capulet.lit/archive";
    assert_eq!(
        api.call(
            "DELETE",
            as_account,
            &[("authorization", &api.token)],
            &Value::Null
        )
        .0,
        400
    );
    api.does("DELETE", "/rooms/{jid}", hall, Value::Null);
    assert_eq!(
        api.call("GET", hall, &[("authorization", &api.token)], &Value::Null)
            .0,
        404
    );
    assert_eq!(
        api.call(
            "POST",
            "/messages",
            &[("authorization", &api.token)],
            &hello
        )
        .0,
        404
    );
    api.does("DELETE", "/accounts/{jid}", juliet, Value::Null);
    assert_eq!(
        api.call(
            "GET",
            juliet,
            &[("authorization", &api.token)],
            &Value::Null
        )
        .0,
        404
    );
    api.running.unwrap().stop().unwrap();
}

#[test]
fn a_refused_message_is_an_error_each_time() {
    let api = Api::with(
        "[archive]\ndefault = \"never\"\n[limits]\noffline_messages_max = 1\n[[domain]]\nname = \"capulet.lit\"\n",
    );
    for name in ["juliet", "nurse"] {
        let new = json!({ "jid": format!("{name}@capulet.lit"), "password": "correct horse" });
        api.does("POST", "/accounts", "/accounts", new);
    }
    let send = |key: &str, to: &str, from: Option<&str>| {
        let headers = [("authorization", &*api.token), ("idempotency-key", key)];
        api.call(
            "POST",
            "/messages",
            &headers,
            &json!({ "to": to, "from": from, "body": "Hist!" }),
        )
    };
    // The server, like a contact, may add as many messages again.
    assert_eq!(
        ["one", "two"].map(|key| send(key, "juliet@capulet.lit", None).0),
        [200, 200]
    );
    for (to, from, status, text) in [
        ("juliet@capulet.lit", None, 400, "too many offline messages"),
        (
            "juliet@capulet.lit",
            Some("nurse@capulet.lit"),
            400,
            "too many offline messages",
        ),
        ("nowhere@conference.capulet.lit", None, 404, ""),
        ("romeo@montague.lit", None, 400, ""),
    ] {
        for _ in 0..2 {
            let Answer(got, body, _) = send("three", to, from);
            assert!(
                got == status && body["error"].as_str().unwrap().contains(text),
                "{to}: {got} {body}"
            );
        }
    }
    api.running.unwrap().stop().unwrap();
}

#[test]
fn invitations_are_listed_and_revoked() {
    let api = Api::new();
    for (name, days) in [("juliet", 3), ("romeo", 9), ("nurse", 6)] {
        api.does(
            "POST",
            "/invitations",
            "/invitations",
            json!({ "name": name, "days": days }),
        );
    }
    let names = |page: &Value| {
        let all = page["invitations"].as_array().unwrap().iter();
        all.map(|one| one["name"].as_str().unwrap().replace("@capulet.lit", ""))
            .collect::<Vec<_>>()
    };
    let page = api.does("GET", "/invitations", "/invitations?limit=2", Value::Null);
    assert_eq!(names(&page), ["romeo", "nurse"]);
    let next = format!(
        "/invitations?limit=2&after={}",
        page["next"].as_str().unwrap()
    );
    let rest = api.does("GET", "/invitations", &next, Value::Null);
    assert_eq!(
        (names(&rest), &rest["next"]),
        (vec!["juliet".to_owned()], &Value::Null)
    );

    let token = format!(
        "/invitations/{}",
        page["invitations"][0]["token"].as_str().unwrap()
    );
    api.does("DELETE", "/invitations/{token}", &token, Value::Null);
    assert_eq!(
        api.call(
            "DELETE",
            &token,
            &[("authorization", &api.token)],
            &Value::Null
        )
        .0,
        404
    );
    let left = api.does("GET", "/invitations", "/invitations", Value::Null);
    assert_eq!(names(&left), ["nurse", "juliet"]);
}

#[test]
fn only_those_who_may_get_an_answer() {
    let api = Api::new();
    // Every operation refuses strangers, and those that change something refuse a token
    // that may only read.
    for (path, methods) in api.document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let Some(scope) = operation["security"][0]["token"][0].as_str() else {
                continue;
            };
            let call = |token: &str| {
                api.call(
                    &method.to_uppercase(),
                    path,
                    &[("authorization", token)],
                    &json!({}),
                )
                .0
            };
            assert_eq!(call("Bearer 0123456789abcdeX"), 401, "{method} {path}");
            if scope != "read" {
                assert_eq!(call("Bearer 0123456789abcdef"), 403, "{method} {path}");
            }
        }
    }
    for name in ["admin", "nurse", "romeo"] {
        let jid = format!("{name}@capulet.lit");
        api.does(
            "POST",
            "/accounts",
            "/accounts",
            json!({ "jid": jid, "password": "secret" }),
        );
    }
    let log_in = |name: &str, password: &str| {
        api.call(
            "POST",
            "/session",
            &[],
            &json!({ "jid": name, "password": password }),
        )
    };
    assert_eq!(log_in("admin", "wrong").0, 401);
    assert_eq!(log_in("nobody", "secret").0, 401);
    assert_eq!(
        log_in("romeo", "secret").0,
        403,
        "he is not an administrator"
    );
    let Answer(status, nurse, cookie) = log_in("nurse", "secret");
    assert_eq!((status, &nurse["scopes"]), (200, &json!(["read"])));
    assert!(
        cookie.contains("HttpOnly") && cookie.contains("SameSite=Strict"),
        "{cookie}"
    );

    let Answer(_, admin, cookie) = log_in("admin@capulet.lit", "secret");
    let cookie = cookie.split(';').next().unwrap();
    let csrf = admin["csrf"].as_str().unwrap();
    assert_eq!(
        api.call("GET", "/cluster", &[("cookie", cookie)], &Value::Null)
            .0,
        200
    );
    assert_eq!(
        api.call(
            "GET",
            "/cluster",
            &[("cookie", &cookie.replace('.', "x."))],
            &Value::Null
        )
        .0,
        401
    );
    let romeo = "/accounts/romeo@capulet.lit";
    assert_eq!(
        api.call("DELETE", romeo, &[("cookie", cookie)], &Value::Null)
            .0,
        403,
        "another site sent it"
    );
    let ours = [("cookie", cookie), ("x-csrf-token", csrf)];
    assert_eq!(api.call("DELETE", romeo, &ours, &Value::Null).0, 200);
    let rebound = [("cookie", cookie), ("host", "evil.example")];
    let url = format!("http://{}/api/v1/cluster", api.address);
    let rebound = rebound
        .iter()
        .fold(api.agent.get(url), |request, (name, value)| {
            request.header(*name, *value)
        });
    assert_eq!(rebound.call().unwrap().status(), 421);
    let change = json!({ "password": "other" });
    assert_eq!(
        api.call("PATCH", "/accounts/admin@capulet.lit", &ours, &change)
            .0,
        200
    );
    assert_eq!(
        api.call("GET", "/cluster", &[("cookie", cookie)], &Value::Null)
            .0,
        401,
        "the password is another"
    );
    api.running.unwrap().stop().unwrap();
    drop(api.folder);
}

#[test]
fn with_tls_only_a_cookie_with_the_host_prefix_is_valid() {
    let proxied = free_address();
    let mut api = Api::with(&format!(
        "[[listener]]\nkind = 'http'\naddress = '{proxied}'\nserves = ['dashboard']\nproxies = ['127.0.0.0/8']\n\
         [admin]\nadmins = ['admin@capulet.lit']\n[[domain]]\nname = 'capulet.lit'\n"
    ));
    let login = json!({ "jid": "admin@capulet.lit", "password": "secret" });
    api.does("POST", "/accounts", "/accounts", login.clone());
    let plain = api.call("POST", "/session", &[], &login).2;
    assert!(
        plain.starts_with("muster-admin=") && !plain.contains("; Secure"),
        "{plain}"
    );

    api.address = proxied;
    let https = ("x-forwarded-proto", "https");
    let client = ("x-forwarded-for", "192.0.2.1");
    let set = api.call("POST", "/session", &[https, client], &login).2;
    assert!(
        set.contains("; Secure") && set.contains("; Path=/;") && !set.contains("; Domain"),
        "{set}"
    );
    let cookie = set.split(';').next().unwrap();
    let status = |cookie: &str| {
        api.call(
            "GET",
            "/session",
            &[https, client, ("cookie", cookie)],
            &Value::Null,
        )
        .0
    };
    let prefixes = ["a=b; __Host-", "", "%5F_Host-"];
    assert_eq!(
        prefixes.map(|prefix| status(&cookie.replace("__Host-", prefix))),
        [200, 401, 401]
    );
}
