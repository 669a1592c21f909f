//! Administrative requests: this node sends a request to a node, an account or a room, and waits for the response.
//!
//! Nodes get a [`Request`]. Accounts and rooms get a stanza from an address of the server itself, so it is routed like
//! any other. The resource of that address contains the node and the id of the request. A message shows its sender to
//! users, so it carries the id in its trace, and its refusal is reported to all nodes.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use jid::{BareJid, Jid};
use muster_cluster::map::HashMap;
use muster_cluster::{hash64, simulation};
use muster_proto::groups::GroupId;
use muster_proto::runtime_settings::{NodeBroadcast, OnlineUsers};
use muster_proto::session::Order;
use muster_proto::site::SiteId;
use muster_proto::stanza::{Stanza, Trace};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::context::NodeContext;
use crate::replication::completion::{Completion, DeliveryContext, IdempotencyKey};
use crate::site::repair::RepairWork;
use crate::site::table::SitesRequest;
use crate::system::System;
use crate::transport::message::NodeMessage;

/// The time limit for an answer.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(10);
/// The number of waiting requests of the administration API. Later ones get no answer.
const WAITING_MAX: usize = 64;
/// The prefix of the JID resources that receive responses.
const RESOURCE_PREFIX: &str = "muster-";

/// A request to a node itself, not to an account or a room.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// The node responds when its threads have run their queued work. Links keep the order, so the response confirms that
    /// all earlier messages have arrived.
    Barrier,
    /// A message of an entity to all nodes. The node handles it, and then responds as to a barrier.
    Notify(NodeBroadcast),
    /// Asks for the online users of this domain.
    OnlineUsers(Box<str>),
    /// A request of the administration API: see [`System::admin_requests`].
    Admin(Box<str>),
    /// The node reads this group from the store, and responds when it acts by it.
    ReloadGroup(GroupId),
    /// A request about the sites.
    Sites(SitesRequest),
    /// A request about the home registry, as JSON.
    Homes(Box<str>),
    /// A request about the logs between sites.
    SiteLogs(crate::site::logs::LogRequest),
    /// The node copies the changes of the primary site, also the settings of this domain. It responds with a text after a failure.
    CopyChanges(Box<str>),
    /// The node takes part in a repair with another site.
    Repair((SiteId, RepairWork)),
}

/// The response to a [`Request`], or to a stanza of [`System::request`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Response {
    /// The barrier has passed.
    Done,
    /// The online users of the responding node.
    OnlineUsers(OnlineUsers),
    /// The answer of the administration API, or a stanza as XML.
    Text(Box<str>),
}

/// The reason why a request has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The node cannot be reached, or runs a version that does not know requests.
    #[error("the node cannot be reached now, or runs an older version")]
    Unreachable,
    /// No answer came in time.
    #[error("no answer came in time; please try again")]
    Timeout,
    /// Too many orders and notices wait for an outbox of another site. Nothing was sent.
    #[error("too many entries wait for another site; please try again later")]
    Busy,
}

/// A request that a node has sent to this node's administration API.
pub struct AdminRequest {
    /// The text.
    pub text: Box<str>,
    id: u64,
    from: u64,
    context: Weak<NodeContext>,
}

impl AdminRequest {
    /// Sends the answer. If it cannot be sent, the asking node reports a timeout.
    pub fn answer(self, text: impl Into<Box<str>>) {
        let Some(context) = self.context.upgrade() else { return };
        context.respond(self.from, self.id, Response::Text(text.into()));
    }
}

/// The pending requests of this node, and the receiver of requests for its administration API.
#[derive(Default)]
pub struct Requests {
    pending: Mutex<HashMap<u64, oneshot::Sender<Response>>>,
    admin: OnceLock<mpsc::Sender<AdminRequest>>,
}

impl Requests {
    fn pending(&self) -> MutexGuard<'_, HashMap<u64, oneshot::Sender<Response>>> {
        self.pending.lock()
    }
}

/// A request without a response yet. It is forgotten when dropped.
struct PendingRequest {
    context: Arc<NodeContext>,
    id: u64,
    response: oneshot::Receiver<Response>,
}

impl PendingRequest {
    fn new(context: &Arc<NodeContext>) -> Self {
        // The id is unpredictable, so that no client can forge the response.
        let id = Trace::awaited(simulation::random()).0;
        let (sender, response) = oneshot::channel();
        context.requests.pending().insert(id, sender);
        Self { context: context.clone(), id, response }
    }

    async fn wait(mut self, time_max: Duration) -> Result<Response, RequestError> {
        let response = tokio::time::timeout(time_max, &mut self.response).await;
        response.ok().and_then(Result::ok).ok_or(RequestError::Timeout)
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.context.requests.pending().remove(&self.id);
    }
}

impl Response {
    fn of_stanza(stanza: &Stanza) -> Self {
        Self::Text(String::from_utf8_lossy(&stanza.to_xml()).into())
    }

    fn into_text(self) -> Result<Box<str>, RequestError> {
        let Self::Text(text) = self else { return Err(RequestError::Unreachable) };
        Ok(text)
    }

    fn into_stanza(self) -> Result<Stanza, RequestError> {
        Stanza::parse(self.into_text()?.as_bytes()).map_err(|_| RequestError::Unreachable)
    }
}

/// The node and the id of the request in this address.
fn parse_request_address(jid: &Jid) -> Option<(u64, u64)> {
    let (node, number) = jid.resource()?.as_str().strip_prefix(RESOURCE_PREFIX)?.split_once('-')?;
    Some((node.parse().ok()?, number.parse().ok()?))
}

impl NodeContext {
    /// Passes a stanza to the node whose request it answers.
    ///
    /// # Errors
    /// Returns the stanza if it has another receiver.
    pub fn take_response(self: &Arc<Self>, stanza: Stanza) -> Result<(), Stanza> {
        let ours = stanza.to.as_ref().filter(|to| self.options.host(to.domain().as_str()).is_some());
        let Some((node, id)) = ours.and_then(parse_request_address) else { return Err(stanza) };
        if stanza.is_answer() {
            self.respond(node, id, Response::of_stanza(&stanza));
        }
        Ok(())
    }

    /// Whether the stanza refuses a message of [`System::send`]. An occupant's error goes to its room and does not count.
    pub(crate) fn is_awaited_refusal(&self, stanza: &Stanza) -> bool {
        stanza.trace.is_awaited()
            && stanza.is_answer()
            && stanza.to.as_ref().is_some_and(|to| self.options.domain(to.domain().as_str()).is_some())
    }

    /// Reports a refusal to the node that waits for it.
    pub(crate) fn report_awaited_refusal(&self, error: &Stanza) {
        for node in self.others().into_iter().chain([self.me()]) {
            self.respond(node, error.trace.0, Response::of_stanza(error));
        }
    }

    /// Sends a request to the node of that incarnation, which can be this one. The request leaves at once; the future waits
    /// at most `time_max` for the response.
    pub fn request(
        self: &Arc<Self>,
        node: u64,
        request: Request,
        time_max: Duration,
    ) -> impl Future<Output = Result<Response, RequestError>> + use<> {
        let pending = PendingRequest::new(self);
        let is_sent = if node == self.me() {
            self.handle_request(node, pending.id, request);
            true
        } else {
            self.send(node, NodeMessage::Request { id: pending.id, request }).is_ok()
        };
        async move { if is_sent { pending.wait(time_max).await } else { Err(RequestError::Unreachable) } }
    }

    /// Sends a request to an account or a room in the name of the server. The request leaves at once.
    pub(crate) fn request_entity(
        self: &Arc<Self>,
        request: Stanza,
    ) -> impl Future<Output = Result<Stanza, RequestError>> + use<> {
        let pending = PendingRequest::new(self);
        let from = self.options.domains.first().and_then(|domain| {
            Jid::new(&format!("{}/{RESOURCE_PREFIX}{}-{}", domain.name, self.me(), pending.id)).ok()
        });
        let sent = from.map(|from| {
            let id = self.options.host_request_id(pending.id.to_string());
            self.route(request.with_from(from).with_id(&id), DeliveryContext::default());
        });
        async move {
            sent.ok_or(RequestError::Unreachable)?;
            pending.wait(RESPONSE_TIME_MAX).await?.into_stanza()
        }
    }

    /// Handles a request of a node.
    pub fn handle_request(self: &Arc<Self>, from: u64, id: u64, request: Request) {
        let context = self.clone();
        match request {
            Request::Barrier => {
                let passed = Completion::new(move || context.respond(from, id, Response::Done));
                for executor in &self.executors {
                    let passed = passed.clone();
                    executor.run(move || passed.settle());
                }
                passed.settle();
            }
            Request::Notify(what) => {
                self.handle_broadcast(what);
                self.handle_request(from, id, Request::Barrier);
            }
            Request::OnlineUsers(domain) => {
                let report = move |users| context.respond(from, id, Response::OnlineUsers(users));
                self.count_online_users(&domain, Box::new(report));
            }
            Request::ReloadGroup(group) => {
                let context = Arc::downgrade(self);
                self.group_reloads.request(Some(group), move || {
                    context.upgrade().inspect(|context| context.handle_request(from, id, Request::Barrier));
                });
            }
            Request::Sites(request) => {
                self.handle_sites_request(request, move |response| context.respond(from, id, response));
            }
            Request::Homes(json) => {
                self.handle_home_request(&json, move |json| {
                    context.respond(from, id, Response::Text(json.into()))
                });
            }
            Request::SiteLogs(request) => self.respond(from, id, self.answer_log_request(request)),
            Request::CopyChanges(domain) => {
                let context = Arc::downgrade(self);
                self.copy_requests.push(domain, move |is_copied| {
                    let response = if is_copied { Response::Done } else { Response::Text("failed".into()) };
                    if let Some(context) = context.upgrade() {
                        context.respond(from, id, response);
                    }
                });
            }
            Request::Repair((site, work)) => {
                self.request_repair(site, work);
                self.respond(from, id, Response::Done);
            }
            Request::Admin(text) => {
                let request = AdminRequest { text, id, from, context: Arc::downgrade(self) };
                if self.requests.admin.get().is_none_or(|admin| admin.try_send(request).is_err()) {
                    self.count_dropped("admin_request");
                }
            }
        }
    }

    fn respond(&self, to: u64, id: u64, response: Response) {
        if to == self.me() {
            self.handle_response(id, response);
        } else if self.send(to, NodeMessage::Response { id, response }).is_err() {
            self.count_dropped("answer");
        }
    }

    /// Passes a response to the task that waits for it, if that task still waits.
    pub fn handle_response(&self, id: u64, response: Response) {
        let waiting = self.requests.pending().remove(&id);
        drop(waiting.map(|waiting| waiting.send(response)));
    }
}

impl System {
    /// The requests that nodes send by [`System::request_node`], this one included. Only the first call gets them.
    pub fn admin_requests(&self) -> mpsc::Receiver<AdminRequest> {
        let (sender, requests) = mpsc::channel(WAITING_MAX);
        let _ = self.context().requests.admin.set(sender);
        requests
    }

    /// Sends a request to the administration API of the node with this incarnation.
    ///
    /// # Errors
    /// There is no answer.
    pub async fn request_node(&self, node: u64, text: &str) -> Result<Box<str>, RequestError> {
        self.context().request(node, Request::Admin(text.into()), RESPONSE_TIME_MAX).await?.into_text()
    }

    /// Sends a request in the name of the server, and returns the answer.
    ///
    /// # Errors
    /// There is no answer.
    pub async fn request(&self, request: Stanza) -> Result<Stanza, RequestError> {
        self.context().request_entity(request).await
    }

    /// Sends a message from a hosted domain or a local account, and waits until it is replicated, stored or refused.
    /// Returns the error of a refusal. A message with the same key is accepted once within ten minutes, whichever nodes
    /// send it. A refusal does not use up the key.
    ///
    /// # Errors
    /// It is not known whether the message was accepted.
    pub async fn send(&self, mut message: Stanza, key: Option<&str>) -> Result<Option<Stanza>, RequestError> {
        let context = self.context();
        let mut pending = PendingRequest::new(context);
        message.trace = Trace(pending.id);
        let key = key.map(|key| IdempotencyKey::single(hash64(key.as_bytes())));
        until_safe(|completion| context.route(message, DeliveryContext::new(completion, key))).await?;
        // A node reports a refusal before it confirms the message, and links keep the order.
        pending.response.try_recv().ok().map(Response::into_stanza).transpose()
    }

    /// Sends an order to the session of an account, and waits until its owner has carried it out.
    ///
    /// # Errors
    /// It is not known whether the order was carried out.
    pub async fn order(&self, account: &BareJid, order: Order) -> Result<(), RequestError> {
        self.context().order_until_safe(account, order).await
    }

    /// Checks an attempt to log in over HTTP against the limits for clients. Returns its delay; `None`: too many
    /// attempts have failed.
    pub fn login_attempt(&self, address: std::net::IpAddr, account: Option<&BareJid>) -> Option<Duration> {
        self.context().rate_limits.attempt(address, account).ok()
    }

    /// The password of an attempt could not be checked, so the attempt does not count against the rate limits.
    pub fn login_undecided(&self, address: std::net::IpAddr, account: Option<&BareJid>) {
        self.context().rate_limits.refund(address, account);
    }

    /// The account has logged in from this address.
    pub fn login_succeeded(&self, address: std::net::IpAddr, account: &BareJid) {
        self.context().rate_limits.succeeded(address, account);
    }
}

/// Starts a delivery and waits for its completion.
pub async fn until_safe(deliver: impl FnOnce(Completion)) -> Result<(), RequestError> {
    let (done, safe) = oneshot::channel();
    deliver(Completion::new(move || {
        // The sending task may have ended.
        let _ = done.send(());
    }));
    match tokio::time::timeout(RESPONSE_TIME_MAX, safe).await {
        Ok(Ok(())) => Ok(()),
        _ => Err(RequestError::Timeout),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_handled_at_once_and_forgotten_after_its_response_or_timeout() {
        actix::System::new().block_on(async {
            let features = muster_proto::hooks::Features::new(vec![]);
            let context = crate::testing::context(features, Default::default()).await;
            let request = |request| context.request(context.me(), request, RESPONSE_TIME_MAX);
            let change =
                NodeBroadcast::Changed("capulet.lit".into(), "welcome".into(), Some("\"Hi\"".into()));
            let notified = request(Request::Notify(change));
            assert_eq!(
                context.options.runtime_settings.for_domain("capulet.lit").welcome.as_deref(),
                Some("Hi")
            );
            assert!(matches!(notified.await, Ok(Response::Done)));
            let users = request(Request::OnlineUsers("capulet.lit".into())).await;
            assert!(matches!(users, Ok(Response::OnlineUsers(census)) if census == OnlineUsers::default()));
            // Nobody receives requests of the administration API here, and the node has no cluster.
            let unanswered = context.request(context.me(), Request::Admin("health".into()), Duration::ZERO);
            assert_eq!(unanswered.await.err(), Some(RequestError::Timeout));
            let unsent = context.request(context.me() + 1, Request::Barrier, RESPONSE_TIME_MAX);
            assert_eq!(unsent.await.err(), Some(RequestError::Unreachable));
            assert!(context.requests.pending().is_empty());
        });
    }

    #[test]
    fn the_address_of_a_request_names_its_node_and_id() {
        let asked = |jid: &str| parse_request_address(&Jid::new(jid).unwrap());
        assert_eq!(asked("capulet.lit/muster-1700000000000001-7"), Some((1_700_000_000_000_001, 7)));
        assert_eq!(asked("capulet.lit/muster-x-7"), None);
        assert_eq!(asked("capulet.lit/orchard"), None);
        assert_eq!(asked("capulet.lit"), None);
    }
}
