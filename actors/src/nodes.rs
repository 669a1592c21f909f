//! Messages and requests of entities to all nodes: notices to users, settings of administrators, and the list of
//! online users.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_proto::machine;
use muster_proto::runtime_settings::{NodeBroadcast, OnlineUsers, SETTINGS};
use muster_proto::session::Session;
use muster_proto::site::SiteId;
use muster_proto::stanza::Stanza;
use muster_proto::store::StoreError;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::completion::DeliveryContext;
use crate::context::NodeContext;
use crate::entity::Call;
use crate::kinds::EntityKind;
use crate::metrics::count_dropped;
use crate::other_sites::SiteData;
use crate::requests::Request;
use crate::tasks::{Changes, Next};

/// The time limit for nodes to report their online users.
const ONLINE_USERS_TIME_MAX: Duration = Duration::from_secs(5);
/// The time limit for other nodes to confirm a message.
const CONFIRM_TIME_MAX: Duration = Duration::from_secs(3);
/// The interval at which settings are read again, in case a node has missed a change.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(60);
/// With many domains, the interval is this time for each: ten minutes for 10,000.
const SETTINGS_INTERVAL_PER_DOMAIN: Duration = Duration::from_millis(60);
/// The number of domains whose settings are read at once.
const READS_AT_ONCE: usize = 32;

/// A [`NodeBroadcast`] with its stanza as XML. The node handles it, and then responds as to a barrier.
#[derive(Serialize, Deserialize)]
pub(crate) enum Broadcast {
    Announce(Box<str>, String),
    Changed(Box<str>, Box<str>, Option<Box<str>>),
}

impl Request for Broadcast {
    const NAME: &'static str = "broadcast";
    const TIME_MAX: Duration = CONFIRM_TIME_MAX;
    type State = NodeContext;
    type Response = ();

    fn on_arrival(&self, context: &Arc<NodeContext>) {
        match self {
            Self::Announce(domain, xml) => {
                let Ok(message) = Stanza::parse(xml.as_bytes()) else {
                    return count_dropped("unreadable");
                };
                context.kinds.of::<Session>().call_each(|address| {
                    let message = || message.clone().with_to(address.clone());
                    (address.domain().as_str() == &**domain)
                        .then(|| Call::Input(machine::Input::Stanza(message()), DeliveryContext::default()))
                });
            }
            Self::Changed(domain, name, json) => {
                context.options.runtime_settings.set(domain, name, json.as_deref());
                // Changes by two administrators can arrive in any order. The store knows the last one.
                context.settings_outdated.request(Some(domain.to_string()));
            }
        }
    }

    async fn answer(self, context: Arc<NodeContext>, _: SiteId) -> Result<(), String> {
        context
            .requests
            .barrier(context.membership.me(), CONFIRM_TIME_MAX)
            .await
            .map_err(|error| error.to_string())
    }
}

/// Counts the online users of a domain at one node.
#[derive(Serialize, Deserialize)]
pub(crate) struct CountSessions(Box<str>);

impl Request for CountSessions {
    const NAME: &'static str = "count-sessions";
    const TIME_MAX: Duration = ONLINE_USERS_TIME_MAX;
    type State = NodeContext;
    type Response = OnlineUsers;

    async fn answer(self, context: Arc<NodeContext>, _: SiteId) -> Result<OnlineUsers, String> {
        let (users, mut counted) = watch::channel(OnlineUsers::default());
        let node = context.clone();
        context.inspect(
            |address| address.domain().as_str() == &*self.0,
            move |session: &Session| {
                if session.sessions() > 0 {
                    users.send_modify(|users| {
                        users.add(session.address.as_str(), node.features.is_in_use(session))
                    });
                }
            },
        );
        // The last inspected session drops the sender.
        while counted.changed().await.is_ok() {}
        Ok(counted.borrow().clone())
    }
}

impl NodeContext {
    /// Sends a message to this node and all others. The future gives the number of nodes that have not confirmed it in time.
    pub fn broadcast(self: &Arc<Self>, what: NodeBroadcast) -> impl Future<Output = usize> + use<> {
        let request = match what {
            NodeBroadcast::Announce(domain, message) => {
                Broadcast::Announce(domain, String::from_utf8_lossy(&message.to_xml()).into())
            }
            NodeBroadcast::Changed(domain, name, json) => Broadcast::Changed(domain, name, json),
        };
        let responses = self.requests.ask_each(self.membership.others(), &request);
        request.on_arrival(self);
        async { responses.await.iter().filter(|response| response.is_err()).count() }
    }

    /// Waits until the other nodes have handled all earlier messages of this node, or until the timeout.
    pub async fn await_nodes(self: &Arc<Self>) {
        let barrier = |node| self.requests.barrier(node, CONFIRM_TIME_MAX);
        join_all(self.membership.others().into_iter().map(barrier)).await;
    }

    /// The online users of a domain on all nodes that answer in time.
    pub fn online_users(self: &Arc<Self>, domain: &str) -> impl Future<Output = OnlineUsers> + use<> {
        let responses = self.requests.ask_all(&CountSessions(domain.into()));
        async {
            let mut all = OnlineUsers::default();
            responses.await.into_iter().flatten().for_each(|users| all.merge(users));
            all
        }
    }

    async fn read_settings(&self, domain: &str) -> Result<(), StoreError> {
        let revision = self.options.runtime_settings.revision(domain);
        let fields = SETTINGS.raw().all(domain).read(&*self.storage).await?;
        self.options.runtime_settings.replace(domain, revision, fields);
        Ok(())
    }
}

/// Keeps the settings of administrators up to date while the node runs.
pub fn follow_settings(node: &Arc<NodeContext>) {
    let context = node.clone();
    let read = async move |Changes { keys: mut names, is_all }: Changes<String>| {
        if is_all {
            context.sites.load(SiteData::TableOnce).await;
            names = context.options.domains.iter().map(|domain| domain.name.clone()).collect();
        }
        let interval = SETTINGS_INTERVAL_PER_DOMAIN * u32::try_from(names.len()).unwrap_or(u32::MAX);
        let mut outcome = Ok(Next::After(interval.max(SETTINGS_INTERVAL)));
        for some in names.chunks(READS_AT_ONCE) {
            let reads = join_all(some.iter().map(|name| context.read_settings(name))).await;
            outcome = Result::<(), _>::from_iter(reads).and(outcome);
        }
        Ok(outcome?)
    };
    node.tasks.follow("settings", SETTINGS_INTERVAL, &node.settings_outdated, read);
}
