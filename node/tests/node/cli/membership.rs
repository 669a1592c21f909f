//! Nodes on the wrong store, recovery after a restore, the removal of nodes, and the secret
//! of a single server.

use std::os::unix::fs::PermissionsExt;

use muster_server::node::Running;

use super::*;
use crate::{make_private, start_node};

const PATIENCE: Duration = Duration::from_secs(60);

impl Scene {
    pub(super) fn run(&self) -> Running {
        start_node(self.config())
    }

    pub(super) fn edit(&self, from: &str, to: &str) {
        self.file(
            "muster.toml",
            &std::fs::read_to_string(&self.config)
                .unwrap()
                .replace(from, to),
        );
    }

    pub(super) fn on_store_of(self, other: &Scene) -> Self {
        self.edit("\"db\"", &format!("{:?}", other.config().storage.path));
        self
    }

    pub(super) fn is_refused(&self, reason: &str) {
        for command in ["check", "serve"] {
            let (code, words) = self.refuses(&[command], "");
            assert!(
                code == 64 && words.contains(reason),
                "{command}: {code} {words}"
            );
        }
    }
}

/// Nodes of one cluster, each with its own store.
pub(super) fn members<const N: usize>(ids: [&str; N]) -> [Scene; N] {
    let issued = rcgen::generate_simple_self_signed(["muster".to_owned()]).unwrap();
    ids.map(|id| {
        let link = free_address();
        let gossip = free_address();
        let scene = Scene::new(&format!(
            "[[listener]]\nkind = \"link\"\naddress = \"{link}\"\n[[listener]]\nkind = \"gossip\"\naddress = \"{gossip}\"\n\
             [cluster]\nkey_file = \"key\"\nca = \"crt\"\ncertificate = \"crt\"\nkey = \"key\"\n"
        ));
        scene.edit("[node]", &format!("[node]\nid = \"{id}\""));
        scene.file("crt", &issued.cert.pem());
        let key = scene.file("key", &issued.signing_key.serialize_pem());
        make_private(key);
        scene
    })
}

#[test]
#[ignore = "slow: make test-all"]
fn a_second_stand_alone_node_is_refused_and_the_first_is_undisturbed() {
    let first = Scene::new("");
    first.says(&["check"], "");
    assert!(
        !first.config().storage.path.exists(),
        "the check creates no store"
    );
    let _running = first.run();
    // The last column has the load, which varies.
    let status = || {
        let text = first.says(&["cluster", "status"], "");
        Vec::from_iter(
            text.lines()
                .filter_map(|line| Some(line.rsplit_once(' ')?.0.to_owned())),
        )
    };
    let before = status();
    first.says(&["check"], "");
    Scene::new("")
        .on_store_of(&first)
        .is_refused("in use by the running stand-alone node");
    assert_eq!(first.refuses(&["serve"], "").0, 69, "its ports are in use");
    assert_eq!(status(), before);
}

#[test]
#[ignore = "slow: make test-all"]
fn a_single_server_keeps_its_secret_over_a_kill_and_a_new_name() {
    let scene = Scene::new("");
    let secret = |scene: &Scene| {
        scene
            .run()
            .system()
            .unwrap()
            .options()
            .sasl_secret
            .current()
    };
    let before = secret(&scene);
    scene.edit("[node]", "[node]\nid = \"renamed\"");
    assert_eq!(secret(&scene), before);
    assert_ne!(secret(&Scene::new("")), before);
    let file = scene.config().secret_file();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    std::fs::write(file, "").unwrap();
    scene.is_refused("has 0 bytes");
}

#[test]
#[ignore = "slow: make test-all"]
fn a_node_on_a_restored_store_names_the_command_that_repairs_it() {
    let [old, new] = members(["old", "new"]);
    let new = new.on_store_of(&old);
    let running = old.run();
    assert!(
        new.refuses(&["cluster", "recover"], "")
            .1
            .contains("old members are alive")
    );
    running.kill();
    let running = Node::start(new.config()).unwrap();
    let reason = || running.system()?.is_ready().err();
    wait_until(|| reason().is_some_and(|why| why.contains("muster cluster recover")));
    assert!(
        new.says(&["cluster", "recover"], "")
            .contains("old was removed")
    );
    assert!(running.wait_until_ready(PATIENCE));
}

#[test]
#[ignore = "slow: make test-all"]
fn a_cluster_refuses_a_stand_alone_node_and_removes_a_stopped_member() {
    let [a, b] = members(["node-a", "node-b"]);
    let b = b.on_store_of(&a);
    let _stays = a.run();
    let leaves = b.run();
    Scene::new("")
        .on_store_of(&a)
        .is_refused("no link and gossip listeners");
    assert!(
        a.refuses(&["node", "remove", "node-b"], "")
            .1
            .contains("is not down")
    );
    leaves.stop().unwrap();
    wait_until(|| {
        a.says(&["cluster", "status"], "")
            .contains("muster node remove node-b")
    });
    let advice = a.says(&["node", "remove", "node-b"], "");
    assert!(
        advice.contains("cluster.ca") && advice.contains("rotate-secret --revoke-tokens"),
        "{advice}"
    );
    assert!(!a.says(&["cluster", "status"], "").contains("node-b"));
}
