//! The list of limited IP addresses, and their release.

use muster_kit::wait_until;

use super::diagnostics::{Cluster, PASSWORD};
use super::*;

const JULIET: &str = "juliet@capulet.lit";
const LIST: &str = "/limited-addresses";
const RELEASE: &str = "/limited-addresses/{address}";

/// The end of the answer to a login of Juliet.
fn log_in(node: &Api, password: &str) -> String {
    node.authenticate(JULIET, "PLAIN", password, "")
        .ask("", &["</success>", "</failure>"])
}

#[test]
#[ignore = "slow: make test-all"]
fn another_node_lists_and_releases_a_limited_address() {
    let cluster = Cluster::new();
    let one = cluster.start(0);
    let other = cluster.start(1);
    let list = || other.does("GET", LIST, LIST, Value::Null);
    let empty = json!({ "addresses": [], "unanswered": [] });
    one.add_users();
    wait_until(|| list() == empty);

    wait_until(|| log_in(&one, "wrong").contains("temporary-auth-failure"));
    let entry = json!({
        "address": "127.0.0.1",
        "limit": "failures_per_account_max",
        "account": JULIET,
        "nodes": ["node-0"],
    });
    assert_eq!(list(), json!({ "addresses": [entry], "unanswered": [] }));

    let path = "/limited-addresses/127.0.0.1";
    other.does("DELETE", RELEASE, path, Value::Null);
    let answer = log_in(&one, PASSWORD);
    assert!(answer.contains("</success>"), "{answer}");
    assert_eq!(list(), empty);

    for node in [one, other] {
        node.running.unwrap().stop().unwrap();
    }
}

#[test]
fn a_release_needs_one_ip_address() {
    let api = Api::new();

    for address in ["192.0.2.1", "2001:db8::1", "2001%3Adb8%3A%3A"] {
        api.does("DELETE", RELEASE, &format!("{LIST}/{address}"), Value::Null);
    }
    for address in [JULIET, "192.0.2", "192.0.2.0%2F24"] {
        let path = format!("{LIST}/{address}");
        let answer = api.call(
            "DELETE",
            &path,
            &[("authorization", &api.token)],
            &Value::Null,
        );
        assert_eq!(answer.0, 400, "{address}");
        assert!(
            answer.1.to_string().contains("is not an IP address"),
            "{}",
            answer.1
        );
    }

    api.running.unwrap().stop().unwrap();
}
