//! Rules that ask a filter or use a shared block list. A component stands for another server.

mod requests;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use muster_proto::ns::{PUBSUB, PUBSUB_EVENT, RSM};
use muster_proto::sasl::Hash;
use parking_lot::{Mutex, RwLock};

use super::*;

const SECRET: &str = "c2VjcmV0IG9mIGZpbHRlciBhbmQgY29tcG9uZW50";
const JULIET: &str = "juliet@capulet.lit";
const HALL: &str = "hall@conference.capulet.lit";
const OTHER: &str = "other.lit";

#[derive(Default)]
struct Service {
    /// The bodies of all correctly signed questions.
    asked: Vec<String>,
    is_hung: bool,
    /// The questions about other stanzas than messages.
    questions: Vec<Value>,
    /// The answer to `do='wait'` is sent when no test holds this lock.
    gate: Arc<RwLock<()>>,
}

/// Starts the filter `f`. Returns its state, the file of its secret, and its settings.
fn start_service() -> (Arc<Mutex<Service>>, tempfile::NamedTempFile, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let service = Arc::<Mutex<Service>>::default();
    let address = listener.local_addr().unwrap();
    let shared = service.clone();
    std::thread::spawn(move || {
        for (tcp, service) in listener.incoming().flatten().zip(std::iter::repeat(shared)) {
            std::thread::spawn(move || serve(&tcp, &service));
        }
    });

    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, SECRET).unwrap();
    let file = secret.path();
    let settings =
        format!("[[filter]]\nname = 'f'\nurl = 'http://{address}/'\nsecret_file = {file:?}\n");
    (service, secret, settings)
}

fn reply(mut tcp: &TcpStream, answer: &Value) -> Option<()> {
    let length = answer.to_string().len();
    write!(
        tcp,
        "HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{answer}"
    )
    .ok()
}

/// Answers as the body of each message says.
fn serve(tcp: &TcpStream, service: &Mutex<Service>) -> Option<()> {
    let mut reader = BufReader::new(tcp);
    loop {
        let head: Vec<_> = (&mut reader)
            .lines()
            .map_while(Result::ok)
            .take_while(|it| !it.is_empty())
            .collect();
        let header = |name: &str| {
            head.iter()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
        };
        let mut json = String::new();
        (&mut reader)
            .take(header("content-length")?.parse().ok()?)
            .read_to_string(&mut json)
            .ok()?;
        let signed = format!(
            "{}.{}.{json}",
            header("webhook-id")?,
            header("webhook-timestamp")?
        );
        let signature = Hash::Sha256.hmac(&STANDARD.decode(SECRET).ok()?, signed.as_bytes());
        assert_eq!(
            header("webhook-signature")?,
            format!("v1,{}", STANDARD.encode(signature))
        );
        let question: Value = serde_json::from_str(&json).ok()?;
        if question["kind"] != "message" {
            reply(tcp, &requests::decide(&question, service)?)?;
            continue;
        }

        let body = question["body"].as_str()?.to_owned();
        let answer = match body.split_once(' ').unwrap_or((body.as_str(), "")) {
            ("xml", _) => json!({ "action": "change", "payload": "<open>" }),
            (action, text) => {
                json!({ "action": action, "reason": text, "body": text.replace('-', "") })
            }
        };
        let mut service = service.lock();
        let is_hung = service.is_hung || body == "hang";
        service.asked.push(body);
        if !is_hung {
            reply(tcp, &answer)?;
        }
    }
}

struct Scene {
    api: Api,
    service: Arc<Mutex<Service>>,
    components: SocketAddr,
    _secret: tempfile::NamedTempFile,
}

impl Scene {
    /// `more` continues the settings of the filter.
    fn new(more: &str, rules: Value) -> Self {
        let (service, secret, filter) = start_service();
        let components = free_address();
        let file = secret.path();
        let clients = free_address();
        let api = Api::with(&format!(
            "[[listener]]\nkind = 'client'\naddress = '{clients}'\ntls = 'none'\n[auth]\niterations = 4096\n\
             [[listener]]\nkind = 'component'\naddress = '{components}'\ntls = 'none'\n\
             [[domain]]\nname = 'capulet.lit'\n[[component]]\nname = '{OTHER}'\nsecret_file = {file:?}\n\
             {filter}{more}"
        ));
        for jid in [JULIET, "nurse@capulet.lit"] {
            api.does(
                "POST",
                "/accounts",
                "/accounts",
                json!({ "jid": jid, "password": "secret" }),
            );
        }
        let scene = Self {
            api,
            service,
            components,
            _secret: secret,
        };
        assert_eq!(
            scene.status("PUT", "/rules", json!({ "rules": rules })),
            200
        );
        scene
    }

    fn status(&self, method: &str, path: &str, body: Value) -> u16 {
        self.api
            .call(method, path, &[("authorization", &self.api.token)], &body)
            .0
    }

    /// An available user who is in the room.
    fn user(&self, name: &str) -> Client {
        let bind = "<bind xmlns='urn:xmpp:bind:0'/>";
        let mut client =
            self.api
                .authenticate(&format!("{name}@capulet.lit"), "PLAIN", "secret", bind);
        client.say("<presence/>");
        client.join(HALL, name);
        client.until("<subject");
        let form = "<query xmlns='http://jabber.org/protocol/muc#owner'><x xmlns='jabber:x:data' type='submit'/></query>";
        client.request(&format!("to='{HALL}'"), form);
        client
    }

    fn other(&self) -> Client {
        let mut other = Client::component(self.components, OTHER, SECRET);
        other.until("<handshake/>");
        other
    }
}

fn asking() -> Value {
    json!([{ "name": "a", "action": "ask", "filter": "f" }, { "name": "b", "text": ["poison"], "action": "drop" }])
}

fn next_body(client: &mut Client) -> String {
    client.until("<body>");
    client.until("</body>")
}

fn join(other: &mut Client, name: &str) -> String {
    let muc = "<x xmlns='http://jabber.org/protocol/muc'/>";
    other.ask(
        &format!("<presence from='{name}@{OTHER}/r' to='{HALL}/{name}'>{muc}</presence>"),
        &["<subject", "</error>"],
    )
}

#[test]
#[ignore = "slow: make test-all"]
fn a_filter_decides_once_on_each_message_of_clients_other_servers_and_the_api() {
    let scene = Scene::new("timeout_ms = 5000", asking());
    let mut juliet = scene.user("juliet");
    let mut nurse = scene.user("nurse");
    let mut other = scene.other();
    join(&mut other, "romeo");
    let bodies = [
        "refuse rude",
        "drop",
        "change poi-son",
        "unknown",
        "xml",
        "change polite",
        "pass",
    ];
    let mut check = || {
        assert_eq!(
            [next_body(&mut juliet), next_body(&mut juliet)],
            ["polite", "pass"]
        );
        assert_eq!(
            std::mem::take(&mut scene.service.lock().asked).len(),
            bodies.len()
        );
    };
    for (to, kind) in [(JULIET, "chat"), (HALL, "groupchat")] {
        for (sender, from) in [(&mut nurse, ""), (&mut other, "from='romeo@other.lit/r'")] {
            let mut say = |xml: &str| {
                sender.say(&format!(
                    "<message {from} to='{to}' type='{kind}'>{xml}</message>"
                ))
            };
            say("<composing xmlns='http://jabber.org/protocol/chatstates'/>");
            for body in bodies {
                say(&format!("<body>{body}</body>"));
            }
            for expected in [
                "policy-violation",
                "rude</text>",
                "<resource-constraint",
                "<resource-constraint",
            ] {
                assert!(!sender.until(expected).contains("urn:muster"));
            }
            check();
        }
        let post = |body| {
            scene.status(
                "POST",
                "/messages",
                json!({ "from": "nurse@capulet.lit", "to": to, "body": body }),
            )
        };
        assert_eq!(
            bodies.map(|body| post(body) < 300),
            [false, true, true, false, false, true, true]
        );
        check();
    }
    nurse.say("<iq type='set' id='a'><query xmlns='urn:xmpp:mam:2'/></iq>");
    nurse.until("urn:xmpp:mam:2");
    let archive = nurse.until("<fin");
    assert!(
        archive.contains(">polite<") && !archive.contains("change") && !archive.contains("rude"),
        "{archive}"
    );
    // The operator has not opened the filter to this domain.
    assert_eq!(
        scene.status(
            "PUT",
            "/rules?domain=capulet.lit",
            json!({ "rules": asking() })
        ),
        400
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_hung_filter_gets_no_further_messages_until_it_answers_a_probe() {
    let scene = Scene::new("timeout_ms = 300\non_failure = 'pass'", asking());
    let mut juliet = scene.user("juliet");
    let mut nurse = scene.user("nurse");
    let mut send = || {
        nurse.say(&format!(
            "<message to='{JULIET}' type='chat'><body>change new</body></message>"
        ));
        next_body(&mut juliet)
    };
    scene.service.lock().is_hung = true;
    for _ in 0..10 {
        assert_eq!(send(), "change new");
    }
    assert!(
        scene
            .service
            .lock()
            .asked
            .iter()
            .filter(|body| !body.is_empty())
            .count()
            <= 3
    );
    scene.service.lock().is_hung = false;
    muster_kit::wait_until(|| send() == "new");
}

#[test]
#[ignore = "slow: make test-all"]
fn slow_messages_of_one_sender_are_reported_and_do_not_open_the_breaker() {
    let scene = Scene::new("timeout_ms = 2000", asking());
    let post = |from, to, body| {
        scene.status(
            "POST",
            "/messages",
            json!({ "from": from, "to": to, "body": body }),
        )
    };
    for _ in 0..3 {
        assert_eq!(post("nurse@capulet.lit", JULIET, "hang"), 503);
    }
    assert!(post(JULIET, "nurse@capulet.lit", "pass") < 300);
    let health = scene
        .api
        .does("GET", "/cluster/health", "/cluster/health", Value::Null);
    assert!(
        health["warnings"]
            .to_string()
            .contains("refused, because the filter f "),
        "{health}"
    );
}

#[test]
fn a_domain_has_few_rules_that_decide_nothing() {
    let scene = Scene::new("", json!([]));
    for (count, status) in [(32, 200), (33, 400)] {
        let rule = |number: u8| json!({ "name": number.to_string(), "action": "drop", "count_only": true });
        let rules = json!({ "rules": Vec::from_iter((0..count).map(rule)) });
        assert_eq!(
            scene.status("PUT", "/rules?domain=capulet.lit", rules),
            status
        );
    }
}

fn next_request(service: &mut Client) -> String {
    std::iter::repeat_with(|| service.until("</iq>"))
        .find(|it| it.contains(PUBSUB))
        .unwrap()
}

fn respond(service: &mut Client, request: &str, kind: &str, content: &str) {
    let [to, id] = [" from='", " id='"].map(|name| {
        request
            .split(name)
            .nth(1)
            .unwrap()
            .split('\'')
            .next()
            .unwrap()
    });
    service.say(&format!(
        "<iq type='{kind}' from='{OTHER}' to='{to}' id='{id}'>{content}</iq>"
    ));
}

/// Answers the next request, which must contain this text.
fn answer(service: &mut Client, expected: &str, content: &str) {
    let request = next_request(service);
    assert!(request.contains(expected), "{request}");
    respond(
        service,
        &request,
        "result",
        &format!("<pubsub xmlns='{PUBSUB}'>{content}</pubsub>"),
    );
}

/// Accepts a subscription. An earlier one can have failed before the service connected. Its fetch
/// is refused, so the server begins again.
fn accept_subscription(service: &mut Client) {
    let request = next_request(service);
    if !request.contains("<subscribe") {
        let error = "<error type='wait'><service-unavailable xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>";
        respond(service, &request, "error", error);
        return answer(service, "<subscribe", "");
    }
    respond(
        service,
        &request,
        "result",
        &format!("<pubsub xmlns='{PUBSUB}'/>"),
    );
}

/// Waits until the messages of a user are refused by a rule, or until they no longer are.
fn wait_listed(other: &mut Client, name: &str, is_listed: bool) {
    let message = format!(
        "<message from='{name}@{OTHER}' to='nobody@capulet.lit' type='chat'><body>a</body></message>"
    );
    muster_kit::wait_until(|| {
        other
            .ask(&message, &["</error>"])
            .contains("policy-violation")
            == is_listed
    });
}

#[test]
#[ignore = "slow: make test-all"]
fn a_block_list_follows_only_its_service_spares_members_and_survives_a_restart() {
    let list = format!("[[block_list]]\nname = 'l'\nservice = '{OTHER}'\nnode = 'bans'");
    let mut scene = Scene::new(
        &list,
        json!([{ "name": "a", "on_list": ["l"], "action": "refuse" }]),
    );
    let mut juliet = scene.user("juliet");
    let mut other = scene.other();
    let hash = data_encoding::HEXLOWER.encode(&openssl::sha::sha256(b"tybalt@other.lit"));
    accept_subscription(&mut other);
    answer(
        &mut other,
        "<items",
        &format!("<items><item id='{hash}'/></items><set xmlns='{RSM}'><last>1</last></set>"),
    );
    answer(
        &mut other,
        "<after>1<",
        "<items><item id='Paris@other.lit'/></items>",
    );
    wait_listed(&mut other, "paris", true);
    assert!(join(&mut other, "tybalt").contains("policy-violation"));
    let member = "<item jid='tybalt@other.lit' affiliation='member'/>";
    juliet.request(
        &format!("to='{HALL}'"),
        &format!("<query xmlns='http://jabber.org/protocol/muc#admin'>{member}</query>"),
    );
    assert!(join(&mut other, "tybalt").contains("<subject"));

    let event = |from: &str, content: &str| {
        format!(
            "<message from='{from}' to='capulet.lit' type='headline'><event xmlns='{PUBSUB_EVENT}'>{content}</event></message>"
        )
    };
    other.say(&event("romeo@other.lit", "<purge node='bans'/>"));
    other.say(&event(OTHER, "<purge node='another'/>"));
    other.say(&event(
        OTHER,
        "<items node='bans'><retract id='paris@other.lit'/><item id='romeo@other.lit'/></items>",
    ));
    wait_listed(&mut other, "romeo", true);
    wait_listed(&mut other, "paris", false);

    drop((juliet, other));
    scene.api.config.options.registries.listed_senders = Default::default();
    scene.api.restart();
    wait_listed(&mut scene.other(), "tybalt", true);
}
