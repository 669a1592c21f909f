//! Messages and requests of entities to all nodes and sites: notices to users, settings of
//! administrators, changes of groups, states of write queues, and lists.
//!
//! A *barrier* is a request that a node answers after it has handled all earlier messages of the
//! sender. The *write queue* of a node has the writes that wait for the store.
//!
//! `Membership::others` includes joining members as well as
//! [active](muster_cluster::Member::is_active) ones. `sites.others()` is `None` unless the cluster
//! is one of several sites.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{Either, LocalBoxFuture, join, join_all};
use jid::Jid;
use muster_cluster::{Member, Role, Slot};
use muster_proto::accounts::AccountQuery;
use muster_proto::groups::GroupId;
use muster_proto::machine::{self, Read};
use muster_proto::runtime_settings::{NodeBroadcast, OnlineUsers, SETTINGS};
use muster_proto::session::Session;
use muster_proto::site::SiteId;
use muster_proto::site::reads::Gathered;
use muster_proto::stanza::Stanza;
use muster_proto::store::{Reply, StoreError};
use muster_proto::write_queue::QueueState;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::kinds::EntityKind;
use crate::message::NodeMessage;
use crate::message::call::Call;
use crate::other_sites::SiteData;
use crate::requests::Request;
use crate::runtime::metrics::count_dropped;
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

/// A [`NodeBroadcast`] with its stanza as XML. The node handles it, and then
/// responds as to a barrier.
#[derive(Serialize, Deserialize)]
pub(crate) enum Broadcast {
    /// A domain, and a message for each of its accounts that has an entity on this node.
    Announce(Box<str>, String),
    /// A domain, the name of a setting, and its new value as JSON. `None`: the setting was removed.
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
                    (address.domain().as_str() == &**domain).then(|| {
                        Call::Input(
                            machine::Input::Stanza(message()),
                            DeliveryContext::default(),
                        )
                    })
                });
            }
            Self::Changed(domain, name, json) => {
                context
                    .options
                    .runtime_settings
                    .set(domain, name, json.as_deref());
                // Changes by two administrators can arrive in any order. The store
                // knows the last one.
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
    const IS_READ: bool = true;
    type State = NodeContext;
    type Response = OnlineUsers;

    async fn answer(self, context: Arc<NodeContext>, _: SiteId) -> Result<OnlineUsers, String> {
        let (users, mut counted) = watch::channel(OnlineUsers::default());
        let node = context.clone();
        // `inspect` runs the closure later, in each selected entity of this node. `is_in_use` means
        // that a client is connected, active and not away.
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
    /// Sends a message to this node and all others. The future gives the number of nodes that have
    /// not confirmed it in time.
    pub fn broadcast(self: &Arc<Self>, what: NodeBroadcast) -> impl Future<Output = usize> + use<> {
        let request = match what {
            NodeBroadcast::Announce(domain, message) => {
                Broadcast::Announce(domain, String::from_utf8_lossy(&message.to_xml()).into())
            }
            NodeBroadcast::Changed(domain, name, json) => Broadcast::Changed(domain, name, json),
        };

        let responses = self.requests.ask_each(self.membership.others(), &request);
        request.on_arrival(self);

        async {
            responses
                .await
                .iter()
                .filter(|response| response.is_err())
                .count()
        }
    }

    /// Waits until the other nodes have handled all earlier messages of this node, or until the
    /// timeout. Returns `false` if a member that is still active has not answered, or lacks a
    /// notice of changed credentials.
    pub async fn await_nodes(self: &Arc<Self>) -> bool {
        let nodes = self.membership.others();
        // This repeats the notices of changed credentials that a full link has refused. It returns
        // the nodes whose links are still full.
        let uninformed = self.send_missed_notices();
        let barrier = |node| self.requests.barrier(node, CONFIRM_TIME_MAX);
        let answers = join_all(nodes.iter().copied().map(barrier)).await;

        let active = self.membership.active_others();
        nodes.iter().zip(answers).all(|(node, answer)| {
            answer.is_ok() && !uninformed.contains(node) || !active.contains(node)
        })
    }

    /// The online users of a domain on all nodes that answer in time.
    pub fn online_users(
        self: &Arc<Self>,
        domain: &str,
    ) -> impl Future<Output = OnlineUsers> + use<> {
        let responses = self.requests.ask_all(&CountSessions(domain.into()));
        async {
            let mut all = OnlineUsers::default();
            for users in responses.await.into_iter().flatten() {
                all.merge(users);
            }
            all
        }
    }

    /// Replaces this node's copy of a domain's settings by the stored ones.
    async fn read_settings(&self, domain: &str) -> Result<(), StoreError> {
        // `replace` does nothing if a broadcast has changed a setting during the read, which
        // raises the revision.
        let revision = self.options.runtime_settings.revision(domain);
        let fields = SETTINGS.raw().all(domain).read(&*self.storage).await?;
        self.options
            .runtime_settings
            .replace(domain, revision, fields);
        Ok(())
    }

    /// Sends a message to the nodes of all sites. The future gives the number of nodes and sites
    /// that have not confirmed it.
    pub(crate) fn broadcast_to_sites(
        self: &Arc<Self>,
        what: NodeBroadcast,
    ) -> LocalBoxFuture<'static, usize> {
        let here = self.broadcast(what.clone());
        let Some(sites) = self.sites.others() else {
            return here.boxed_local();
        };
        let elsewhere = async move { sites.broadcast(what).await };
        join(here, elsewhere)
            .map(|(nodes, sites)| nodes + sites)
            .boxed_local()
    }

    /// The online users of a domain at all sites that answer in time.
    pub(crate) fn online_users_of_sites(
        self: &Arc<Self>,
        domain: Box<str>,
    ) -> LocalBoxFuture<'static, OnlineUsers> {
        let here = self.online_users(&domain);
        let Some(sites) = self.sites.others() else {
            return here.boxed_local();
        };
        Box::pin(async move {
            let (mut all, (others, unanswered)) = join(here, sites.online_users(domain)).await;
            for users in others {
                all.merge(users);
            }
            OnlineUsers { unanswered, ..all }
        })
    }

    /// Reads a list of all sites, or the data of an account at its home.
    pub(crate) async fn gather(self: Arc<Self>, read: Read) -> Result<Gathered, StoreError> {
        match self.sites.others() {
            Some(sites) => sites.read(None, read).await,
            None => self.providers.read(read).await.map(Gathered::from),
        }
    }

    /// Answers the query of an entity. The home registry knows whether an account of
    /// another site exists.
    pub(crate) fn read_for_entity(
        &self,
        read: Read,
    ) -> impl Future<Output = Result<Reply, StoreError>> + use<> {
        match &read {
            Read::Accounts(AccountQuery::Exists(account))
                if self.options.sites.is_enabled()
                    && self.options.load().home(account) != self.options.sites.me() =>
            {
                let record = self.options.sites.homes().get(account.as_str());
                let in_use = record
                    .zip(self.options.sites.table())
                    .filter(|(record, table)| record.is_in_use(table));
                // The entity only asks whether the account exists, so an empty document stands in
                // for its credentials.
                let credentials = in_use.map(|_| b"{}".to_vec());
                Either::Left(std::future::ready(Ok(Reply::Document(credentials))))
            }
            _ => Either::Right(self.providers.read(read)),
        }
    }

    /// Lets all nodes read a changed group. Returns `false` if an active member has neither read it
    /// nor left the view in time.
    pub async fn announce_group(self: &Arc<Self>, id: GroupId) -> bool {
        let request = ReloadGroup(id);
        let here = self.requests.ask(self.membership.me(), &request);

        let (here, others) = join(here, self.requests.confirm(&request)).await;
        here.is_ok() && others.is_ok()
    }

    /// Reports the state of this node's queue to the other nodes. Called twice a second.
    pub fn report_queue_state(&self) {
        // No message waits for the writes of a node that has not gone up.
        let outage = &self.store_outage;
        let table = self.membership.table();
        let is_active = table
            .member_of(self.membership.me())
            .is_some_and(Member::is_active);
        let state = if is_active {
            self.storage.queue_state()
        } else {
            QueueState::Normal
        };

        // A normal state is sent once, when it returns: `report` records the state, and returns
        // whether the previous one was not normal. Other states are repeated at each call.
        if outage.report(self.membership.me(), state) || state != QueueState::Normal {
            for node in self.membership.others() {
                if self.send(node, NodeMessage::WriteQueue(state)).is_err() {
                    count_dropped("queue_state");
                }
            }
        }

        // This counts the duration of an outage, and the time after it in which mailboxes
        // have extra capacity.
        outage.tick();
    }

    /// The state of the queue on the node that owns an account, as last reported.
    pub fn queue_state_of(&self, account: &Jid) -> QueueState {
        if !self.is_account(account) {
            return QueueState::Normal;
        }

        let table = self.membership.table();
        let account = account.to_bare();
        let owner = table.owner(Role::Sessions, Slot::of(account.as_str().as_bytes()));
        let report =
            owner.and_then(|owner| self.store_outage.reports().get(&owner.incarnation).copied());
        report.map_or(QueueState::Normal, |(state, _)| state)
    }
}

/// Keeps the settings of administrators up to date while the node runs.
///
/// A step reads the domains that were reported as changed. At the start, after the interval and
/// after a failure, `is_all` is set and it reads all domains.
pub fn follow_settings(node: &Arc<NodeContext>) {
    let context = node.clone();
    let read = async move |changes: Changes<String>| {
        let Changes {
            keys: mut names,
            is_all,
        } = changes;
        if is_all {
            // The periodic full read also refreshes the table of sites, in case this node
            // has missed a change.
            context.sites.load(SiteData::TableOnce).await;
            names = context
                .options
                .domains
                .iter()
                .map(|domain| domain.name.clone())
                .collect();
        }

        let interval =
            SETTINGS_INTERVAL_PER_DOMAIN * u32::try_from(names.len()).unwrap_or(u32::MAX);
        let mut outcome = Ok(Next::After(interval.max(SETTINGS_INTERVAL)));
        for some in names.chunks(READS_AT_ONCE) {
            let reads = join_all(some.iter().map(|name| context.read_settings(name))).await;
            outcome = Result::<(), _>::from_iter(reads).and(outcome);
        }
        Ok(outcome?)
    };

    node.tasks
        .follow("settings", SETTINGS_INTERVAL, &node.settings_outdated, read);
}

/// The node reads this group from the store, and responds when it acts by it.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReloadGroup(GroupId);

impl Request for ReloadGroup {
    const NAME: &'static str = "reload-group";
    type State = NodeContext;
    type Response = ();

    async fn answer(self, context: Arc<NodeContext>, _: SiteId) -> Result<(), String> {
        // This waits until the task `groups` has read the group, and has told its entities. The
        // barrier below then waits until their threads have run the queued work.
        if !context.group_reloads.refresher.refresh(Some(self.0)).await {
            return Err("the group cannot be read".into());
        }

        context
            .requests
            .barrier(context.membership.me(), CONFIRM_TIME_MAX)
            .await
            .map_err(|error| error.to_string())
    }
}
