//! The limits for the administrators of a hosted domain, and the work that a suspension stops.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write as _};
use std::net::TcpStream;

use base64::{Engine, engine::general_purpose::STANDARD};
use muster_actors::storage::Batch;
use muster_proto::invitations::INVITATIONS;
use muster_proto::ns;
use muster_proto::store::{Codec, Write};
use openssl::asn1::Asn1Time;
use openssl::pkey::{PKey, Private};
use openssl::rsa::Rsa;
use openssl::x509::X509;
use openssl::x509::extension::SubjectAlternativeName;

use super::*;

const DOMAIN: &str = "a.test";
const BOSS: &str = "boss@a.test";
const USER: &str = "user@a.test";
const ROOM: &str = "hall@conference.a.test";

const SETTINGS: &str = "PATCH /domains/{name}";
const IMPORT: &str = "POST /accounts/import";
const CONTACT: &str = "PUT /accounts/{jid}/roster/{contact}";
const GROUP: &str = "PATCH /groups/{domain}/{id}";
const MEMBERS: &str = "POST /groups/{domain}/{id}/members";
const AFFILIATION: &str = "POST /rooms/{jid}/affiliations";

/// A route or an ad-hoc command, a maximum, a part of the refusal above it, and the
/// request of a given size.
type Limit = (
    &'static str,
    usize,
    &'static str,
    fn(&Tenant, usize) -> Value,
);

/// Limits for the size of one request.
#[rustfmt::skip]
const SIZES: &[Limit] = &[
    (SETTINGS, 100, "100 characters", |_, n| json!({ "title": text(n) })),
    (SETTINGS, 4_096, "4096 bits", |_, n| upload(&rsa(n.next_multiple_of(8)), 1)),
    (SETTINGS, 6, "6 certificates", |_, n| upload(&PKey::generate_ed25519().unwrap(), n)),
    (SETTINGS, 16_384, "16384 bytes", |tenant, n| tenant.settings_of_size(n)),
    ("PATCH /accounts/{jid}", 1_024, "1024 bytes", |_, n| json!({ "password": text(n) })),
    ("PUT /accounts/{jid}", 1_024, "1024 bytes", |_, n| json!({ "password": text(n) })),
    (IMPORT, 1 << 20, "1048576 bytes", |_, n| json!("#".repeat(n))),
    (IMPORT, 10_000, "10000 lines", |_, n| json!(format!("{USER} secret\n").repeat(n))),
    (IMPORT, 1_000_000, "password hash", |_, n| keys(n, 16)),
    (IMPORT, 256, "password hash", |_, n| keys(1, n)),
    ("POST /accounts/link", 100, "100 accounts", |_, n| link(n)),
    (CONTACT, 1_023, "1023 bytes", |_, n| json!({ "name": text(n) })),
    (CONTACT, 100, "100 groups", |_, n| json!({ "groups": names(n, "") })),
    ("PUT /accounts/{jid}/blocks/{contact}", 1_000, "1000 addresses", |tenant, n| tenant.block_number(n)),
    (GROUP, 255, "255 bytes", |_, n| json!({ "name": text(n) })),
    (GROUP, 2_048, "2048 bytes", |_, n| json!({ "description": text(n) })),
    (GROUP, 100, "100 rooms", |_, n| json!({ "rooms": names(n, "@conference.a.test") })),
    (GROUP, 100, "100 other groups", |tenant, n| json!({ "sees": tenant.groups(n) })),
    ("POST /invitations", 20, "20 groups", |_, n| json!({ "from": USER, "days": 1, "groups": names(n, "") })),
    ("POST /invitations", 1_000, "1000 invitations", |tenant, n| tenant.invitation_number(n)),
    ("POST /rooms", 4_096, "4096 bytes", |_, n| json!({ "jid": format!("{n}{ROOM}"), "name": text(n) })),
    ("PATCH /rooms/{jid}/configuration", 4_096, "4096 bytes", |_, n| json!({ "values": { "muc#roomconfig_roomdesc": [text(n)] } })),
    ("PUT /rooms/{jid}", 4_096, "4096 bytes", |_, n| json!({ "values": { "muc#roomconfig_roomname": [text(n)] } })),
    (AFFILIATION, 2_048, "reason", |_, n| json!({ "jid": "1@b.test", "affiliation": "outcast", "reason": text(n) })),
    ("POST /traces", 3_600, "3600 seconds", |_, n| json!({ "jid": USER, "seconds": n })),
    ("PUT /accounts/{jid}/profile", 256, "256 characters", |_, n| json!({ "name": text(n) })),
    ("PUT /accounts/{jid}/presence", 1_000, "1000 characters", |_, n| json!({ "status": text(n) })),
    ("POST /presence/query", 1_000, "1000 accounts", |_, n| json!({ "accounts": names(n, "@a.test") })),
    ("PUT /rooms/{jid}/subject", 65_536, "65536", |_, n| padded(n, |subject| json!({ "subject": subject }))),
    ("PUT /rules", 2_000, "2000 rules", |_, n| json!({ "rules": Value::from_iter(names(n, "").iter().map(|name| json!({ "name": name, "from": ["b.test"], "action": "drop" }))) })),
    ("POST /messages", 65_536, "65536", |_, n| padded(n, |body| json!({ "to": USER, "body": body }))),
    ("announce", 8_192, "8192 bytes", |_, n| json!({ "announcement": [text(n)] })),
    ("set-motd", 8_192, "8192 bytes", |_, n| json!({ "motd": [text(n)] })),
    ("edit-motd", 8_192, "8192 bytes", |_, n| json!({ "motd": [text(n)] })),
    ("set-welcome", 8_192, "8192 bytes", |_, n| json!({ "welcome": [text(n)] })),
    ("edit-blacklist", 1_000, "1000 entries", |_, n| json!({ "blacklistjids": names(n, ".test") })),
    ("edit-whitelist", 1_000, "1000 entries", |_, n| json!({ "whitelistjids": names(n, ".test") })),
    ("edit-admin", 1_000, "1000 entries", |_, n| json!({ "adminjids": names(n, "@a.test") })),
    ("change-user-password", 1_024, "password", |_, n| json!({ "accountjid": [USER], "password": [text(n)] })),
];

/// Limits for the number of things. The maximum is the number that remains after the rows before.
#[rustfmt::skip]
const NUMBERS: &[Limit] = &[
    ("POST /accounts", 2, "quota of 4", |_, n| json!({ "jid": format!("{n}{USER}"), "password": text(9) })),
    (IMPORT, 0, "quota of 4", |_, _| json!("new@a.test secret")),
    ("add-user", 0, "quota of 4", |_, _| json!({ "accountjid": ["new@a.test"], "password": [text(9)] })),
    ("POST /rooms", 2, "quota of 4", |_, n| json!({ "jid": format!("{n}{ROOM}") })),
    (AFFILIATION, 4, "are full", |_, n| json!({ "jid": format!("{n}@b.test"), "affiliation": "member" })),
    ("PUT /rooms/{jid}", 0, "are full", |_, _| json!({ "affiliations": [{ "jid": "new@b.test", "affiliation": "member" }] })),
    ("POST /rooms/{jid}/subscribers", 0, "are full", |_, _| json!({ "jid": "new@b.test", "nick": "New" })),
    ("POST /traces", 3, "too many traces", |_, _| json!({ "jid": USER })),
    ("invite", 0, "invitations", |_, _| json!({})),
    ("create-account", 0, "invitations", |_, _| json!({})),
    // Each of these groups takes 134,000 bytes.
    ("POST /groups/{domain}", 1, "300000 bytes", |_, n| json!({ "id": format!("l{n}"), "rooms": names(100, &format!("{}@conference.a.test", text(580))) })),
    (MEMBERS, 1, "bytes for groups", |tenant, n| tenant.last_member(n)),
];

/// These operations keep nothing, or replace one of a fixed number of values.
const WITHOUT_GROWTH: [&str; 11] = [
    "POST /accounts/{jid}/conversations/{contact}/read",
    "POST /accounts/{jid}/push",
    "POST /accounts/{jid}/password-check",
    "POST /accounts/{jid}/password-link",
    "POST /accounts/{jid}/password-link/send",
    "POST /directories/{domain}/sync",
    "POST /directories/{domain}/confirm",
    "POST /rooms/{jid}/roles",
    "disable-user",
    "reenable-user",
    "end-user-session",
];

fn text(bytes: usize) -> String {
    "x".repeat(bytes)
}

fn names(count: usize, suffix: &str) -> Vec<String> {
    (0..count)
        .map(|number| format!("n{number}{suffix}"))
        .collect()
}

/// The result of `build` for the text that gives it this size.
fn padded(bytes: usize, build: impl Fn(String) -> Value) -> Value {
    build(text(bytes - build(String::new()).to_string().len()))
}

fn keys(iterations: usize, salt_bytes: usize) -> Value {
    let [salt, key] = [salt_bytes, 20].map(|bytes| STANDARD.encode(text(bytes)));
    json!(format!(
        "{USER} SCRAM-SHA-1${iterations}:{salt}${key}:{key}"
    ))
}

fn link(count: usize) -> Value {
    let accounts = Vec::from_iter(
        names(count, "@a.test")
            .iter()
            .map(|jid| json!({ "jid": jid })),
    );
    json!({ "source": "local", "accounts": accounts })
}

fn rsa(bits: usize) -> PKey<Private> {
    PKey::from_rsa(Rsa::generate(bits.try_into().unwrap()).unwrap()).unwrap()
}

/// The settings with a key and a chain of this length.
fn upload(key: &PKey<Private>, chain_len: usize) -> Value {
    let mut leaf = X509::builder().unwrap();
    leaf.set_pubkey(key).unwrap();
    leaf.set_not_before(&Asn1Time::days_from_now(0).unwrap())
        .unwrap();
    leaf.set_not_after(&Asn1Time::days_from_now(9).unwrap())
        .unwrap();
    let name = SubjectAlternativeName::new()
        .dns(DOMAIN)
        .build(&leaf.x509v3_context(None, None));
    leaf.append_extension(name.unwrap()).unwrap();
    leaf.sign(
        &PKey::generate_ed25519().unwrap(),
        openssl::hash::MessageDigest::null(),
    )
    .unwrap();
    let [leaf, key] = [leaf.build().to_pem(), key.private_key_to_pem_pkcs8()]
        .map(|pem| String::from_utf8(pem.unwrap()).unwrap());
    json!({ "certificate": leaf.repeat(chain_len), "key": key })
}

/// A hosted domain with a user, a room and a group, and the headers of its administrator.
struct Tenant(Api, Vec<(&'static str, String)>);

impl Tenant {
    fn new(sections: &str) -> Self {
        let address = free_address();
        let api = Api::with(&format!(
            "[[listener]]\nkind = 'client'\naddress = '{address}'\ntls = 'none'\n[auth]\niterations = 4096\n\
             [limits]\nroom_affiliations_max = 4\n[rooms]\nallow_subscription = true\n[[domain]]\nname = 'capulet.lit'\n{sections}"
        ));
        api.does(
            "POST",
            "/domains",
            "/domains",
            json!({ "name": DOMAIN, "admins": [BOSS] }),
        );
        api.add(BOSS);
        api.add(USER);
        api.does("POST", "/rooms", "/rooms", json!({ "jid": ROOM }));
        api.does(
            "POST",
            "/groups/{domain}",
            "/groups/a.test",
            json!({ "id": "staff" }),
        );
        let headers = api.log_in(BOSS);
        Self(api, headers)
    }

    fn call(&self, route: &str, body: &Value) -> Answer {
        let jid = if route.contains("/rooms/") {
            ROOM
        } else {
            USER
        };
        let values = [
            ("{jid}", jid),
            ("{name}", DOMAIN),
            ("{domain}", DOMAIN),
            ("{id}", "staff"),
            ("{contact}", BOSS),
            ("/rules", "/rules?domain=a.test"),
            ("/accounts/import", "/accounts/import?replace=true"),
        ];
        let request = values
            .iter()
            .fold(route.to_owned(), |route, (name, value)| {
                route.replace(name, value)
            });
        self.0.send(
            &self.1,
            &format!(
                "{request} {}",
                body.as_str().map_or(body.to_string(), str::to_owned)
            ),
        )
    }

    /// Calls a route, or runs a command with these fields. The error is the answer.
    fn run(&self, client: &mut Client, operation: &str, body: &Value) -> Result<(), String> {
        if operation.contains(' ') {
            let Answer(status, answer, _) = self.call(operation, body);
            assert!(status < 500, "{operation}: {status} {answer}");
            return (status < 300).then_some(()).ok_or(answer.to_string());
        }
        let field = |(name, values): (&String, &Value)| {
            let values =
                Vec::from_iter(values.as_array().unwrap().iter().filter_map(Value::as_str));
            format!(
                "<field var='{name}'><value>{}</value></field>",
                values.join("</value><value>")
            )
        };
        let fields: String = body.as_object().unwrap().iter().map(field).collect();
        let prefix = if fields.is_empty() {
            "urn:xmpp:invite"
        } else {
            ns::ADMIN
        };
        let form = format!("<x xmlns='{}' type='submit'>{fields}</x>", ns::DATA);
        client.request(
            "to='a.test'",
            &format!(
                "<command xmlns='{}' node='{prefix}#{operation}'>{form}</command>",
                ns::COMMANDS
            ),
        );
        let answer = client.until("</iq>");
        (!answer.contains("error")).then_some(()).ok_or(answer)
    }

    /// Changes settings as the operator, and returns the domain.
    fn set(&self, patch: Value) -> Value {
        self.0
            .does("PATCH", "/domains/{name}", "/domains/a.test", patch)
    }

    fn act(&self, action: &str) {
        self.0.does(
            "POST",
            "/domains/{name}/{action}",
            &format!("/domains/a.test/{action}"),
            Value::Null,
        );
    }

    fn system(&self) -> muster_actors::System {
        self.0.running.as_ref().unwrap().system().unwrap()
    }

    fn store(&self, writes: impl Iterator<Item = Write>) {
        let write = async {
            self.system()
                .storage()
                .write(Batch::unfenced(writes.collect()))
                .await
        };
        actix_rt::Runtime::new().unwrap().block_on(write).unwrap();
    }

    fn settings_of_size(&self, bytes: usize) -> Value {
        let old = self.set(json!({}))["settings"].take();
        let new = padded(bytes, |address| {
            let mut new = old.clone();
            new["contacts"] = json!({ "abuse": [format!("mailto:{address}")] });
            new
        });
        json!({ "contacts": new["contacts"] })
    }

    /// Creates groups, and returns their ids.
    fn groups(&self, count: usize) -> Vec<String> {
        let ids = names(count, "");
        for id in ids.iter() {
            drop(self.call("POST /groups/{domain}", &json!({ "id": id })));
        }
        ids
    }

    /// The request for the administrator's invitation with this number.
    fn invitation_number(&self, number: usize) -> Value {
        let json = json!({ "expires": i64::MAX, "account": false, "contact": false, "name": null, "used_by": null });
        self.store([INVITATIONS.clear(BOSS)].into_iter());
        self.store((1..number).map(|id| {
            INVITATIONS
                .with(Codec::JSON)
                .set(BOSS, &id.to_string(), &json)
        }));
        json!({ "from": BOSS, "days": 1 })
    }

    /// The request for the user's block with this number.
    fn block_number(&self, number: usize) -> Value {
        let items: String = names(number - 1, ".test")
            .iter()
            .map(|jid| format!("<item jid='{jid}'/>"))
            .collect();
        self.0.does(
            "PATCH",
            "/accounts/{jid}",
            &format!("/accounts/{USER}"),
            json!({ "password": roles::PASSWORD }),
        );
        let mut client = self.0.bind(USER, "desk");
        client.request("", &format!("<unblock xmlns='{}'/>", ns::BLOCKING));
        client.request(
            "",
            &format!("<block xmlns='{}'>{items}</block>", ns::BLOCKING),
        );
        json!({})
    }

    /// The request for a member. The quota has space only for the first one.
    fn last_member(&self, number: usize) -> Value {
        if number == 1 {
            let max = self.system().options().groups.bytes(DOMAIN) + 200;
            self.set(json!({ "contacts": null, "quota": { "group_bytes_max": max } }));
        }
        json!({ "add": [{ "jid": format!("{number}{USER}") }] })
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn each_limit_permits_its_maximum_and_refuses_more() {
    let tenant = Tenant::new("");
    let mut faults = vec![];
    let defaults = tenant.set(json!({}));
    assert!(
        ["accounts", "rooms", "upload_bytes", "group_bytes"]
            .iter()
            .all(|it| defaults[it]["max"].is_u64())
    );
    tenant
        .set(json!({ "quota": { "accounts_max": 4, "rooms_max": 4, "group_bytes_max": 300_000 } }));
    let mut client = tenant.0.bind(BOSS, "desk");
    let rows = SIZES
        .iter()
        .map(|row| (row, row.1))
        .chain(NUMBERS.iter().map(|row| (row, 1)));
    for ((operation, max, refusal, request), first) in rows {
        for size in first..=max + 1 {
            match tenant.run(&mut client, operation, &request(&tenant, size)) {
                Ok(()) if size <= *max => {}
                Err(answer) if size > *max && answer.contains(refusal) => {}
                outcome => faults.push(format!("{operation} with {size} of {max}: {outcome:?}")),
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
#[ignore = "slow: make test-all"]
fn each_operation_of_an_administrator_is_in_the_tables_and_in_the_manual() {
    let tenant = Tenant::new("");
    let mut open = vec![];
    for (path, methods) in tenant.0.document["paths"].as_object().unwrap() {
        let methods = methods
            .as_object()
            .unwrap()
            .keys()
            .filter(|it| *it != "get" && *it != "delete");
        let routes = methods.map(|method| format!("{} {path}", method.to_uppercase()));
        open.extend(
            routes.filter(|route| path != "/session" && tenant.call(route, &json!({})).0 != 403),
        );
    }
    let mut client = tenant.0.bind(BOSS, "desk");
    let query = format!(
        "<query xmlns='{}' node='{}'/>",
        ns::DISCO_ITEMS,
        ns::COMMANDS
    );
    client.say(&format!(
        "<iq type='get' id='list' to='{DOMAIN}'>{query}</iq>"
    ));
    client.until("<item ");
    let list = client.until("</iq>");
    let commands = list
        .split('#')
        .skip(1)
        .map(|rest| rest.split('\'').next().unwrap().to_owned());
    open.extend(commands.filter(|name| {
        !["get-", "delete-", "user-stats"]
            .iter()
            .any(|it| name.starts_with(it))
    }));
    let known = BTreeSet::from_iter(
        SIZES
            .iter()
            .chain(NUMBERS)
            .map(|row| row.0)
            .chain(WITHOUT_GROWTH),
    );
    assert_eq!(BTreeSet::from_iter(open.iter().map(String::as_str)), known);
    open.retain(|operation| {
        !include_str!("../../../../docs/domains.md").contains(&format!("`{operation}`"))
    });
    assert!(open.is_empty(), "docs/domains.md lacks {open:?}");
}

#[test]
#[ignore = "slow: make test-all"]
fn the_requests_of_a_domain_in_progress_are_limited() {
    let tenant = Tenant::new("");
    let headers = Vec::from_iter(tenant.1.iter().map(|(name, value)| (*name, value.as_str())));
    let lines: String = headers
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    let address = tenant.0.address;
    let mut unfinished = vec![];
    eventually(|| {
        let mut socket = TcpStream::connect(address).unwrap();
        write!(
            socket,
            "POST /api/v1/accounts/import HTTP/1.1\r\nhost: {address}\r\n{lines}content-length: 9\r\n\r\n"
        )
        .unwrap();
        unfinished.push(socket);
        let answer = tenant
            .0
            .call("GET", "/session", &headers, &Value::Null)
            .1
            .to_string();
        answer
            .contains("16 requests in progress")
            .then_some(())
            .ok_or(answer)
    });
    assert!(unfinished.len() >= 16);
    tenant.act("suspend");
}

#[test]
#[ignore = "slow: make test-all"]
fn a_suspension_ends_the_groups_traces_and_sources_of_a_domain() {
    let tenant = Tenant::new("[admin]\ntokens_file = 'tokens'\n");
    std::fs::write(
        tenant.0.folder.path().join("tokens"),
        "shop accounts 0123456789abcdef\n",
    )
    .unwrap();
    tenant.call(GROUP, &json!({ "role": "domain-admin" }));
    tenant.call(MEMBERS, &json!({ "add": [{ "jid": USER }] }));
    tenant.call("POST /traces", &json!({ "jid": USER }));
    tenant.set(json!({ "accounts": { "jwt": { "secret": text(32) } } }));
    let system = tenant.system();
    let work = || {
        let has_trace = system.traces().iter().any(|trace| !trace.stopped);
        [
            system.options().groups.bytes(DOMAIN) > 0,
            !system.providers().sources(DOMAIN).is_empty(),
            has_trace,
        ]
    };
    assert_eq!(work(), [true; 3]);
    tenant.act("suspend");
    eventually(|| {
        (work() == [false; 3])
            .then_some(())
            .ok_or(format!("{:?}", work()))
    });
    let shop = vec![("authorization", "Bearer 0123456789abcdef".to_owned())];
    assert_eq!(
        tenant
            .0
            .send(
                &shop,
                r#"PATCH /accounts/user@a.test {"password":"taken over"}"#
            )
            .0,
        403
    );
    tenant.act("resume");
    assert_eq!(work(), [true, true, false]);
}

/// Accepts one event, and returns its body.
pub(crate) fn next_event(webhook: &TcpListener) -> String {
    answer_event(webhook, 204)
}

/// Answers the next request with this status, and returns its body.
pub(super) fn answer_event(webhook: &TcpListener, status: u16) -> String {
    let (mut socket, _) = eventually(|| webhook.accept().map_err(|error| error.to_string()));
    let mut reader = BufReader::new(&socket);
    let mut body = String::new();
    let head = reader
        .by_ref()
        .lines()
        .map(Result::unwrap)
        .take_while(|line| !line.is_empty());
    let bytes = head
        .filter_map(|line| {
            line.to_lowercase()
                .strip_prefix("content-length: ")?
                .parse::<u64>()
                .ok()
        })
        .sum();
    reader.take(bytes).read_to_string(&mut body).unwrap();
    let answer = format!("HTTP/1.1 {status} -\r\nconnection: close\r\n\r\n");
    socket.write_all(answer.as_bytes()).unwrap();
    body
}

#[test]
#[ignore = "slow: make test-all"]
fn a_domain_without_memory_gets_no_session_until_its_queues_shrink() {
    let tenant = Tenant::new("");
    let other = "juliet@capulet.lit";
    tenant.0.add(other);
    tenant.set(json!({ "quota": { "memory_bytes_max": 150_000 } }));
    let binds = |jid| {
        let mut client = tenant
            .0
            .authenticate(jid, "PLAIN", super::roles::PASSWORD, "");
        client.say("<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>");
        !client.until("</iq>").contains("no capacity")
    };
    let becomes = |expected| {
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
        while binds(BOSS) != expected {
            assert!(
                std::time::Instant::now() < deadline,
                "a session was expected: {expected}"
            );
        }
    };
    let mut user = tenant.0.bind(USER, "phone");
    user.say("<enable xmlns='urn:xmpp:sm:3' resume='true'/>");
    user.until("<enabled");
    assert!(binds(BOSS));
    user.say(&format!(
        "<message type='headline' to='{USER}/phone'><body>{}</body></message>",
        text(160_000)
    ));
    user.until("</message>");
    becomes(false);
    assert!(binds(other));
    user.say("<a xmlns='urn:xmpp:sm:3' h='1'/>");
    becomes(true);
}

#[test]
#[ignore = "slow: make test-all"]
fn an_unfinished_stanza_counts_for_the_memory_of_its_domain() {
    let tenant = Tenant::new("");
    tenant.set(json!({ "quota": { "memory_bytes_max": 30_000 } }));
    let mut user = tenant.0.bind(USER, "phone");
    let start = |bytes| {
        format!(
            "<message type='headline' to='{USER}/phone'><body>{}",
            text(bytes)
        )
    };
    for _ in 0..5 {
        user.say(&(start(40_000) + "</body></message>"));
        assert!(!user.until("</message>").contains("<error"));
    }
    user.say(&start(77_000));
    user.until("quota.memory_bytes_max");
}
