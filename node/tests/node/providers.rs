//! A provider of accounts that another crate adds: it is read-only and can only verify passwords,
//! like an LDAP directory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jid::BareJid;
use muster_actors::{Accounts, ShareKey};
use muster_config::{Config, Kind};
use muster_kit::client::Client;
use muster_proto::accounts::Selection;
use muster_proto::sasl::Credentials;
use muster_proto::store::{FieldRange, StoreError};
use muster_server::node::{Node, Running};

const DOMAIN: &str = "company.example";
const USERS: [&str; 2] = ["juliet@company.example", "romeo@company.example"];
/// SASLprep would replace the no-break space. A directory needs the password as the user typed it.
const PASSWORD: &str = "company\u{a0}password";

#[derive(Default)]
struct Directory {
    is_unavailable: AtomicBool,
}

impl Directory {
    fn answer<T>(&self, answer: T) -> Result<T, StoreError> {
        if self.is_unavailable.load(Ordering::SeqCst) {
            Err(StoreError::Unavailable(
                "the directory does not answer".into(),
            ))
        } else {
            Ok(answer)
        }
    }
}

#[async_trait::async_trait]
impl Accounts for Directory {
    async fn exists(&self, address: &BareJid) -> Result<Option<Credentials>, StoreError> {
        self.answer(USERS.contains(&address.as_str()).then(Credentials::default))
    }

    /// The directory also knows users who have no account here.
    async fn verify_password(
        &self,
        _: &BareJid,
        password: &str,
        _: ShareKey,
    ) -> Result<bool, StoreError> {
        self.answer(password == PASSWORD)
    }

    async fn list(
        &self,
        _: &str,
        selection: Selection,
        names: FieldRange,
    ) -> Result<Vec<String>, StoreError> {
        let selected = USERS
            .into_iter()
            .filter(|user| selection == Selection::All && names.contains(user));
        self.answer(selected.take(names.limit).map(str::to_owned).collect())
    }
}

fn start(data: &std::path::Path, directory: Arc<Directory>) -> Running {
    let text = format!(
        "[node]\ndata = \"data\"\n[storage]\npath = \"db\"\n[[domain]]\nname = \"capulet.lit\"\n\
         [[domain]]\nname = \"{DOMAIN}\"\nregistration = true\nadmins = [\"{}\"]\n\
         [[listener]]\nkind = \"client\"\naddress = \"127.0.0.1:1\"\ntls = \"none\"\nrate_limited = false\n",
        USERS[0]
    );
    let mut config = Config::parse(&data.join("muster.toml"), &text, &[]).unwrap();
    config.listeners[0].address.set_port(0);
    let running = Node::start_with(config, |setup| {
        setup.providers.insert(DOMAIN.into(), directory);
    });
    let running = running.unwrap();
    assert!(running.wait_until_ready(Duration::from_secs(60)));
    running
}

/// Opens a stream with these attributes. Returns its features, too.
fn open(node: &Running, attributes: &str) -> (Client, String) {
    let mut client = Client::connect(node.addresses(Kind::Client)[0]);
    let features = client.features(attributes);
    (client, features)
}

/// Connects and tries PLAIN. Returns the answer, too.
fn authenticate(node: &Running, user: &str, password: &str) -> (Client, String) {
    let mut client = open(node, &format!("to='{DOMAIN}'")).0;
    let answer = client.sasl("PLAIN", &format!("\0{user}\0{password}"));
    (client, answer)
}

fn log_in(node: &Running, user: &str) -> Client {
    let (mut client, answer) = authenticate(node, user, PASSWORD);
    assert!(answer.contains("<success"), "{answer}");
    client.features(&format!("to='{DOMAIN}'"));
    assert!(
        set(
            &mut client,
            "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>"
        )
        .contains("<jid>")
    );
    client
}

fn set(client: &mut Client, payload: &str) -> String {
    client.ask(
        &format!("<iq type='set' id='1' to='{DOMAIN}'>{payload}</iq>"),
        &["</iq>", "type='result'/>"],
    )
}

#[test]
#[ignore = "slow: make test-all"]
fn users_of_a_directory_log_in_with_plain_and_exchange_messages() {
    let data = tempfile::tempdir().unwrap();
    let node = start(data.path(), Arc::default());
    assert!(
        open(&node, "to='capulet.lit'")
            .1
            .contains(">SCRAM-SHA-256<")
    );
    for from in [
        "",
        "from='juliet@company.example'",
        "from='paris@company.example'",
    ] {
        let features = open(&node, &format!("to='{DOMAIN}' {from}")).1;
        assert!(
            features.contains(">PLAIN<") && !features.contains("SCRAM"),
            "{features}"
        );
    }
    for (user, password) in [("juliet", "wrong"), ("paris", PASSWORD)] {
        assert!(
            authenticate(&node, user, password)
                .1
                .contains("<not-authorized"),
            "{user}"
        );
    }
    let mut juliet = log_in(&node, "juliet");
    let message =
        |to: &str| format!("<message type='chat' to='{to}@{DOMAIN}'><body>Hello</body></message>");
    assert!(
        juliet
            .ask(&(message("romeo") + &message("paris")), &["</message>"])
            .contains("from='paris@")
    );
    log_in(&node, "romeo").ask("<presence/>", &["<body>Hello</body>"]);
    let node = "http://jabber.org/protocol/admin#get-registered-users-num";
    let count = set(
        &mut juliet,
        &format!("<command xmlns='http://jabber.org/protocol/commands' node='{node}'/>"),
    );
    assert!(count.contains("<value>2</value>"), "{count}");
}

#[test]
#[ignore = "slow: make test-all"]
fn an_unavailable_directory_causes_a_temporary_failure() {
    let data = tempfile::tempdir().unwrap();
    let directory = Arc::<Directory>::default();
    let node = start(data.path(), directory.clone());
    log_in(&node, "juliet");
    directory.is_unavailable.store(true, Ordering::SeqCst);
    // The cache has Juliet's account, so her login fails at the check of the password.
    for user in ["juliet", "romeo"] {
        assert!(
            authenticate(&node, user, PASSWORD)
                .1
                .contains("<temporary-auth-failure"),
            "{user}"
        );
    }
    directory.is_unavailable.store(false, Ordering::SeqCst);
    log_in(&node, "romeo");
}

#[test]
#[ignore = "slow: make test-all"]
fn a_read_only_directory_refuses_changes() {
    let data = tempfile::tempdir().unwrap();
    let node = start(data.path(), Arc::default());
    let unknown = open(&node, &format!("to='{DOMAIN}'")).0;
    let fields =
        |user| format!("<username>{user}</username><password>a long new password</password>");
    let juliet = || log_in(&node, "juliet");
    for (mut client, content) in [
        (unknown, fields("paris")),
        (juliet(), fields("juliet")),
        (juliet(), "<remove/>".into()),
    ] {
        let answer = set(
            &mut client,
            &format!("<query xmlns='jabber:iq:register'>{content}</query>"),
        );
        assert!(
            answer.contains("<not-allowed") && answer.contains("managed in another system"),
            "{answer}"
        );
    }
    juliet();
}
