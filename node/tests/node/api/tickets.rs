//! TLS session tickets: each node accepts those of the others, but only where they are safe.

use std::io::{Read, Write};
use std::net::TcpStream;

use muster_config::Kind;
use muster_kit::client::login::Outcome;
use muster_kit::client::pipe::Tls;
use muster_kit::wait_until;
use muster_server::node::Command;
use openssl::pkey::PKey;
use openssl::ssl::{Ssl, SslContext, SslMethod, SslStream, SslVersion};
use openssl::x509::X509;

use super::diagnostics::{Cluster, PASSWORD};
use super::*;
use crate::certificates::{Authority, write};

const DOMAIN: &str = "capulet.lit";

/// A listener, by its kind and its position among those of that kind.
type Port = (Kind, usize);
const STARTTLS: Port = (Kind::Client, 1);
const DIRECT: Port = (Kind::Client, 2);
const HTTPS: Port = (Kind::Http, 1);
const SERVERS: Port = (Kind::Server, 0);

/// The files of a cluster whose nodes have these listeners.
struct TlsCluster {
    cluster: Cluster,
    authority: Authority,
    folder: tempfile::TempDir,
}

impl TlsCluster {
    fn new() -> Self {
        let authority = Authority::new();
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), "ca.pem", &authority.pem);
        authority.server(folder.path());
        Self {
            cluster: Cluster::new(),
            authority,
            folder,
        }
    }

    fn start(&self, number: usize) -> Api {
        let listeners = [
            ("client", "starttls"),
            ("client", "direct"),
            ("http", "direct"),
            ("server", "direct"),
        ]
        .map(|(kind, tls)| {
            format!(
                "[[listener]]\nkind = \"{kind}\"\naddress = \"{}\"\ntls = \"{tls}\"\n",
                free_address()
            )
        });
        let at = self.folder.path().display();
        let tls = format!(
            "[tls]\ncertificate = \"{at}/tls.crt\"\nkey = \"{at}/tls.key\"\nclient_ca = \"{at}/ca.pem\"\n"
        );
        self.cluster
            .start_with(number, &(listeners.concat() + &tls))
    }
}

/// The TLS client of one connection. It offers a session, if there is one.
fn offer(session: Option<&[u8]>) -> Ssl {
    let mut ssl = Ssl::new(
        &SslContext::builder(SslMethod::tls_client())
            .unwrap()
            .build(),
    )
    .unwrap();
    ssl.set_hostname(DOMAIN).unwrap();
    session.inspect(|session| muster_openssl::offer_session(&mut ssl, session).unwrap());
    ssl
}

fn handshake(node: &Api, port: Port, ssl: Ssl) -> SslStream<TcpStream> {
    let mut tcp =
        TcpStream::connect(node.running.as_ref().unwrap().addresses(port.0)[port.1]).unwrap();
    tcp.set_read_timeout(Some(muster_kit::client::PATIENCE))
        .unwrap();
    if port == STARTTLS {
        let request = format!(
            "<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='{DOMAIN}' version='1.0'>"
        );
        for (request, end) in [
            (&*request, "</stream:features>"),
            ("<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>", "/>"),
        ] {
            tcp.write_all(request.as_bytes()).unwrap();
            let mut answer = Vec::new();
            let mut byte = [0];
            while !answer.ends_with(end.as_bytes()) {
                tcp.read_exact(&mut byte).unwrap();
                answer.extend(byte);
            }
        }
    }
    ssl.connect(tcp).unwrap()
}

/// Connects, and returns the session with the node's ticket.
fn session(node: &Api, port: Port, ssl: Ssl) -> Vec<u8> {
    let mut stream = handshake(node, port, ssl);
    // Each listener answers this with an error. The ticket arrives before that.
    stream.write_all(b"<invalid/>\r\n\r\n").unwrap();
    stream.read_exact(&mut [0]).unwrap();
    stream.ssl().session().unwrap().to_der().unwrap()
}

fn resumes(node: &Api, port: Port, session: &[u8]) -> bool {
    handshake(node, port, offer(Some(session)))
        .ssl()
        .session_reused()
}

#[test]
#[ignore = "slow: make test-all"]
fn older_clients_bind_their_login_to_tls_1_2_with_the_default_of_scram() {
    let files = TlsCluster::new();
    let node = files.start(0);
    node.add("juliet@capulet.lit");
    let older = |session: Option<&[u8]>| {
        let mut ssl = offer(session);
        ssl.set_max_proto_version(Some(SslVersion::TLS1_2)).unwrap();
        ssl
    };
    let ticket = session(&node, DIRECT, older(None));
    for session in [None, Some(&ticket[..])] {
        let mut client = Client::new(
            Box::new(Tls(handshake(&node, DIRECT, older(session)))),
            Default::default(),
        );
        assert!(String::from(&client.open(DOMAIN)).contains("tls-unique"));
        assert_eq!(
            client.log_in("SCRAM-SHA-1-PLUS", "juliet", PASSWORD, Some("tls-unique")),
            Outcome::Success
        );
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn a_ticket_of_a_killed_node_resumes_at_other_nodes_and_after_a_new_certificate() {
    let files = TlsCluster::new();
    let first = files.start(0);
    let second = files.start(1);
    first.add_users();
    let sessions = [STARTTLS, DIRECT, HTTPS].map(|port| (port, session(&first, port, offer(None))));
    wait_until(|| resumes(&second, DIRECT, &sessions[1].1));
    drop(first);
    // This node has never met the issuer.
    let third = files.start(2);
    wait_until(|| resumes(&third, DIRECT, &sessions[1].1));

    let renewed = X509::from_pem(files.authority.server(files.folder.path()).as_bytes()).unwrap();
    third.running.as_ref().unwrap().send(Command::Reload);
    wait_until(|| {
        handshake(&third, DIRECT, offer(None))
            .ssl()
            .peer_certificate()
            .unwrap()
            == renewed
    });
    for (port, session) in &sessions {
        assert!(
            resumes(&second, *port, session) && resumes(&third, *port, session),
            "{port:?}"
        );
    }
    // The client knows only the old certificate, also with the ticket of a resumed session.
    let next = session(&third, DIRECT, offer(Some(&sessions[1].1)));
    for binding in ["tls-server-end-point", "tls-exporter", "tls-unique"] {
        let stream = handshake(&third, DIRECT, offer(Some(&next)));
        assert!(stream.ssl().session_reused());
        let mut client = Client::new(Box::new(Tls(stream)), Default::default());
        client.open(DOMAIN);
        assert_eq!(
            client.log_in("SCRAM-SHA-256-PLUS", "juliet", PASSWORD, Some(binding)),
            Outcome::Success
        );
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn a_rotation_of_the_server_secret_ends_older_tickets() {
    let folder = tempfile::tempdir().unwrap();
    Authority::new().server(folder.path());
    let at = folder.path().display();
    let listener = |tls: &str| {
        format!(
            "[[listener]]\nkind = \"client\"\naddress = \"{}\"\ntls = \"{tls}\"\n",
            free_address()
        )
    };
    let listeners = ["starttls", "starttls", "direct"].map(listener).concat();
    let node = Api::with(&format!(
        "{listeners}[[domain]]\nname = \"{DOMAIN}\"\n[tls]\ncertificate = \"{at}/tls.crt\"\nkey = \"{at}/tls.key\"\n"
    ));
    let old = session(&node, DIRECT, offer(None));
    assert!(resumes(&node, DIRECT, &old));

    node.does(
        "POST",
        "/cluster/rotation",
        "/cluster/rotation",
        json!({ "secret": "replace" }),
    );

    assert!(!resumes(&node, DIRECT, &old));
    assert!(resumes(&node, DIRECT, &session(&node, DIRECT, offer(None))));
}

#[test]
#[ignore = "slow: make test-all"]
fn a_ticket_is_valid_only_for_its_protocol_and_name_with_tls_1_3_and_without_a_client_certificate()
{
    let files = TlsCluster::new();
    let node = files.start(0);
    let ports = [STARTTLS, DIRECT, HTTPS, SERVERS];
    for from in ports {
        let session = session(&node, from, offer(None));
        for to in ports {
            let is_valid = from.0 == to.0 && to != SERVERS;
            assert_eq!(
                resumes(&node, to, &session),
                is_valid,
                "from {from:?} to {to:?}"
            );
        }
    }
    let [mut other_name, mut old_version, mut certified] = [None; 3].map(offer);
    other_name.set_hostname("montague.lit").unwrap();
    old_version
        .set_max_proto_version(Some(SslVersion::TLS1_2))
        .unwrap();
    let (certificate, key) = files.authority.client("juliet@capulet.lit");
    certified
        .set_certificate(&X509::from_pem(certificate.as_bytes()).unwrap())
        .unwrap();
    certified
        .set_private_key(&PKey::private_key_from_pem(key.as_bytes()).unwrap())
        .unwrap();
    assert!(!resumes(&node, DIRECT, &session(&node, DIRECT, other_name)));
    assert!(!resumes(&node, DIRECT, &session(&node, DIRECT, certified)));
    let mut again = offer(Some(&session(&node, DIRECT, old_version)));
    again
        .set_max_proto_version(Some(SslVersion::TLS1_2))
        .unwrap();
    assert!(!handshake(&node, DIRECT, again).ssl().session_reused());
}
