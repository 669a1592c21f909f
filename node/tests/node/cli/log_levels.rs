//! The log of a node through a first start, a join, a death, and outages of a webhook, a
//! directory and the store.

use std::io::Read;

use muster_dev::child::Process;
use muster_dev::redis::Redis;
use muster_dev::slapd::{self, Ports, Slapd};
use muster_kit::client::Client;
use muster_kit::eventually;
use rustix::process::Signal;

use super::membership::members;
use super::*;
use crate::make_private;

impl Scene {
    /// Starts `muster serve` with a new log, and does not wait for it.
    pub(super) fn launch(&self) -> Process {
        let mut command = Command::new(env!("CARGO_BIN_EXE_muster"));
        command.args(["serve", "--config"]).arg(&self.config);
        Process::start(command, &self.file("log", "")).unwrap()
    }

    pub(super) fn serve(&self) -> Process {
        let process = self.launch();
        self.await_line("INFO", "this node is a member");
        process
    }

    pub(super) fn log_lines(&self, level: &str, text: &str) -> Vec<String> {
        let log = std::fs::read_to_string(self.folder.path().join("log")).unwrap();
        log.lines()
            .filter(|line| line.contains(level) && line.contains(text))
            .map(Into::into)
            .collect()
    }

    pub(super) fn await_line(&self, level: &str, text: &str) {
        eventually(|| {
            self.log_lines(level, text)
                .pop()
                .ok_or_else(|| self.log_lines("", "").join("\n"))
        });
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn exports_and_an_administrators_reads_by_xmpp_are_audited() {
    let xmpp = free_address();
    let scene = Scene::new(&format!(
        "[admin]\nadmins = ['nurse@capulet.lit']\n[[listener]]\nkind = 'client'\naddress = '{xmpp}'\ntls = 'none'\n"
    ));
    let says = |line: &str| scene.says(&Vec::from_iter(line.split(' ')), "");
    for user in ["nurse@capulet.lit", "juliet@capulet.lit"] {
        scene.says(&["user", "add", user], "well a day\n");
    }
    let _node = scene.serve();
    eventually(|| {
        scene
            .muster(&["audit", "list"], "")
            .status
            .success()
            .then_some(())
            .ok_or_else(String::new)
    });
    says("room add hall@conference.capulet.lit --members-only");
    says("archive export nurse@capulet.lit");
    says("export -");
    says(&format!("backup {}", text(scene.folder.path())));
    let mut nurse = Client::connect(xmpp);
    nurse.enter("nurse", "capulet.lit", "well a day", None);
    nurse.request(
        "to='hall@conference.capulet.lit'",
        "<query xmlns='urn:xmpp:mam:2'/>",
    );
    nurse.join("hall@conference.capulet.lit", "Nurse");
    let item = "<item affiliation='member' jid='nurse@capulet.lit'/>";
    nurse.request(
        "to='hall@conference.capulet.lit'",
        &format!(
            "<query xmlns='{}'>{item}</query>",
            muster_proto::ns::MUC_ADMIN
        ),
    );
    let pubsub =
        |namespace: &str, child: &str| format!("<pubsub xmlns='{namespace}'>{child}</pubsub>");
    let whitelist = "<field var='pubsub#access_model'><value>whitelist</value></field>";
    let create = format!(
        "<create node='n'/><configure><x xmlns='jabber:x:data' type='submit'>{whitelist}</x></configure>"
    );
    let mut juliet = Client::connect(xmpp);
    juliet.enter("juliet", "capulet.lit", "well a day", None);
    juliet.request(
        "to='pubsub.capulet.lit'",
        &pubsub(muster_proto::ns::PUBSUB, &create),
    );
    let owner = "<affiliations node='n'><affiliation jid='nurse@capulet.lit' affiliation='owner'/></affiliations>";
    nurse.request(
        "to='pubsub.capulet.lit'",
        &pubsub(muster_proto::ns::PUBSUB_OWNER, owner),
    );
    let log = says("audit list --search content --json");
    let membership = "affiliation member for nurse@capulet.lit";
    let ownership = "set affiliations of node n";
    for entry in [
        "archive export",
        "export",
        "backup",
        "urn:xmpp:mam:2",
        "join",
        membership,
        ownership,
    ] {
        assert!(log.contains(&format!("{entry:?}")), "{entry}: {log}");
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn changes_without_a_node_are_audited_and_a_restore_keeps_the_entries() {
    let scene = Scene::new("");
    let juliet = "juliet@capulet.lit";
    scene.says(&["user", "add", juliet], "well a day\n");
    scene.says(&["user", "password", juliet], "well a night\n");
    scene.says(&["user", "import", "-"], "nurse@capulet.lit well a day\n");
    let refused = "paris@capulet.lit well a day\nromeo@mantua.lit well a day\n";
    assert!(
        !scene
            .muster(&["user", "import", "-"], refused)
            .status
            .success()
    );
    let export = scene.folder.path().join("export.xml");
    scene.says(&["export", "--ejabberd", text(&export)], "");
    scene.says(&["archive", "erase", juliet, "--yes"], "");
    scene.says(&["user", "remove", juliet, "--yes"], "");
    scene.says(&["import", text(&export)], "");
    scene.muster(&["import", "--cancel", "capulet.lit"], "");
    scene.says(
        &[
            "user",
            "mechanisms",
            "capulet.lit",
            "--offer",
            "SCRAM-SHA-1",
        ],
        "",
    );
    scene.says(&["config", "set", "admin.backup_days_max=9"], "");
    scene.says(&["config", "undo"], "");
    scene.muster(&["cluster", "recover", "--yes"], "");

    let backup = scene.folder.path().join("backup");
    scene.says(&["backup", text(&backup)], "");
    let restored = Scene::new("");
    restored.says(&["restore", text(&backup)], "");
    let scene = restored;
    let _node = scene.serve();
    let list = ["audit", "list", "--search", "command line", "--json"];
    eventually(|| {
        let is_listed = scene.muster(&list, "").status.success();
        is_listed.then_some(()).ok_or_else(String::new)
    });

    let log = scene.says(&list, "");
    for entry in [
        "user add",
        "user password",
        "user import",
        "a refused list",
        "user remove",
        "archive erase",
        "import",
        "import --cancel",
        "user mechanisms",
        "admin.backup_days_max",
        "config undo",
        "cluster recover",
        "backup",
        "restore",
        juliet,
        "nurse@capulet.lit",
    ] {
        assert!(log.contains(&format!("{entry:?}")), "{entry}: {log}");
    }
    assert!(!log.contains("well a") && !log.contains("paris@"), "{log}");
}

/// A webhook that refuses its first two requests. Returns its URL.
fn start_webhook() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for (number, mut tcp) in listener.incoming().flatten().enumerate() {
            let status = if number < 2 { 503 } else { 200 };
            _ = tcp.read_exact(&mut [0]);
            _ = write!(
                tcp,
                "HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
            );
            _ = tcp.read_to_end(&mut vec![]);
        }
    });
    url
}

#[test]
#[ignore = "needs Redis and slapd: make test-all"]
fn each_outage_gives_one_warning_and_one_line_at_its_end() {
    let [a, b] = members(["node-a", "node-b"]);
    let mut redis = Redis::temporary("").unwrap();
    redis.start().unwrap();
    let romeo = slapd::user("romeo", "Romeo Montague", "rosaline");
    let slapd = Slapd::create(
        &a.folder.path().join("ldap"),
        Ports::free(1).unwrap(),
        &romeo,
    )
    .unwrap();
    let mut ldap = slapd.start(0).unwrap();
    let url = start_webhook();
    let xmpp = free_address();
    let secret = a.file("secret", &"A".repeat(32));
    make_private(&secret);
    for scene in [&a, &b] {
        scene.edit(
            "path = \"db\"",
            &format!("kind = \"redis\"\naddresses = [\"{}\"]", redis.address),
        );
        let webhook = format!(
            "name = 'shop'\nurl = '{url}'\nsecret_file = {secret:?}\nevents = ['connected']\naddresses = ['*']"
        );
        scene.edit(
            "lit\"\n",
            &format!("lit\"\n{}\n[[webhook]]\n{webhook}\n", slapd.table()),
        );
    }
    a.edit(
        "[cluster]",
        &format!("[[listener]]\nkind = 'client'\naddress = '{xmpp}'\ntls = 'none'\n[cluster]"),
    );
    let log_in = || {
        let mut client = Client::connect(xmpp);
        client.features("to='capulet.lit'");
        client
            .sasl2(
                "PLAIN",
                b"\0romeo\0rosaline",
                "<bind xmlns='urn:xmpp:bind:0'/>",
            )
            .contains("<success")
    };

    let mut node = a.serve();
    // The port opens shortly after the node has become a member.
    wait_until(|| std::net::TcpStream::connect(xmpp).is_ok() && log_in());
    a.await_line("INFO", "a receiver accepts events again");
    ldap.kill().unwrap();
    assert!(!log_in() && !log_in());
    a.refuses(&["directory", "sync"], "");
    let _ldap = slapd.start(0).unwrap();
    a.await_line("INFO", "a server of the directory answers again");
    redis.kill();
    a.await_line("WARN", "the store is unavailable");
    a.refuses(&["user", "list"], "");
    redis.start().unwrap();
    a.await_line("INFO", "the store is available again");
    let mut other = b.serve();
    a.await_line("INFO", "a node has joined member=node-b");
    other.kill().unwrap();
    a.await_line("WARN", "a node has failed");
    node.stop(Signal::TERM, Duration::from_secs(60)).unwrap();

    let mut warnings = [&a, &b]
        .map(|it| [it.log_lines("WARN", ""), it.log_lines("ERROR", "")].concat())
        .concat();
    // One of two nodes is no majority, and a slow machine can delay the renewal of a lease.
    warnings.retain(|line| !line.contains("lost contact with the majority"));
    // The kill can interrupt a handshake of the new node.
    warnings.retain(|line| !line.contains("a link between nodes was refused"));
    let expected = [
        "does not accept events",
        "directory has failed",
        "store is unavailable",
        "node has failed",
    ];
    assert_eq!(warnings.len(), expected.len(), "{warnings:#?}");
    assert!(
        warnings
            .iter()
            .zip(expected)
            .all(|(line, text)| line.contains(text)),
        "{warnings:#?}"
    );
    for end in ["events again", "answers again", "available again"] {
        assert_eq!(a.log_lines("INFO", end).len(), 1, "{end}");
    }
}
