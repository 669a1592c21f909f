//! The answers of a node to the probes of an orchestrator, and to new connections
//! while it is not ready.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use muster_config::{Config, Kind};
use muster_kit::free_address;

use crate::start_node;

/// Strangers who connect and say nothing cannot make an orchestrator restart the node.
#[test]
#[ignore = "slow: make test-all"]
fn probes_are_answered_whatever_else_is_connected() {
    let folder = tempfile::tempdir().unwrap();
    let text = format!(
        "[node]\ndata = {:?}\n[[domain]]\nname = \"localhost\"\n[storage]\npath = {:?}\n\
         [[listener]]\nkind = \"http\"\naddress = \"{}\"\n[[listener]]\nkind = \"health\"\naddress = \"{}\"\n",
        folder.path(),
        folder.path().join("db"),
        free_address(),
        free_address()
    );
    let config = Config::parse(&folder.path().join("muster.toml"), &text, &[]).unwrap();
    let running = start_node(config);
    for kind in [Kind::Http, Kind::Health] {
        let address = running.addresses(kind)[0];
        let idle: Vec<_> = (0..100)
            .map(|_| TcpStream::connect(address).unwrap())
            .collect();
        for (path, answer) in [
            ("/live", "200 OK"),
            ("/ready", "200 OK"),
            ("/other", "404 Not Found"),
        ] {
            let mut probe = TcpStream::connect(address).unwrap();
            write!(
                probe,
                "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
            )
            .unwrap();
            let mut heard = String::new();
            probe.read_to_string(&mut heard).unwrap();
            assert!(heard.starts_with(&format!("HTTP/1.1 {answer}")), "{heard}");
        }
        drop(idle);
    }
    running.stop().unwrap();
}

/// Programs try the next address only after a refusal, so a node must not accept a
/// connection and drop it.
#[test]
#[ignore = "slow: make test-all"]
fn a_drained_node_refuses_connections_until_its_drain_is_cancelled() {
    let folder = tempfile::tempdir().unwrap();
    let listener = |kind| {
        format!(
            "[[listener]]\nkind = \"{kind}\"\naddress = \"{}\"\n",
            free_address()
        )
    };
    let text = format!(
        "[node]\ndata = {:?}\n[[domain]]\nname = \"localhost\"\n[storage]\npath = {:?}\n{}{}tls = \"none\"\n{}",
        folder.path(),
        folder.path().join("db"),
        listener("http"),
        listener("client"),
        listener("component")
    );
    let running =
        start_node(Config::parse(&folder.path().join("muster.toml"), &text, &[]).unwrap());
    let system = running.system().unwrap();
    let runtime = actix_rt::System::new();
    let connect = |kind| TcpStream::connect(running.addresses(kind)[0]);
    let answer = |mut connection: TcpStream, request: &str| {
        let mut heard = String::new();
        connection.write_all(request.as_bytes()).unwrap();
        connection.read_to_string(&mut heard).unwrap();
        heard
    };

    assert!(runtime.block_on(system.drain(Duration::from_secs(60))));
    for kind in [Kind::Client, Kind::Component] {
        assert_eq!(
            connect(kind).unwrap_err().kind(),
            ErrorKind::ConnectionRefused
        );
    }
    let upgrade = "GET /xmpp-websocket HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                   Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: xmpp\r\n\
                   Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
    let heard = answer(connect(Kind::Http).unwrap(), upgrade);
    assert!(heard.starts_with("HTTP/1.1 503"), "{heard}");

    runtime.block_on(system.cancel_drain()).unwrap();
    assert!(running.wait_until_ready(Duration::from_secs(60)));
    let stream = "<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' \
                  to='localhost' version='1.0'></stream:stream>";
    assert!(answer(connect(Kind::Client).unwrap(), stream).contains("<stream:features>"));
    running.stop().unwrap();
}
