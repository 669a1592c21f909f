//! Logins with a JWT and at the manual's example of an account service, and device passwords
//! from the account page.

mod local_accounts;
mod provider;
mod suspension;

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use muster_config::Kind;
use muster_kit::client::Client;
use muster_proto::sasl::Hash;
use muster_server::node::Running;

use super::Scene;
use super::directory::{between, register, request_token};
use crate::{http_client, make_private, start_node};

pub(super) const SECRET: &str = "a secret of more than thirty-two bytes";
const BIND: &str = "<bind xmlns='urn:xmpp:bind:0'/>";

/// A node with the local administrator `nurse`.
struct Server {
    node: Running,
    scene: Scene,
}

fn scene() -> Scene {
    let scene = Scene::new(
        "serves = [\"chat\", \"dashboard\"]\n[admin]\nadmins = [\"nurse@capulet.lit\"]\n\
         [[listener]]\nkind = \"client\"\naddress = \"127.0.0.1:1\"\ntls = \"none\"\nrate_limited = false\n",
    );
    make_private(scene.file("secret", SECRET));
    scene.says(&["user", "add", "nurse@capulet.lit"], "well a day\n");
    scene
}

impl Server {
    fn start(scene: Scene, table: &str) -> Self {
        scene.file(
            "muster.toml",
            &(std::fs::read_to_string(&scene.config).unwrap() + table),
        );
        let mut config = scene.config();
        for listener in config.listeners.iter_mut() {
            listener.address.set_port(0);
        }
        let node = start_node(config);
        Self { node, scene }
    }

    fn authenticate(&self, mechanism: &str, message: &[u8], inline: &str) -> (Client, String) {
        let mut client = Client::connect(self.node.addresses(Kind::Client)[0]);
        client.features("to='capulet.lit'");
        let answer = client.sasl2(mechanism, message, inline);
        (client, answer)
    }

    #[track_caller]
    fn plain(&self, user: &str, password: &str, inline: &str, expected: &str) -> (Client, String) {
        let (client, answer) =
            self.authenticate("PLAIN", format!("\0{user}\0{password}").as_bytes(), inline);
        assert!(answer.contains(&format!("<{expected}")), "{user}: {answer}");
        (client, answer)
    }

    /// Whether the FAST token in an earlier answer logs the user in.
    fn accepts_token(&self, user: &str, answer: &str) -> bool {
        let proof = Hash::Sha256.hmac(between(answer, " token='", "'").as_bytes(), b"Initiator");
        let message = [user.as_bytes(), &[0], &proof].concat();
        self.authenticate(
            "HT-SHA-256-NONE",
            &message,
            "<fast xmlns='urn:xmpp:fast:0'/>",
        )
        .1
        .contains("<success")
    }

    fn post(&self, path: &str) -> ureq::RequestBuilder<ureq::typestate::WithBody> {
        http_client().post(format!(
            "http://{}{path}",
            self.node.addresses(Kind::Http)[0]
        ))
    }

    /// Whether the API accepts a password. The administrator asks.
    fn accepts_password(&self, user: &str, password: &str) -> bool {
        let login = serde_json::json!({"jid": "nurse", "password": "well a day"});
        let mut session = self.post("/api/v1/session").send_json(login).unwrap();
        let cookie = session.headers()["set-cookie"].to_str().unwrap().to_owned();
        let session: serde_json::Value = session.body_mut().read_json().unwrap();

        let mut answer = self
            .post(&format!(
                "/api/v1/accounts/{user}@capulet.lit/password-check"
            ))
            .header("cookie", cookie.split(';').next().unwrap())
            .header("x-csrf-token", session["csrf"].as_str().unwrap())
            .send_json(serde_json::json!({ "password": password }))
            .unwrap();
        let verdict: serde_json::Value = answer.body_mut().read_json().unwrap();
        verdict["accepted"].as_bool().expect("a verdict")
    }

    /// Submits a form of the account page. Returns the status and the page.
    fn submit(&self, cookie: &str, fields: &[(&str, &str)]) -> (u16, String) {
        let mut response = self
            .post("/account")
            .header("cookie", cookie)
            .send_form(fields.to_vec())
            .unwrap();
        (
            response.status().as_u16(),
            response.body_mut().read_to_string().unwrap(),
        )
    }

    /// Logs in to the account page. Returns the cookie and the token of its forms.
    fn open_account_page(&self, jid: &str, password: &str) -> (String, String) {
        let response = self.post("/account").send_form([
            ("action", "login"),
            ("jid", jid),
            ("password", password),
        ]);
        let cookie = response.unwrap().headers()["set-cookie"]
            .to_str()
            .unwrap()
            .split(';')
            .next()
            .unwrap()
            .to_owned();
        let (status, page) = self.submit(
            &cookie,
            &[("action", "create"), ("csrf", "forged"), ("name", "thief")],
        );
        assert!(
            status == 403 && page.contains("no device passwords"),
            "{page}"
        );
        (
            cookie,
            between(&page, "name=\"csrf\" value=\"", "\"").to_owned(),
        )
    }
}

fn jwt(user: &str, secret: &str) -> String {
    sign(
        &format!(r#""jid":"{user}@capulet.lit","sub":"{user}""#),
        secret,
    )
}

pub(super) fn sign(claims: &str, secret: &str) -> String {
    let claims = format!(r#"{{{claims},"exp":9999999999}}"#);
    let message = [r#"{"alg":"HS256"}"#, &claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part))
        .join(".");
    format!(
        "{message}.{}",
        URL_SAFE_NO_PAD.encode(Hash::Sha256.hmac(secret.as_bytes(), message.as_bytes()))
    )
}

#[test]
#[ignore = "slow: make test-all"]
fn a_jwt_logs_in_as_a_password_and_as_a_bearer_token() {
    let server = Server::start(scene(), "[domain.accounts.jwt]\nsecret_file = \"secret\"\n");
    server.plain("juliet", &jwt("juliet", SECRET), BIND, "bound");
    for (user, token) in [
        ("juliet", jwt("juliet", "other")),
        ("romeo", jwt("juliet", SECRET)),
        ("nurse", jwt("nurse", SECRET)),
    ] {
        server.plain(user, &token, "", "not-authorized");
    }
    server.plain("nurse", "well a day", "", "success");
    assert!(
        server
            .authenticate("SCRAM-SHA-1", b"n,,n=juliet,r=r", "")
            .1
            .contains("<invalid-mechanism")
    );

    let bearer = |token: &str| {
        server.authenticate(
            "OAUTHBEARER",
            format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}").as_bytes(),
            &request_token(),
        )
    };
    assert!(server.accepts_token("romeo", &bearer(&jwt("romeo", SECRET)).1));
    let (mut client, answer) = bearer("");
    assert!(answer.contains("<challenge"), "{answer}");
    client.ask(
        "<response xmlns='urn:xmpp:sasl:2'>AQ==</response>",
        &["<not-authorized"],
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_jwt_needs_a_subject_and_must_be_newer_than_the_removal_of_its_account() {
    let scene = scene();
    scene.edit("[admin]", "[admin]\nsocket = \"socket\"");
    let server = Server::start(scene, "[domain.accounts.jwt]\nsecret_file = \"secret\"\n");
    let token = |more: &str| sign(&format!(r#""jid":"juliet"{more}"#), SECRET);
    let issued = |seconds: u64| token(&format!(r#","sub":1,"iat":{seconds}"#));
    let seconds = || muster_actors::now().0 / 1_000;
    let old = issued(seconds());

    server.plain("juliet", &token(""), "", "not-authorized");
    server.plain("juliet", &old, "", "success");
    server
        .scene
        .says(&["user", "remove", "juliet@capulet.lit", "--yes"], "");
    for refused in [&old, &token(r#","sub":1"#)] {
        server.plain("juliet", refused, "", "not-authorized");
    }

    server.plain("juliet", &issued(seconds() + 1), "", "success");
    server.plain("juliet", &old, "", "not-authorized");
}

#[test]
#[ignore = "slow: make test-all"]
fn a_login_token_outlasts_the_server_secret_unless_the_rotation_revokes_it() {
    let scene = scene();
    scene.edit("[admin]", "[admin]\nsocket = \"admin\"");
    let server = Server::start(scene, "");
    let (_, answer) = server.plain("nurse", "well a day", &request_token(), "success");
    server.scene.says(&["cluster", "rotate-secret"], "");
    assert!(server.accepts_token("nurse", &answer));
    server
        .scene
        .says(&["cluster", "rotate-secret", "--revoke-tokens"], "");
    assert!(!server.accepts_token("nurse", &answer));
    server.plain("nurse", "well a day", "", "success");
}

#[test]
#[ignore = "slow: make test-all"]
fn a_device_password_has_fewer_rights_and_ends_alone() {
    let server = Server::start(scene(), "");
    let (cookie, csrf) = server.open_account_page("nurse", "well a day");
    let create = |name: &str| {
        server.submit(
            &cookie,
            &[("action", "create"), ("csrf", &csrf), ("name", name)],
        )
    };
    let [phone, tablet] = ["<phone>", "tablet"]
        .map(|name| format!("device-{}", between(&create(name).1, ">device-", "<")));
    let (status, page) = create("tablet");
    assert!(
        status == 409 && page.contains("&lt;phone&gt;") && !page.contains(&tablet),
        "{page}"
    );

    let login = [("action", "login"), ("jid", "nurse"), ("password", &phone)];
    assert_eq!(server.submit("", &login).0, 401);
    let foreign = server
        .post("/account")
        .header("origin", "https://montague.lit")
        .send_form(login)
        .unwrap();
    assert_eq!(foreign.status(), 403);
    let dashboard = |password| {
        server
            .post("/api/v1/session")
            .send_json(serde_json::json!({"jid": "nurse", "password": password}))
    };
    assert_eq!(
        [&*phone, "well a day"].map(|it| dashboard(it).unwrap().status().as_u16()),
        [401, 200]
    );

    let (mut client, answer) = server.plain("nurse", &phone, &(request_token() + BIND), "bound");
    assert!(
        register(
            &mut client,
            "<username>nurse</username><password>a new password</password>"
        )
        .contains("<not-allowed")
    );
    let command = "<command xmlns='http://jabber.org/protocol/commands' node='http://jabber.org/protocol/admin#add-user'/>";
    client.ask(
        &format!("<iq type='set' id='c' to='capulet.lit'>{command}</iq>"),
        &["<forbidden"],
    );
    assert!(server.accepts_token("nurse", &answer));
    let mut other = server.plain("nurse", &tablet, "", "success").0;
    let bind = "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>tablet</resource></bind>";
    assert!(
        other
            .ask(&format!("<iq type='set' id='b'>{bind}</iq>"), &["</iq>"])
            .contains("/tablet/~")
    );

    let id = between(&page, "name=\"id\" value=\"", "\"");
    assert_eq!(
        server
            .submit(
                &cookie,
                &[("action", "revoke"), ("csrf", &csrf), ("id", id)]
            )
            .0,
        200
    );
    client.ask("", &["<not-authorized"]);
    assert!(!server.accepts_token("nurse", &answer));
    server.plain("nurse", &phone, "", "not-authorized");
    other.ask(
        "<iq type='get' id='alive'><ping xmlns='urn:xmpp:ping'/></iq>",
        &["id='alive'"],
    );

    let mut owner = server.plain("nurse", "well a day", BIND, "bound").0;
    register(
        &mut owner,
        "<username>nurse</username><password>a new password</password>",
    );
    other.ask("", &["<not-authorized"]);
    server.plain("nurse", &tablet, "", "not-authorized");
    assert_eq!(create("late").0, 401);
}

/// Ends its process.
struct Service(Child);

impl Drop for Service {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).unwrap();
    }
}

fn example(scene: &Scene, arguments: &[&str], input: &str) -> Child {
    let program = between(
        include_str!("../../../../docs/account-services.md"),
        "# customers.py\n",
        "```",
    );
    let mut command = Command::new("python3");
    command
        .args(["-c", program, "customers.db"])
        .args(arguments)
        .current_dir(scene.folder.path());
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    child
}

#[test]
#[ignore = "needs Python: make test-all"]
fn the_example_service_admits_customers_until_they_cancel() {
    let scene = scene();
    for name in ["juliet", "romeo", "nurse"] {
        assert!(
            example(&scene, &["add", name], "a & b = c\n")
                .wait()
                .unwrap()
                .success()
        );
    }
    let mut service = Service(example(&scene, &["secret", "0"], ""));
    let mut url = String::new();
    BufReader::new(service.0.stdout.take().unwrap())
        .read_line(&mut url)
        .unwrap();
    let table = "secret_file = \"secret\"\ncheck_seconds = 1\ntimeout_seconds = 30\n";
    let server = Server::start(
        scene,
        &format!("[domain.accounts.http]\nurl = {:?}\n{table}", url.trim()),
    );
    for (user, password) in [
        ("juliet", "wrong"),
        ("paris", "a & b = c"),
        ("nurse", "a & b = c"),
    ] {
        server.plain(user, password, "", "not-authorized");
    }
    assert!(server.accepts_password("juliet", "a & b = c"));
    assert!(!server.accepts_password("juliet", "wrong"));
    let (mut romeo, answer) =
        server.plain("romeo", "a & b = c", &(request_token() + BIND), "bound");
    assert!(
        example(&server.scene, &["cancel", "romeo"], "")
            .wait()
            .unwrap()
            .success()
    );
    romeo.ask("", &["<not-authorized"]);
    assert!(!server.accepts_token("romeo", &answer));

    let (cookie, csrf) = server.open_account_page("juliet", "a & b = c");
    let page = server
        .submit(
            &cookie,
            &[("action", "create"), ("csrf", &csrf), ("name", "phone")],
        )
        .1;
    let change = [
        ("action", "password"),
        ("csrf", &csrf),
        ("current", "a & b = c"),
        ("password", "her own choice"),
    ];
    let (status, refusal) = server.submit(&cookie, &change);
    assert!(
        status == 409 && !refusal.contains("name=\"current\""),
        "the service has the password: {refusal}"
    );
    server
        .scene
        .file("secret", "a secret that the service refuses");
    server.plain("juliet", "a & b = c", "", "temporary-auth-failure");
    drop(service);
    server.plain("juliet", "a & b = c", "", "temporary-auth-failure");
    server.plain(
        "juliet",
        &format!("device-{}", between(&page, ">device-", "<")),
        BIND,
        "bound",
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn an_administrator_is_linked_to_one_subject_and_an_account_precedes_its_first_login() {
    let scene = scene();
    scene.edit("[admin]", "[admin]\nsocket = \"socket\"");
    let server = Server::start(scene, "[domain.accounts.jwt]\nsecret_file = \"secret\"\n");
    let says = |command: &str| server.scene.says(&Vec::from_iter(command.split(' ')), "");
    assert!(says("user link --to jwt --all").contains("skipped"));
    says(&format!(
        "user link --to jwt --file {}",
        server.scene.file("list", "nurse@capulet.lit 7\n").display()
    ));
    says("user add peter@capulet.lit --source jwt --subject 8");
    for (user, subject, expected) in [
        ("nurse", 8, "failure"),
        ("peter", 7, "failure"),
        ("nurse", 7, "success"),
        ("peter", 8, "success"),
    ] {
        server.plain(
            user,
            &sign(&format!(r#""jid":"{user}","sub":{subject}"#), SECRET),
            "",
            expected,
        );
    }
    server.plain("nurse", "well a day", "", "failure");
}
