//! From a stand-alone server to three nodes: tokens, `muster join`, and the rotation of
//! keys and certificates.

use std::io::Read;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

use muster_server::node::Running;
use openssl::ssl::{SslAcceptor, SslConnector, SslFiletype, SslMethod, SslVerifyMode};
use openssl::x509::X509;

use super::*;
use crate::make_private;

impl Scene {
    /// A server with a component and uploads, which `muster cluster create` has made the first
    /// node of a cluster.
    fn first_node() -> Self {
        let scene = Self::new(
            "[[component]]\nname = \"irc.capulet.lit\"\nsecret_file = \"irc\"\n\
             [upload]\nstore = \"directory\"\ndirectory = \".\"\nurl = \"https://upload.capulet.lit\"\n",
        );
        scene.edit(
            "[node]",
            "[admin]\ntokens_file = 'tokens'\n[node]\nid = \"a\"",
        );
        make_private(scene.file("tokens", ""));
        make_private(scene.file("irc", "a secret"));
        let before = secrets(&scene.run());
        assert!(scene.config().cluster.key_file.is_none());
        let ports = [
            format!("--link-port={}", free_port()),
            format!("--gossip-port={}", free_port()),
        ];
        scene.says(
            &[
                "cluster",
                "create",
                "--advertise=127.0.0.1",
                &ports[0],
                &ports[1],
            ],
            "",
        );
        let running = scene.run();
        assert_eq!(secrets(&running), before);
        running.stop().unwrap();
        scene
    }

    fn invite(&self) -> String {
        self.says(&["cluster", "invite"], "").trim().to_owned()
    }

    fn join(&self, token: &str, options: &[&str]) -> Result<String, String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_muster"));
        let output = command
            .args(["join", token, "--dir", text(self.folder.path())])
            .args(options)
            .output()
            .unwrap();
        let words = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() {
            Ok(words)
        } else {
            Err(words)
        }
    }

    /// Joins with free ports.
    fn join_as(&self, token: &str, name: &str) -> Result<String, String> {
        let ports = [0, 1, 2]
            .map(|index| format!("--set=listener.{index}.address=127.0.0.1:{}", free_port()));
        self.join(token, &["--name", name, &ports[0], &ports[1], &ports[2]])
    }

    fn credential(&self, name: &str) -> PathBuf {
        self.config().node.data.join("cluster").join(name)
    }

    fn link(&self) -> std::net::SocketAddr {
        self.config()
            .listeners(muster_config::Kind::Link)
            .next()
            .unwrap()
            .address
    }

    /// Whether the link listener accepts a certificate. It answers a refused one with an alert, and
    /// garbage by closing.
    fn accepts(&self, certificate: &Path) -> bool {
        let mut connector = SslConnector::builder(SslMethod::tls()).unwrap();
        connector.set_verify(SslVerifyMode::NONE);
        connector
            .set_certificate_file(certificate, SslFiletype::PEM)
            .unwrap();
        connector
            .set_private_key_file(certificate, SslFiletype::PEM)
            .unwrap();
        let mut stream = connector
            .build()
            .connect("a", TcpStream::connect(self.link()).unwrap())
            .unwrap();
        let _ = stream.write_all(&[0xff; 64]);
        !stream
            .ssl_read(&mut [0])
            .is_err_and(|error| error.to_string().contains("unknown ca"))
    }
}

/// The secrets of logins, uploads and the component.
fn secrets(running: &Running) -> ([u8; 32], [u8; 32], Vec<u8>) {
    let options = (*running.system().unwrap().options()).clone();
    (
        options.sasl_secret.current(),
        options.upload.unwrap().secret.current(),
        options.components[0].secret.current(),
    )
}

fn assert_refused(result: Result<String, String>, reason: &str) {
    assert!(
        result.as_ref().is_err_and(|words| words.contains(reason)),
        "{reason}: {result:?}"
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_join_token_ends_with_its_api_token() {
    let a = Scene::first_node();
    let b = Scene::empty();
    let _running = a.run();
    let line = "ci all 0123456789abcdef";
    a.file("tokens", line);
    let url = format!(
        "http://{}/api/v1/cluster/join-tokens",
        a.config().admin_listener().unwrap().address
    );
    let request = crate::http_client()
        .post(url)
        .header("authorization", "Bearer 0123456789abcdef");
    let answer = request
        .content_type("application/json")
        .send("{}")
        .unwrap()
        .body_mut()
        .read_to_string()
        .unwrap();
    let answer: serde_json::Value = serde_json::from_str(&answer).unwrap();
    let join = || b.join_as(answer["token"].as_str().unwrap(), "b");
    a.file("tokens", "");
    assert_refused(join(), "has ended with the API token");
    a.file("tokens", line);
    join().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn a_token_works_once_and_no_refusal_uses_it_up() {
    let a = Scene::first_node();
    let b = Scene::empty();
    let _running = a.run();
    let token = a.invite();
    assert_refused(
        b.join_as(&token[..token.len() - 1], "b"),
        "damaged or incomplete",
    );
    assert_refused(b.join(&token, &["--name=b"]), "--port-offset");
    assert_refused(
        b.join(&token, &["--set=node.wieght=1"]),
        "node.wieght: no such key",
    );
    assert_refused(
        b.join(&token, &["--set=upload.directory=/"]),
        "does not see at /",
    );
    assert_refused(b.join_as(&token, "B"), "node.id: must be");
    assert_refused(b.join_as(&token, "a"), "already has a node a");
    assert_refused(b.join_as(&token, "muster"), "the name of the cluster");
    let own = b.file("tokens", "mine");
    assert_refused(b.join_as(&token, "b"), "these files exist");
    assert_eq!(std::fs::read_to_string(&own).unwrap(), "mine");
    std::fs::remove_file(own).unwrap();
    assert_eq!(b.folder.path().read_dir().unwrap().count(), 0);

    b.join_as(&token, "b").unwrap();
    assert_refused(
        Scene::empty().join_as(&token, "c"),
        "already used, for the node b",
    );
    for file in [
        b.credential("node.pem"),
        b.credential("ca.key"),
        b.credential("cluster.key"),
        b.folder.path().join("tokens"),
    ] {
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
    let is_limited = || {
        let mut tcp = TcpStream::connect(a.link()).unwrap();
        let mut answer = [0];
        tcp.write_all(muster_cluster::JOIN_PREAMBLE).unwrap();
        tcp.read(&mut answer).is_ok() && answer == *b"L"
    };
    assert!((0..100).any(|_| is_limited()));
}

#[test]
#[ignore = "slow: make test-all"]
fn an_impostor_with_the_public_certificates_does_not_get_the_token() {
    let a = Scene::first_node();
    let token = {
        let _running = a.run();
        a.invite()
    };
    wait_until(|| TcpListener::bind(a.link()).is_ok());
    let listener = TcpListener::bind(a.link()).unwrap();
    let forged = rcgen::generate_simple_self_signed(["a".into()]).unwrap();
    let mut acceptor = SslAcceptor::mozilla_modern_v5(SslMethod::tls()).unwrap();
    acceptor
        .set_certificate_file(a.file("forged", &forged.cert.pem()), SslFiletype::PEM)
        .unwrap();
    acceptor
        .set_private_key_file(
            a.file("forged", &forged.signing_key.serialize_pem()),
            SslFiletype::PEM,
        )
        .unwrap();
    acceptor
        .add_extra_chain_cert(
            X509::from_pem(&std::fs::read(a.credential("ca.pem")).unwrap()).unwrap(),
        )
        .unwrap();
    let impostor = std::thread::spawn(move || {
        let (mut tcp, _) = listener.accept().unwrap();
        tcp.read_exact(&mut [0; muster_cluster::JOIN_PREAMBLE.len()])
            .unwrap();
        tcp.write_all(b"+").unwrap();
        acceptor
            .build()
            .accept(tcp)
            .map_or(0, |mut stream| stream.read(&mut [0]).unwrap_or(0))
    });
    assert_refused(
        Scene::empty().join_as(&token, "b"),
        "another machine intercepts",
    );
    assert_eq!(impostor.join().unwrap(), 0);
}

#[test]
#[ignore = "slow: make test-all"]
fn any_node_invites_and_rotates_and_a_node_that_was_down_rejoins() {
    let a = Scene::first_node();
    let b = Scene::empty();
    let c = Scene::empty();
    let first = a.run();
    let before = secrets(&first);
    b.join_as(&a.invite(), "b").unwrap();
    let second = b.run();
    first.stop().unwrap();
    c.join_as(&b.invite(), "c").unwrap();
    let third = c.run();
    let unused = c.invite();
    let old = a.credential("node.pem");
    assert!(b.accepts(&old));

    assert!(
        c.refuses(&["cluster", "rotate-certificates"], "")
            .1
            .contains("would be locked out: a")
    );
    let epoch = || second.system().unwrap().status().epoch;
    let epoch_before = epoch();
    c.says(&["cluster", "rotate-key", "--force"], "");
    assert_refused(
        Scene::empty().join_as(&unused, "d"),
        "a rotation has revoked it",
    );
    a.is_refused("muster join --rejoin");
    b.says(&["cluster", "rotate-certificates", "--force"], "");
    assert_eq!(epoch(), epoch_before);
    assert!(!b.accepts(&old) && !c.accepts(&old) && c.accepts(&b.credential("node.pem")));
    let key = |scene: &Scene| std::fs::read_to_string(scene.credential("cluster.key")).unwrap();
    assert!(key(&b) == key(&c) && key(&b) != key(&a) && !key(&b).contains("accept"));

    assert_eq!(secrets(&second), before);
    b.add_sealed_domain();
    assert!(
        c.refuses(&["cluster", "rotate-secret"], "")
            .1
            .contains("would be locked out: a")
    );
    c.says(&["cluster", "rotate-secret", "--force"], "");
    let after = secrets(&second);
    assert!(after.0 == before.0 && after.1 != before.1 && epoch() == epoch_before);

    a.join(&c.invite(), &["--rejoin"]).unwrap();
    let first = a.run();
    assert_eq!(
        [&first, &second, &third].map(secrets),
        [0; 3].map(|_| after.clone())
    );
    assert!(a.has_unsealed_domain());
    let hears_all = |running: &Running| {
        running
            .system()
            .unwrap()
            .members()
            .iter()
            .all(|seen| seen.gossip.as_ref().is_some_and(|report| report.alive))
    };
    wait_until(|| [&first, &second, &third].into_iter().all(hears_all));
}

#[test]
#[ignore = "slow: make test-all"]
fn all_nodes_follow_the_settings_and_no_file_reverts_them() {
    let a = Scene::first_node();
    let b = Scene::empty();
    let first = a.run();
    b.join_as(&a.invite(), "b").unwrap();
    assert!(b.config().components.is_empty());
    let second = b.run();
    let limit = |node: &Running| node.system().unwrap().options().limits.resume_seconds_max;
    b.file("new", "a new secret");
    let keys = "[limits]\nresume_seconds_max = '2m'\n[[component]]\nname = 'irc.capulet.lit'\nsecret_file = 'new'";
    b.says(
        &["config", "apply", text(&b.file("cluster.toml", keys))],
        "",
    );
    assert_eq!(
        (limit(&first), secrets(&first).2),
        (120, b"a new secret".to_vec())
    );
    first.stop().unwrap();

    // This command has no node, so it writes to the store.
    a.says(&["config", "set", "limits.resume_seconds_max=3m"], "");
    assert!(
        a.says(&["check"], "")
            .contains("component.irc.capulet.lit.secret")
    );
    let first = a.run();
    assert_eq!((limit(&first), secrets(&first)), (180, secrets(&second)));
    wait_until(|| limit(&second) == 180);
    a.says(&["config", "undo"], "");
    assert_eq!(limit(&second), 120);
    let shown = b.says(&["config", "show"], "") + &b.says(&["config", "history"], "");
    assert!(
        shown.contains("revision 4") && shown.contains("note: a:") && !shown.contains("new secret"),
        "{shown}"
    );

    a.edit(
        "[node]",
        "[limits]\nresume_seconds_max = 7\nresources_max = 7\n[node]",
    );
    first.send(muster_server::node::Command::Reload);
    wait_until(|| first.system().unwrap().options().limits.resources_max == 7);
    assert_eq!([limit(&first), limit(&second)], [120; 2]);
    assert!(!b.says(&["config", "history"], "").contains("resources_max"));
    wait_until(|| {
        String::from_utf8_lossy(&b.muster(&["cluster", "health"], "").stdout)
            .contains("different settings")
    });
    // A further undo reverts the applied file, and the next one would revert the join.
    b.says(&["config", "undo"], "");
    assert!(
        b.refuses(&["config", "undo"], "")
            .1
            .contains("no such revision")
    );
}
