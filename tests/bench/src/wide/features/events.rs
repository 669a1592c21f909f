//! Messages with a webhook and with a journal, each beside the same messages without.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::wide::Feature;
use crate::wide::api::{Api, ensure_member, text};
use crate::wide::bench::Bench;
use crate::wide::client::{Client, ensure_count};
use crate::wide::data::chat;
use crate::wide::receiver::Receiver;
use crate::wide::server::Kind;

/// The pairs of users that a journal covers.
const PAIRS: usize = 20;
/// The messages that each sender writes before the receivers read.
const WINDOW: usize = 50;

pub(super) const FEATURES: &[Feature] = &[
    Feature {
        name: "webhook",
        size: 100,
        unit: "messages to one account",
        runs_on: Kind::is_muster,
        run: webhook,
    },
    Feature {
        name: "journal",
        size: 500,
        unit: "messages of 20 pairs",
        runs_on: Kind::is_muster,
        run: journal,
    },
];

/// Senders with their receivers.
pub(super) struct Pairs {
    senders: Vec<Client>,
    receivers: Vec<Client>,
}

impl Pairs {
    /// Brings the receivers online, and sends one message in each pair.
    pub(super) fn new(senders: Vec<Client>, mut receivers: Vec<Client>) -> anyhow::Result<Self> {
        receivers.iter_mut().try_for_each(Client::go_online)?;
        let mut pairs = Self { senders, receivers };
        pairs.chat(pairs.senders.len())?;
        Ok(pairs)
    }

    /// Pairs of new accounts.
    pub(super) fn create(bench: &Bench<'_>, count: usize) -> anyhow::Result<Self> {
        let mut senders = bench.clients("pair", 2 * count)?;
        let receivers = senders.split_off(count);
        Self::new(senders, receivers)
    }

    /// Sends `count` messages, with the pairs in turn, and waits until all have arrived.
    pub(super) fn chat(&mut self, count: usize) -> anyhow::Result<()> {
        let pairs = self.senders.len();
        let numbers: Vec<_> = (0..count).collect();

        for window in numbers.chunks(WINDOW * pairs) {
            for number in window {
                let to = &self.receivers[number % pairs].address;
                self.senders[number % pairs].send(&chat(to, *number))?;
            }
            for number in window {
                self.receivers[number % pairs].expect(&format!("word{number}<"))?;
            }
        }
        Ok(())
    }

    fn addresses(&self) -> Vec<String> {
        let clients = self.senders.iter().chain(&self.receivers);
        clients.map(|client| client.address.clone()).collect()
    }
}

fn webhook(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let api = Api::open(bench)?;
    let receiver = Receiver::start()?;
    let mut pairs = Pairs::create(bench, 1)?;
    bench.time("without", || pairs.chat(size));

    for (operation, batch_max) in [("one event in a request", 1), ("batches of 100", 100)] {
        let name = bench.name(&batch_max.to_string());
        let webhook = json!({
            "name": name, "url": receiver.url(), "batch_max": batch_max,
            "events": ["message"], "addresses": [pairs.receivers[0].address],
        });
        ensure_member(&api.post("/webhooks", webhook)?, "name", name.as_str())?;

        bench.time(operation, || {
            pairs.chat(size)?;
            collect(bench, &receiver, size).map(drop)
        });
        api.delete(&format!("/webhooks/{name}"))?;
    }
    Ok(())
}

fn journal(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let api = Api::open(bench)?;
    let receiver = Receiver::start()?;
    let mut pairs = Pairs::create(bench, PAIRS)?;
    bench.time("without", || pairs.chat(size));

    let name = bench.name("vault");
    let journal = json!({
        "name": name, "url": receiver.url(), "batch_max": 100,
        "journal": true, "addresses": pairs.addresses(),
    });
    api.post("/webhooks", journal)?;

    // The sender and the receiver each have a record of a message.
    let mut records = Vec::new();
    bench.time("with", || {
        pairs.chat(size)?;
        records = collect(bench, &receiver, 2 * size)?;
        Ok(())
    });

    let file = bench.path("records.json").to_string_lossy().into_owned();
    std::fs::write(&file, serde_json::to_vec(&records)?)?;
    bench.time("verify", || {
        bench.muster(&["journal", "verify", &name, &file]).map(drop)
    });
    bench.time("export of one user", || {
        let user = &pairs.receivers[0].address;
        let export = bench.muster(&["journal", "export", &name, &file, "--user", user])?;
        ensure_count(&export, "\"event_id\"", 2 * size.div_ceil(PAIRS))
    });

    api.delete(&format!("/webhooks/{name}"))
}

/// Waits for `count` different events.
fn collect(bench: &Bench<'_>, receiver: &Receiver, count: usize) -> anyhow::Result<Vec<Value>> {
    let mut events = BTreeMap::new();
    while events.len() < count {
        let batch = match serde_json::from_slice(&receiver.next(bench.deadline())?)? {
            Value::Array(batch) => batch,
            event => vec![event],
        };
        for event in batch {
            events.insert(text(&event, "event_id")?, event);
        }
    }
    Ok(events.into_values().collect())
}
