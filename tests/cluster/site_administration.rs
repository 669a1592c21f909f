//! The API and the pages of two sites.

use muster_api::site_calls::{Call, Origin};
use muster_config::Kind;
use muster_kit::poll_until;
use muster_proto::BareJid;
use muster_proto::accounts::single_sign_on::Identity;
use muster_proto::sasl::Source;
use muster_proto::site::SiteId;
use muster_server::node::Running;
use muster_tests::stage::Nodes;
use serde_json::{Value, json};
use tokio::runtime::Builder;

const ROMEO: &str = "romeo@capulet.lit";
const PASSWORD: &str = "a long password";
/// The second HTTP listener of each node.
const PAGES: &str = "[[listener]]\nkind = \"http\"\naddress = \"127.0.0.1:6\"\nserves = [\"dashboard\", \"chat\"]\n";

/// Calls the API, checks the status, and returns the answer.
#[track_caller]
fn call(site: &Nodes, request: &str, body: Value, expected: u16) -> Value {
    let (method, path) = request.split_once(' ').unwrap();
    let (status, answer) = site.api(method, path, &body);
    assert_eq!(status, expected, "{request}: {answer}");
    answer
}

#[track_caller]
fn get(site: &Nodes, path: &str) -> Value {
    call(site, &format!("GET {path}"), Value::Null, 200)
}

/// A request of a browser. Returns the status, the new cookie and the body.
fn browse(site: &Nodes, request: &str, cookie: &str, body: &str) -> (u16, String, String) {
    let (method, path) = request.split_once(' ').unwrap();
    let agent: ureq::Agent = ureq::Agent::config_builder()
        .http_status_as_error(false)
        .max_redirects(0)
        .build()
        .into();
    let kind = if body.starts_with('{') {
        "application/json"
    } else {
        "application/x-www-form-urlencoded"
    };
    let request = ureq::http::Request::builder()
        .method(method)
        .uri(format!("http://{}{path}", site.addresses(0, Kind::Http)[1]))
        .header("cookie", cookie)
        .header("content-type", kind);
    let mut answer = match body {
        "" => agent.run(request.body(()).unwrap()).unwrap(),
        _ => agent.run(request.body(body).unwrap()).unwrap(),
    };
    let cookie = answer
        .headers()
        .get("set-cookie")
        .and_then(|it| it.to_str().ok()?.split(';').next());
    let cookie = cookie.unwrap_or_default().to_owned();
    (
        answer.status().as_u16(),
        cookie,
        answer.body_mut().read_to_string().unwrap(),
    )
}

fn add(site: &Nodes, jid: &str, home: Option<&str>) {
    call(
        site,
        "POST accounts",
        json!({ "jid": jid, "password": PASSWORD, "site": home }),
        201,
    );
}

fn add_administrator_of_mantua(verona: &Nodes) {
    add(verona, ROMEO, None);
    let path = format!("sites/moves/{ROMEO}");
    poll_until(
        "the move begins",
        || verona.api("POST", &path, &json!({ "site": "mantua" })),
        |it| it.0 == 200,
    );
    poll_until(
        "the move ends",
        || {
            verona
                .api("GET", &format!("accounts/{ROMEO}"), &Value::Null)
                .1
        },
        |it| it["site"] == "mantua",
    );
}

fn entries(page: &Value, member: &str) -> Vec<String> {
    let text = |entry: &Value| {
        format!(
            "{} {}",
            entry["jid"].as_str().unwrap(),
            entry["site"].as_str().unwrap()
        )
    };
    page[member].as_array().unwrap().iter().map(text).collect()
}

#[test]
#[ignore = "slow: make test-all"]
#[allow(clippy::too_many_lines, reason = "the steps share running nodes")]
fn the_primary_site_administers_all_sites() {
    let sites = Nodes::sites(
        &[1, 1],
        &format!("{PAGES}[admin]\nadmins = [\"{ROMEO}\"]\n"),
    );
    let verona = &**sites.site(0);
    let mantua = &**sites.site(1);
    add_administrator_of_mantua(verona);
    add(verona, "juliet@capulet.lit", None);
    add(verona, "tybalt@capulet.lit", Some("verona"));
    call(
        verona,
        "POST accounts",
        json!({ "jid": ROMEO, "password": PASSWORD }),
        409,
    );
    call(
        verona,
        "POST accounts",
        json!({ "jid": "x@capulet.lit", "password": PASSWORD, "site": "rome" }),
        400,
    );
    call(
        verona,
        "POST rooms",
        json!({ "jid": "cell@conference.capulet.lit", "site": "mantua" }),
        201,
    );

    let first = get(mantua, "accounts?limit=2");
    assert_eq!(
        entries(&first, "accounts"),
        ["juliet@capulet.lit verona", "romeo@capulet.lit mantua"]
    );
    let second = get(
        mantua,
        &format!("accounts?limit=2&after={}", first["next"].as_str().unwrap()),
    );
    assert_eq!(
        (entries(&second, "accounts"), &second["next"]),
        (vec!["tybalt@capulet.lit verona".into()], &Value::Null)
    );
    assert_eq!(
        entries(&get(verona, "accounts?site=mantua"), "accounts"),
        ["romeo@capulet.lit mantua"]
    );
    call(
        verona,
        "POST cluster/join-tokens?site=mantua",
        json!({}),
        403,
    );
    call(
        mantua,
        "POST sites/tokens?site=verona",
        json!({ "name": "mantua" }),
        403,
    );
    assert_eq!(
        entries(&get(verona, "rooms"), "rooms"),
        ["cell@conference.capulet.lit mantua"]
    );
    assert_eq!(
        get(verona, "rooms/cell%40conference.capulet.lit")["site"],
        "mantua"
    );
    call(
        verona,
        "POST messages",
        json!({ "to": ROMEO, "from": "juliet@capulet.lit", "body": "Come" }),
        200,
    );
    call(
        verona,
        "POST messages",
        json!({ "to": "cell@conference.capulet.lit", "body": "Pray" }),
        200,
    );
    let romeo = get(verona, &format!("accounts/{ROMEO}"));
    assert_eq!(
        json!([romeo["site"], romeo["waiting"]]),
        json!(["mantua", 1])
    );
    let trace = call(verona, "POST traces", json!({ "jid": ROMEO }), 201);
    get(verona, &format!("traces/{}", trace["id"].as_str().unwrap()));

    call(
        verona,
        "POST groups/capulet.lit",
        json!({ "id": "house" }),
        201,
    );
    let members = json!({ "add": [{ "jid": ROMEO }, { "jid": "juliet@capulet.lit" }] });
    call(
        verona,
        "POST groups/capulet.lit/house/members",
        members,
        200,
    );
    assert_eq!(
        [verona, mantua]
            .map(|site| get(site, "groups/capulet.lit")["groups"][0]["members"].clone()),
        [2, 2]
    );

    let cookie = pages_work_at_another_site(verona);
    a_removed_domain_is_erased_at_each_site(verona, mantua);
    accounts_are_linked_at_their_homes(verona, mantua);

    add(mantua, "mantua-peter@capulet.lit", None);
    sites.cut(0, 1);
    sites.wait_for_link(0, 1, "down");
    sites.wait_for_link(1, 0, "down");
    let refusal = call(verona, &format!("GET accounts/{ROMEO}"), Value::Null, 503);
    assert!(
        refusal["error"].as_str().unwrap().contains("mantua"),
        "{refusal}"
    );
    let home = get(verona, &format!("sites/moves/{ROMEO}"));
    assert!(
        home["home"] == "mantua" && home["problem"].is_string(),
        "{home}"
    );
    call(
        mantua,
        "DELETE accounts/mantua-peter@capulet.lit",
        Value::Null,
        200,
    );
    let peter = json!({ "jid": "mantua-peter@capulet.lit", "password": PASSWORD });
    let refusal = call(mantua, "POST accounts", peter.clone(), 503);
    assert!(
        refusal["error"].as_str().unwrap().contains("verona"),
        "{refusal}"
    );
    call(mantua, "DELETE groups/capulet.lit/house", Value::Null, 503);
    assert_eq!(get(mantua, "groups/capulet.lit/house")["members"], 2);
    let page = get(mantua, "accounts");
    assert_eq!(
        (entries(&page, "accounts").len(), &page["unanswered_sites"]),
        (1, &json!(["verona"]))
    );
    assert_eq!(
        [verona, mantua].map(|site| browse(site, "GET /api/v1/session", &cookie, "").0),
        [503, 200]
    );
    assert_eq!(
        call(
            verona,
            "POST messages",
            json!({ "to": ROMEO, "body": "Wait" }),
            200
        )["queued"],
        true
    );
    call(
        verona,
        "POST messages",
        json!({ "to": "mantua-nobody@capulet.lit", "body": "Wait" }),
        503,
    );
    sites.heal(0, 1);
    poll_until(
        "the message arrives",
        || get(mantua, &format!("accounts/{ROMEO}")),
        |it| it["waiting"] == 2,
    );
    poll_until(
        "the name is usable",
        || mantua.api("POST", "accounts", &peter),
        |(status, _)| *status == 201,
    );
}

/// Romeo's home is Mantua, and he uses the pages of Verona. Returns the cookie of his
/// session of the dashboard.
fn pages_work_at_another_site(verona: &Nodes) -> String {
    let log_in = |password: &str| {
        browse(
            verona,
            "POST /api/v1/session",
            "",
            &json!({ "jid": ROMEO, "password": password }).to_string(),
        )
    };
    assert_eq!(log_in("wrong").0, 401);
    let (_, old, _) = log_in(PASSWORD);
    assert_eq!(
        browse(verona, &format!("GET /api/v1/accounts/{ROMEO}"), &old, "").0,
        200
    );

    assert_eq!(
        browse(verona, "GET /api/v1/accounts/juliet@capulet.lit", &old, "").0,
        403
    );

    let link = call(
        verona,
        &format!("POST accounts/{ROMEO}/password-link"),
        json!({}),
        201,
    );
    let token = link["url"].as_str().unwrap().rsplit('/').next().unwrap();
    assert_eq!(
        browse(
            verona,
            &format!("POST /password/{token}"),
            "",
            "password=another-password"
        )
        .0,
        200
    );
    assert_eq!(browse(verona, "GET /api/v1/session", &old, "").0, 401);

    let form = format!("action=login&jid={ROMEO}&password=another-password");
    let (status, cookie, _) = browse(verona, "POST /account", "", &form);
    assert_eq!(status, 303);
    let (_, _, page) = browse(verona, "GET /account", &cookie, "");
    assert!(page.contains(ROMEO));

    let csrf = page
        .split_once("name=\"csrf\" value=\"")
        .unwrap()
        .1
        .split('"')
        .next()
        .unwrap();
    let submit = |fields: &str| {
        browse(
            verona,
            "POST /account",
            &cookie,
            &format!("csrf={csrf}&{fields}"),
        )
    };
    let (status, _, file) = submit("action=export");
    assert!(
        status == 200 && file.contains("\"kind\":\"offline\"") && file.contains("Come"),
        "{file}"
    );
    assert_eq!(
        submit("action=password&current=another-password&password=a-third-password").0,
        200
    );
    assert_eq!(submit("action=export").0, 401);
    log_in("a-third-password").1
}

fn a_removed_domain_is_erased_at_each_site(verona: &Nodes, mantua: &Nodes) {
    call(
        verona,
        "POST domains",
        json!({ "name": "friars.example" }),
        201,
    );
    add(verona, "john@friars.example", Some("mantua"));
    call(
        verona,
        "DELETE domains/friars.example?confirm=friars.example",
        Value::Null,
        202,
    );
    let domain = || verona.api("GET", "domains/friars.example", &Value::Null);
    poll_until("the domain is erased", domain, |(status, _)| *status == 404);
    call(
        verona,
        "POST domains",
        json!({ "name": "friars.example" }),
        201,
    );
    assert_eq!(get(mantua, "domains/friars.example")["accounts"]["used"], 0);
}

#[test]
#[ignore = "slow: make test-all"]
fn a_branch_administers_only_its_own_accounts_rooms_and_nodes() {
    let sites = Nodes::sites(
        &[1, 1],
        &format!("[admin]\nadmins = [\"{ROMEO}\", \"prince@capulet.lit\"]\n"),
    );
    let verona = &**sites.site(0);
    let mantua = &**sites.site(1);
    let juliet = "juliet@capulet.lit";
    let hall = "hall@conference.capulet.lit";
    add(verona, juliet, None);
    call(verona, "POST rooms", json!({ "jid": hall }), 201);
    add_administrator_of_mantua(verona);
    add(mantua, "peter@capulet.lit", None);
    let password = || json!({ "password": "taken over" });
    for (request, body) in [
        ("PATCH accounts/juliet@capulet.lit", password()),
        ("PATCH accounts/romeo@capulet.lit", password()),
        ("GET accounts/juliet@capulet.lit/roster", Value::Null),
        (
            "POST accounts",
            json!({ "jid": "prince@capulet.lit", "password": PASSWORD }),
        ),
        (
            "POST accounts",
            json!({ "jid": "spy@capulet.lit", "password": PASSWORD, "site": "verona" }),
        ),
        ("DELETE rooms/hall@conference.capulet.lit", Value::Null),
        ("POST drain?site=verona", json!({})),
        ("POST groups/capulet.lit", json!({ "id": "house" })),
        ("POST domains", json!({ "name": "friars.example" })),
        ("POST traces", json!({ "jid": juliet })),
        (
            "POST invitations?site=verona",
            json!({ "domain": "capulet.lit", "days": 1 }),
        ),
        ("POST messages", json!({ "to": hall, "body": "Flee" })),
        (
            "POST messages",
            json!({ "to": ROMEO, "from": juliet, "body": "Flee" }),
        ),
    ] {
        let refusal = call(mantua, request, body, 403);
        assert!(
            refusal["error"]
                .as_str()
                .unwrap()
                .contains("primary site verona"),
            "{request}: {refusal}"
        );
    }
    call(
        mantua,
        "POST accounts",
        json!({ "jid": juliet, "password": PASSWORD }),
        409,
    );
    call(mantua, "PATCH accounts/peter@capulet.lit", password(), 200);
    call(
        mantua,
        "POST messages",
        json!({ "to": juliet, "from": "peter@capulet.lit", "body": "Anon" }),
        200,
    );
    get(mantua, "sites?site=verona");
}

fn accounts_are_linked_at_their_homes(verona: &Nodes, mantua: &Nodes) {
    let oidc = json!({ "issuer": "https://id.inn.lit", "client_id": "muster" });
    call(
        verona,
        "POST domains",
        json!({ "name": "inn.lit", "accounts": { "oidc": oidc } }),
        201,
    );
    add(verona, "cook@inn.lit", None);
    add(verona, "host@inn.lit", Some("mantua"));
    let accounts =
        ["host@inn.lit", "cook@inn.lit"].map(|jid| json!({ "jid": jid, "subject": jid }));
    let request = json!({ "source": "oidc", "accounts": accounts });
    poll_until(
        "both are linked",
        || verona.api("POST", "accounts/link", &request).1,
        |it| it["failed"] == 0,
    );
    poll_until(
        "mantua is refused",
        || mantua.api("POST", "accounts/link", &request),
        |it| it.0 == 403,
    );
    let page = get(mantua, "accounts?domain=inn.lit");
    assert_eq!(
        [0, 1].map(|index| page["accounts"][index]["source"].clone()),
        ["oidc"; 2]
    );
    for jid in ["host@inn.lit", "cook@inn.lit"] {
        call(verona, &format!("DELETE accounts/{jid}"), Value::Null, 200);
    }
}

/// Sends the call that ends a single sign-on to the primary site, as a modified branch can. No
/// provider has identified the user. Returns the status and the body of the reply.
fn forge_sign_on(branch: &Nodes, account: &str, source: Source) -> Value {
    let origin = Origin {
        address: Some([127, 0, 0, 1].into()),
        is_secure: true,
        software: None,
        site: None,
    };
    let user = Identity {
        account: BareJid::new(account).unwrap(),
        source,
        id: Some(account.to_owned()),
        subject: None,
        alias: None,
        issued: None,
        refresh_token: None,
    };
    let sign_on = Call::SignOn(origin, user, json!("chat"));

    let system = branch.with_node(0, Running::system).flatten().unwrap();
    let accounts = system.accounts();
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    runtime
        .block_on(sign_on.send(&accounts, SiteId::PRIMARY))
        .unwrap()
}

#[test]
#[ignore = "slow: make test-all"]
fn a_branch_signs_on_only_in_a_domain_with_an_openid_provider() {
    let sites = Nodes::sites(&[1, 1], PAGES);
    let verona = &**sites.site(0);
    let mantua = &**sites.site(1);
    let oidc = json!({ "issuer": "https://id.inn.lit", "client_id": "muster" });
    let domain = json!({ "name": "inn.lit", "accounts": { "oidc": oidc } });
    call(verona, "POST domains", domain, 201);

    poll_until(
        "a user of the provider signs on",
        || forge_sign_on(mantua, "cook@inn.lit", Source::Oidc),
        |reply| reply["status"] == 200,
    );

    for (account, source) in [
        ("nurse@capulet.lit", Source::Ldap),
        ("peter@capulet.lit", Source::Http),
        ("tybalt@capulet.lit", Source::Oidc),
        ("host@inn.lit", Source::Jwt),
    ] {
        let reply = forge_sign_on(mantua, account, source);
        let body = reply["body"].as_str().unwrap();
        assert_eq!(reply["status"], 403, "{account}: {body}");
        assert!(body.contains("no single sign-on"), "{account}: {body}");
        call(verona, &format!("GET accounts/{account}"), Value::Null, 404);
    }
}
