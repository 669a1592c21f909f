//! Messages and questions of entities to all nodes: notices to users, settings of administrators, and the list of
//! online users.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use jid::BareJid;
use muster_cluster::simulation;
use muster_proto::service::{Census, ToNodes};
use muster_proto::session::{self, Session};
use muster_proto::store::{Key, Query, Reply, collection};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::context::NodeContext;
use crate::entity::Call;
use crate::kinds::EntityKind;
use crate::questions::BARRIER;
use crate::replication::completion::DeliveryContext;
use crate::transport::message::NodeMessage;

/// The time limit for other nodes to report their online users.
const CENSUS_TIME_MAX: Duration = Duration::from_secs(5);
/// The time limit for other nodes to confirm a message.
const CONFIRM_TIME_MAX: Duration = Duration::from_secs(3);
/// The interval at which settings are read again, in case a node has missed a change.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(60);

/// A message between two nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ToNode {
    /// A message of an entity to all nodes.
    Tell(ToNodes),
    /// A request for the online users of a domain. The number identifies the answer.
    CensusAsked(u64, Box<str>),
    /// The answer to that request.
    Census(u64, Census),
}

/// Requests that other nodes have not answered yet.
#[derive(Default)]
pub struct Censuses(Mutex<HashMap<u64, mpsc::UnboundedSender<Census>>>);

impl Censuses {
    fn open(&self) -> MutexGuard<'_, HashMap<u64, mpsc::UnboundedSender<Census>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The continuation after the sessions of a node are counted.
type Report = Box<dyn FnOnce(Census) + Send>;

/// Counts the sessions of this node, and reports after the last one.
struct Counting {
    census: Mutex<Census>,
    report: Mutex<Option<Report>>,
}

impl Drop for Counting {
    fn drop(&mut self) {
        let census = std::mem::take(self.census.get_mut().unwrap_or_else(PoisonError::into_inner));
        let report = self.report.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        report.into_iter().for_each(|report| report(census.clone()));
    }
}

fn is_account_of(address: &BareJid, domain: &str) -> bool {
    address.node().is_some() && address.domain().as_str() == domain
}

impl NodeContext {
    /// Sends a message to this node and all others. The future gives the number of nodes that have not confirmed it in time.
    pub fn tell_nodes(self: &Arc<Self>, what: ToNodes) -> impl Future<Output = usize> + use<> {
        let confirmations =
            join_all(self.others().into_iter().map(|node| self.tell_node(node, what.clone())));
        self.told(what);
        async { confirmations.await.into_iter().filter(|is_confirmed| !is_confirmed).count() }
    }

    /// Sends a message to another node. The future gives whether that node has handled it.
    fn tell_node(self: &Arc<Self>, node: u64, what: ToNodes) -> impl Future<Output = bool> + use<> {
        let is_sent = self.send(node, NodeMessage::ToNode(ToNode::Tell(what))).is_ok();
        if !is_sent {
            self.count_dropped("to_node");
        }
        let context = self.clone();
        async move {
            is_sent && matches!(timeout(CONFIRM_TIME_MAX, context.ask_node(node, BARRIER)).await, Ok(Ok(_)))
        }
    }

    /// Waits until the other nodes have handled all earlier messages of this node, or until the timeout.
    pub async fn await_nodes(self: &Arc<Self>) {
        let confirmation = |node| timeout(CONFIRM_TIME_MAX, self.ask_node(node, BARRIER));
        join_all(self.others().into_iter().map(confirmation)).await;
    }

    /// Handles a message of another node.
    pub fn hear_node(self: &Arc<Self>, from: u64, message: ToNode) {
        match message {
            ToNode::Tell(what) => self.told(what),
            ToNode::CensusAsked(number, domain) => {
                let context = self.clone();
                let report = move |census| {
                    if context.send(from, NodeMessage::ToNode(ToNode::Census(number, census))).is_err() {
                        context.count_dropped("census");
                    }
                };
                self.count_here(&domain, Box::new(report));
            }
            ToNode::Census(number, census) => {
                // The answer arrived too late if there is no receiver.
                self.censuses.open().get(&number).map(|report| report.send(census));
            }
        }
    }

    fn told(self: &Arc<Self>, what: ToNodes) {
        match what {
            ToNodes::Announce(domain, message) => self.kinds.of::<Session>().call_each(|address| {
                let message = || message.clone().with_to(address.clone());
                is_account_of(address, &domain)
                    .then(|| Call::Input(session::Input::Stanza(message()), DeliveryContext::default()))
            }),
            ToNodes::Changed(domain, name, json) => {
                self.options.live.set(&domain, &name, json.as_deref());
                // Changes by two administrators can arrive in any order. The store knows the last one.
                self.settings_outdated.notify_one();
            }
        }
    }

    /// The online users of a domain on all nodes that answer in time.
    pub fn census(self: &Arc<Self>, domain: &str) -> impl Future<Output = Census> + use<> {
        let number = simulation::random();
        let (report, mut reports) = mpsc::unbounded_channel();
        self.censuses.open().insert(number, report);
        let (counted, here) = oneshot::channel();
        // The session that has asked may have ended.
        self.count_here(domain, Box::new(move |census| drop(counted.send(census))));
        let asks = |node: &u64| {
            self.send(*node, NodeMessage::ToNode(ToNode::CensusAsked(number, domain.into()))).is_ok()
        };
        let asked = self.others().iter().filter(|node| asks(node)).count();
        let context = self.clone();
        async move {
            let deadline = Instant::now() + CENSUS_TIME_MAX;
            let mut all = here.await.unwrap_or_default();
            for _ in 0..asked {
                match tokio::time::timeout_at(deadline, reports.recv()).await {
                    Ok(Some(census)) => all.merge(census),
                    Ok(None) | Err(_) => break,
                }
            }
            context.censuses.open().remove(&number);
            all
        }
    }

    fn count_here(self: &Arc<Self>, domain: &str, report: Report) {
        let context = self.clone();
        let counting = Counting { census: Mutex::default(), report: Mutex::new(Some(report)) };
        self.look_at(
            |address| is_account_of(address, domain),
            move |session: &Session| {
                if session.sessions() > 0 {
                    let mut census = counting.census.lock().unwrap_or_else(PoisonError::into_inner);
                    census.add(session.address.as_str(), context.features.is_in_use(session));
                }
            },
        );
    }

    async fn read_settings(&self) {
        for domain in &self.options.domains {
            let key = Key::new(collection::SETTINGS, domain.name.as_str());
            let revision = self.options.live.revision(&domain.name);
            match self.storage.query(Query::Map(key)).await {
                Ok(Reply::Map(fields)) => self.options.live.replace(&domain.name, revision, fields),
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "the settings of administrators could not be read"),
            }
        }
    }
}

/// Keeps the settings of administrators up to date while the node runs.
pub async fn follow_settings(context: Weak<NodeContext>, outdated: Arc<Notify>) {
    while let Some(context) = context.upgrade() {
        context.read_settings().await;
        drop(context);
        let _ = timeout(SETTINGS_INTERVAL, outdated.notified()).await;
    }
}
