//! The answers of a node to the probes of an orchestrator.

use std::io::{Read, Write};
use std::net::TcpStream;

use muster_config::{Config, Kind};
use muster_kit::free_address;

use crate::start_node;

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
    let running = start_node(config);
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
