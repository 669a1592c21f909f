//! `muster restore --only` beside a running node. A component stands for another server.

use std::net::SocketAddr;
use std::ops::ControlFlow;

use muster_actors::storage::{self, Record};
use muster_dev::child::Process;
use muster_dev::postgres::Postgres;
use muster_kit::client::Client;
use muster_kit::poll_until;
use muster_proto::accounts::records::{DASHBOARD_SESSIONS, TOTP};
use muster_proto::accounts::stored::{ACCOUNTS, CREDENTIALS};
use muster_proto::accounts::{LOCK, ORDERS};
use muster_proto::hooks::FEATURES;
use muster_proto::invitations::INVITATIONS;
use muster_proto::machine::{ClusterTime, Timestamp};
use muster_proto::pubsub::PUBSUB_NODES;
use muster_proto::room::{AFFILIATIONS, ROOM};
use muster_proto::runtime_settings::SETTINGS;
use muster_proto::sasl::tokens::TOKENS;
use muster_proto::sasl::{Credentials, External, Source};
use muster_proto::session::Item;
use muster_proto::session::roster::ROSTER;
use muster_proto::store::{Select, Store, Write as StoreWrite};
use muster_proto::{Element, ns};
use muster_server::node::Running;
use serde_json::{Value, json};

use super::*;

mod closed;
mod erased;
mod interrupted;
mod rights;

const PASSWORD: &str = "wherefore-1";
const JULIET: &str = "juliet@capulet.lit";
const NURSE: &str = "nurse@capulet.lit";
const TYBALT: &str = "tybalt@capulet.lit";
const PARIS: &str = "paris@capulet.lit";
const PETER: &str = "peter@capulet.lit";
const HALL: &str = "hall@conference.capulet.lit";
const REMOTE: &str = "montague.lit";
const REMOTE_SECRET: &str = "a secret of montague";

struct Server {
    /// `None`: the node is another process.
    _node: Option<Running>,
    scene: Scene,
    xmpp: SocketAddr,
    components: SocketAddr,
}

impl Server {
    /// Starts a node with these accounts.
    fn start(accounts: &[&str]) -> Self {
        let [xmpp, components, upload] = [(); 3].map(|()| free_address());
        let scene = Scene::new(&format!(
            "serves = ['chat', 'dashboard']\n[admin]\nsocket = 'admin'\n[auth]\niterations = 4096\n\
             [[listener]]\nkind = 'client'\naddress = '{xmpp}'\ntls = 'none'\nrate_limited = false\n\
             [[listener]]\nkind = 'component'\naddress = '{components}'\n\
             [[listener]]\nkind = 'upload'\naddress = '{upload}'\ntls = 'none'\n\
             [upload]\nstore = 'directory'\ndirectory = 'files'\nurl = 'http://{upload}'\n\
             [[component]]\nname = '{REMOTE}'\nsecret_file = 'secret'\n"
        ));
        crate::make_private(scene.file("secret", REMOTE_SECRET));

        let server = Self {
            _node: Some(scene.run()),
            scene,
            xmpp,
            components,
        };
        server.add(accounts);
        server
    }

    /// Starts a member of a cluster as a process.
    fn start_member(scene: Scene, postgres: &Postgres) -> (Self, Process) {
        let [xmpp, components] = [(); 2].map(|()| free_address());
        let listener = format!(
            "[[listener]]\nkind = 'client'\naddress = '{xmpp}'\ntls = 'none'\nrate_limited = false\n"
        );
        scene.edit(
            "[storage]",
            &format!("{listener}[auth]\niterations = 4096\n[storage]"),
        );
        scene.edit(
            "path = \"db\"",
            &format!("kind = 'postgres'\nurl = '{}'", postgres.url()),
        );

        let process = scene.serve();
        let ready = format!(
            "http://{}/ready",
            scene.config().admin_listener().unwrap().address
        );
        wait_until(|| {
            http_client()
                .get(&ready)
                .call()
                .is_ok_and(|response| response.status() == 200)
        });
        (
            Self {
                _node: None,
                scene,
                xmpp,
                components,
            },
            process,
        )
    }

    fn run(&self, line: &str) -> String {
        self.scene.says(&Vec::from_iter(line.split(' ')), "")
    }

    fn add(&self, accounts: &[&str]) {
        let lines = String::from_iter(
            accounts
                .iter()
                .map(|account| format!("{account} {PASSWORD}\n")),
        );
        self.scene.says(&["user", "import", "-"], &lines);
    }

    fn remove(&self, account: &str) {
        self.run(&format!("user remove {account}"));
    }

    fn file(&self) -> PathBuf {
        self.scene.folder.path().join("backup")
    }

    fn back_up(&self) {
        self.scene.says(&["backup", text(&self.file())], "");
    }

    /// Restores a name with further options, and returns the plan.
    fn restore(&self, name_and_options: &str) -> Value {
        serde_json::from_str(&self.run(&format!(
            "restore {} --json --only {name_and_options}",
            text(&self.file())
        )))
        .unwrap()
    }

    /// The error of a restore that must fail.
    fn refusal(&self, name: &str) -> String {
        let (code, error) = self
            .scene
            .refuses(&["restore", text(&self.file()), "--only", name], "");
        assert_ne!(code, 0, "{error}");
        error
    }

    fn with_store<T>(&self, work: impl AsyncFnOnce(&dyn storage::Storage) -> T) -> T {
        actix_rt::System::new().block_on(async {
            let store = storage::open(&self.scene.config().storage).await.unwrap();
            let result = work(&*store).await;
            store.close().await;
            result
        })
    }

    fn read<T>(&self, select: Select<T>) -> T {
        self.with_store(async |store| select.read(store).await.unwrap())
    }

    fn write(&self, write: StoreWrite) {
        self.with_store(async |store| Store::write(store, vec![write]).await.unwrap());
    }

    /// The tables in which an address has a record.
    fn tables_of(&self, owner: &str) -> Vec<String> {
        let mut tables = vec![];
        let mut visit = |record: Record<'_>| {
            tables.extend((record.owner == owner).then(|| record.collection.to_owned()));
            ControlFlow::Continue(())
        };
        actix_rt::System::new()
            .block_on(storage::scan(&self.scene.config().storage, &mut visit))
            .unwrap();
        tables
    }

    fn credentials(&self, account: &str) -> Credentials {
        self.read(CREDENTIALS.get(account)).unwrap()
    }

    fn item(&self, account: &str, contact: &str) -> Option<Item> {
        self.read(ROSTER.get(account, &contact.parse().unwrap()))
    }

    fn await_subscriptions(&self, one: &str, other: &str) {
        let items = || [self.item(one, other), self.item(other, one)];
        poll_until("both are subscribed", items, |items| {
            items
                .iter()
                .all(|it| it.as_ref().is_some_and(|it| it.to && it.from))
        });
    }

    /// Logs in, asks for the roster, and becomes available.
    fn enter(&self, account: &str) -> Client {
        let (user, domain) = account.split_once('@').unwrap();
        let mut client = Client::connect(self.xmpp);
        client.enter(user, domain, PASSWORD, Some("phone"));
        ask(
            &mut client,
            "type='get'",
            "<query xmlns='jabber:iq:roster'/>",
        );
        client.say("<presence/>");
        client
    }

    fn accepts(&self, account: &str, password: &str, inline: &str) -> bool {
        let (user, domain) = account.split_once('@').unwrap();
        let mut client = Client::connect(self.xmpp);
        client.features(&format!("to='{domain}' from='{account}'"));
        client
            .sasl2("PLAIN", format!("\0{user}\0{password}").as_bytes(), inline)
            .contains("<success")
    }

    /// Subscribes two accounts to each other. The second one names the first "Friend".
    fn connect(&self, one: &str, other: &str) {
        let [mut first, mut second] = [one, other].map(|account| self.enter(account));
        let item =
            format!("<query xmlns='jabber:iq:roster'><item jid='{one}' name='Friend'/></query>");
        ask(&mut second, "type='set'", &item);

        first.say(&format!("<presence type='subscribed' to='{other}'/>"));
        second.say(&format!("<presence type='subscribed' to='{one}'/>"));
        first.say(&format!("<presence type='subscribe' to='{other}'/>"));
        wait_until(|| self.item(other, one).is_some_and(|item| item.from));
        second.say(&format!("<presence type='subscribe' to='{one}'/>"));
        self.await_subscriptions(one, other);
    }

    fn affiliated(&self, room: &str) -> Vec<String> {
        let entries = self.read(AFFILIATIONS.all(room));
        entries
            .iter()
            .map(|(user, entry)| format!("{user} {}", json!(entry.affiliation).as_str().unwrap()))
            .collect()
    }

    /// Runs the commands of a plan in a shell, as an operator who copies them.
    fn grant_left_out(&self, plan: &Value) {
        let all = plan["rights_left_out"].as_array().unwrap();
        for command in all.iter().filter_map(|it| it["command"].as_str()) {
            let output = std::process::Command::new("sh")
                .args(["-c", &command.replacen("muster", "\"$0\"", 1)])
                .arg(env!("CARGO_BIN_EXE_muster"))
                .env("MUSTER_CONFIG", &self.scene.config)
                .output()
                .unwrap();
            assert!(output.status.success(), "{command}: {output:?}");
        }
    }

    /// Logs in to the account page, and creates a device password.
    fn add_device_password(&self, account: &str) {
        let url = format!(
            "http://{}/account",
            self.scene.config().listeners[0].address
        );
        let login = [
            ("action", "login"),
            ("jid", account),
            ("password", PASSWORD),
        ];
        let response = http_client().post(&url).send_form(login).unwrap();
        let cookie = response.headers()["set-cookie"]
            .to_str()
            .unwrap()
            .split(';')
            .next()
            .unwrap();

        let mut response = http_client()
            .get(&url)
            .header("cookie", cookie)
            .call()
            .unwrap();
        let page = response.body_mut().read_to_string().unwrap();
        let form = [
            ("action", "create"),
            ("csrf", between(&page, "name=\"csrf\" value=\"", "\"")),
            ("name", "tablet"),
        ];
        http_client()
            .post(&url)
            .header("cookie", cookie)
            .send_form(form)
            .unwrap();
    }
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    text.split_once(start)
        .and_then(|(_, rest)| rest.split_once(end))
        .unwrap_or_else(|| panic!("{start}: {text}"))
        .0
}

/// Sends a request, and returns all text up to the end of its answer.
fn ask(client: &mut Client, attributes: &str, payload: &str) -> String {
    client.say(&format!("<iq id='question' {attributes}>{payload}</iq>"));
    let mut heard = client.until("id='question'");
    let rest_of_tag = client.until(">");
    if !rest_of_tag.ends_with('/') {
        heard += &(rest_of_tag + ">" + &client.until("</iq>"));
    }
    heard
}

fn send_message(sender: &mut Client, receiver: &mut Client, to: &str, body: &str) {
    sender.say(&format!(
        "<message to='{to}/phone' type='chat'><body>{body}</body></message>"
    ));
    receiver.until(&format!("<body>{body}</body>"));
}

fn archive(client: &mut Client, attributes: &str) -> String {
    ask(
        client,
        &format!("type='set' {attributes}"),
        "<query xmlns='urn:xmpp:mam:2'/>",
    )
}

fn publish(client: &mut Client, attributes: &str, node: &str, text: &str) {
    let item = format!("<item id='one'><note xmlns='urn:notes'>{text}</note></item>");
    let request = format!(
        "<pubsub xmlns='{}'><publish node='{node}'>{item}</publish></pubsub>",
        ns::PUBSUB
    );
    let answer = ask(client, &format!("type='set' {attributes}"), &request);
    assert!(!answer.contains("<error"), "{answer}");
}

fn items(client: &mut Client, attributes: &str, node: &str) -> String {
    let request = format!(
        "<pubsub xmlns='{}'><items node='{node}'/></pubsub>",
        ns::PUBSUB
    );
    ask(client, &format!("type='get' {attributes}"), &request)
}

/// Uploads a file, and returns its link.
fn upload(client: &mut Client, content: &str) -> String {
    let request = format!(
        "<request xmlns='{}' filename='a.txt' size='{}'/>",
        ns::HTTP_UPLOAD,
        content.len()
    );
    let answer = ask(client, "type='get' to='upload.capulet.lit'", &request);
    let slot: Element = format!("<slot{}</slot>", between(&answer, "<slot", "</slot>"))
        .parse()
        .unwrap();
    let url = |name| {
        slot.get_child(name, ns::HTTP_UPLOAD)
            .unwrap()
            .attr("url")
            .unwrap()
            .to_owned()
    };

    assert!(
        http_client()
            .put(url("put"))
            .send(content)
            .unwrap()
            .status()
            .is_success()
    );
    url("get")
}

fn download(link: &str) -> Option<String> {
    let mut response = http_client().get(link).call().unwrap();
    (response.status() == 200).then(|| response.body_mut().read_to_string().unwrap())
}

/// The rights that a plan has `added` or `left_out`.
fn rights(plan: &Value, kind: &str) -> Vec<String> {
    let all = plan[format!("rights_{kind}")].as_array().unwrap();
    let line = |it: &Value| {
        ["subject", "text"]
            .map(|key| it[key].as_str().unwrap())
            .join(": ")
    };
    all.iter().map(line).collect()
}

fn notes(plan: &Value) -> String {
    plan["notes"].to_string()
}

#[test]
#[ignore = "slow: make test-all"]
fn a_removed_account_returns_with_its_data_and_a_dry_run_writes_nothing() {
    let server = Server::start(&[JULIET, NURSE]);
    server.run("group add family");
    server.run("group add-member family juliet");
    let [mut juliet, mut nurse] = [JULIET, NURSE].map(|account| server.enter(account));
    send_message(&mut nurse, &mut juliet, JULIET, "Madam!");
    ask(
        &mut juliet,
        "type='set'",
        "<vCard xmlns='vcard-temp'><FN>Juliet Capulet</FN></vCard>",
    );
    ask(
        &mut juliet,
        "type='set'",
        &format!("<block xmlns='urn:xmpp:blocking'><item jid='{PARIS}'/></block>"),
    );
    publish(&mut juliet, "", "urn:diary", "dagger");
    publish(&mut juliet, "", "urn:xmpp:omemo:2:devices", "stolen phone");
    let link = upload(&mut juliet, "a letter");
    server.back_up();
    server.remove(JULIET);
    wait_until(|| download(&link).is_none());
    assert!(!server.accepts(JULIET, PASSWORD, ""));

    let planned = server.restore(&format!("{JULIET} --dry-run"));
    assert_eq!(
        (&planned["accounts"]["restored"], &planned["files"]),
        (&json!(1), &json!(1)),
        "{planned}"
    );
    assert_eq!(server.tables_of(JULIET), [""; 0]);
    assert_eq!(download(&link), None);

    assert_eq!(server.restore(JULIET), planned);
    let mut juliet = server.enter(JULIET);
    assert!(archive(&mut juliet, "").contains("Madam!"));
    assert!(
        ask(&mut juliet, "type='get'", "<vCard xmlns='vcard-temp'/>").contains("Juliet Capulet")
    );
    assert!(
        ask(
            &mut juliet,
            "type='get'",
            "<blocklist xmlns='urn:xmpp:blocking'/>"
        )
        .contains(PARIS)
    );
    assert!(items(&mut juliet, "", "urn:diary").contains("dagger"));
    assert!(items(&mut juliet, "", "urn:xmpp:omemo:2:devices").contains("item-not-found"));
    assert_eq!(download(&link).as_deref(), Some("a letter"));
    assert!(!server.run("group show family").contains(JULIET));
    assert!(rights(&planned, "added").contains(&format!("{JULIET}: the block of {PARIS}")));
    server.grant_left_out(&planned);
    assert!(server.run("group show family").contains(JULIET));

    // A second run finds nothing missing, so it ends no session.
    let report = server.run(&format!("restore {} --only {JULIET}", text(&server.file())));
    assert!(
        report.contains("0 restored, 0 completed, 1 unchanged, 0 refused"),
        "{report}"
    );
    send_message(&mut nurse, &mut juliet, JULIET, "Anon!");
}

#[test]
#[ignore = "slow: make test-all"]
fn a_file_returns_by_the_accepted_date_and_the_next_backup_expects_it() {
    use muster_proto::accounts::files;
    use muster_proto::archive::{ACCEPTED_DATE, AcceptedDate, next_id};
    use muster_proto::upload::{FileLocation, day};

    let mut server = Server::start(&[JULIET]);
    server._node.take().unwrap().stop().unwrap();
    let accepted = muster_actors::now().before(std::time::Duration::from_hours(40 * 24));
    let slot = FileLocation::new(&day(accepted).to_string(), &"A".repeat(24), "a.txt").unwrap();
    let directory = server.scene.config().upload.directory;
    let file = directory.join(slot.day().to_string()).join(slot.file());
    std::fs::create_dir(file.parent().unwrap()).unwrap();
    std::fs::write(&file, "rose").unwrap();
    let write = |write| server.scene.write_to_store(write);
    write(files::record(JULIET, next_id(0, accepted), &slot));
    write(ACCEPTED_DATE.put(
        muster_proto::store::CLUSTER,
        &AcceptedDate::agreed(accepted),
    ));
    server.back_up();

    write(files::forget(&slot));
    std::fs::remove_file(&file).unwrap();
    assert_eq!(server.restore(JULIET)["files"], 1);

    std::fs::remove_file(&file).unwrap();
    let (_, refusal) = server.scene.refuses(&["backup", text(&server.file())], "");
    assert!(refusal.contains("1 uploaded files were not"), "{refusal}");
}

#[test]
#[ignore = "slow: make test-all"]
fn contacts_work_again_on_both_sides_unless_they_have_decided_otherwise() {
    let server = Server::start(&[JULIET, NURSE, TYBALT, PARIS, PETER]);
    for contact in [NURSE, TYBALT, PARIS, PETER] {
        server.connect(JULIET, contact);
    }
    let mut remote = Client::component(server.components, REMOTE, REMOTE_SECRET);
    remote.until("<handshake");
    let mut juliet = server.enter(JULIET);
    let romeo_says =
        |kind: &str| format!("<presence type='{kind}' from='romeo@{REMOTE}' to='{JULIET}'/>");
    juliet.say(&format!(
        "<presence type='subscribed' to='romeo@{REMOTE}'/><presence type='subscribe' to='romeo@{REMOTE}'/>"
    ));
    remote.until("type='subscribe'");
    remote.say(&(romeo_says("subscribed") + &romeo_says("subscribe")));
    let romeo_is_subscribed = || {
        server
            .item(JULIET, "romeo@montague.lit")
            .is_some_and(|it| it.to && it.from)
    };
    wait_until(romeo_is_subscribed);
    server.back_up();

    server.remove(JULIET);
    remote.until("type='unsubscribed'");
    let [mut nurse, mut tybalt, mut peter] =
        [NURSE, TYBALT, PETER].map(|account| server.enter(account));
    ask(
        &mut tybalt,
        "type='set'",
        &format!("<block xmlns='urn:xmpp:blocking'><item jid='{JULIET}'/></block>"),
    );
    ask(
        &mut peter,
        "type='set'",
        &format!("<query xmlns='jabber:iq:roster'><item jid='{JULIET}' name='Former'/></query>"),
    );
    server.remove(PARIS);
    server.add(&[PARIS]);
    assert_eq!(server.item(NURSE, JULIET), None);

    let plan = server.restore(JULIET);
    assert!(notes(&plan).contains(PARIS), "{plan}");

    // The session of the nurse has lasted. The other server is asked although Juliet
    // has not logged in.
    let push = nurse.until("</query>");
    assert!(
        push.contains("name='Friend'") && push.contains("subscription='both'"),
        "{push}"
    );
    remote.until("type='subscribe'");
    remote.say(&(romeo_says("subscribed") + &romeo_says("subscribe")));
    wait_until(romeo_is_subscribed);
    server.await_subscriptions(JULIET, NURSE);
    wait_until(|| server.read(ORDERS.count("capulet.lit")) == 0);

    let mut juliet = server.enter(JULIET);
    juliet.until(&format!("from='{NURSE}/phone'"));
    nurse.until(&format!("from='{JULIET}/phone'"));
    assert_eq!(
        [
            server.item(TYBALT, JULIET),
            server.item(PARIS, JULIET),
            server.item(JULIET, PARIS)
        ],
        [None, None, None]
    );
    assert_eq!(
        server.item(PETER, JULIET),
        Some(Item {
            name: Some("Former".into()),
            ..Item::default()
        })
    );
    assert!([TYBALT, PETER].iter().all(|contact| {
        server
            .item(JULIET, contact)
            .is_some_and(|it| !it.to && !it.from)
    }));

    // The indexes are complete, so later removals reach both rosters.
    server.remove(NURSE);
    assert_eq!(server.item(JULIET, NURSE), None);
}

#[test]
#[ignore = "slow: make test-all"]
fn no_revoked_credential_returns_and_no_protection_is_dropped() {
    let server = Server::start(&[JULIET, NURSE, TYBALT, PARIS, PETER]);
    let request_token = "<request-token xmlns='urn:xmpp:fast:0' mechanism='HT-SHA-256-NONE'/>";
    assert!(server.accepts(JULIET, PASSWORD, request_token));
    server.add_device_password(JULIET);
    let push = format!("<enable xmlns='urn:xmpp:push:0' jid='{REMOTE}' node='phone'/>");
    ask(&mut server.enter(JULIET), "type='set'", &push);
    server.write(INVITATIONS.raw().set(JULIET, "digest", &b"{}".to_vec()));
    server.write(TOTP.put(JULIET, &b"lost phone".to_vec()));
    let logins = || {
        let fields = [TOKENS.table, DASHBOARD_SESSIONS.table, INVITATIONS.table]
            .map(|it| server.read(it.map().count(JULIET)) > 0);
        (
            fields,
            server.read(FEATURES.contains(JULIET, "push")),
            !server.credentials(JULIET).devices.is_empty(),
        )
    };
    poll_until("the account has all kinds of access", logins, |it| {
        *it == ([true; 3], true, true)
    });
    let bind = |account, subject: Option<&str>| {
        let external = Some(External::new(Source::Ldap, account));
        let subject = subject.map(str::to_owned);
        server.write(CREDENTIALS.put(
            account,
            &Credentials {
                external,
                subject,
                ..Credentials::default()
            },
        ));
    };
    bind(PARIS, None);
    bind(PETER, Some("peter"));
    server.back_up();

    server.write(TOTP.put(JULIET, &b"new phone".to_vec()));
    server
        .scene
        .says(&["user", "password", NURSE], "well a day\n");
    server.run(&format!("user disable {TYBALT}"));
    bind(PARIS, Some("paris"));
    for account in [JULIET, NURSE, TYBALT, PARIS, PETER] {
        server.remove(account);
    }
    let plan = server.restore("capulet.lit");

    assert!(server.accepts(JULIET, PASSWORD, ""));
    assert_eq!(logins(), ([false; 3], false, false));
    assert_eq!(server.read(TOTP.get(JULIET)), Some(b"new phone".to_vec()));

    assert!(!server.accepts(NURSE, PASSWORD, "") && !server.accepts(NURSE, "well a day", ""));
    let subjects = |text: &str| {
        let all = plan["notes"].as_array().unwrap().iter();
        Vec::from_iter(
            all.filter(|it| it["text"].as_str().unwrap().contains(text))
                .map(|it| it["subject"].clone()),
        )
    };
    assert_eq!(subjects("reset-link"), [NURSE]);
    server.run(&format!("user reset-link {NURSE}"));

    assert_eq!(
        [TYBALT, PARIS, PETER].map(|it| server.credentials(it).disabled),
        [true, true, false]
    );
    assert_eq!(subjects("bound to another login"), [PARIS]);
    assert_eq!(server.credentials(PETER).subject.as_deref(), Some("peter"));
    server.run(&format!("user enable {TYBALT}"));
    assert!(server.accepts(TYBALT, PASSWORD, ""));
}

#[test]
#[ignore = "slow: make test-all"]
fn a_name_with_a_new_holder_and_a_damaged_file_are_refused() {
    let server = Server::start(&[JULIET, NURSE]);
    let add_room = format!("room add {HALL} --owner {NURSE}");
    server.run(&add_room);
    server.run("domain add verona.example");
    server.add(&["prince@verona.example"]);
    ask(
        &mut server.enter(JULIET),
        "type='set'",
        "<vCard xmlns='vcard-temp'><FN>Juliet Capulet</FN></vCard>",
    );
    server.back_up();

    server.remove(JULIET);
    server.add(&[JULIET]);
    server.run(&format!("room remove {HALL}"));
    server.run(&add_room);
    server.run("domain remove verona.example --yes");
    wait_until(|| !server.run("domain list").contains("verona"));
    server.run("domain add verona.example");

    for name in [JULIET, HALL, "verona.example", "prince@verona.example"] {
        let error = server.refusal(name);
        assert!(error.contains("has a new holder"), "{name}: {error}");
    }
    assert!(server.refusal(TYBALT).contains("no such account"));
    let plan = server.restore("capulet.lit");
    assert_eq!(
        (&plan["accounts"]["refused"], &plan["rooms"]["refused"]),
        (&json!(1), &json!(1)),
        "{plan}"
    );
    assert!(!server.tables_of(JULIET).contains(&"vcard".to_owned()));

    server.remove(JULIET);
    let intact = std::fs::read(server.file()).unwrap();
    std::fs::write(server.file(), &intact[..intact.len() - 1]).unwrap();
    assert!(server.refusal(JULIET).contains("damaged"));
    assert_eq!(server.tables_of(JULIET), [""; 0]);

    // The name is free again, but the state of its first holder at the removal is no longer known.
    std::fs::write(server.file(), intact).unwrap();
    assert!(notes(&server.restore(JULIET)).contains("reset-link"));
    assert!(server.tables_of(JULIET).contains(&"vcard".to_owned()));
    assert!(!server.accepts(JULIET, PASSWORD, ""));
}

#[test]
#[ignore = "slow: make test-all"]
fn an_existing_account_keeps_what_it_has_and_gets_what_is_missing() {
    let server = Server::start(&[JULIET, NURSE]);
    let [mut juliet, mut nurse] = [JULIET, NURSE].map(|account| server.enter(account));
    let card = |name: &str| format!("<vCard xmlns='vcard-temp'><FN>{name}</FN></vCard>");
    send_message(&mut nurse, &mut juliet, JULIET, "before");
    ask(&mut juliet, "type='set'", &card("Capulet"));
    server
        .scene
        .says(&["user", "password", JULIET], "an old password\n");
    server.back_up();

    server
        .scene
        .says(&["user", "password", JULIET], &format!("{PASSWORD}\n"));
    server.run(&format!("archive erase {JULIET}"));
    let mut juliet = server.enter(JULIET);
    send_message(&mut nurse, &mut juliet, JULIET, "after");
    ask(&mut juliet, "type='set'", &card("Montague"));

    let plan = server.restore("capulet.lit");
    assert_eq!(
        plan["accounts"],
        json!({ "restored": 0, "completed": 1, "unchanged": 1, "refused": 0 }),
        "{plan}"
    );
    assert!(!server.accepts(JULIET, "an old password", ""));
    let mut juliet = server.enter(JULIET);
    let messages = archive(&mut juliet, "");
    assert_eq!(
        ["<body>before", "<body>after"].map(|body| messages.matches(body).count()),
        [1, 1],
        "{messages}"
    );
    assert!(ask(&mut juliet, "type='get'", "<vCard xmlns='vcard-temp'/>").contains("Montague"));
    send_message(
        &mut nurse,
        &mut juliet,
        JULIET,
        "the nurse is still connected",
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_room_returns_without_the_rights_of_names_that_have_new_holders() {
    let server = Server::start(&[JULIET, NURSE, TYBALT, PARIS]);
    server.run(&format!("room add {HALL} --owner {JULIET} --members-only"));
    server.run(&format!("room set-affiliation {HALL} {NURSE} member"));
    server.run(&format!("room set-affiliation {HALL} {PARIS} admin"));
    server.run(&format!("room ban {HALL} {TYBALT}"));
    let mut juliet = server.enter(JULIET);
    juliet.join(HALL, "Juliet");
    juliet.say(&format!(
        "<message to='{HALL}' type='groupchat'><body>Welcome</body></message>"
    ));
    juliet.until("<body>Welcome");
    assert!(archive(&mut juliet, &format!("to='{HALL}'")).contains("Welcome"));
    let hats = |worn: Value| json!({ "hats": [{ "uri": "urn:host", "title": "Host", "hue": null }], "worn": worn });
    let host = ("uri", "urn:host");
    closed::change_hats(&mut juliet, "create", [host, ("title", "Host")]);
    for user in [JULIET, PARIS] {
        closed::change_hats(&mut juliet, "assign", [host, ("jid", user)]);
    }
    server.back_up();

    server.run(&format!("room remove {HALL}"));
    wait_until(|| server.read(ROOM.raw().get(HALL)).is_none());
    for account in [PARIS, TYBALT] {
        server.remove(account);
    }
    server.add(&[PARIS]);
    assert!(notes(&server.restore(HALL)).contains(PARIS));

    let expected = [
        format!("{JULIET} owner"),
        format!("{NURSE} member"),
        format!("{TYBALT} outcast"),
    ];
    assert_eq!(server.affiliated(HALL), expected);
    let restored_hats: Value =
        serde_json::from_str(&server.read(FEATURES.get(HALL, "hats")).unwrap()).unwrap();
    assert_eq!(restored_hats, hats(json!({ JULIET: ["urn:host"] })));
    assert!(server.run("room list").contains(HALL));
    let [mut nurse, mut paris] = [NURSE, PARIS].map(|account| server.enter(account));
    nurse.join(HALL, "Nurse");
    nurse.until("<body>Welcome");
    paris.join(HALL, "Paris");
    paris.until("registration-required");

    // The removal of a member finds the room. The room now exists, so it gets no member again.
    server.remove(NURSE);
    let plan = server.restore(&format!("{NURSE} --only {HALL}"));
    assert_eq!(server.affiliated(HALL).len(), 2);
    server.grant_left_out(&plan);
    assert_eq!(server.affiliated(HALL), expected);
}

const VERONA: &str = "verona.example";
const PRINCE: &str = "prince@verona.example";
const MERCUTIO: &str = "mercutio@verona.example";
const COURT: &str = "court@conference.verona.example";
const SERVICE: &str = "to='pubsub.verona.example'";

/// A server with a backup of a domain that was removed afterwards.
fn without_verona() -> Server {
    let server = Server::start(&[JULIET, PARIS]);
    server.run(&format!(
        "domain add {VERONA} --accounts-max 5 --title Verona"
    ));
    server.add(&[PRINCE, MERCUTIO]);
    server.run(&format!(
        "domain set {VERONA} --admin {PRINCE} --admin {PARIS}"
    ));
    server.connect(PRINCE, MERCUTIO);
    server.connect(PRINCE, JULIET);
    server.run(&format!("room add {COURT} --owner {PRINCE}"));
    server.run(&format!(
        "group add guard --domain {VERONA} --rooms {COURT}"
    ));
    server.run(&format!(
        "group add-member guard mercutio --domain {VERONA}"
    ));
    let rules = "[[rules]]\nname = 'peace'\nfrom = ['tybalt@capulet.lit']\naction = 'refuse'\n";
    server.run(&format!(
        "rules set {} --domain {VERONA}",
        text(&server.scene.file("rules.toml", rules))
    ));
    server.write(SETTINGS.set(
        VERONA,
        "motd",
        &json!({ "text": "Keep the peace", "since": 1 }).to_string(),
    ));
    let mut prince = server.enter(PRINCE);
    ask(
        &mut prince,
        &format!("type='set' {SERVICE}"),
        &format!(
            "<pubsub xmlns='{}'><create node='laws'/></pubsub>",
            ns::PUBSUB
        ),
    );
    publish(&mut prince, SERVICE, "laws", "No duels");
    server.back_up();

    server.run(&format!("domain remove {VERONA} --yes --wait"));
    assert!(!server.run("domain list").contains(VERONA));
    server
}

#[test]
#[ignore = "slow: make test-all"]
fn a_removed_domain_returns_with_all_its_parts() {
    let server = without_verona();
    server.remove(PARIS);
    server.add(&[PARIS]);
    assert!(server.refusal(PRINCE).contains("restore the whole domain"));

    let planned = server.restore(&format!("{VERONA} --dry-run"));
    assert_eq!(
        ["accounts", "rooms", "nodes"].map(|kind| planned[kind]["restored"].clone()),
        [2, 1, 1],
        "{planned}"
    );
    assert_eq!(server.tables_of(VERONA), [""; 0]);
    assert_eq!(server.restore(VERONA), planned);

    let shown = server.run(&format!("domain show {VERONA}"));
    assert!(
        shown.contains("2 of 5") && shown.contains(PRINCE) && !shown.contains(PARIS),
        "{shown}"
    );
    assert!(
        server
            .run(&format!("rules list --domain {VERONA}"))
            .contains("peace")
    );
    let group = server.run(&format!("group show guard --domain {VERONA}"));
    assert!(group.contains(MERCUTIO) && group.contains(COURT), "{group}");
    assert_eq!(server.affiliated(COURT), [format!("{PRINCE} owner")]);
    assert_eq!(server.read(PUBSUB_NODES.count("pubsub.verona.example")), 1);
    server.await_subscriptions(PRINCE, MERCUTIO);
    server.await_subscriptions(PRINCE, JULIET);

    let mut prince = server.enter(PRINCE);
    prince.until("Keep the peace");
    assert!(items(&mut prince, SERVICE, "laws").contains("No duels"));

    server.remove(MERCUTIO);
    server.run(&format!("domain set {VERONA} --accounts-max 1"));
    assert!(server.refusal(MERCUTIO).contains("its quota is 1"));
}

#[test]
#[ignore = "needs PostgreSQL: make test-all"]
fn a_restore_in_a_cluster_outlasts_the_death_of_a_node() {
    let mut postgres = Postgres::temporary().unwrap();
    postgres.start_empty("").unwrap();
    let scenes = super::membership::members(["node-a", "node-b", "node-c"]);
    let [(a, _process_a), (b, _process_b), (_c, mut process_c)] =
        scenes.map(|it| Server::start_member(it, &postgres));
    let contacts = [NURSE, TYBALT, PARIS, PETER];
    a.add(&[JULIET, NURSE, TYBALT, PARIS, PETER]);
    wait_until(|| !a.run("cluster health").contains("slots"));
    for contact in contacts {
        a.connect(JULIET, contact);
    }
    let [mut juliet, mut nurse] = [JULIET, NURSE].map(|account| b.enter(account));
    send_message(&mut nurse, &mut juliet, JULIET, "Madam!");
    assert!(archive(&mut juliet, "").contains("Madam!"));
    a.back_up();
    a.remove(JULIET);
    assert!(!b.accepts(JULIET, PASSWORD, ""));

    // The view still has the dead node when the command begins.
    process_c.kill().unwrap();
    assert_eq!(a.restore(JULIET)["accounts"]["restored"], 1);

    for contact in contacts {
        a.await_subscriptions(JULIET, contact);
    }
    let mut juliet = b.enter(JULIET);
    assert_eq!(archive(&mut juliet, "").matches("Madam!").count(), 1);
    send_message(&mut nurse, &mut juliet, JULIET, "Anon!");
}
