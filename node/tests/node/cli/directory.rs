//! Logins at a node whose domain has two replicated OpenLDAP servers, and the commands
//! that examine them.

mod link;
mod synchronisation;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use muster_config::Kind;
use muster_dev::child::Process;
use muster_dev::slapd::{self, Ports, Slapd};
use muster_kit::client::Client;
use muster_proto::sasl::Hash;
use muster_server::node::Running;
use openssl::hash::MessageDigest;

use super::Scene;
use crate::start_node;

const TOKEN: &str = "HT-SHA-256-NONE";
const BIND: &str =
    "<bind xmlns='urn:xmpp:bind:0'><enable xmlns='urn:xmpp:sm:3' resume='true'/></bind>";
const SALT: &[u8] = b"salt of juliet";

/// A node with the local account `nurse`, and a directory that has romeo, juliet, a disabled tybalt
/// and another nurse.
struct Company {
    node: Running,
    servers: Vec<Process>,
    slapd: Slapd,
    scene: Scene,
}

/// The `ClientKey` and the `ServerKey` of juliet's password (RFC 5802 §3).
fn scram_keys() -> [Vec<u8>; 2] {
    let mut salted = [0; 32];
    openssl::pkcs5::pbkdf2_hmac(b"balcony", SALT, 4096, MessageDigest::sha256(), &mut salted)
        .unwrap();
    [b"Client Key", b"Server Key"].map(|name| Hash::Sha256.hmac(&salted, name))
}

/// The keys of juliet's password, as a source holds them (RFC 5803).
pub(super) fn stored_keys() -> String {
    let [client_key, server_key] = scram_keys();
    let [salt, stored, server] =
        [SALT, &openssl::sha::sha256(&client_key), &server_key].map(|key| STANDARD.encode(key));
    format!("SCRAM-SHA-256$4096:{salt}${stored}:{server}")
}

impl Company {
    fn start(more: &str) -> Self {
        let scene = Scene::new("");
        let ldif = [
            slapd::user("romeo", "Romeo Montague", "rosaline"),
            slapd::user("juliet", "Juliet Capulet", "balcony"),
            format!("authPassword: {}\n", stored_keys()),
            slapd::user("nurse", "An Impostor", "impostor"),
            slapd::user("tybalt", "Tybalt Capulet", "cats"),
            "shadowExpire: 1\n".to_owned(),
        ];
        let slapd = Slapd::create(
            &scene.folder.path().join("ldap"),
            Ports::free(2).unwrap(),
            &ldif.concat(),
        )
        .unwrap();
        let servers = (0..2).map(|index| slapd.start(index).unwrap()).collect();
        let text = std::fs::read_to_string(&scene.config).unwrap();
        let text = text.replace(
            "lit\"\n",
            &format!("lit\"\nregistration = true\n{}{more}\n", slapd.table()),
        );
        let listener =
            "[[listener]]\nkind = \"client\"\naddress = \"127.0.0.1:1\"\ntls = \"none\"\n";
        std::fs::write(&scene.config, text + listener).unwrap();
        scene.says(&["user", "add", "nurse@capulet.lit"], "well a day\n");
        let mut config = scene.config();
        config.listeners[1].address.set_port(0);
        let node = start_node(config);
        Self {
            node,
            servers,
            slapd,
            scene,
        }
    }

    /// Opens a stream whose header names the user.
    fn connect(&self, user: &str) -> (Client, String) {
        let mut client = Client::connect(self.node.addresses(Kind::Client)[0]);
        let features = client.features(&format!("to='capulet.lit' from='{user}@capulet.lit'"));
        (client, features)
    }

    /// Tries PLAIN, and returns the answer.
    fn plain(&self, user: &str, password: &str, inline: &str) -> (Client, String) {
        let mut client = self.connect(user).0;
        let answer = client.sasl2("PLAIN", format!("\0{user}\0{password}").as_bytes(), inline);
        (client, answer)
    }

    #[track_caller]
    fn expect(&self, user: &str, password: &str, expected: &str) {
        let answer = self.plain(user, password, "").1;
        assert!(answer.contains(&format!("<{expected}")), "{user}: {answer}");
    }

    /// Tries a FAST token, and returns the answer.
    fn token(&self, user: &str, token: &str, inline: &str) -> (Client, String) {
        let mut client = self.connect(user).0;
        let proof = [
            user.as_bytes(),
            &[0],
            &Hash::Sha256.hmac(token.as_bytes(), b"Initiator"),
        ]
        .concat();
        let answer = client.sasl2(
            TOKEN,
            &proof,
            &format!("<fast xmlns='urn:xmpp:fast:0'/>{inline}"),
        );
        (client, answer)
    }

    fn scram(&self, user: &str, inline: &str) -> String {
        scram(&mut self.connect(user).0, user, inline)
    }

    fn test(&self, arguments: &[&str], input: &str) -> (bool, String) {
        let output = self
            .scene
            .muster(&[&["directory", "test"], arguments].concat(), input);
        (
            output.status.success(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    }
}

/// Tries SCRAM with juliet's keys, and returns the answer.
pub(super) fn scram(client: &mut Client, user: &str, inline: &str) -> String {
    let first = format!("n={user},r=nonce");
    let answer = client.sasl2("SCRAM-SHA-256", format!("n,,{first}").as_bytes(), inline);
    if !answer.contains("<challenge") {
        return answer;
    }
    let challenge =
        String::from_utf8(STANDARD.decode(between(&answer, "'>", "<")).unwrap()).unwrap();
    let last = format!("c=biws,r={}", between(&challenge, "r=", ","));
    let [key, _] = scram_keys();
    let signature = Hash::Sha256.hmac(
        &openssl::sha::sha256(&key),
        format!("{first},{challenge},{last}").as_bytes(),
    );
    let proof: Vec<u8> = key
        .iter()
        .zip(signature)
        .map(|(key, signature)| key ^ signature)
        .collect();
    let response = STANDARD.encode(format!("{last},p={}", STANDARD.encode(proof)));
    client.ask(
        &format!("<response xmlns='urn:xmpp:sasl:2'>{response}</response>"),
        &["</success>", "</failure>"],
    )
}

pub(super) fn register(client: &mut Client, content: &str) -> String {
    client.ask(
        &format!("<iq type='set' id='r'><query xmlns='jabber:iq:register'>{content}</query></iq>"),
        &["</iq>", "type='result'"],
    )
}

pub(super) fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    text.split_once(start)
        .and_then(|(_, rest)| rest.split(end).next())
        .unwrap_or_else(|| panic!("{text}"))
}

/// The request to resume the session that this answer has enabled.
fn resume(answer: &str) -> String {
    let id = between(between(answer, "<enabled", ">"), "id='", "'");
    format!("<resume xmlns='urn:xmpp:sm:3' previd='{id}' h='0'/>")
}

pub(super) fn request_token() -> String {
    format!("<request-token xmlns='urn:xmpp:fast:0' mechanism='{TOKEN}'/>")
}

#[test]
#[ignore = "needs slapd: make test-all"]
fn users_of_the_directory_log_in_beside_local_accounts() {
    let company = Company::start("");
    let features = company.connect("romeo").1;
    assert!(
        features.contains(">PLAIN<") && !features.contains("SCRAM"),
        "{features}"
    );
    for (user, password, expected) in [
        ("romeo", "rosaline", "success"),
        ("romeo", "wrong", "not-authorized"),
        ("romeo", "", "malformed-request"),
        ("rom*", "rosaline", "not-authorized"),
        ("tybalt", "cats", "account-disabled"),
        ("nurse", "impostor", "not-authorized"),
        ("nurse", "well a day", "success"),
    ] {
        company.expect(user, password, expected);
    }

    let fields =
        |user| format!("<username>{user}</username><password>a long new password</password>");
    assert!(register(&mut company.connect("juliet").0, &fields("juliet")).contains("<conflict"));
    assert!(register(&mut company.connect("peter").0, &fields("peter")).contains("type='result'"));
    let mut romeo = company
        .plain("romeo", "rosaline", "<bind xmlns='urn:xmpp:bind:0'/>")
        .0;
    for change in [fields("romeo"), "<remove/>".to_owned()] {
        let answer = register(&mut romeo, &change);
        assert!(
            answer.contains("<not-allowed") && answer.contains("managed in another system"),
            "{answer}"
        );
    }
    for command in ["password", "reset-link"] {
        let input = if command == "password" {
            "a long new password\n"
        } else {
            ""
        };
        let (_, words) = company
            .scene
            .refuses(&["user", command, "romeo@capulet.lit"], input);
        assert!(words.contains("managed in another system"), "{words}");
    }

    for (arguments, input, passes, expected) in [
        (&["romeo", "--password"][..], "rosaline\n", true, "accepted"),
        (
            &["romeo", "--password"],
            "wrong\n",
            false,
            "refused the password",
        ),
        (
            &["romeo", "--password"],
            "\n",
            false,
            "the password is empty",
        ),
        (&["*"], "", false, "(uid=\\2a)"),
        (&["tybalt"], "", false, "is disabled"),
        (&["nurse"], "", false, "a local account"),
    ] {
        let (has_passed, output) = company.test(arguments, input);
        assert!(
            has_passed == passes && output.contains(expected),
            "{arguments:?}: {output}"
        );
    }
}

#[test]
#[ignore = "needs slapd: make test-all"]
fn scram_uses_the_keys_of_the_directory() {
    let mut company = Company::start("scram = [\"SCRAM-SHA-256\"]");
    let answer = company.scram("juliet", &request_token());
    assert!(
        company
            .token("juliet", between(&answer, "token='", "'"), "")
            .1
            .contains("<success")
    );
    for user in ["juliet", "paris"] {
        let features = company.connect(user).1;
        assert!(
            features.contains(">SCRAM-SHA-256<") && !features.contains("SCRAM-SHA-1"),
            "{features}"
        );
    }
    for user in ["romeo", "paris", "nurse"] {
        assert!(
            company.scram(user, "").contains("<not-authorized"),
            "{user}"
        );
    }
    company.expect("romeo", "rosaline", "success");
    assert!(company.test(&["romeo"], "").1.contains("lacks valid keys"));
    company.servers.clear();
    assert!(
        company
            .scram("juliet", "")
            .contains("<temporary-auth-failure")
    );
}

#[test]
#[ignore = "needs slapd: make test-all"]
fn logins_survive_one_server_and_sessions_survive_all() {
    let mut company = Company::start("");
    let (phone, answer) = company.plain("romeo", "rosaline", &(request_token() + BIND));
    let token = between(&answer, "token='", "'");

    // The second server learns of a new user by replication.
    company
        .slapd
        .modify(0, &slapd::user("paris", "Count Paris", "county"))
        .unwrap();
    assert!(
        (0..600).any(|_| company.test(&["paris"], "").0),
        "both servers have paris"
    );
    company.servers[0].suspend().unwrap();
    company.expect("paris", "county", "success");
    company.servers.remove(0);
    company.expect("romeo", "rosaline", "success");
    let report = String::from_utf8(company.scene.muster(&["doctor"], "").stdout).unwrap();
    assert!(
        report.contains(&format!("{} of capulet.lit fails", company.slapd.url(0))),
        "{report}"
    );

    company.servers.clear();
    // These are more attempts than the rate limit allows wrong passwords.
    for _ in 0..30 {
        company.expect("paris", "county", "temporary-auth-failure");
    }
    company.expect("nobody", "unknown", "temporary-auth-failure");
    company.expect("nurse", "well a day", "success");
    drop(phone);
    let (mut phone, answer) = company.token("romeo", token, &resume(&answer));
    assert!(answer.contains("<resumed"), "{answer}");
    phone.ask(
        "<iq type='get' id='1'><query xmlns='jabber:iq:roster'/></iq>",
        &["jabber:iq:roster"],
    );
    phone.ask(
        "<presence/><message to='romeo@capulet.lit' type='chat'><body>Ay me</body></message>",
        &["Ay me"],
    );

    company.servers.push(company.slapd.start(1).unwrap());
    company.expect("paris", "county", "success");
    company.expect("romeo", "rosaline", "success");
}

#[test]
#[ignore = "needs slapd: make test-all"]
fn clients_with_passwords_resume_and_nothing_else_while_no_server_answers() {
    let mut company = Company::start("scram = [\"SCRAM-SHA-256\"]");
    let (phone, answer) = company.plain("romeo", "rosaline", BIND);
    let romeo = resume(&answer);
    let juliet = resume(&company.scram("juliet", BIND));
    company.servers.clear();
    company.expect("romeo", "rosaline", "temporary-auth-failure");
    drop(phone);
    for (password, inline) in [
        ("wrong", &*romeo),
        ("rosaline", &*juliet),
        ("rosaline", BIND),
    ] {
        let answer = company.plain("romeo", password, inline).1;
        assert!(
            answer.contains("<temporary-auth-failure"),
            "{password} {inline}: {answer}"
        );
    }

    // This login does not name its session, like one without SASL2.
    let (mut phone, answer) = company.plain("romeo", "rosaline", &request_token());
    assert!(
        answer.contains("<success") && !answer.contains("<token"),
        "{answer}"
    );
    let bind = "<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>";
    assert!(phone.ask(bind, &["</iq>"]).contains("type='wait'"));
    assert!(
        phone
            .ask(&romeo, &["<resumed", "<failed"])
            .contains("<resumed")
    );
    assert!(
        company
            .plain("romeo", "rosaline", &romeo)
            .1
            .contains("<resumed")
    );
    assert!(company.scram("juliet", &juliet).contains("<resumed"));

    // Guesses count against the rate limit, which then refuses the right password too.
    for _ in 0..30 {
        company.expect("romeo", "wrong", "temporary-auth-failure");
    }
    assert!(
        company
            .plain("romeo", "rosaline", &romeo)
            .1
            .contains("<temporary-auth-failure")
    );
}
