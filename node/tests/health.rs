//! HTTP answers of a node that no client has used yet.

#![allow(clippy::unwrap_used)] // all of it is a test

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use muster_cli::serve::Node;
use muster_config::{Config, Kind};
use muster_kit::free_address;

#[test]
fn a_store_that_nobody_has_used_is_reachable() {
    let folder = tempfile::tempdir().unwrap();
    let free = free_address();
    let text = format!(
        "[node]\ndata = {:?}\n[[domain]]\nname = \"localhost\"\n[storage]\npath = {:?}\n\
         [[listener]]\nkind = \"http\"\naddress = \"{free}\"\n",
        folder.path(),
        folder.path().join("db")
    );
    let config = Config::parse(&folder.path().join("muster.toml"), &text, &[]).unwrap();
    let running = Node::start(config).unwrap();
    assert!(running.wait_until_ready(Duration::from_secs(20)), "a node alone is ready");
    let mut scrape = TcpStream::connect(running.addresses(Kind::Http)[0]).unwrap();
    scrape.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    let mut heard = String::new();
    scrape.read_to_string(&mut heard).unwrap();
    assert!(heard.contains("\nmuster_storage_reachable 1\n"), "{heard}");
    assert!(heard.contains("\nmuster_push_failures_total{reason=\"no_route\"} 0\n"), "{heard}");
    running.stop().unwrap();
}

/// Strangers who connect and say nothing cannot make an orchestrator restart the node.
#[test]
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
    let running = Node::start(config).unwrap();
    assert!(running.wait_until_ready(Duration::from_secs(20)), "a node alone is ready");
    for kind in [Kind::Http, Kind::Health] {
        let address = running.addresses(kind)[0];
        let idle: Vec<_> = (0..100).map(|_| TcpStream::connect(address).unwrap()).collect();
        for (path, answer) in [("/live", "200 OK"), ("/ready", "200 OK"), ("/other", "404 Not Found")] {
            let mut probe = TcpStream::connect(address).unwrap();
            write!(probe, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
            let mut heard = String::new();
            probe.read_to_string(&mut heard).unwrap();
            assert!(heard.starts_with(&format!("HTTP/1.1 {answer}")), "{heard}");
        }
        drop(idle);
    }
    running.stop().unwrap();
}
