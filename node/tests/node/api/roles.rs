//! The table of roles and operations, the end of sessions, and the audit log.

use muster_proto::ns;
use muster_proto::runtime_settings::SETTINGS;
use muster_proto::testing::World;

use super::*;

/// The accounts whose names end with 2 do not exist, so permitted operations on
/// them change nothing.
const ROLES: &str = r#"
[admin]
tokens_file = "tokens"
admins = ["root@montague.lit", "root2@capulet.lit"]
viewers = ["viewer@capulet.lit", "viewer2@capulet.lit"]
[[domain]]
name = "capulet.lit"
admins = ["capulet@capulet.lit", "capulet2@capulet.lit"]
contacts = { abuse = ["xmpp:Abuse@capulet.lit?message"] }
[[domain]]
name = "montague.lit"
admins = ["montague@montague.lit", "montague2@capulet.lit"]
[auth]
iterations = 4096
"#;

/// The user name is the name of the role. A command has made `appointed` an
/// administrator of capulet.lit.
const ACCOUNTS: [&str; 5] = [
    "root@montague.lit",
    "capulet@capulet.lit",
    "appointed@capulet.lit",
    "montague@montague.lit",
    "viewer@capulet.lit",
];
/// Each of these tokens has the scope of its name.
const TOKENS: [&str; 7] = [
    "all", "read", "accounts", "rooms", "messages", "content", "nodes",
];

/// Accounts, and the roles that may change them. Here and below, `root` and `all`
/// may do everything.
const TARGETS: [(&str, &str); 6] = [
    ("user2@capulet.lit", "capulet appointed accounts"),
    ("user2@montague.lit", "montague accounts"),
    ("capulet2@capulet.lit", "capulet appointed"),
    ("montague2@capulet.lit", ""),
    ("viewer2@capulet.lit", ""),
    ("ROOT2@capulet.lit", ""),
];

/// The requests that change an account: method, route, and body.
const CHANGES: &[&str] = &[
    r#"POST /accounts {"jid":"{jid}","password":""}"#,
    "POST /accounts/import {jid} \u{7}",
    r#"PATCH /accounts/{jid} {"password":"taken over"}"#,
    r#"PUT /accounts/{jid} {"password":""}"#,
    r#"POST /accounts/link {"source":"local","accounts":[{"jid":"{jid}"}]}"#,
    "DELETE /accounts/{jid}",
    r#"POST /accounts/{jid}/password-check {"password":"a guess"}"#,
    "POST /accounts/{jid}/password-link",
    "POST /accounts/{jid}/password-link/send",
    "DELETE /accounts/{jid}/archive",
    "DELETE /accounts/{jid}/totp",
    "DELETE /accounts/{jid}/access",
    "DELETE /accounts/{jid}/sessions",
    "DELETE /accounts/{jid}/sessions/{resource}",
    "PUT /accounts/{jid}/roster/{contact} {}",
    "DELETE /accounts/{jid}/roster/{contact}",
    "PUT /accounts/{jid}/blocks/{contact}",
    "DELETE /accounts/{jid}/blocks/{contact}",
    r#"POST /accounts/{jid}/push {"service":"fcm"}"#,
    "DELETE /accounts/{jid}/push/{id}",
    r#"POST /invitations {"from":"{jid}","days":1}"#,
    r#"POST /traces {"jid":"{jid}","seconds":1}"#,
    "GET /invitations?owner={jid}",
];

const READERS: &str = "capulet appointed viewer read";
const ALL_READERS: &str = "capulet appointed montague viewer read";
const HALL: &str = "hall@conference.capulet.lit";
const BAN: &str =
    r#"POST /rooms/{jid}/affiliations {"jid":"tybalt@mantua.lit","affiliation":"outcast"}"#;
const SEND_TO: &str = r#"POST /messages {"to":"{jid}","body":"a"}"#;
const SEND_AS: &str = r#"POST /messages {"to":"a@mantua.lit","from":"{jid}","body":"a"}"#;

/// Further requests, each with its target and roles. All routes that no table names
/// concern the cluster.
const OTHERS: &[(&str, &str, &str)] = &[
    ("GET /domains", "", ALL_READERS),
    ("GET /domains/{name}", "", "viewer read"),
    ("GET /domains/{jid}", "capulet.lit", READERS),
    ("POST /domains {}", "", ""),
    ("PATCH /domains/{name} {}", "", ""),
    ("PATCH /domains/{jid} {}", "capulet.lit", ""),
    ("DELETE /domains/{name}", "", ""),
    ("PATCH /settings {}", "", ""),
    (r#"POST /settings/undo {"revision":0}"#, "", ""),
    (
        r#"POST /settings/undo?domain={jid} {"revision":0}"#,
        "capulet.lit",
        "capulet appointed",
    ),
    ("GET /settings/revisions", "", "viewer read"),
    (
        "GET /settings/revisions?domain={jid}",
        "capulet.lit",
        READERS,
    ),
    (r#"POST /tokens {"name":"a","scopes":[]}"#, "", ""),
    ("DELETE /tokens/{name}", "", ""),
    (
        r#"POST /webhooks {"name":"a","url":"","events":[],"addresses":[]}"#,
        "",
        "",
    ),
    ("DELETE /webhooks/{name}", "", ""),
    ("POST /webhooks/{name}/test", "", ""),
    (r#"POST /webhooks/{name}/replay {"start":""}"#, "", ""),
    ("POST /domains/{name}/{action}", "", ""),
    ("POST /cluster/join-tokens {}", "", ""),
    ("POST /sites/init {\"name\":\"\"}", "", ""),
    ("POST /sites/tokens {\"name\":\"\"}", "", ""),
    ("POST /sites/join {\"token\":\"\"}", "", ""),
    ("DELETE /sites/members/{name}", "", ""),
    ("GET /session", "", ALL_READERS),
    ("GET /accounts", "", ALL_READERS),
    ("GET /online", "", ALL_READERS),
    ("GET /rooms", "", ALL_READERS),
    ("GET /cluster/waiting", "", ALL_READERS),
    ("GET /cluster/top", "", ALL_READERS),
    ("GET /usage", "", ALL_READERS),
    ("GET /usage?domain={jid}", "capulet.lit", READERS),
    ("GET /accounts/{jid}", "root2@capulet.lit", READERS),
    ("GET /accounts/{jid}/push", "user2@capulet.lit", READERS),
    ("GET /accounts/{jid}/blocks", "user2@capulet.lit", READERS),
    ("GET /accounts/{jid}/roster", "user2@capulet.lit", READERS),
    ("DELETE /accounts/{jid}", "%72oot2%40capulet.lit", ""),
    ("GET /accounts/{jid}/logins", "user2@capulet.lit", READERS),
    ("GET /accounts/{jid}/groups", "user2@capulet.lit", READERS),
    ("GET /accounts/{jid}/rooms", "user2@capulet.lit", READERS),
    (
        "GET /delivery-status/{jid}/{contact}",
        "user2@capulet.lit",
        "capulet appointed accounts",
    ),
    ("GET /imports", "", ALL_READERS),
    (r#"POST /imports {"source":"a"}"#, "", ""),
    ("DELETE /imports/{domain}", "", ""),
    (
        r#"POST /restores {"source":"a","only":["capulet.lit"]}"#,
        "",
        "",
    ),
    ("GET /import-sources", "", ""),
    ("GET /import-request", "", ""),
    ("DELETE /import-request", "", ""),
    ("GET /directories", "", ALL_READERS),
    ("GET /directories/{domain}", "", READERS),
    (
        "POST /directories/{domain}/sync {}",
        "",
        "capulet appointed accounts",
    ),
    (
        r#"POST /directories/{domain}/confirm {"id":1}"#,
        "",
        "capulet appointed accounts",
    ),
    ("GET /groups/{domain}", "", READERS),
    ("GET /groups/{domain}/{id}", "", READERS),
    ("GET /groups/{domain}/{id}/members", "", READERS),
    ("POST /groups/{domain} {}", "", "capulet appointed accounts"),
    (
        "PATCH /groups/{domain}/{id} {}",
        "",
        "capulet appointed accounts",
    ),
    (
        "DELETE /groups/{domain}/{id}",
        "",
        "capulet appointed accounts",
    ),
    (
        "POST /groups/{domain}/{id}/members {}",
        "",
        "capulet appointed accounts",
    ),
    ("GET /rules", "", "viewer read"),
    ("GET /rules?domain={jid}", "capulet.lit", READERS),
    (r#"PUT /rules {"rules":[]}"#, "", ""),
    (
        r#"PUT /rules?domain={jid} {"rules":[]}"#,
        "capulet.lit",
        "capulet appointed",
    ),
    ("GET /rules/counters?domain={jid}", "capulet.lit", READERS),
    (
        "GET /rules/explain?from=a@mantua.lit&to={jid}",
        "user2@capulet.lit",
        READERS,
    ),
    ("GET /reports/{domain}", "", "capulet appointed accounts"),
    (
        "DELETE /reports/{domain}/{id}",
        "",
        "capulet appointed accounts",
    ),
    ("GET /traces", "", "capulet appointed montague accounts"),
    (
        "GET /traces/{id}",
        "",
        "capulet appointed montague accounts",
    ),
    (
        "DELETE /traces/{id}",
        "",
        "capulet appointed montague accounts",
    ),
    (
        "DELETE /invitations/{token}",
        "",
        "capulet appointed montague accounts",
    ),
    (
        r#"POST /rooms {"jid":"{jid}"}"#,
        HALL,
        "capulet appointed rooms",
    ),
    ("PUT /rooms/{jid} {}", HALL, "capulet appointed rooms"),
    ("GET /rooms/{jid}", HALL, READERS),
    ("GET /rooms/{jid}/configuration", HALL, READERS),
    ("GET /rooms/{jid}/affiliations", HALL, READERS),
    ("GET /rooms/{jid}/subscribers", HALL, READERS),
    (
        r#"POST /rooms/{jid}/subscribers {"jid":"a@mantua.lit","nick":"a"}"#,
        HALL,
        "capulet appointed rooms",
    ),
    (
        "DELETE /rooms/{jid}/subscribers/{contact}",
        HALL,
        "capulet appointed rooms",
    ),
    (
        r#"PATCH /rooms/{jid}/configuration {"values":{}}"#,
        HALL,
        "capulet appointed rooms",
    ),
    (BAN, HALL, "capulet appointed rooms"),
    (
        r#"POST /rooms/{jid}/roles {"nick":"a","role":"none"}"#,
        HALL,
        "capulet appointed rooms",
    ),
    (
        r#"PUT /rooms/{jid}/subject {"subject":""}"#,
        HALL,
        "capulet appointed rooms",
    ),
    ("GET /rooms/{jid}/archive", HALL, "content"),
    (
        "DELETE /rooms/{jid}/archive/{id}",
        HALL,
        "capulet appointed rooms",
    ),
    (
        "GET /accounts/{jid}/archive",
        "user2@capulet.lit",
        "content",
    ),
    ("GET /accounts/{jid}/archive", "root2@capulet.lit", ""),
    (
        "GET /accounts/{jid}/conversations",
        "user2@capulet.lit",
        "content",
    ),
    (
        "POST /accounts/{jid}/conversations/{contact}/read {}",
        "user2@capulet.lit",
        "capulet appointed messages",
    ),
    ("GET /accounts/{jid}/export", "user2@capulet.lit", "content"),
    (
        "DELETE /accounts/{jid}/archive/{id}",
        "user2@capulet.lit",
        "capulet appointed accounts",
    ),
    (
        "PUT /accounts/{jid}/profile {}",
        "user2@capulet.lit",
        "capulet appointed accounts",
    ),
    ("GET /accounts/{jid}/profile", "user2@capulet.lit", READERS),
    ("GET /accounts/{jid}/presence", "user2@capulet.lit", READERS),
    (
        "PUT /accounts/{jid}/presence {}",
        "user2@capulet.lit",
        "capulet appointed messages",
    ),
    (
        "DELETE /accounts/{jid}/presence",
        "user2@capulet.lit",
        "capulet appointed messages",
    ),
    (r#"POST /presence/query {"accounts":[]}"#, "", ALL_READERS),
    ("POST /accounts/{jid}/requests {}", "user2@capulet.lit", ""),
    (SEND_TO, HALL, "capulet appointed messages"),
    (
        "DELETE /rooms/{jid}/archive",
        HALL,
        "capulet appointed rooms",
    ),
    ("DELETE /rooms/{jid}", HALL, "capulet appointed rooms"),
    (SEND_TO, "root2@capulet.lit", "capulet appointed messages"),
    (SEND_AS, "user2@capulet.lit", "capulet appointed messages"),
    (SEND_AS, "root2@capulet.lit", ""),
];

pub(super) const PASSWORD: &str = "correct horse";

type Headers = Vec<(&'static str, String)>;

impl Api {
    /// Sends a request of the tables. It repeats a request that the rate limit refuses.
    pub(super) fn send(&self, headers: &Headers, request: &str) -> Answer {
        let words: Vec<_> = request.splitn(3, ' ').collect();
        let headers: Vec<_> = headers
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect();
        let send = || self.call(words[0], words[1], &headers, &json!(words.get(2)));
        std::iter::repeat_with(send)
            .find(|answer| answer.0 != 429)
            .unwrap()
    }

    pub(super) fn add(&self, jid: &str) {
        self.does(
            "POST",
            "/accounts",
            "/accounts",
            json!({ "jid": jid, "password": PASSWORD }),
        );
    }

    pub(super) fn log_in(&self, jid: &str) -> Headers {
        let Answer(status, session, cookie) = self.call(
            "POST",
            "/session",
            &[],
            &json!({ "jid": jid, "password": PASSWORD }),
        );
        assert_eq!(status, 200, "{session}");
        let cookie = cookie.split(';').next().unwrap().to_owned();
        vec![
            ("cookie", cookie),
            ("x-csrf-token", session["csrf"].as_str().unwrap().to_owned()),
        ]
    }

    fn options(&self) -> muster_proto::options::Options {
        (*self.running.as_ref().unwrap().system().unwrap().options()).clone()
    }
}

fn is_among(caller: &str, roles: &str) -> bool {
    roles
        .split(' ')
        .chain(["root", "all"])
        .any(|role| caller.split('@').next() == Some(role))
}

/// All requests with their roles.
pub(super) fn table(api: &Api) -> Vec<(String, &'static str)> {
    let changes = CHANGES
        .iter()
        .flat_map(|request| TARGETS.map(|(jid, roles)| (*request, jid, roles)));
    let named: Vec<_> = changes.chain(OTHERS.iter().copied()).collect();
    let mut rows: Vec<_> = named
        .iter()
        .map(|(request, jid, roles)| {
            (
                request
                    .replace("{jid}", jid)
                    .replace("/{domain}", "/capulet.lit"),
                *roles,
            )
        })
        .collect();
    for (path, methods) in api.document["paths"].as_object().unwrap() {
        for method in methods
            .as_object()
            .unwrap()
            .keys()
            .map(|method| method.to_uppercase())
        {
            let is_named = named
                .iter()
                .any(|(request, ..)| request.split([' ', '?']).take(2).eq([&method, path]));
            if !is_named && path != "/session" && path != "/openapi.json" {
                rows.push((
                    format!("{method} {path}"),
                    if method == "GET" {
                        "viewer read"
                    } else {
                        "nodes"
                    },
                ));
            }
        }
    }
    rows
}

/// Sends a request by XMPP, and returns whether its answer is a result.
fn succeeds(world: &mut World, account: &str, kind: &str, to: &str, payload: &str) -> bool {
    let client = world.enter(&format!("{account}/desk"));
    world.says(
        client,
        &format!("<iq id='q' type='{kind}' to='{to}'>{payload}</iq>"),
    );
    let answer = world
        .hears_xml(client)
        .into_iter()
        .find(|xml| xml.contains("id='q'"));
    world.closes(client);
    answer
        .unwrap()
        .split('>')
        .next()
        .unwrap()
        .contains("type='result'")
}

fn command(name: &str, accounts: &[&str]) -> String {
    let values: String = accounts
        .iter()
        .map(|jid| format!("<value>{jid}</value>"))
        .collect();
    format!(
        "<command xmlns='{}' node='{}#{name}'><x xmlns='jabber:x:data' type='submit'>\
         <field var='accountjid'>{values}</field><field var='accountjids'>{values}</field>\
         <field var='password'><value>{PASSWORD}</value></field></x></command>",
        ns::COMMANDS,
        ns::ADMIN
    )
}

fn walk_xmpp(mut world: World) {
    let creator = world.enter("creator@capulet.lit/room");
    world.says(
        creator,
        &format!(
            "<presence to='{HALL}/creator'><x xmlns='{}'/></presence>",
            ns::MUC
        ),
    );
    let unlock = format!(
        "<query xmlns='{}'><x xmlns='jabber:x:data' type='submit'/></query>",
        ns::MUC_OWNER
    );
    assert!(succeeds(
        &mut world,
        "creator@capulet.lit",
        "set",
        HALL,
        &unlock
    ));
    let create = format!("<pubsub xmlns='{}'><create node='n'/></pubsub>", ns::PUBSUB);
    assert!(succeeds(
        &mut world,
        "creator@capulet.lit",
        "set",
        "pubsub.capulet.lit",
        &create
    ));
    let node = format!(
        "<pubsub xmlns='{}#owner'><configure node='n'/></pubsub>",
        ns::PUBSUB
    );
    let room = format!("<query xmlns='{}'/>", ns::MUC_OWNER);
    for account in ACCOUNTS.into_iter().chain(["user@capulet.lit"]) {
        let mut check = |kind, to, payload: &str, roles| {
            assert_eq!(
                succeeds(&mut world, account, kind, to, payload),
                is_among(account, roles),
                "{account}: {payload}"
            );
        };
        check("get", "pubsub.capulet.lit", &node, "capulet appointed");
        check("get", HALL, &room, "capulet appointed");
        check(
            "set",
            "capulet.lit",
            &command("get-user-roster", &["root2@capulet.lit"]),
            "capulet appointed",
        );
        for (jid, roles) in TARGETS {
            for name in [
                "change-user-password",
                "add-user",
                "disable-user",
                "reenable-user",
                "end-user-session",
                "delete-user",
            ] {
                check(
                    "set",
                    jid.split_once('@').unwrap().1,
                    &command(name, &[jid]),
                    roles,
                );
            }
        }
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn each_role_may_do_exactly_what_the_table_says() {
    let api = Api::with(ROLES);
    let tokens = TOKENS.map(|scope| format!("{scope} {scope} {scope:-<16}\n"));
    std::fs::write(api.folder.path().join("tokens"), tokens.concat()).unwrap();
    appoint(&api, "appointed@capulet.lit");
    for jid in ACCOUNTS.iter() {
        api.add(jid);
    }
    let programs = TOKENS.map(|scope| {
        (
            scope,
            vec![("authorization", format!("Bearer {scope:-<16}"))],
        )
    });
    let callers: Vec<_> = ACCOUNTS
        .iter()
        .map(|jid| (*jid, api.log_in(jid)))
        .chain(programs)
        .collect();
    for (request, roles) in table(&api) {
        for (caller, headers) in &callers {
            // No account gets the secrets of the cluster.
            let secret = [
                "join-tokens",
                "/sites/init",
                "/sites/tokens",
                "/sites/join",
                "/sites/members",
            ];
            let is_secret = secret.iter().any(|path| request.contains(path));
            let may = is_among(caller, roles) && !(is_secret && caller.contains('@'));
            if !(may && request == "POST /drain") {
                let Answer(status, answer, _) = api.send(headers, &request);
                assert!(
                    status != 401 && (status != 403) == may,
                    "{caller}: {request}: {status} {answer}"
                );
            }
        }
    }
    walk_xmpp(World::with_features(api.options(), muster_features::all()));
}

/// Has the same effect as the command "Edit Admin List".
fn appoint(api: &Api, account: &str) {
    let system = api.running.as_ref().unwrap().system().unwrap();
    let list = json!([account]).to_string();
    let write = SETTINGS.set("capulet.lit", "admins", &list);
    let write = async {
        system
            .storage()
            .write(muster_actors::storage::Batch::unfenced(vec![write]))
            .await
    };
    actix_rt::Runtime::new().unwrap().block_on(write).unwrap();
    system
        .options()
        .runtime_settings
        .set("capulet.lit", "admins", Some(&list));
}

#[test]
#[ignore = "slow: make test-all"]
fn the_administrator_of_a_domain_sees_nothing_of_another() {
    let api = Api::with(ROLES);
    api.add("juliet@capulet.lit");
    api.add("montague@montague.lit");
    let node = vec![("authorization", api.token.clone())];
    let montague = api.log_in("montague@montague.lit");
    api.does("POST", "/rooms", "/rooms", json!({ "jid": HALL }));
    let invite = r#"POST /invitations {"domain":"capulet.lit","days":1}"#;
    assert_eq!(
        (api.send(&montague, invite).0, api.send(&node, invite).0),
        (403, 201)
    );
    for path in [
        "/session",
        "/accounts",
        "/accounts?domain=capulet.lit",
        "/rooms",
        "/invitations",
    ] {
        let sees = |headers| {
            api.send(headers, &format!("GET {path}"))
                .1
                .to_string()
                .contains("capulet")
        };
        assert!(sees(&node) && !sees(&montague), "{path}");
    }
    let token = &api.send(&node, "GET /invitations").1["invitations"][0]["token"];
    assert_eq!(
        api.send(
            &montague,
            &format!("DELETE /invitations/{}", token.as_str().unwrap())
        )
        .0,
        403
    );
}

#[test]
fn an_invited_stranger_cannot_take_a_name_with_rights() {
    let api = Api::with(ROLES);
    let links = api.does(
        "POST",
        "/invitations",
        "/invitations",
        json!({ "domain": "capulet.lit", "days": 1 }),
    );
    let token = links["uri"].as_str().unwrap().rsplit('=').next().unwrap();
    assert!(
        !api.does("GET", "/invitations", "/invitations", Value::Null)
            .to_string()
            .contains(token)
    );
    let page = format!("http://{}/invite/{token}", api.address);
    for name in [
        "root2",
        "Viewer2",
        "capulet2",
        "montague2",
        "abuse",
        "juliet",
    ] {
        let answer = api
            .agent
            .post(&page)
            .send_form([("username", name), ("password", PASSWORD)])
            .unwrap();
        assert_eq!(answer.status() == 200, name == "juliet", "{name}");
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn a_session_that_has_ended_never_works_again() {
    let api = Api::with(ROLES);
    let jid = "viewer@capulet.lit";
    api.add(jid);
    let status = |session: &Headers| api.send(session, "GET /session").0;
    let first = api.log_in(jid);
    let second = api.log_in(jid);
    assert_eq!(api.send(&first, "DELETE /session").0, 200);
    assert_eq!((status(&first), status(&second)), (401, 200));
    let change =
        |method, body| api.does(method, "/accounts/{jid}", &format!("/accounts/{jid}"), body);
    // In the second round the stored credentials end up exactly as they were at the login.
    for _ in 0..2 {
        let session = api.log_in(jid);
        change("PATCH", json!({ "enabled": false }));
        change("PATCH", json!({ "enabled": true }));
        assert_eq!(status(&session), 401);
    }
    let session = api.log_in(jid);
    change("DELETE", Value::Null);
    assert_eq!(status(&session), 401);
}

#[test]
fn the_audit_log_names_every_account() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let writer = std::sync::Mutex::new(file.reopen().unwrap());
    tracing_subscriber::fmt()
        .with_env_filter("muster::audit=info")
        .with_writer(writer)
        .init();
    let is_logged = |who: &str, jid: &str| {
        std::fs::read_to_string(file.path())
            .unwrap()
            .lines()
            .any(|line| line.contains(who) && line.contains(jid))
    };
    let api = Api::with(ROLES);
    for (index, request) in CHANGES
        .iter()
        .enumerate()
        .filter(|(_, request)| !request.starts_with("GET"))
    {
        let jid = format!("audited{index}@capulet.lit");
        api.send(
            &vec![("authorization", api.token.clone())],
            &request.replace("{jid}", &jid),
        );
        assert!(
            is_logged("node token", &jid)
                && is_logged("credential", &jid)
                && is_logged("local", &jid),
            "{request}"
        );
    }
    api.send(
        &vec![("authorization", api.token.clone())],
        &BAN.replace("{jid}", HALL),
    );
    assert!(is_logged(
        "affiliation outcast",
        &format!("{HALL} tybalt@mantua.lit")
    ));
    for path in [
        "/accounts/read@capulet.lit/archive",
        "/accounts/read@capulet.lit/export",
    ] {
        api.send(
            &vec![("authorization", api.token.clone())],
            &format!("GET {path}"),
        );
        assert!(is_logged("node token", path));
    }
    api.send(
        &vec![("authorization", api.token.clone())],
        "GET /delivery-status/read@capulet.lit/a@mantua.lit",
    );
    assert!(is_logged(
        "delivery status read",
        "read@capulet.lit a@mantua.lit"
    ));
    for request in [
        r#"PUT /accounts/declared@capulet.lit {"password":"hidden words"}"#,
        r#"POST /accounts/declared@capulet.lit/password-check {"password":"hidden words"}"#,
        r#"POST /accounts/declared@capulet.lit/password-check {"password":"hidden words 2","client_address":"192.0.2.1"}"#,
        "GET /accounts/declared@capulet.lit/rooms",
        r#"PUT /rooms/inn@conference.capulet.lit {"affiliations":[{"jid":"declared@capulet.lit","affiliation":"member"}]}"#,
    ] {
        assert_eq!(api.send(&api.operator(), request).0, 200, "{request}");
    }
    for change in [
        "password accepted",
        "password refused from 192.0.2.1",
        "rooms read",
        "create, set affiliations",
    ] {
        assert!(is_logged(change, "declared@capulet.lit"), "{change}");
    }
    assert!(is_logged("create", "/accounts/declared@capulet.lit"));
    assert!(is_logged("/rooms/inn@", "declared@capulet.lit=member"));
    assert!(!is_logged("hidden words", ""));
    // A creation is named before it begins, so also if it fails.
    let linked = r#"PUT /accounts/linked@capulet.lit {"source":"jwt","subject":"u-17"}"#;
    api.send(&api.operator(), linked);
    assert!(is_logged("u-17", "/accounts/linked@capulet.lit"));
    api.is_refused("PUT /accounts/unmade@capulet.lit {}", 400, "a password");
    assert!(is_logged("create", "/accounts/unmade@capulet.lit"));
    // The last line is refused, or the first password.
    for (password, last, entries) in [("p", "a@mantua.lit p", 0), ("\u{7}", "", 1)] {
        let line = |index| format!("refused{index}@capulet.lit {password}\n");
        let list: String = (0..1000).map(line).collect();
        api.is_refused(&format!("POST /accounts/import {list}{last}"), 400, "");
        let log = std::fs::read_to_string(file.path()).unwrap();
        let named = log.lines().filter(|line| line.contains("refused"));
        let named = named.filter(|line| line.contains("/accounts/import"));
        assert_eq!(named.count(), entries);
    }
    let many: Vec<_> = (0..101)
        .map(|index| format!("many{index}@capulet.lit"))
        .collect();
    let disable = command(
        "disable-user",
        &many.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    assert!(succeeds(
        &mut World::with_features(api.options(), muster_features::all()),
        "capulet@capulet.lit",
        "set",
        "capulet.lit",
        &disable
    ));
    assert!(many.iter().all(|jid| is_logged("capulet@capulet.lit", jid)));
}

#[test]
#[ignore = "slow: make test-all"]
fn invitations_from_the_dashboard_end_with_the_access_of_their_administrator() {
    let api = Api::with(ROLES);
    let jid = "root@montague.lit";
    api.add(jid);
    let open = || {
        api.does("GET", "/invitations", "/invitations", Value::Null)["invitations"]
            .as_array()
            .unwrap()
            .len()
    };
    for (method, change) in [
        ("PATCH", json!({ "password": PASSWORD })),
        ("DELETE", Value::Null),
    ] {
        let invite = r#"POST /invitations {"domain":"capulet.lit","days":1}"#;
        assert_eq!((api.send(&api.log_in(jid), invite).0, open()), (201, 1));
        api.does(
            method,
            "/accounts/{jid}",
            &format!("/accounts/{jid}"),
            change,
        );
        assert_eq!(open(), 0, "{method}");
    }
}

#[test]
fn a_device_password_has_no_administrative_rights() {
    let mut world = World::with_features(Api::with(ROLES).options(), muster_features::all());
    let [creator, root] =
        ["creator@capulet.lit/room", "root@montague.lit/room"].map(|jid| world.enter(jid));
    let owner = |inner: &str| format!("<query xmlns='{}'>{inner}</query>", ns::MUC_OWNER);
    let pubsub =
        |ns, request: &str| format!("<pubsub xmlns='{ns}'><{request} node='news'/></pubsub>");
    let closed = "<x xmlns='jabber:x:data' type='submit'><field var='muc#roomconfig_membersonly'><value>1</value></field></x>";
    world.says(
        creator,
        &format!(
            "<presence to='{HALL}/creator'><x xmlns='{}'/></presence>",
            ns::MUC
        ),
    );
    assert!(succeeds(
        &mut world,
        "creator@capulet.lit",
        "set",
        HALL,
        &owner(closed)
    ));
    assert!(succeeds(
        &mut world,
        "creator@capulet.lit",
        "set",
        "pubsub.capulet.lit",
        &pubsub(ns::PUBSUB, "create")
    ));
    world.says(
        root,
        &format!(
            "<presence to='{HALL}/root'><x xmlns='{}'/></presence>",
            ns::MUC
        ),
    );
    for (to, payload) in [
        (HALL, "<query xmlns='urn:xmpp:mam:2'/>".to_owned()),
        (HALL, owner("<destroy/>")),
        ("pubsub.capulet.lit", pubsub(ns::PUBSUB_OWNER, "delete")),
        (
            "capulet.lit",
            command("disable-user", &["creator@capulet.lit"]),
        ),
    ] {
        let senders = ["root@montague.lit/~abcdefgh", "root@montague.lit"];
        assert_eq!(
            senders.map(|it| succeeds(&mut world, it, "set", to, &payload)),
            [false, true],
            "{payload}"
        );
    }
}
