//! The port for other sites.

use std::io::ErrorKind;
use std::net::TcpStream;

use muster_kit::poll_until;

use super::*;

/// A load balancer tries another node only after a refusal. A dropped connection would fail the
/// login of a traveller.
#[test]
fn a_drained_node_refuses_the_connections_of_other_sites() {
    let address = free_address();
    let api = Api::with(&format!(
        "[[domain]]\nname = 'capulet.lit'\n[sites]\nlisten = '{address}'\n"
    ));
    let connect = || TcpStream::connect(address).err().map(|error| error.kind());
    api.does(
        "POST",
        "/sites/init",
        "/sites/init",
        json!({ "name": "verona", "addresses": [address] }),
    );
    poll_until("the port opens", connect, Option::is_none);
    assert_eq!(
        api.does("POST", "/drain", "/drain", Value::Null)["drained"],
        true
    );
    poll_until("the port closes", connect, |error| {
        *error == Some(ErrorKind::ConnectionRefused)
    });
}
