//! Messages and requests of entities to all nodes: notices to users, settings of administrators, and the list of
//! online users.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use muster_proto::runtime_settings::{NodeBroadcast, OnlineUsers};
use muster_proto::session::{self, Session};
use muster_proto::store::{Key, Query, Reply, collection};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::admin_rpc::{Request, Response};
use crate::context::NodeContext;
use crate::entity::Call;
use crate::kinds::EntityKind;
use crate::replication::completion::DeliveryContext;

/// The time limit for nodes to report their online users.
const ONLINE_USERS_TIME_MAX: Duration = Duration::from_secs(5);
/// The time limit for other nodes to confirm a message.
const CONFIRM_TIME_MAX: Duration = Duration::from_secs(3);
/// The interval at which settings are read again, in case a node has missed a change.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(60);

/// The continuation after the sessions of a node are counted.
pub type Report = Box<dyn FnOnce(OnlineUsers) + Send>;

/// Counts the sessions of this node, and reports after the last one.
struct SessionCounter {
    users: Mutex<OnlineUsers>,
    report: Mutex<Option<Report>>,
}

impl Drop for SessionCounter {
    fn drop(&mut self) {
        let users = std::mem::take(self.users.get_mut().unwrap_or_else(PoisonError::into_inner));
        let report = self.report.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(report) = report {
            report(users);
        }
    }
}

impl NodeContext {
    /// Sends a message to this node and all others. The future gives the number of nodes that have not confirmed it in time.
    pub fn broadcast(self: &Arc<Self>, what: NodeBroadcast) -> impl Future<Output = usize> + use<> {
        let notify = |node| self.request(node, Request::Notify(what.clone()), CONFIRM_TIME_MAX);
        let responses = join_all(self.others().into_iter().map(notify).collect::<Vec<_>>());
        self.handle_broadcast(what);
        async { responses.await.iter().filter(|response| response.is_err()).count() }
    }

    /// Waits until the other nodes have handled all earlier messages of this node, or until the timeout.
    pub async fn await_nodes(self: &Arc<Self>) {
        let barrier = |node| self.request(node, Request::Barrier, CONFIRM_TIME_MAX);
        join_all(self.others().into_iter().map(barrier)).await;
    }

    /// Handles a message of an entity to all nodes.
    pub fn handle_broadcast(self: &Arc<Self>, what: NodeBroadcast) {
        match what {
            NodeBroadcast::Announce(domain, message) => self.kinds.of::<Session>().call_each(|address| {
                let message = || message.clone().with_to(address.clone());
                (address.domain().as_str() == &*domain)
                    .then(|| Call::Input(session::Input::Stanza(message()), DeliveryContext::default()))
            }),
            NodeBroadcast::Changed(domain, name, json) => {
                self.options.runtime_settings.set(&domain, &name, json.as_deref());
                // Changes by two administrators can arrive in any order. The store knows the last one.
                self.settings_outdated.notify_one();
            }
        }
    }

    /// The online users of a domain on all nodes that answer in time.
    pub fn online_users(self: &Arc<Self>, domain: &str) -> impl Future<Output = OnlineUsers> + use<> {
        let ask = |node| self.request(node, Request::OnlineUsers(domain.into()), ONLINE_USERS_TIME_MAX);
        let requests: Vec<_> = [self.me()].into_iter().chain(self.others()).map(ask).collect();
        async {
            let mut all = OnlineUsers::default();
            for response in join_all(requests).await {
                if let Ok(Response::OnlineUsers(users)) = response {
                    all.merge(users);
                }
            }
            all
        }
    }

    /// Counts the online users of a domain at this node.
    pub fn count_online_users(self: &Arc<Self>, domain: &str, report: Report) {
        let context = self.clone();
        let counting = SessionCounter { users: Mutex::default(), report: Mutex::new(Some(report)) };
        self.inspect(
            |address| address.domain().as_str() == domain,
            move |session: &Session| {
                if session.sessions() > 0 {
                    let mut users = counting.users.lock().unwrap_or_else(PoisonError::into_inner);
                    users.add(session.address.as_str(), context.features.is_in_use(session));
                }
            },
        );
    }

    async fn read_settings(&self) {
        for domain in self.options.domains.iter() {
            let key = Key::new(collection::SETTINGS, domain.name.as_str());
            let revision = self.options.runtime_settings.revision(&domain.name);
            match self.storage.query(Query::Map(key)).await {
                Ok(Reply::Map(fields)) => {
                    self.options.runtime_settings.replace(&domain.name, revision, fields)
                }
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
