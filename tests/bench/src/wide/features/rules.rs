//! Delivery rules: a long list, and a wall between two groups.

use anyhow::ensure;
use serde_json::{Value, json};

use super::events::Pairs;
use crate::wide::Feature;
use crate::wide::api::{Api, ensure_length, ensure_member, repeat};
use crate::wide::bench::Bench;
use crate::wide::data::{User, chat};
use crate::wide::server::{DOMAIN, Kind};

const MESSAGES: usize = 500;

pub(super) const FEATURES: &[Feature] = &[
    Feature {
        name: "rules",
        size: 200,
        unit: "rules",
        runs_on: Kind::is_muster,
        run: rules,
    },
    Feature {
        name: "wall",
        size: 100,
        unit: "members of each group",
        runs_on: Kind::is_muster,
        run: wall,
    },
];

fn rules(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let api = Api::open(bench)?;
    let mut pairs = Pairs::create(bench, 1)?;
    bench.time("500 messages without", || pairs.chat(MESSAGES));

    // The messages match no rule, so each rule is checked.
    let rule = |number: usize| {
        let (condition, value) = match number % 3 {
            0 => ("from", format!("spammer{number}@example.org")),
            1 => ("to", format!("domain{number}.example")),
            _ => ("text", format!("forbidden phrase {number}")),
        };
        json!({"name": format!("rule{number}"), condition: [value], "action": "refuse"})
    };
    bench.time("set the list", || set(&api, (0..size).map(rule).collect()));
    bench.time("500 messages with", || pairs.chat(MESSAGES));
    bench.time("50 explanations", || {
        let path = format!("/rules/explain?from=spammer0@example.org&to=anybody@{DOMAIN}");
        repeat(50, || ensure_member(&api.get(&path)?, "action", "refuse"))
    });

    set(&api, Vec::new())
}

fn wall(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let [east, west] = ["east", "west"].map(|role| bench.addresses(role, size));
    let outsider = bench.address("outsider");
    bench.seed(east.iter().chain(&west).chain([&outsider]).map(User::new))?;
    for (role, members) in [("east", &east), ("west", &west)] {
        let name = bench.name(role);
        bench.server.add_group(&name, members)?;
    }

    let api = Api::open(bench)?;
    let group = |role| format!("group:{DOMAIN}/{}", bench.name(role));
    let wall = json!({
        "name": "wall", "from": [group("east")], "to": [group("west")],
        "both_ways": true, "action": "refuse",
    });
    bench.time("set the wall", || set(&api, vec![wall]));

    let mut sender = bench.log_in(&east[0])?;
    bench.time("a refused message to each member", || {
        west.iter().try_for_each(|to| {
            sender.send(&chat(to, 0))?;
            let answer = sender.receive()?;
            ensure!(answer.contains("<error"), "{answer}");
            Ok(())
        })
    });

    let mut pairs = Pairs::new(vec![sender], vec![bench.log_in(&outsider)?])?;
    bench.time("500 permitted messages", || pairs.chat(MESSAGES));

    let mut member = bench.log_in(&west[0])?;
    bench.time("first presence of a member", || member.go_online());

    set(&api, Vec::new())
}

/// Replaces the rules of the cluster.
fn set(api: &Api<'_>, rules: Vec<Value>) -> anyhow::Result<()> {
    let counters = api.put("/rules", json!({"rules": rules}))?;
    ensure_length(&counters, "counters", rules.len())
}
