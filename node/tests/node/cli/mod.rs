//! Tests of the command line: exit codes, output, and accounts with and without a running node.

mod account_services;
mod audit;
mod backup;
mod choices;
mod counters;
mod derived;
mod directory;
mod domains;
mod failing_tasks;
mod guides;
mod import;
mod init;
mod join;
mod log_levels;
mod login_attacks;
mod manual;
mod membership;
mod nothing_remains;
mod references;
mod restore_selection;
mod saved_files;
mod scheduled_work;
mod secrets;
mod support_bundle;
mod uploads;
mod values;
mod who_sees_what;

use std::io::Write;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use muster_config::Config;
use muster_kit::{free_address, free_port, wait_until};
use muster_server::node::Node;

use crate::{http_client, start_node};

struct Scene {
    folder: tempfile::TempDir,
    config: PathBuf,
}

impl Scene {
    fn new(more: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        // Held until it is written down; a scene is over before another program could want it.
        let http = free_address();
        let text = format!(
            "[node]\ndata = \"data\"\n[storage]\npath = \"db\"\n[[domain]]\nname = \"capulet.lit\"\n\
             [[listener]]\nkind = \"http\"\naddress = \"{http}\"\n{more}"
        );
        let config = folder.path().join("muster.toml");
        std::fs::write(&config, text).unwrap();
        Self { folder, config }
    }

    /// A directory without a configuration.
    fn empty() -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self {
            config: folder.path().join("muster.toml"),
            folder,
        }
    }

    fn muster(&self, arguments: &[&str], input: &str) -> Output {
        let mut child = Command::new(env!("CARGO_BIN_EXE_muster"))
            .args(arguments)
            .arg("--config")
            .arg(&self.config)
            .env("SUDO_USER", "laurence")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child
            .stdin
            .take()
            .unwrap()
            .write_all(input.as_bytes())
            .unwrap();
        child.wait_with_output().unwrap()
    }

    fn says(&self, arguments: &[&str], input: &str) -> String {
        let output = self.muster(arguments, input);
        assert!(
            output.status.success(),
            "{arguments:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    }

    fn refuses(&self, arguments: &[&str], input: &str) -> (i32, String) {
        let output = self.muster(arguments, input);
        (
            output.status.code().unwrap(),
            String::from_utf8(output.stderr).unwrap(),
        )
    }

    fn config(&self) -> Config {
        Config::load(&self.config).unwrap()
    }

    fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
#[ignore = "slow: make test-all"]
fn the_check_fails_like_the_start() {
    let port = Scene::new("");
    let store = Scene::new("");
    let _other_program = std::net::TcpListener::bind(port.config().listeners[0].address).unwrap();
    store.file("db", &"not a database\n".repeat(100));
    let listener =
        |kind, address| format!("[[listener]]\nkind = '{kind}'\naddress = '{address}'\n");
    let shared_port = free_port();
    let wrong = [
        "[admin]\nsocket = 'absent/socket'".to_owned(),
        "[upload]\nstore = 'directory'\nurl = 'https://files.capulet.lit'\ndirectory = '/proc/files'"
            .to_owned(),
        "[storage.archive]\npath = 'muster.toml'".to_owned(),
        ["0.0.0.0", "127.0.0.1"].map(|ip| listener("health", format!("{ip}:{shared_port}"))).concat(),
    ];
    for scene in [port, store]
        .into_iter()
        .chain(wrong.iter().map(|more| Scene::new(more)))
    {
        scene.muster(&["user", "list"], "");
        let check = scene.refuses(&["check"], "");
        let start = scene.refuses(&["serve"], "");
        assert_eq!(check.0, start.0, "{}", start.1);
    }

    let scene = Scene::new("");
    let _running = scene.run();
    scene.says(&["check"], "");
    let text = std::fs::read_to_string(&scene.config).unwrap();
    scene.file(
        "muster.toml",
        &(text + &listener("health", "192.0.2.1:5282".to_owned())),
    );
    assert!(
        scene
            .refuses(&["check"], "")
            .1
            .contains("does not have that address")
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_bad_configuration_ends_with_64_and_names_line_and_fix() {
    let scene = Scene::new("[nodes]\n");
    for command in ["check", "serve"] {
        let (code, words) = scene.refuses(&[command], "");
        assert_eq!(code, 64, "{words}");
        assert!(
            words.contains("muster.toml:10: nodes: no such section") && words.contains("fix: "),
            "{words}"
        );
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn a_port_that_is_taken_is_named_and_ends_with_69() {
    let scene = Scene::new("");
    let address = scene.config().admin_listener().unwrap().address;
    let _taken = TcpListener::bind(address).unwrap();
    let (code, words) = scene.refuses(&["serve"], "");
    assert_eq!(code, 69, "{words}");
    assert!(
        words.contains(&address.to_string()) && words.contains("another program uses this port"),
        "{words}"
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn accounts_are_kept_without_a_node_and_with_one() {
    let scene = Scene::new("");
    let import = scene.file(
        "import",
        "nurse@capulet.lit well a day\ntybalt@capulet.lit king-of-cats\n",
    );
    scene.says(&["user", "add", "juliet@capulet.lit"], "r0m30\n");
    let (code, words) = scene.refuses(&["user", "add", "juliet@capulet.lit"], "again\n");
    assert!(code == 1 && words.contains("exists already"), "{words}");
    assert_eq!(scene.says(&["user", "list"], ""), "juliet@capulet.lit\n");

    let running = start_node(scene.config());
    scene.says(&["user", "import", text(&import)], "");
    scene.says(&["user", "password", "tybalt@capulet.lit"], "rat-catcher\n");
    scene.says(&["user", "remove", "nurse@capulet.lit"], "");
    assert_eq!(
        scene.says(&["user", "list"], ""),
        "juliet@capulet.lit\ntybalt@capulet.lit\n"
    );
    let (_, words) = scene.refuses(&["user", "add", "romeo@montague.lit"], "x\n");
    assert!(words.contains("not a domain of this server"), "{words}");

    let status = scene.says(&["cluster", "status"], "");
    assert!(
        status.contains(&scene.config().node.id) && status.contains("16384+16384"),
        "{status}"
    );
    let ring = scene.says(&["cluster", "ring", "juliet@capulet.lit"], "");
    assert!(
        ring.contains(&format!("owner       {}", scene.config().node.id)),
        "{ring}"
    );
    running.stop().unwrap();
    assert_eq!(
        scene.says(&["user", "list"], ""),
        "juliet@capulet.lit\ntybalt@capulet.lit\n"
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn the_command_line_speaks_to_a_node_by_its_unix_socket_alone() {
    let scene = Scene::new("serves = [\"metrics\"]\n[admin]\nsocket = \"admin\"\n");
    assert!(scene.config().admin_listener().is_none());
    let (_, words) = scene.refuses(&["cluster", "status"], "");
    assert!(
        words.contains("no node answers on") && words.contains("admin"),
        "{words}"
    );
    let running = start_node(scene.config());
    scene.says(&["user", "add", "juliet@capulet.lit"], "r0m30\n");
    let status = scene.says(&["cluster", "status"], "");
    assert!(status.contains(&scene.config().node.id), "{status}");
    assert_eq!(scene.says(&["user", "list"], ""), "juliet@capulet.lit\n");
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn health_is_for_everybody_and_administration_for_those_with_the_token() {
    let scene = Scene::new("");
    let running = start_node(scene.config());
    let address = scene.config().admin_listener().unwrap().address;
    let agent = http_client();
    let status = |path: &str, token: &str| {
        let request = agent
            .get(format!("http://{address}{path}"))
            .header("authorization", token);
        request.call().unwrap().status().as_u16()
    };
    for path in [
        "/",
        "/manual",
        "/manual/readme",
        "/live",
        "/ready",
        "/metrics",
    ] {
        assert_eq!(status(path, ""), 200, "{path}");
    }
    for wrong in [
        "",
        "Bearer ",
        "Bearer 0000000000000000000000000000000000000000000000000000000000000000",
    ] {
        assert_eq!(status("/api/v1/status", wrong), 401);
    }
    let token = std::fs::read_to_string(scene.config().admin_token_file()).unwrap();
    assert_eq!(status("/api/v1/status", &format!("Bearer {token}")), 200);
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn a_cluster_whose_ports_are_in_use_is_told_free_ones() {
    let folder = tempfile::tempdir().unwrap();
    let up = |port: u16| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_muster"));
        command.args([
            "up",
            "--prepare",
            "--nodes",
            "2",
            "--port",
            &port.to_string(),
            "--dir",
        ]);
        command.arg(folder.path()).output().unwrap()
    };
    // Neither the kernel nor another test takes these ports, so the suggested ones stay free.
    let taken = (61_000..62_000)
        .find_map(|port| TcpListener::bind(("127.0.0.1", port)).ok())
        .unwrap();
    let port = taken.local_addr().unwrap().port();
    let refused = up(port);
    let words = String::from_utf8(refused.stderr).unwrap();
    assert!(
        !refused.status.success() && words.contains(&format!("port {port} of node-0")),
        "{words}"
    );
    let free = words
        .split_once("PORT=")
        .unwrap()
        .1
        .split(' ')
        .next()
        .unwrap()
        .parse()
        .unwrap();
    assert_ne!(free, port);
    assert!(up(free).status.success(), "{words}");
}

#[test]
#[ignore = "needs root: make test-all"]
fn a_command_of_root_does_not_follow_links_of_the_service_user() {
    use std::os::unix::fs::{PermissionsExt, chown, symlink};
    // Only root has rights to give up.
    if !rustix::process::geteuid().is_root() {
        // The test runner would hide the output of `eprintln!`.
        let notice = b"not tested without root: commands of root do not follow links\n";
        std::io::Write::write_all(&mut std::io::stderr(), notice).unwrap();
        return;
    }
    let scene = Scene::new("");
    let folder = scene.folder.path();
    let data = scene.folder.path().join("data");
    std::fs::set_permissions(folder, PermissionsExt::from_mode(0o755)).unwrap();
    std::fs::create_dir(&data).unwrap();
    chown(&data, Some(65_534), Some(65_534)).unwrap();
    let config = std::fs::read_to_string(&scene.config).unwrap();
    std::fs::write(&scene.config, config.replace("\"db\"", "\"data/db\"")).unwrap();

    symlink(folder.join("made-by-root"), data.join("db")).unwrap();
    assert!(
        !scene
            .muster(&["user", "add", "juliet@capulet.lit"], "wherefore\n")
            .status
            .success()
    );
    assert!(!folder.join("made-by-root").exists());

    std::fs::remove_file(data.join("db")).unwrap();
    scene.says(&["user", "add", "juliet@capulet.lit"], "wherefore\n");
}

#[test]
#[ignore = "slow: make test-all"]
fn a_second_legal_hold_does_not_lift_the_first() {
    let scene = Scene::new("");
    let hold = |name| format!("archive.legal_hold={name}@capulet.lit");
    let removal = ["user", "remove", "juliet@capulet.lit", "--yes"];
    scene.says(&["user", "add", "juliet@capulet.lit"], "wherefore\n");
    scene.says(&["config", "set", &hold("juliet")], "");
    let _running = scene.run();

    let second = scene.muster(&["config", "set", &hold("romeo")], "");
    let warning = String::from_utf8(second.stderr).unwrap();
    assert!(warning.contains("earlier legal holds stay"), "{warning}");
    let (_, refusal) = scene.refuses(&["config", "set", &hold("romeo")], "");
    assert!(refusal.contains("would drop juliet@"), "{refusal}");
    scene.says(&["config", "add", &hold("tybalt")], "");
    scene.says(&["config", "remove", &hold("romeo")], "");
    assert!(scene.refuses(&removal, "").1.contains("legal hold"));

    scene.says(&["config", "remove", &hold("Juliet")], "");
    scene.says(&removal, "");
}

#[test]
#[ignore = "slow: make test-all"]
fn a_change_names_the_user_of_the_command_line() {
    let scene = Scene::new("");
    scene.says(&["config", "set", "limits.resources_max=3"], "");
    let _running = scene.run();
    scene.says(&["config", "set", "limits.resources_max=4"], "");
    let history = scene.says(&["config", "history"], "");
    for author in ["laurence (command line)", "laurence (node token)"] {
        assert!(history.contains(author), "{history}");
    }
}
