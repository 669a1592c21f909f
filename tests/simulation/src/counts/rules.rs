//! The 1,000 delivery rules whose cost is measured. Each kind of condition must be evaluated for
//! each message, and no rule matches.

use muster_actors::storage::Batch;
use muster_proto::BareJid;
use muster_proto::groups::{GROUP_DOMAINS, GROUP_MEMBERS, GROUP_REVISIONS, GROUPS, Group};
use muster_proto::rules::{ALL_DOMAINS, RULE_REVISIONS, RULES};
use muster_proto::store::CLUSTER;
use serde_json::{Value, json};

use super::meter::{self, Meter};
use super::users::Users;
use super::{Measurement, WINDOWS};
use crate::fault::FaultTargets;
use crate::sites::account;

/// Measures a chat message and a room message on one node with the rules.
pub(super) async fn measure(scene: FaultTargets, meter: Meter) -> [(String, Measurement); 2] {
    let users = Users::start(&scene, WINDOWS).await;
    store(&scene).await;
    let idle = meter.median("idle-rules", WINDOWS, async |_| ()).await;
    let chat = meter
        .median("chat-rules", WINDOWS, async |at| users.chat(at).await)
        .await;
    let room = meter
        .median("room-rules", WINDOWS, async |at| users.say(at).await)
        .await;
    [("chat", chat), ("room", room)].map(|(kind, counts)| {
        let counts = meter::subtract(&counts, &idle);
        (
            format!("1 node, {kind} message, rules"),
            Measurement {
                counts,
                idle: idle.clone(),
            },
        )
    })
}

/// Stores the rules, and a group with the sender and the receiver of the measured messages.
async fn store(scene: &FaultTargets) {
    let members = ["u0", "u1"].map(|name| BareJid::new(&account(name)).expect("an address"));
    let domain = members[0].domain().as_str();
    let revision = vec![1];
    let rule = |number: usize| {
        let mut rule = match number % 3 {
            0 => json!({ "from": [account(&format!("spammer{number}"))], "to": [domain] }),
            1 => {
                json!({ "from": [format!("group:{domain}/staff")], "to": [format!("group:{domain}/g{number}")] })
            }
            _ => {
                json!({ "text": [format!("{} {number}", ["meet", "station", "the", "eight"][number % 4])] })
            }
        };
        (rule["name"], rule["action"], rule["both_ways"]) =
            (json!(number.to_string()), json!("refuse"), json!(true));
        rule
    };
    let rules = Value::from_iter((0..1_000).map(rule))
        .to_string()
        .into_bytes();
    let mut writes = vec![
        RULES.raw().set(CLUSTER, ALL_DOMAINS, &rules),
        RULE_REVISIONS.set(CLUSTER, ALL_DOMAINS, &revision),
        GROUPS.set(
            domain,
            "staff",
            &Group {
                members_see_each_other: false,
                ..Group::named("Staff")
            },
        ),
        GROUP_REVISIONS.set(domain, "staff", &revision),
        GROUP_DOMAINS.set(CLUSTER, domain, &revision),
    ];
    writes.extend(
        members
            .iter()
            .map(|it| GROUP_MEMBERS.set(format!("{domain}/staff"), it, &String::new())),
    );
    scene.store.put(Batch::unfenced(writes)).await;
    tokio::time::sleep(super::SETTLE).await;
    assert_eq!(
        scene
            .nodes
            .ask(0, |system| system.options().rules.is_empty()),
        Some(false)
    );
}
