//! The metrics of a new process.

use std::process::Command;

use muster_dev::child::Process;
use muster_kit::eventually;

use super::Scene;

/// Prometheus computes no increase for the first value of a series, so an alert would
/// miss the first event.
#[test]
#[ignore = "slow: make test-all"]
fn every_documented_counter_exists_from_the_start() {
    let scene = Scene::new("");
    let url = format!(
        "http://{}/metrics",
        scene.config().admin_listener().unwrap().address
    );
    let mut serve = Command::new(env!("CARGO_BIN_EXE_muster"));
    serve.arg("serve").arg("--config").arg(&scene.config);
    let _process = Process::start(serve, scene.file("log", "").as_ref()).unwrap();
    let agent: ureq::Agent = ureq::Agent::config_builder().proxy(None).build().into();
    let text = eventually(|| {
        let text = agent
            .get(&url)
            .call()
            .ok()
            .and_then(|mut answer| answer.body_mut().read_to_string().ok());
        text.filter(|text| text.contains("\nmuster_ready 1"))
            .ok_or("the node is not ready".into())
    });
    let rows = include_str!("../../../../docs/metrics.md")
        .lines()
        .filter(|row| row.contains("| counter |"));
    let documented: Vec<_> = rows.filter_map(|row| row.split('`').nth(1)).collect();
    assert!(documented.len() > 40);
    let exists = |name: &str| {
        text.lines()
            .any(|line| line.split([' ', '{']).next() == Some(name))
    };
    // These have a series for each LDAP server, filter or other site, and this node has none.
    let of_servers = [
        "muster_directory_errors_total",
        "muster_directory_queries_total",
        "muster_filter_messages_total",
    ];
    let of_sites = |name: &str| {
        name.starts_with("muster_site_entries_") || name == "muster_site_refusals_total"
    };
    let is_expected = |name: &&str| !of_servers.contains(name) && !of_sites(name);
    let missing: Vec<_> = documented
        .into_iter()
        .filter(is_expected)
        .filter(|name| !exists(name))
        .collect();
    assert!(
        missing.is_empty(),
        "declare values for the labels of these counters: {missing:?}"
    );
    assert!(
        text.contains("\nmuster_storage_reachable 1\n"),
        "a store that nobody has used is reachable"
    );
    assert!(
        text.contains("\nmuster_push_failures_total{reason=\"no_route\"} 0\n"),
        "{text}"
    );
    assert!(text.contains("muster_storage_writes_refused_total{reason=\"full\"} 0"));
}
