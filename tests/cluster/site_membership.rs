//! Clusters become sites, replace their certificates and are removed, through the
//! admin API and real TLS.

use std::time::Duration;

use muster_kit::client::LocalpartSuffix;
use muster_kit::poll_until;
use muster_server::node::{Node, Running};
use muster_tests::stage::Nodes;
use muster_tests::stage::sites::SiteNodes;
use serde_json::{Value, json};

#[track_caller]
fn assert_refused((status, answer): (u16, Value), part: &str) {
    assert!(
        status == 409 && answer["error"].as_str().unwrap().contains(part),
        "{status} {answer}"
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_cluster_joins_only_with_a_valid_token_the_same_domains_and_no_addresses() {
    let sites = SiteNodes::start(&[(1, ""), (1, ""), (1, "[[domain]]\nname = \"rome.lit\"\n")]);
    let add = |name: &str| {
        sites.site(0).api(
            "POST",
            "sites/tokens",
            &json!({ "name": name, "addresses": ["a:1"] }),
        )
    };
    assert_refused(add("mantua"), "muster site init NAME");
    sites.site(0).account("rome-caesar@capulet.lit");
    sites.init();
    assert_refused(add("rome"), "rome-caesar@capulet.lit");
    assert_refused(add("verona-north"), "overlaps");
    assert_refused(sites.join(2, &sites.token(2)), "rome.lit");

    let replaced = sites.token(1);
    let token = sites.token(1);
    assert_refused(sites.join(1, &replaced), "unknown");
    assert_refused(sites.join(1, &token[..token.len() - 1]), "damaged");
    let administrator = format!("{}@capulet.lit", LocalpartSuffix::of(0).name("admin"));
    sites.site(1).account(&administrator);
    sites.site(1).account("romeo@montague.lit");
    assert_refused(sites.join(1, &token), "romeo@montague.lit");
    assert_eq!(
        sites.site(1).with_node(0, Running::site_address),
        Some(None)
    );
    assert_eq!(
        sites
            .site(1)
            .api("DELETE", "accounts/romeo@montague.lit", &Value::Null)
            .0,
        200
    );
    assert_eq!(
        sites.join(1, &token),
        (200, json!({ "removed_accounts": [administrator] }))
    );
    assert_refused(sites.join(2, &token), "already used");
    assert!(sites.wait_for_link(0, 1, "up")["round_trip_ms"].is_number());
    sites.site(1).account("pisa-galileo@capulet.lit");
    assert_refused(add("pisa"), "pisa-galileo@capulet.lit");
    assert_refused(
        sites
            .site(0)
            .api("DELETE", "sites/members/mantua", &Value::Null),
        "home of 1 accounts",
    );
    assert_refused(
        sites
            .site(1)
            .api("POST", "sites/tokens", &json!({ "name": "rome" })),
        "at the primary site, verona",
    );
}

#[test]
#[ignore = "slow: make test-all"]
fn a_foreign_certificate_is_refused_until_the_site_joins_again_and_a_removed_site_stays_stopped() {
    let sites = Nodes::sites(&[2, 1], "");
    let old_token = sites.token(1);
    let replace = json!({ "name": "verona", "new_authority": true });
    assert_eq!(sites.site(0).api("POST", "sites/init", &replace).0, 200);
    // Only a new connection shows the new certificate.
    sites.cut(0, 1);
    sites.heal(0, 1);
    for (from, to) in [(0, 1), (1, 0)] {
        let link = sites.wait_for_link(from, to, "refused");
        assert!(
            link["reason"].as_str().unwrap().contains("certificate: "),
            "{link}"
        );
    }
    assert_refused(
        sites.join(1, &old_token),
        "not the one that the token names",
    );
    assert_eq!(sites.join(1, &sites.token(1)).0, 200);
    assert_eq!(sites.wait_for_link(0, 1, "up")["generation"], 0);
    sites.wait_for_link(1, 0, "up");

    assert_eq!(
        sites
            .site(0)
            .api("DELETE", "sites/members/mantua", &Value::Null)
            .0,
        200
    );
    let removed = sites.site(1).take(0);
    poll_until(
        "the removed site stops",
        || removed.has_ended(),
        |has_ended| *has_ended,
    );
    assert!(
        removed
            .wait()
            .unwrap_err()
            .to_string()
            .contains("was removed")
    );
    let restarted = Node::start(sites.site(1).config(0)).unwrap();
    assert!(!restarted.wait_until_ready(Duration::from_secs(30)) && restarted.has_ended());
    assert!(
        restarted
            .wait()
            .unwrap_err()
            .to_string()
            .contains("was removed")
    );
}
