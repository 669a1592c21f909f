//! Changes through the API while the store goes back in time, or while a node has no majority.

use muster_dev::redis::Redis;

use super::diagnostics::{Cluster, PASSWORD};
use super::failover::Server;
use super::*;

impl Api {
    fn status_of(&self, token: &str, request: &str) -> u16 {
        self.send(&vec![("authorization", token.to_owned())], request)
            .0
    }

    fn kill(&mut self) {
        self.running.take().unwrap().kill();
    }

    /// The number of changes of access that the node could repeat.
    fn access_changes(&self) -> usize {
        let storage = self.running.as_ref().unwrap().system().unwrap().storage();
        storage
            .access_log()
            .unwrap()
            .recent(std::time::Duration::MAX)
            .len()
    }
}

#[test]
#[ignore = "needs Redis: make test-all"]
#[allow(clippy::too_many_lines, reason = "the steps share running nodes")]
fn withdrawn_access_outlasts_the_store_and_the_nodes_that_have_written_it() {
    // After a kill, the server starts with the data of its last SAVE.
    let mut redis = Redis::temporary("appendonly no").unwrap();
    redis.start().unwrap();
    let cluster = Cluster::with_redis(redis.address);
    let [a, b] = [0, 1].map(|number| cluster.start(number));
    for name in ["juliet", "nurse"].iter() {
        a.add(&format!("{name}@capulet.lit"));
    }
    let token = |name| {
        let token = a.does(
            "POST",
            "/tokens",
            "/tokens",
            json!({ "name": name, "scopes": ["read"] }),
        );
        format!("Bearer {}", token["secret"].as_str().unwrap())
    };
    let tokens = ["one", "two"].map(token);
    let port = redis.address.port().to_string();
    assert!(
        std::process::Command::new("redis-cli")
            .args(["-p", &port, "SAVE"])
            .output()
            .unwrap()
            .status
            .success()
    );

    let changes = [
        (
            &a,
            json!({ "jid": "paris@capulet.lit", "password": PASSWORD }),
            "POST /accounts",
        ),
        (&b, Value::Null, "DELETE /accounts/paris@capulet.lit"),
        (
            &a,
            json!({ "password": "another day" }),
            "PATCH /accounts/juliet@capulet.lit",
        ),
        (
            &b,
            json!({ "enabled": false }),
            "PATCH /accounts/juliet@capulet.lit",
        ),
        (&b, Value::Null, "DELETE /accounts/nurse@capulet.lit"),
        (&a, Value::Null, "DELETE /tokens/one"),
        (&b, Value::Null, "DELETE /tokens/two"),
        (
            &b,
            json!({ "rules": [{ "name": "wall", "action": "drop" }] }),
            "PUT /rules",
        ),
        (
            &a,
            json!({ "jid": "hall@conference.capulet.lit" }),
            "POST /rooms",
        ),
        (
            &b,
            json!({ "jid": "romeo@montague.lit", "affiliation": "outcast" }),
            "POST /rooms/hall@conference.capulet.lit/affiliations",
        ),
    ];
    for (node, body, request) in changes {
        let body = if body.is_null() {
            String::new()
        } else {
            format!(" {body}")
        };
        assert!(
            node.status_of(&node.token, &format!("{request}{body}")) < 300,
            "{request}"
        );
    }
    // The third node has seen none of these changes.
    let mut c = cluster.start(2);
    muster_kit::wait_until(|| c.access_changes() >= a.access_changes());
    for mut writer in [a, b] {
        writer.running.take().unwrap().stop().unwrap();
    }
    redis.kill();
    redis.start().unwrap();

    let get = |path: &str| {
        let answer = || {
            c.send(
                &vec![("authorization", c.token.clone())],
                &format!("GET {path}"),
            )
        };
        eventually(|| {
            Some(answer())
                .filter(|it| it.0 < 500)
                .ok_or(path.to_owned())
        })
    };
    assert_eq!(
        ["paris", "nurse"].map(|name| get(&format!("/accounts/{name}@capulet.lit")).0),
        [404; 2]
    );
    assert_eq!(get("/accounts/juliet@capulet.lit").1["enabled"], false);
    // The other writes of the stopped nodes are lost.
    muster_kit::wait_until(|| {
        c.running
            .as_ref()
            .unwrap()
            .system()
            .unwrap()
            .has_found_lost_writes()
    });
    c.restart();
    assert_eq!(
        tokens.map(|token| c.status_of(&token, "GET /status")),
        [401; 2]
    );
    assert_eq!(
        c.does("GET", "/rules", "/rules", Value::Null)["rules"][0]["name"],
        "wall"
    );
    assert_eq!(
        c.does(
            "GET",
            "/rooms/{jid}",
            "/rooms/hall@conference.capulet.lit",
            Value::Null
        )["banned"],
        1
    );
}

#[test]
#[ignore = "needs Redis: make test-all"]
fn the_doctor_names_an_asynchronous_standby() {
    let mut master = Redis::temporary("repl-diskless-sync-delay 0").unwrap();
    let mut replica =
        Redis::temporary(&format!("replicaof 127.0.0.1 {}", master.address.port())).unwrap();
    master.start().unwrap();
    replica.start().unwrap();
    let cluster = Cluster::with_redis(master.address);
    let node = cluster.start(0);
    let warning = format!(
        "The standby {} of the store is asynchronous.",
        replica.address
    );
    let finding = eventually(|| {
        let report = node.does("POST", "/cluster/checks", "/cluster/checks", json!({}));
        let mut findings = report["findings"].as_array().unwrap().iter();
        findings
            .find(|it| it["what"].as_str().unwrap().starts_with(&warning))
            .cloned()
            .ok_or(report.to_string())
    });
    assert_eq!(finding["level"], "warning");
}

#[test]
#[ignore = "slow: make test-all"]
fn a_node_without_a_lease_refuses_all_changes_except_those_of_nodes() {
    let cluster = Cluster::new();
    let mut a = cluster.start(0);
    let mut victims = [1, 2].map(|number| Server::start(&cluster, number));
    victims[1].wait_for_nodes(3);
    let system = a.running.as_ref().unwrap().system().unwrap();

    // A running victim would vote against a dead one, and `a` would then keep its lease.
    for victim in &mut victims {
        victim.process.suspend().unwrap();
    }
    for victim in &mut victims {
        victim.process.kill().unwrap();
    }
    muster_kit::wait_until(|| {
        system
            .is_ready()
            .is_err_and(|why| why.starts_with("no lease"))
    });
    let requests = [
        (
            r#"PUT /rules {"rules":[{"name":"wall","action":"drop"}]}"#,
            503,
        ),
        (r#"POST /tokens {"name":"one","scopes":["read"]}"#, 503),
        (
            r#"POST /accounts {"jid":"paris@capulet.lit","password":"correct horse"}"#,
            503,
        ),
        ("DELETE /nodes/node-9", 404),
        ("POST /nodes/node-9/drain", 404),
        ("GET /status", 200),
    ];
    std::thread::scope(|threads| {
        for (request, status) in requests {
            let a = &a;
            threads.spawn(move || assert_eq!(a.status_of(&a.token, request), status, "{request}"));
        }
    });
    assert_eq!(
        a.does("GET", "/rules", "/rules", Value::Null)["rules"],
        json!([])
    );
    a.kill();
}
