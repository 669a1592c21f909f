//! Nodes (XEP-0060) with many subscribers or many items. `rosters` times personal events.

use crate::wide::Feature;
use crate::wide::bench::Bench;
use crate::wide::client::{Client, ensure_count};
use crate::wide::data::{PUBSUB_NS, body, form, publish};
use crate::wide::server::{Kind, PUBSUB};

pub(super) const FEATURES: &[Feature] = &[
    Feature {
        name: "pubsub",
        size: 50,
        unit: "subscribers",
        runs_on: Kind::any,
        run: subscribers,
    },
    Feature {
        name: "pubsub-items",
        // Each publication takes both peers longer than the one before.
        size: 40,
        unit: "items",
        runs_on: Kind::any,
        run: items,
    },
];

fn subscribers(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let node = bench.name("news");
    let mut clients = bench.clients("user", size + 1)?;
    let mut owner = clients.remove(size);
    create(&mut owner, &node, 10)?;
    clients.iter_mut().try_for_each(Client::go_online)?;

    bench.time("subscribe", || {
        clients.iter_mut().try_for_each(|client| {
            let subscribe = format!("<subscribe node='{node}' jid='{}'/>", client.address);
            let request = format!("<pubsub xmlns='{PUBSUB_NS}'>{subscribe}</pubsub>");
            ensure_count(&client.set(PUBSUB, &request)?, "'subscribed'", 1)
        })
    });

    bench.time("publish 10 items", || {
        for number in 0..10 {
            owner.set(PUBSUB, &note(&node, number))?;
            for client in &mut clients {
                client.expect(&body(number))?;
            }
        }
        Ok(())
    });
    Ok(())
}

fn items(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let node = bench.name("notes");
    let mut owner = bench.clients("owner", 1)?.remove(0);
    create(&mut owner, &node, size)?;

    bench.time("publish them", || {
        (0..size).try_for_each(|number| owner.set(PUBSUB, &note(&node, number)).map(drop))
    });

    bench.time("read them 5 times", || {
        (0..5).try_for_each(|_| {
            let items = owner.get_pages(PUBSUB, |set| {
                format!("<pubsub xmlns='{PUBSUB_NS}'><items node='{node}'/>{set}</pubsub>")
            })?;
            ensure_count(&items, "station", size)
        })
    });
    Ok(())
}

fn create(owner: &mut Client, node: &str, items_max: usize) -> anyhow::Result<()> {
    let items_max = items_max.to_string();
    let fields = [
        ("pubsub#access_model", "open"),
        ("pubsub#max_items", &items_max),
        ("pubsub#persist_items", "1"),
    ];
    let form = form(&format!("{PUBSUB_NS}#node_config"), &fields);
    let create = format!("<create node='{node}'/><configure>{form}</configure>");
    let request = format!("<pubsub xmlns='{PUBSUB_NS}'>{create}</pubsub>");
    owner.set(PUBSUB, &request).map(drop)
}

/// The request that publishes an item.
fn note(node: &str, number: usize) -> String {
    let payload = format!("<note xmlns='urn:example:note'>{}</note>", body(number));
    publish(node, &format!("item{number}"), &payload)
}
