//! `muster backup`, `muster restore` and `muster export`, as an operator runs them.

use std::os::unix::fs::PermissionsExt;

use muster_kit::client::Client;

use super::init::init_with_files;
use super::*;
use crate::start_node;

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

fn start(scene: &Scene) -> muster_server::node::Running {
    start_node(scene.config())
}

#[test]
#[ignore = "slow: make test-all"]
fn a_running_server_moves_to_a_machine_on_which_init_has_run() {
    let old = Scene::new("");
    let new = Scene::empty();
    let file = old.folder.path().join("backup");
    assert!(
        old.refuses(&["backup", text(&file)], "")
            .1
            .contains("does not exist")
    );
    let running = start(&old);
    old.says(&["user", "add", "juliet@capulet.lit"], "r0m30\n");
    let report = old.says(&["backup", text(&file)], "");
    assert!(
        report.contains("accounts  1\n") && report.contains("left out  The configuration"),
        "{report}"
    );
    assert_eq!(mode(&file), 0o600);
    old.says(&["backup", text(&file)], "");
    assert!(
        old.refuses(&["backup", text(&old.config)], "")
            .1
            .contains("is not a backup")
    );
    assert!(
        new.says(&["restore", "--verify", text(&file)], "")
            .contains("1 credentials")
    );
    let secret = running.system().unwrap().options().sasl_secret.current();
    running.stop().unwrap();

    init_with_files(&new);
    let running = start(&new);
    // The first sample of the usage must not make the store count as used.
    wait_until(|| new.says(&["usage", "csv"], "").contains(",capulet.lit,"));
    assert!(
        new.refuses(&["restore", text(&file)], "")
            .1
            .contains("Stop all nodes")
    );
    running.stop().unwrap();
    let cut = old.folder.path().join("cut");
    let bytes = std::fs::read(&file).unwrap();
    std::fs::write(&cut, &bytes[..bytes.len() - 1]).unwrap();
    assert!(
        new.refuses(&["restore", text(&cut)], "")
            .1
            .contains("damaged")
    );
    assert_eq!(new.says(&["user", "list"], ""), "admin@capulet.lit\n");

    new.says(&["restore", text(&file)], "");
    assert_eq!(new.says(&["user", "list"], ""), "juliet@capulet.lit\n");
    assert!(
        new.refuses(&["restore", text(&file)], "")
            .1
            .contains("not empty")
    );
    assert_eq!(
        start(&new)
            .system()
            .unwrap()
            .options()
            .sasl_secret
            .current(),
        secret
    );
}

/// Starts a node that accepts clients.
fn start_with_clients(scene: &Scene) -> muster_server::node::Running {
    let mut config = scene.config();
    config.listeners[1].address.set_port(0);
    start_node(config)
}

/// Logs in with these inline requests (XEP-0388), and returns the answer.
fn log_in(node: &muster_server::node::Running, user: &str, inline: &str) -> (Client, String) {
    let mut client = Client::connect(node.addresses(muster_config::Kind::Client)[0]);
    client.features(&format!("to='capulet.lit' from='{user}@capulet.lit'"));
    let answer = client.sasl2("PLAIN", format!("\0{user}\0r0m30").as_bytes(), inline);
    (client, answer)
}

#[test]
#[ignore = "slow: make test-all"]
fn a_backup_after_a_stop_has_the_waiting_messages_and_no_sessions() {
    const LISTENER: &str =
        "[[listener]]\nkind = \"client\"\naddress = \"127.0.0.1:1\"\ntls = \"none\"\n";
    const BIND: &str =
        "<bind xmlns='urn:xmpp:bind:0'><enable xmlns='urn:xmpp:sm:3' resume='true'/></bind>";
    let old = Scene::new(LISTENER);
    let new = Scene::new(LISTENER);
    let file = old.folder.path().join("backup");
    old.says(
        &["user", "import", "-"],
        "juliet@capulet.lit r0m30\nnurse@capulet.lit r0m30\n",
    );

    let running = start_with_clients(&old);
    let (mut phone, answer) = log_in(&running, "juliet", BIND);
    let enabled = answer.split_once("<enabled").unwrap().1;
    let id = enabled
        .split_once(" id='")
        .unwrap()
        .1
        .split_once('\'')
        .unwrap()
        .0;
    phone.ask("<presence/>", &["<presence"]);
    drop(phone);
    let (mut nurse, _) = log_in(&running, "nurse", BIND);
    nurse.say("<message to='juliet@capulet.lit' type='chat'><body>Madam!</body></message>");
    nurse.ask("<r xmlns='urn:xmpp:sm:3'/>", &["h='1'"]);
    drop(nurse);
    running.stop().unwrap();

    old.says(&["backup", text(&file)], "");
    new.says(&["restore", text(&file)], "");

    let running = start_with_clients(&new);
    let resume = format!("<resume xmlns='urn:xmpp:sm:3' previd='{id}' h='0'/>");
    let (mut phone, answer) = log_in(&running, "juliet", &resume);
    assert!(answer.contains("<failed"), "{answer}");
    phone.request("", "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>");
    phone.ask("<presence/>", &["Madam!"]);
}

#[test]
#[ignore = "slow: make test-all"]
fn a_backup_passes_through_a_pipe_but_not_into_a_store_with_an_administrator_in_use() {
    let [old, new, used] =
        [(); 3].map(|()| Scene::new("[admin]\nadmins = [\"admin@capulet.lit\"]\n"));
    old.says(&["user", "add", "juliet@capulet.lit"], "r0m30\n");
    used.says(&["user", "add", "admin@capulet.lit"], "r0m30\n");
    let command = |scene: &Scene, name| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_muster"));
        command
            .args([name, "-", "--config", text(&scene.config)])
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        command
    };
    for (target, is_restored) in [(&new, true), (&used, false)] {
        let mut backup = command(&old, "backup").spawn().unwrap();
        let restore = command(target, "restore")
            .stdin(backup.stdout.take().unwrap())
            .output()
            .unwrap();
        assert_eq!(
            (backup.wait().unwrap().success(), restore.status.success()),
            (true, is_restored)
        );
        assert_eq!(
            target.says(&["user", "list"], "").contains("juliet"),
            is_restored
        );
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn an_export_has_the_keys_of_the_chosen_domains() {
    let scene = Scene::new("[[domain]]\nname = \"montague.lit\"\n");
    scene.says(
        &["user", "import", "-"],
        "juliet@capulet.lit r0m30\nromeo@montague.lit jul13t\n",
    );
    let directory = scene.folder.path().join("export");
    assert!(
        scene
            .says(&["export", text(&directory)], "")
            .contains("accounts  2\n")
    );
    let file = directory.join("juliet@capulet.lit.xml");
    assert_eq!((mode(&directory), mode(&file)), (0o700, 0o600));
    assert!(
        std::fs::read_to_string(file)
            .unwrap()
            .contains("mechanism='SCRAM-SHA-1'")
    );
    assert!(
        scene
            .refuses(&["export", text(&directory)], "")
            .1
            .contains("exists")
    );
    let document: minidom::Element = scene
        .says(&["export", "-", "--domain", "montague.lit"], "")
        .parse()
        .unwrap();
    let users = document.children().flat_map(minidom::Element::children);
    assert_eq!(
        Vec::from_iter(users.map(|user| user.attr("name").unwrap())),
        ["romeo"]
    );
    assert!(
        scene
            .refuses(&["export", "-", "--domain", "verona.lit"], "")
            .1
            .contains("not a domain")
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_directory_keeps_the_newest_backups_and_all_other_files() {
    let scene = Scene::new("");
    let directory = scene.folder.path();
    let old = ["2020-01-01T000000Z", "2021-01-01T000000Z", "mine"];
    let old = old.map(|name| directory.join(format!("muster-{name}.backup")));
    for file in old.iter() {
        std::fs::write(file, "old").unwrap();
    }
    scene.says(&["user", "list"], "");
    let backup = ["backup", text(directory), "--keep", "2"];
    assert!(scene.refuses(&backup, "").1.contains("no accounts"));
    assert!(old.iter().all(|file| file.exists()));
    scene.says(&["user", "add", "juliet@capulet.lit"], "r0m30\n");
    scene.says(&backup, "");
    assert_eq!(old.map(|file| file.exists()), [false, true, true]);
    assert!(
        scene
            .says(&["restore", "--verify", text(directory)], "")
            .contains("1 credentials")
    );
}
