//! `muster import` beside running nodes. `tests/import` checks the data of real servers.

mod access;
mod apps;
mod behaviour;
mod later_runs;
mod requests;
mod settings;
mod subscriptions;

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use data_encoding::BASE64;
use muster_actors::storage::{self, Storage};
use muster_actors::{DELAY_FIELD, MAINTENANCE_REQUESTS, RequestState};
use muster_dev::child::Process;
use muster_dev::postgres::Postgres;
use muster_dev::redis::Redis;
use muster_kit::client::Client;
use muster_proto::accounts::stored::{ACCOUNTS, CREDENTIALS};
use muster_proto::accounts::{LOCK, REMOVALS};
use muster_proto::archive::ARCHIVE;
use muster_proto::machine::{ClusterTime, Timestamp};
use muster_proto::maintenance::Mark;
use muster_proto::room::{ROOM, ROOMS};
use muster_proto::sasl::Credentials;
use muster_proto::session::offline::OFFLINE;
use muster_proto::session::roster::ROSTER;
use muster_proto::site::homes::stored::{self, Decision, HOME};
use muster_proto::store::{CLUSTER, Select, Store, Write as StoreWrite};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::membership::members;
use super::*;

/// The domain of the customer. It is added while the nodes run.
const DOMAIN: &str = "montague.lit";
const PASSWORD: &str = "wherefore-1";
/// More accounts than the import writes at once.
const USERS: usize = 300;
/// The number of archived messages of each account.
const MESSAGES: u64 = 5;
/// The option for a source without accounts.
const ONLY_ROOMS: &str = "--only=conference.montague.lit";
/// The text of the error for an address in maintenance.
const OUT_OF_SERVICE: &str = "being imported or restored";

/// The password as ejabberd exports it. With plain passwords, the import would derive three
/// keys for each account.
static KEYS: LazyLock<String> = LazyLock::new(|| {
    let keys = Credentials::derive(PASSWORD, [7; 32], 4_096)
        .unwrap()
        .sha1
        .unwrap();
    let parts = [keys.stored_key, keys.server_key, keys.salt].map(|part| BASE64.encode(&part));
    format!("scram:{},{}", parts.join(","), keys.iterations)
});

fn name(user: usize) -> String {
    format!("u{user:03}")
}

fn address(user: usize) -> String {
    format!("{}@{DOMAIN}", name(user))
}

/// An account with one contact, an archive and an offline message (XEP-0227).
fn user_xml(user: usize, nickname: &str, messages: u64) -> String {
    let own = address(user);
    let friend = address(user ^ 1);
    let message = |body: &str| {
        format!(
            "<message xmlns='jabber:client' from='{friend}/a' to='{own}' type='chat'><body>{body}</body></message>"
        )
    };

    let keys = &*KEYS;
    let mut archive = String::new();
    for number in 0..messages {
        let delay =
            format!("<delay xmlns='urn:xmpp:delay' stamp='2026-01-01T00:00:{number:02}Z'/>");
        let forwarded = format!(
            "<forwarded xmlns='urn:xmpp:forward:0'>{delay}{}</forwarded>",
            message("archived")
        );
        write!(
            archive,
            "<result xmlns='urn:xmpp:mam:2' id='m{number}'>{forwarded}</result>"
        )
        .unwrap();
    }
    format!(
        "<user name='{}' password='{keys}'>\
         <query xmlns='jabber:iq:roster'><item jid='{friend}' name='{nickname}' subscription='both'/></query>\
         <offline-messages>{}</offline-messages><archive xmlns='urn:xmpp:pie:0#mam'>{archive}</archive></user>",
        name(user),
        message("waiting")
    )
}

fn export(users: impl Iterator<Item = String>) -> String {
    format!(
        "<server-data xmlns='urn:xmpp:pie:0'><host jid='{DOMAIN}'>{}</host></server-data>",
        String::from_iter(users)
    )
}

fn first_export(users: usize) -> String {
    export((0..users).map(|user| user_xml(user, "Friend", MESSAGES)))
}

/// A node with a listener for clients.
struct Server {
    scene: Scene,
    xmpp: SocketAddr,
}

impl Server {
    fn new(scene: Scene) -> Self {
        let xmpp = free_address();
        let listener = format!(
            "[[listener]]\nkind = 'client'\naddress = '{xmpp}'\ntls = 'none'\nrate_limited = false\n"
        );
        scene.edit(
            "[storage]",
            &format!("{listener}[auth]\niterations = 4096\n[storage]"),
        );
        Self { scene, xmpp }
    }

    fn start(&self) -> Process {
        let process = self.scene.serve();
        let ready = format!(
            "http://{}/ready",
            self.scene.config().admin_listener().unwrap().address
        );
        wait_until(|| {
            http_client()
                .get(&ready)
                .call()
                .is_ok_and(|response| response.status() == 200)
        });
        process
    }

    /// Starts the node, and adds the domain of the customer and two users of another domain.
    fn start_with_users(&self) -> Process {
        let process = self.start();
        self.add_users();
        process
    }

    fn add_users(&self) {
        self.scene.says(&["domain", "add", DOMAIN], "");
        let users = format!("juliet@capulet.lit {PASSWORD}\nnurse@capulet.lit {PASSWORD}\n");
        self.scene.says(&["user", "import", "-"], &users);
    }

    fn with_store<T>(&self, work: impl AsyncFnOnce(&dyn Storage) -> T) -> T {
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

    /// Starts an import of [`USERS`] accounts, and stops it in the middle: the first accounts have
    /// credentials, and nothing else.
    ///
    /// The import waits for the lock of the last name, as it would for a registration.
    /// [`Server::release_name`] ends that.
    fn begin_import(&self) -> Process {
        let expiry = Timestamp(muster_actors::now().0 + 60_000);
        self.write(LOCK.put(address(USERS - 1), &(expiry, ClusterTime::default(), 1)));

        let mut command = Command::new(env!("CARGO_BIN_EXE_muster"));
        command
            .arg("import")
            .arg(self.scene.file("old.xml", &first_export(USERS)));
        command.arg("--config").arg(&self.scene.config);
        let process = Process::start(command, &self.scene.file("import.log", "")).unwrap();

        muster_kit::eventually(|| {
            self.read(Mark::select(&address(USERS - 1).parse().unwrap()))
                .ok_or_else(|| self.import_log())
        });
        assert!(self.read(CREDENTIALS.raw().get(address(0))).is_some());
        process
    }

    fn release_name(&self) {
        self.write(LOCK.clear(address(USERS - 1)));
    }

    fn import_log(&self) -> String {
        std::fs::read_to_string(self.scene.folder.path().join("import.log")).unwrap()
    }

    fn await_end(&self, import: &mut Process) -> Option<i32> {
        muster_kit::eventually(|| import.ended().ok_or_else(|| self.import_log())).code()
    }

    fn import(&self, source: &str, options: &[&str]) -> String {
        let file = self.scene.file("old.xml", source);
        self.scene
            .says(&[&["import", text(&file)], options].concat(), "")
    }

    /// Writes the files of a Prosody server that has only these persistent rooms.
    fn prosody_rooms(&self, names: &[&str]) -> PathBuf {
        let source = self.scene.folder.path().join("prosody");
        let directory = source.join("conference%2emontague%2elit/config");
        std::fs::create_dir_all(&directory).unwrap();
        for name in names {
            let room = format!(
                "return {{ [\"_jid\"] = \"{name}@conference.{DOMAIN}\"; [\"_data\"] = {{ [\"persistent\"] = true; }}; }};"
            );
            std::fs::write(directory.join(format!("{name}.dat")), room).unwrap();
        }
        source
    }

    fn back_up(&self) -> PathBuf {
        let file = self.scene.folder.path().join("backup");
        self.scene.says(&["backup", text(&file)], "");
        file
    }

    /// Removes an account, and restores it from a backup as soon as its removal is complete.
    fn remove_and_restore(&self, account: &str) {
        let backup = self.back_up();
        self.scene.says(&["user", "remove", account, "--yes"], "");
        muster_kit::eventually(|| {
            let output = self
                .scene
                .muster(&["restore", text(&backup), "--only", account], "");
            output
                .status
                .success()
                .then_some(())
                .ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
        });
    }

    fn imports(&self) -> Value {
        serde_json::from_str::<Value>(&self.scene.says(&["import", "list", "--json"], "")).unwrap()
            ["imports"]
            .take()
    }

    /// The imports that the API shows to the administrator of a domain.
    fn imports_for(&self, admin: &str) -> Value {
        let api = format!(
            "http://{}/api/v1",
            self.scene.config().admin_listener().unwrap().address
        );
        let login = json!({ "jid": admin, "password": PASSWORD }).to_string();
        let session = http_client()
            .post(format!("{api}/session"))
            .content_type("application/json")
            .send(login)
            .unwrap();
        let cookie = session.headers()["set-cookie"]
            .to_str()
            .unwrap()
            .split(';')
            .next()
            .unwrap();

        let mut response = http_client()
            .get(format!("{api}/imports"))
            .header("cookie", cookie)
            .call()
            .unwrap();
        serde_json::from_str::<Value>(&response.body_mut().read_to_string().unwrap()).unwrap()["imports"]
            .take()
    }

    fn enter(&self, jid: &str) -> Client {
        let (user, domain) = jid.split_once('@').unwrap();
        let mut client = Client::connect(self.xmpp);
        client.enter(user, domain, PASSWORD, Some("phone"));
        client
    }

    /// Checks that each account has all its data once, and that some users get it.
    fn assert_complete(&self, users: usize) {
        assert_eq!(self.imports(), json!([]));
        let offer = Client::connect(self.xmpp).features(&format!("to='{DOMAIN}'"));
        assert!(
            offer.contains("SCRAM-SHA-1") && !offer.contains("SCRAM-SHA-256"),
            "{offer}"
        );

        self.with_store(async |store| {
            assert_eq!(ACCOUNTS.count(DOMAIN).read(store).await, Ok(users as u64));
            for account in (0..users).map(address) {
                assert_eq!(ROSTER.count(&account).read(store).await, Ok(1), "{account}");
                assert_eq!(
                    OFFLINE.count(&account).read(store).await,
                    Ok(1),
                    "{account}"
                );
                assert_eq!(
                    ARCHIVE.count(&account).read(store).await,
                    Ok(MESSAGES),
                    "{account}"
                );
            }
        });

        for user in (0..users).step_by(37).chain([users - 1]) {
            let mut client = self.enter(&address(user));
            assert!(roster(&mut client).contains(&address(user ^ 1)));
            assert_eq!(archived(&mut client), MESSAGES);
            client.say("<presence/>");
            client.until("<body>waiting</body>");
        }
    }
}

fn roster(client: &mut Client) -> String {
    client.say("<iq type='get' id='roster'><query xmlns='jabber:iq:roster'/></iq>");
    client.until("</iq>")
}

fn archived(client: &mut Client) -> u64 {
    client.say("<iq type='set' id='archive'><query xmlns='urn:xmpp:mam:2'/></iq>");
    client
        .until("</iq>")
        .matches("<body>archived</body>")
        .count() as u64
}

/// Sends a message that must be refused, and returns the error.
fn refusal(client: &mut Client, to: &str) -> String {
    client.say(&format!(
        "<message to='{to}' type='chat'><body>early</body></message>"
    ));
    client.until("</message>")
}

/// Lets two users chat until `has_ended` is set. Each message must arrive once and in order.
/// Returns their number.
fn chat(server: &Server, pair: usize, has_ended: &AtomicBool) -> usize {
    let users = ["sender", "receiver"].map(|role| format!("{role}{pair}@capulet.lit"));
    let [mut sender, mut receiver] = users.each_ref().map(|user| server.enter(user));
    // Without stream management, the death of a node can lose a stanza in transit.
    for client in [&mut sender, &mut receiver] {
        client.ask(
            "<enable xmlns='urn:xmpp:sm:3' resume='true'/>",
            &["<enabled"],
        );
    }

    let mut count = 0;
    while !has_ended.load(Ordering::Relaxed) {
        count += 1;
        sender.say(&format!(
            "<message to='{}/phone' type='chat'><body>{count}</body></message>",
            users[1]
        ));
        receiver.until("<body>");
        assert_eq!(receiver.until("</body>"), count.to_string());
        receiver.say(&format!("<a xmlns='urn:xmpp:sm:3' h='{count}'/>"));
        // The rate stays below the limits of an account.
        std::thread::sleep(Duration::from_millis(100));
    }
    count
}

/// Ends the chats, also if the test fails.
struct EndOnDrop<'a>(&'a AtomicBool);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "needs PostgreSQL: make test-all"]
fn an_import_survives_the_death_of_a_node_while_other_users_chat() {
    const PAIRS: usize = 6;
    let mut postgres = Postgres::temporary().unwrap();
    postgres.start_empty("").unwrap();
    let servers = members(["node-a", "node-b", "node-c"]).map(Server::new);
    let store = format!("kind = 'postgres'\nurl = '{}'", postgres.url());
    for server in servers.iter() {
        server.scene.edit("path = \"db\"", &store);
    }
    let [_process_a, _process_b, mut process_c] = servers.each_ref().map(Server::start);
    let [a, b, _] = &servers;

    a.add_users();
    let pair = |number| {
        format!("sender{number}@capulet.lit {PASSWORD}\nreceiver{number}@capulet.lit {PASSWORD}\n")
    };
    a.scene.says(
        &["user", "import", "-"],
        &String::from_iter((0..PAIRS).map(pair)),
    );
    wait_until(|| !a.scene.says(&["cluster", "health"], "").contains("slots"));

    let has_ended = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let end = EndOnDrop(has_ended);
        let chats =
            Vec::from_iter((0..PAIRS).map(|pair| scope.spawn(move || chat(b, pair, has_ended))));

        // The command runs on the machine of the node that dies. The next owners of its slots must
        // confirm the remaining names.
        let mut import = servers[2].begin_import();
        assert_eq!(b.imports()[0]["state"], "running");
        process_c.kill().unwrap();

        // The command still learns how long users wait. The dead node cannot have given the answer
        // to a new question.
        let is_answered = || {
            matches!(
                a.read(MAINTENANCE_REQUESTS.get(CLUSTER, DELAY_FIELD)),
                Some(RequestState::DelayMillis(_))
            )
        };
        a.write(MAINTENANCE_REQUESTS.remove(CLUSTER, DELAY_FIELD));
        wait_until(is_answered);
        a.release_name();
        assert_eq!(
            servers[2].await_end(&mut import),
            Some(0),
            "{}",
            servers[2].import_log()
        );

        drop(end);
        for chat in chats {
            assert!(chat.join().unwrap() > 0);
        }
    });
    a.assert_complete(USERS);
}

#[test]
#[ignore = "slow: make test-all"]
fn nobody_sees_half_an_account_and_a_killed_import_continues() {
    let server = Server::new(Scene::new("serves = ['health', 'admin', 'dashboard']\n"));
    server.scene.edit(
        "path = \"db\"",
        "path = \"db\"\narchive = { path = \"archive.db\" }",
    );
    server.scene.edit(
        "name = \"capulet.lit\"",
        "name = \"capulet.lit\"\nadmins = [\"nurse@capulet.lit\"]",
    );
    let mut node = server.start_with_users();
    server.scene.says(
        &["domain", "set", DOMAIN, "--admin", "juliet@capulet.lit"],
        "",
    );
    let mut juliet = server.enter("juliet@capulet.lit");

    // The node has these addresses in memory, as accounts that do not exist.
    for user in [0, USERS - 1] {
        assert!(refusal(&mut juliet, &address(user)).contains("service-unavailable"));
    }

    let mut import = server.begin_import();
    let assert_out_of_service = |juliet: &mut Client| {
        let mut early = Client::connect(server.xmpp);
        early.authenticate(&name(0), DOMAIN, PASSWORD);
        assert_eq!(early.bind(None), Err("resource-constraint".to_owned()));

        let error = refusal(juliet, &address(0));
        assert!(
            error.contains("type='wait'") && error.contains(OUT_OF_SERVICE),
            "{error}"
        );
        assert!(
            server
                .scene
                .refuses(&["user", "remove", &address(0), "--yes"], "")
                .1
                .contains(OUT_OF_SERVICE)
        );
    };
    assert_out_of_service(&mut juliet);
    assert_eq!(
        server.imports_for("juliet@capulet.lit")[0]["domain"],
        DOMAIN
    );
    assert_eq!(server.imports_for("nurse@capulet.lit"), json!([]));

    let source = server.scene.folder.path().join("old.xml");
    let (code, words) = server.scene.refuses(&["import", text(&source)], "");
    assert!(
        code == 69 && words.contains("another import"),
        "{code} {words}"
    );

    // The marks outlast the command and the node.
    import.kill().unwrap();
    node.kill().unwrap();
    server.release_name();
    let _node = server.start();
    assert_out_of_service(&mut server.enter("juliet@capulet.lit"));
    let registration = server
        .scene
        .refuses(&["user", "add", &address(USERS - 1)], "another user\n");
    assert!(registration.1.contains(OUT_OF_SERVICE), "{registration:?}");

    // A run that leaves accounts out does not return them to service.
    let addresses = server.imports()[0]["addresses"].as_u64().unwrap();
    let report = server.import(
        &first_export(USERS),
        &["--only", &address(5), "--only", "nobody@montague.lit"],
    );
    assert!(
        report.contains("An interrupted import has left") && report.contains("no data of nobody@"),
        "{report}"
    );
    assert_eq!(server.imports()[0]["addresses"], addresses - 1);
    assert!(
        server
            .scene
            .says(&["cluster", "health"], "")
            .contains("The import in montague.lit was interrupted")
    );

    server.import(&first_export(USERS), &[]);
    server.assert_complete(USERS);
}

#[test]
#[ignore = "slow: make test-all"]
fn a_second_run_ends_only_the_sessions_of_changed_accounts() {
    let server = Server::new(Scene::new(""));
    let _node = server.start_with_users();
    server
        .scene
        .says(&["user", "add", &address(5)], &format!("{PASSWORD}\n"));
    let mut juliet = server.enter("juliet@capulet.lit");

    // The first run follows a message that has loaded the account.
    assert!(refusal(&mut juliet, &address(0)).contains("service-unavailable"));
    assert!(
        server
            .import(&first_export(6), &[])
            .contains("no import created")
    );
    let [mut changed, mut unchanged, mut on_both, mut native] =
        [0, 1, 2, 5].map(|user| server.enter(&address(user)));
    assert!(roster(&mut changed).contains("name='Friend'"));
    on_both.request(
        "",
        &format!(
            "<query xmlns='jabber:iq:roster'><item jid='{}' name='Mine'/></query>",
            address(3)
        ),
    );
    on_both.until(">");

    let users = [
        (0, "Cousin", MESSAGES + 2),
        (1, "Friend", MESSAGES),
        (2, "Cousin", MESSAGES),
        (4, "Friend", MESSAGES),
    ];
    let users = users.into_iter().chain([(5, "Cousin", MESSAGES)]);
    let report = server.import(
        &export(users.map(|(user, nickname, count)| user_xml(user, nickname, count))),
        &[],
    );

    changed.until("<reset");
    let mut changed = server.enter(&address(0));
    assert!(roster(&mut changed).contains("name='Cousin'"));
    assert_eq!(archived(&mut changed), MESSAGES + 2);

    assert!(roster(&mut unchanged).contains("name='Friend'"));
    assert!(
        roster(&mut on_both).contains("name='Mine'") && report.contains("Muster's version stays"),
        "{report}"
    );
    assert_eq!(archived(&mut native), 0);

    // The old server has deleted this account. Its user could have logged in just now, so
    // it keeps its data.
    assert!(server.read(CREDENTIALS.get(address(3))).unwrap().disabled);
    assert_eq!(server.read(ARCHIVE.count(address(3))), MESSAGES);
}

#[test]
#[ignore = "slow: make test-all"]
fn a_damaged_file_changes_nothing() {
    let server = Server::new(Scene::new(""));
    let _node = server.start_with_users();
    server.import(&first_export(2), &[]);
    let mut client = server.enter(&address(0));

    let newer = export((0..4).map(|user| user_xml(user, "Cousin", MESSAGES + 1)));
    let truncated = server
        .scene
        .file("truncated.xml", &newer[..newer.len() - 400]);
    let (code, words) = server.scene.refuses(&["import", text(&truncated)], "");
    assert!(
        code == 65 && words.contains("the source is damaged, so nothing was written"),
        "{code} {words}"
    );

    assert!(roster(&mut client).contains("name='Friend'"));
    client.hang_up();
    server.assert_complete(2);

    server
        .scene
        .says(&["import", text(&truncated), "--allow-damaged"], "");
    assert_eq!(server.read(ACCOUNTS.count(DOMAIN)), 4);
}

#[test]
#[ignore = "slow: make test-all"]
fn a_later_run_removes_a_missing_group_but_not_an_unreadable_one() {
    let server = Server::new(Scene::new(""));
    let _node = server.start_with_users();
    let import = |groups: &[(&str, &str)]| {
        let mut dump = format!(
            "INSERT INTO users (username, server_host, password) VALUES ('bo', '{DOMAIN}', '{PASSWORD}');\n"
        );
        for (name, options) in groups {
            let values = format!("'{name}', '{DOMAIN}', '{options}'");
            writeln!(
                dump,
                "INSERT INTO sr_group (name, server_host, opts) VALUES ({values});"
            )
            .unwrap();
        }
        let file = server.scene.file("old.sql", &dump);
        server
            .scene
            .says(&["import", text(&file), "--accept-data-loss"], "");
    };
    // The node reads the imported groups at its next comparison with the store.
    let wait_for_groups = |expected: [bool; 2]| {
        let list = || {
            server
                .scene
                .says(&["group", "list", "--domain", DOMAIN], "")
        };
        muster_kit::poll_until("the list of groups", list, |list| {
            ["cooks", "guards"].map(|group| list.contains(group)) == expected
        });
    };

    import(&[("cooks", "[]"), ("guards", "[]")]);
    wait_for_groups([true, true]);

    import(&[("cooks", "[{")]);
    wait_for_groups([true, false]);
}

#[test]
#[ignore = "slow: make test-all"]
fn a_cancellation_erases_the_new_accounts_and_stops_a_paused_command() {
    let server = Server::new(Scene::new(""));
    let _node = server.start_with_users();
    server.scene.says(
        &["user", "add", "benvolio@montague.lit"],
        &format!("{PASSWORD}\n"),
    );

    let mut import = server.begin_import();
    assert!(
        server
            .scene
            .refuses(&["import", "--cancel", DOMAIN], "")
            .1
            .contains("another import")
    );
    // The command must not stop inside a transaction, which would block the file of SQLite.
    wait_until(|| {
        import.signal(Signal::STOP).unwrap();
        let is_free = server
            .with_store(async |store| Store::write(store, vec![LOCK.clear("probe")]).await.is_ok());
        is_free || import.signal(Signal::CONT).is_err()
    });
    server.release_name();
    server.scene.says(&["import", "--cancel", DOMAIN], "");

    import.signal(Signal::CONT).unwrap();
    assert_eq!(
        server.await_end(&mut import),
        Some(69),
        "{}",
        server.import_log()
    );
    assert_eq!(server.imports(), json!([]));
    assert_eq!(
        server.read(ACCOUNTS.all_names(DOMAIN)),
        ["benvolio@montague.lit"]
    );

    // A new user of a name inherits nothing, and the other names can be imported again.
    wait_until(|| {
        server
            .scene
            .muster(&["user", "add", &address(0)], &format!("{PASSWORD}\n"))
            .status
            .success()
    });
    assert!(!roster(&mut server.enter(&address(0))).contains("<item"));
    wait_until(|| {
        server.import(&first_export(2), &[]);
        server.read(ARCHIVE.count(address(1))) == MESSAGES
    });
}

#[test]
#[ignore = "slow: make test-all"]
fn the_erasure_of_a_domain_waits_for_its_import() {
    let server = Server::new(Scene::new(""));
    let _node = server.start_with_users();
    let mut import = server.begin_import();

    server
        .scene
        .says(&["domain", "remove", DOMAIN, "--yes"], "");
    wait_until(|| {
        server
            .scene
            .says(&["cluster", "health", "--json"], "")
            .contains("an import or a restore is unfinished")
    });
    import.kill().unwrap();
    server.release_name();

    server.scene.says(&["import", "--cancel", DOMAIN], "");
    wait_until(|| !server.scene.says(&["domain", "list"], "").contains(DOMAIN));
    assert_eq!(server.read(ACCOUNTS.count(DOMAIN)), 0);
}

#[test]
#[ignore = "slow: make test-all"]
fn an_import_or_a_restore_that_exceeds_a_quota_writes_nothing() {
    let server = Server::new(Scene::new(""));
    let _node = server.start_with_users();
    let set_quota = |quota: &str| {
        server
            .scene
            .says(&["domain", "set", DOMAIN, "--set", quota], "")
    };
    let assert_refused = |command: &[&str], numbers: &str| {
        for options in [&["--dry-run"][..], &[]] {
            let (code, words) = server.scene.refuses(&[command, options].concat(), "");
            assert!(code != 0 && words.contains(numbers), "{code} {words}");
        }
        assert_eq!(server.imports(), json!([]));
    };

    // The excess is in a later chunk. The name that exists already counts once.
    server
        .scene
        .says(&["user", "add", &address(0)], &format!("{PASSWORD}\n"));
    set_quota("quota.accounts_max=299");
    let accounts = server.scene.file("old.xml", &first_export(USERS));
    assert_refused(
        &["import", text(&accounts)],
        "has 1 accounts and would get 299 more, but its quota is 299",
    );
    assert_eq!(server.read(ACCOUNTS.count(DOMAIN)), 1);

    // A run that fills the quota and a run that adds nothing get no warning.
    for quota in ["quota.accounts_max=4", "quota.accounts_max=2"] {
        set_quota(quota);
        let report = server.import(&first_export(4), &[]);
        assert!(!report.contains("quota"), "{report}");
        assert_eq!(server.read(ACCOUNTS.count(DOMAIN)), 4);
    }

    let hall = format!("hall@conference.{DOMAIN}");
    let rooms = server.prosody_rooms(&["hall", "garden"]);
    set_quota("quota.rooms_max=1");
    assert_refused(
        &["import", text(&rooms), ONLY_ROOMS],
        "has 0 rooms and would get 2 more, but its quota is 1",
    );
    set_quota("quota.rooms_max=2");
    server.scene.says(&["import", text(&rooms), ONLY_ROOMS], "");

    let backup = server.back_up();
    server.scene.says(&["room", "remove", &hall], "");
    wait_until(|| server.read(ROOMS.count(format!("conference.{DOMAIN}"))) == 1);
    set_quota("quota.rooms_max=1");
    assert_refused(
        &["restore", text(&backup), "--only", &hall],
        "--set quota.rooms_max=2",
    );
    assert_eq!(server.read(ROOM.raw().get(&hall)), None);
}

#[test]
#[ignore = "needs Redis: make test-all"]
fn an_import_and_a_restore_work_on_redis() {
    let mut redis = Redis::temporary("").unwrap();
    redis.start().unwrap();
    let [server] = members(["node-a"]).map(Server::new);
    server.scene.edit(
        "path = \"db\"",
        &format!("kind = 'redis'\naddresses = ['{}']", redis.address),
    );
    let _node = server.start_with_users();

    server.begin_import().kill().unwrap();
    server.release_name();
    server.import(&first_export(USERS), &[]);
    server.remove_and_restore(&address(0));

    wait_until(|| server.read(ROSTER.count(address(1))) == 1);
    server.assert_complete(USERS);
}

#[test]
#[ignore = "slow: make test-all"]
fn an_interrupted_import_continues_after_the_restore_of_a_backup() {
    let old = Server::new(Scene::new(""));
    let old_node = old.start_with_users();
    old.begin_import().kill().unwrap();
    let backup = old.back_up();
    drop(old_node);

    let server = Server::new(Scene::new(""));
    server.scene.says(&["restore", text(&backup)], "");
    let _node = server.start();
    assert_eq!(server.imports()[0]["domain"], DOMAIN);
    assert!(refusal(&mut server.enter("juliet@capulet.lit"), &address(0)).contains(OUT_OF_SERVICE));
    let (_, words) = server
        .scene
        .refuses(&["restore", text(&backup), "--only", &address(0)], "");
    assert!(
        words.contains("The backup was made during its import"),
        "{words}"
    );

    server.import(&first_export(USERS), &[]);
    server.assert_complete(USERS);
}

/// A primary site and a branch, each with its node. Both serve [`DOMAIN`].
fn two_sites() -> ([Server; 2], [Process; 2]) {
    let addresses = [(); 2].map(|()| free_address().to_string());
    let servers = addresses.each_ref().map(|address| {
        let server = Server::new(Scene::new(&format!("[sites]\nlisten = '{address}'\n")));
        server
            .scene
            .edit("[auth]", "[auth]\nsecret_file = 'secret'");
        crate::make_private(server.scene.file("secret", &PASSWORD.repeat(4)));
        server
    });
    let nodes = servers.each_ref().map(Server::start);
    let [primary, branch] = servers.each_ref().map(|server| &server.scene);

    primary.says(&["domain", "add", DOMAIN], "");
    primary.says(&["site", "init", "verona", "--address", &addresses[0]], "");
    let token = primary.says(&["site", "add", "mantua", "--address", &addresses[1]], "");
    wait_until(|| {
        branch
            .muster(&["site", "join", &token], "")
            .status
            .success()
    });
    wait_until(|| branch.says(&["domain", "list"], "").contains(DOMAIN));
    (servers, nodes)
}

#[test]
#[ignore = "slow: make test-all"]
fn a_site_claims_its_new_names_and_leaves_out_those_of_another_site() {
    const ELSEWHERE: &str = "has its home at another site";
    let ([primary, branch], _nodes) = two_sites();
    let add = |server: &Server, user| {
        server
            .scene
            .muster(&["user", "add", &address(user)], &format!("{PASSWORD}\n"))
            .status
            .success()
    };
    wait_until(|| add(&primary, 2));
    let mut native = primary.enter(&address(2));

    let report = branch.import(&first_export(3), &[]);
    assert!(
        report.contains(ELSEWHERE) && report.contains("--offer SCRAM-SHA-1"),
        "{report}"
    );
    assert_eq!(
        branch.read(ACCOUNTS.all_names(DOMAIN)),
        [address(0), address(1)]
    );
    assert!(!add(&primary, 0));
    native.say(&format!(
        "<message to='{}' type='chat'><body>welcome</body></message>",
        address(1)
    ));
    wait_until(|| branch.read(OFFLINE.count(address(1))) == 2);

    let report = primary.import(&first_export(4), &[]);
    assert!(report.contains(ELSEWHERE), "{report}");
    assert_eq!(
        primary.read(ACCOUNTS.all_names(DOMAIN)),
        [address(2), address(3)]
    );

    let hall = format!("hall@conference.{DOMAIN}");
    let import_rooms = |server: &Server, names: &[&str]| {
        let rooms = server.prosody_rooms(names);
        server.scene.says(&["import", text(&rooms), ONLY_ROOMS], "")
    };
    import_rooms(&branch, &["hall"]);
    let report = import_rooms(&primary, &["hall", "garden"]);
    assert!(report.contains(ELSEWHERE), "{report}");
    assert!(
        branch.read(ROOM.raw().get(&hall)).is_some()
            && primary.read(ROOM.raw().get(&hall)).is_none()
    );

    branch.remove_and_restore(&address(0));
    assert_eq!(archived(&mut branch.enter(&address(0))), MESSAGES);
    assert!(!add(&primary, 0));
}

#[test]
#[ignore = "slow: make test-all"]
fn an_interrupted_import_keeps_its_names_at_its_site_until_it_is_cancelled() {
    let ([primary, branch], _nodes) = two_sites();
    let last = address(USERS - 1);
    let add = |account: &str| {
        primary
            .scene
            .muster(&["user", "add", account], &format!("{PASSWORD}\n"))
    };

    // The primary site takes a name after the command has marked it, so only the
    // registrar can refuse it.
    let mut import = branch.begin_import();
    assert!(add(&last).status.success());
    let (_, words) = branch
        .scene
        .refuses(&["site", "move", &address(0), "verona"], "");
    assert!(words.contains(OUT_OF_SERVICE), "{words}");
    branch.release_name();
    wait_until(|| branch.read(Mark::select(&last.parse().unwrap())).is_none());
    import.kill().unwrap();
    assert_eq!(branch.read(CREDENTIALS.raw().get(&last)), None);
    assert!(!add(&address(0)).status.success());

    branch.scene.says(&["import", "--cancel", DOMAIN], "");
    wait_until(|| !branch.read(REMOVALS.contains(DOMAIN, &address(0))));

    // A site releases a name that was unused for ten minutes, so the test moves its last
    // use into the past.
    let decision = Decision {
        used: Timestamp(0),
        ..branch.read(HOME.get(address(0))).unwrap()
    };
    branch.write(HOME.put(address(0), &decision));
    branch.write(stored::check(&address(0).parse().unwrap(), Timestamp(0)));
    wait_until(|| add(&address(0)).status.success());
}
