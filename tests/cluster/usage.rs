//! The usage of a domain at the change of a month, on the simulated clock.

use std::sync::Arc;
use std::time::Duration;

use muster_actors::now;
use muster_certificates::Certificates;
use muster_config::Config;
use muster_proto::datetime;
use muster_simulation::skip_with_deadlines;
use muster_tenant_state::domains::StoredDomains;
use muster_tenants::usage::{self, Selection, UsageRecorder};
use muster_tests::Player;
use muster_tests::stage::SimulatedNodes;
use serde_json::{Value, json};

const DECEMBER: &str = "2026-12";
const JANUARY: &str = "2027-01";

/// The time until the node's clock shows this date.
fn time_until(nodes: &SimulatedNodes, date: &str) -> Duration {
    let date = datetime::parse(date).unwrap();
    let present = nodes.on_node(0, async |_| now());
    Duration::from_millis(
        date.0
            .checked_sub(present.0)
            .expect("the date is in the future"),
    )
}

/// Starts the tasks of the usage. They store the counts now, and then once a minute.
fn start_recorder(nodes: &SimulatedNodes) {
    nodes.on_node(0, async |system| {
        let text = "[node]\ndata = 'absent'\n[[domain]]\nname = 'capulet.lit'\n";
        let config = Config::parse("muster.toml".as_ref(), text, &[]).unwrap();
        let domains = Arc::new(StoredDomains::new(
            &config,
            Certificates::load(&config).unwrap(),
        ));
        UsageRecorder {
            system,
            ledger: Arc::default(),
            domains,
            node: "n0".into(),
        }
        .start();
    });
}

/// The stored figures of a month: the active accounts and the messages of each row.
fn stored(nodes: &SimulatedNodes, month: &'static str) -> Value {
    nodes.on_node(0, async move |system| {
        let selection = Selection::Domain("capulet.lit".into());
        let page = usage::read(
            &system.accounts(),
            month.parse().unwrap(),
            &selection,
            "",
            10,
        )
        .await
        .unwrap();
        let rows = page.rows.iter().map(|row| json!(row));
        rows.map(|row| json!([row["active_accounts"], row["messages"]]))
            .collect()
    })
}

fn send(player: &Player, messages: usize) {
    for _ in 0..messages {
        player.says("<message to='romeo@montague.lit' type='chat'><body>Adieu</body></message>");
    }
    player.reaches(&player.account());
}

#[test]
fn messages_and_active_accounts_count_for_their_month_although_they_are_stored_in_the_next() {
    let nodes = SimulatedNodes::start(module_path!(), 1);
    let pass_until = |date| nodes.pass(time_until(&nodes, date));
    let skipped = time_until(&nodes, "2026-12-31T23:58:00Z");
    nodes.on_node(0, async move |_| skip_with_deadlines(skipped));
    let mut stage = nodes.stage([0]);
    stage.account("romeo@montague.lit");

    pass_until("2026-12-31T23:58:20Z");
    start_recorder(&nodes);
    let tybalt = stage.bind("tybalt@capulet.lit/street");
    send(&tybalt, 1);
    tybalt.leaves();

    stage.scene("After the last write of December");
    pass_until("2026-12-31T23:59:45Z");
    let juliet = stage.bind("juliet@capulet.lit/balcony");
    let nurse = stage.bind("nurse@capulet.lit/kitchen");
    let _idle = stage.bind("peter@capulet.lit/hall");
    let sampson = stage.bind("sampson@capulet.lit/street");
    send(&sampson, 2);
    sampson.leaves();
    pass_until("2026-12-31T23:59:59Z");
    send(&juliet, 4);

    stage.scene("Before the first write of January");
    pass_until("2027-01-01T00:00:01Z");
    send(&juliet, 8);
    nurse.leaves();
    let gregory = stage.bind("gregory@capulet.lit/street");
    send(&gregory, 16);
    assert_eq!(stored(&nodes, DECEMBER), json!([[1, 1]]));
    assert_eq!(stored(&nodes, JANUARY), json!([]));

    // The nurse and Peter had a session in January, without a login or a message.
    pass_until("2027-01-01T00:00:30Z");
    assert_eq!(stored(&nodes, DECEMBER), json!([[5, 7]]));
    assert_eq!(stored(&nodes, JANUARY), json!([[4, 24]]));

    stage.scene("A later write adds only to January");
    send(&gregory, 1);
    pass_until("2027-01-01T00:01:30Z");
    assert_eq!(stored(&nodes, DECEMBER), json!([[5, 7]]));
    assert_eq!(stored(&nodes, JANUARY), json!([[4, 25]]));
}
