//! A wall, a journal and lists of conversations in a history. [`muster_kit::platform`]
//! describes their four users.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use muster_kit::platform::{GROUPS, PlatformProbe, USERS};
use muster_proto::BareJid;
use muster_proto::events::journal::JOURNAL_HEADS;
use muster_proto::events::verify::Verifier;
use muster_proto::events::{self, EVENTS, QUEUES, Receiver};
use muster_proto::groups::{self, Group, GroupId};
use muster_proto::options::Options;
use muster_proto::rules::{self, RuleList};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::client::connection::DOMAIN;
use crate::client::session::{Kind, Message};
use crate::client::{Client, Role};
use crate::external::domain_of;
use crate::fault::FaultTargets;
use crate::invariant::Invariant;
use crate::oracle::{Oracle, Phase};
use crate::rng::Rng;
use crate::store::Store;
use crate::tasks::NodeTasks;

const JOURNAL: &str = "vault";
/// The number of the first user's account.
const FIRST: usize = 200;
/// The time in which all nodes and sites learn new groups and rules.
const SPREAD_TIME: Duration = Duration::from_secs(7);
/// The time limit for reading the archives and the last lists.
const QUERY_TIME_MAX: Duration = Duration::from_secs(30);
/// The time limit for sending the last records: the longest pause of a sender, and a minute.
const SEND_TIME_MAX: Duration = Duration::from_secs(360);

/// A deliberate defect, which one invariant must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// The rule of the wall only counts.
    OpenWall,
    /// The store loses each tenth record of the journal.
    LostRecords,
    /// Read markers do not reach the server.
    LostMarkers,
}

/// Switches on the lists of conversations, and a journal of all addresses. Without a sender, its
/// records stay in the store.
pub(crate) fn configure(options: &mut Options) {
    options.inbox = true;
    options.receivers = vec![Receiver::journal(JOURNAL, &["*"])];
}

/// The local parts of the accounts, which must exist before [`Platform::start`].
pub(crate) fn users() -> [String; USERS] {
    std::array::from_fn(|user| format!("u{}", FIRST + user))
}

/// The running users.
pub(crate) struct Platform {
    probes: Vec<Rc<RefCell<PlatformProbe>>>,
    /// Gives these users their phase. The other clients check the invariants of sessions.
    phases: Rc<Oracle>,
    defect: Option<Defect>,
    tasks: Option<Arc<dyn NodeTasks>>,
}

impl Platform {
    /// Stores the groups and the wall at the first cluster. Then user `n` connects to the cluster
    /// `n`, modulo their number.
    pub async fn start(clusters: &[FaultTargets], defect: Option<Defect>, rng: &mut Rng) -> Self {
        clusters[0].nodes.spawn(0, async move |system| {
            let host = system.accounts();
            let address = |text: String| BareJid::new(&text).expect("a plain address");
            for (index, name) in GROUPS.into_iter().enumerate() {
                let id = GroupId::new(DOMAIN, name);
                let rooms = [address(format!("{name}@conference.{DOMAIN}"))].into();
                let sees = GROUPS[..index].iter().map(ToString::to_string).collect();
                groups::put(&host, &id, &Group { rooms, sees, ..Group::named(name) })
                    .await
                    .expect("no fault yet");
                let members =
                    [0, 1].map(|it| address(format!("{}@{DOMAIN}", users()[2 * index + it])).into());
                groups::change_members(&host, &id, &members, &[]).await.expect("no fault yet");
            }
            let [from, to] = GROUPS.map(|name| [format!("group:{DOMAIN}/{name}")]);
            let mut wall =
                json!({ "name": "wall", "from": from, "to": to, "both_ways": true, "action": "refuse" });
            wall["count_only"] = (defect == Some(Defect::OpenWall)).into();
            let list = RuleList::new(rules::ALL_DOMAINS, vec![serde_json::from_value(wall).expect("a rule")]);
            rules::store(&host, &list.expect("a valid rule")).await.expect("no fault yet");
        });
        sleep(SPREAD_TIME).await;
        let phases = Rc::new(Oracle::new(clusters[0].history.clone(), vec![]));
        let addresses = users().map(|user| format!("{user}@{DOMAIN}/x"));
        let start = |user: usize| {
            let mut probe = PlatformProbe::new(user, &addresses, &format!("conference.{DOMAIN}"));
            probe.loses_markers = defect == Some(Defect::LostMarkers);
            let probe = Rc::new(RefCell::new(probe));
            let cluster = clusters[user % clusters.len()].clone();
            let number = FIRST + user;
            let ends = rng.one_in(4);
            let role = Role {
                number,
                peers: vec![],
                rooms: vec![],
                pace: 250,
                asks_again: false,
                ends,
            };
            let client = Client::new(
                role,
                rng.fork(),
                cluster.network,
                cluster.nodes,
                phases.clone(),
            );
            tokio::task::spawn_local(client.with_probe(probe.clone()).run());
            probe
        };
        Self {
            probes: (0..USERS).map(start).collect(),
            phases,
            defect,
            tasks: None,
        }
    }

    /// Lets the check use the records that these tasks have sent.
    pub fn with_tasks(self, tasks: Option<Arc<dyn NodeTasks>>) -> Self {
        Self { tasks, ..self }
    }

    /// The users stop sending.
    pub fn rest(&self) {
        self.phases.set_phase(Phase::Rest);
    }

    /// Reports the violations of the three invariants. The journal must have the accepted
    /// messages of the oracle.
    pub async fn check(&self, stores: &[Store], oracle: &Oracle) {
        self.phases.set_phase(Phase::Last);
        let since = Instant::now();
        while self.probes.iter().any(|probe| !probe.borrow().is_done())
            && since.elapsed() < QUERY_TIME_MAX
        {
            sleep(Duration::from_millis(200)).await;
        }
        for probe in self.probes.iter().map(|probe| probe.borrow()) {
            for what in probe.wall_violations().iter() {
                oracle.fault(Invariant::WallHolds, what);
            }
            for what in probe.unread_violations().iter() {
                oracle.fault(Invariant::UnreadCounts, what);
            }
        }
        let mut records = match &self.tasks {
            Some(tasks) => sent_records(&**tasks, stores).await,
            None => waiting(stores, JOURNAL).await,
        };
        if self.defect == Some(Defect::LostRecords) {
            records.retain(|record| {
                record["number"]
                    .as_u64()
                    .is_some_and(|number| number % 10 != 5)
            });
        }
        check_messages(&records, oracle);
        check_chains(records, stores, oracle);
    }
}

/// The events in the queues of a receiver.
pub(crate) async fn waiting(stores: &[Store], receiver: &str) -> Vec<Value> {
    let mut all = vec![];
    for (store, queue) in stores
        .iter()
        .flat_map(|store| (0..QUEUES).map(move |queue| (store, queue)))
    {
        let events = store
            .select(EVENTS.all(events::queue(receiver, queue)))
            .await;
        all.extend(
            events
                .iter()
                .map(|(_, json)| serde_json::from_slice::<Value>(json).expect("JSON")),
        );
    }
    all
}

/// Waits until the queues of all receivers are empty. Returns the records that the
/// journal has accepted.
async fn sent_records(tasks: &dyn NodeTasks, stores: &[Store]) -> Vec<Value> {
    let since = Instant::now();
    for receiver in tasks.options().receivers {
        while !waiting(stores, &receiver.name).await.is_empty() {
            assert!(
                since.elapsed() < SEND_TIME_MAX,
                "the events of {} are not sent",
                receiver.name
            );
            sleep(Duration::from_secs(1)).await;
        }
    }
    tasks.accepted(JOURNAL)
}

/// Each accepted message has one record at its sender, and one at its receiver or room.
fn check_messages(records: &[Value], oracle: &Oracle) {
    let mut stanzas = BTreeSet::new();
    let mut messages = BTreeSet::new();
    for record in records.iter().filter(|record| record["type"] != "error") {
        let [event, address, id] =
            ["event", "address", "id"].map(|name| record[name].as_str().unwrap_or_default());
        let Some((message, _)) = Message::read(id).filter(|_| record["body"] == id) else {
            continue;
        };
        messages.insert((event, address.to_owned(), message));
        if !stanzas.insert((event, address, id)) {
            oracle.fault(
                Invariant::NotDoubled,
                &format!("the journal of {address} has {id} twice"),
            );
        }
    }
    let account = |number: usize| format!("u{number}@{}", domain_of(number));
    for message in oracle.accepted() {
        let receiver = match message.kind {
            Kind::Chat => ("message", account(message.to)),
            Kind::Room => (
                "room_message",
                format!("r{}@conference.{DOMAIN}", message.to),
            ),
        };
        for (event, address) in [("message_sent", account(message.from)), receiver] {
            if !messages.contains(&(event, address.clone(), message.clone())) {
                let what = format!(
                    "{} was acknowledged, and {address} has no record of it",
                    message.id(0)
                );
                oracle.fault(Invariant::InJournal, &what);
            }
        }
    }
}

/// The chains have no gap and no fork, and end at their stored heads.
fn check_chains(records: Vec<Value>, stores: &[Store], oracle: &Oracle) {
    let mut verifier = Verifier::default();
    let addresses =
        BTreeSet::from_iter(records.iter().map(|record| record["address"].to_string())).len();
    for record in records {
        verifier.add(record);
    }
    for store in stores {
        store.scan(|record| {
            if record.collection == JOURNAL_HEADS.name {
                verifier.expect(
                    record.owner,
                    &serde_json::from_slice(record.value).expect("a head"),
                );
            }
        });
    }
    let report = verifier.finish(0);
    if !report.problems.is_empty() || !report.uncovered.is_empty() || report.chains != addresses {
        oracle.fault(
            Invariant::InJournal,
            &format!("the chains of {addresses} addresses are broken: {report:?}"),
        );
    }
}
