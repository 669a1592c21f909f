//! Requests between nodes and between sites. They are not stored or repeated: the caller gets a
//! response or an error.
//!
//! A request is a type that implements [`Request`]. Its crate registers it with the state that the
//! answer needs. The name and the JSON of the request cross the link, so a new request needs no new
//! version of the links.

mod exchange;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use actix_rt::Arbiter;
use futures_util::future::LocalBoxFuture;
use muster_proto::site::SiteId;
use muster_proto::site::trust::Senders;
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::runtime::executor::Executor;
use crate::runtime::membership::Membership;
pub(crate) use exchange::{NodeLinks, RequestMessage};

// queue: Requests of other nodes | {ANSWERS_MAX} at once | concurrent | none | The caller gets an error. A costly read is cancelled at its deadline.

/// The number of requests of nodes that this node answers at once. Further ones get
/// [`RequestError::Busy`].
const ANSWERS_MAX: usize = 16_384;

/// Gives the sites that may send a request. `None`: only the nodes of this cluster may send it.
pub type SiteSenders<R> = Option<fn(&R) -> Senders<'_>>;

/// A request to a node, or to any node of another site.
pub trait Request: Serialize + DeserializeOwned + Send + 'static {
    /// The name on the link. No other request has it.
    const NAME: &'static str;
    /// The time limit for the response, at most ten minutes. It includes the wait for a
    /// connection to another site.
    const TIME_MAX: Duration = Duration::from_secs(10);
    /// The other sites that may send this request. By default no site may, not
    /// even the primary site.
    const SENDERS: SiteSenders<Self> = None;
    /// Whether the answer changes nothing. Such an answer is cancelled [`Request::TIME_MAX`] after
    /// its arrival, because its caller has left.
    const IS_READ: bool = false;
    /// The state that the answer needs.
    type State: Send + Sync + 'static;
    /// The response.
    type Response: Serialize + DeserializeOwned;

    /// Runs before the answer, and before the node handles the next message of the asking node.
    /// It must not block.
    fn on_arrival(&self, _state: &Arc<Self::State>) {}

    /// Answers the request. `from` is the site of the asking node, which gets an error as
    /// [`RequestError::Failed`].
    fn answer(
        self,
        state: Arc<Self::State>,
        from: SiteId,
    ) -> impl Future<Output = Result<Self::Response, String>>;
}

/// The reason why a request has no response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RequestError {
    /// The request was not sent.
    #[error("the node cannot be reached now")]
    Unreachable,
    /// No response came in time, or before the end of the node. The request may have taken effect.
    #[error("no answer came in time; please try again")]
    Timeout,
    /// Too many requests wait at the node, or too many entries wait for another site.
    #[error("too much work waits for a node or for another site; please try again later")]
    Busy,
    /// The node has not registered a request with this name for this sender.
    #[error("the node does not know the request {0:?}: it is starting, or runs another version")]
    Unknown(String),
    /// The answer has failed with this text, or the JSON does not fit its type.
    #[error("{0}")]
    Failed(String),
}

impl From<serde_json::Error> for RequestError {
    fn from(error: serde_json::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

/// A decoded request of another site, together with its state.
pub trait Received: Send {
    /// The sites that may send it. The caller checks them before the answer.
    fn senders(&self) -> Senders<'_>;

    /// Answers on the thread of the caller.
    fn answer(self: Box<Self>, from: SiteId) -> LocalBoxFuture<'static, Result<Value, String>>;
}

impl<R: Request> Received for (R, Arc<R::State>, fn(&R) -> Senders<'_>) {
    fn senders(&self) -> Senders<'_> {
        let (request, _, senders) = self;
        senders(request)
    }

    fn answer(self: Box<Self>, from: SiteId) -> LocalBoxFuture<'static, Result<Value, String>> {
        let (request, state, _) = *self;
        request.on_arrival(&state);
        let arrival = Instant::now();
        Box::pin(async move {
            serde_json::to_value(answer_in_time(request, state, from, arrival).await?)
                .map_err(|error| error.to_string())
        })
    }
}

/// Answers a request. A read neither begins nor continues after its deadline.
async fn answer_in_time<R: Request>(
    request: R,
    state: Arc<R::State>,
    from: SiteId,
    arrival: Instant,
) -> Result<R::Response, String> {
    let deadline = arrival + R::TIME_MAX;
    let late = || Err(RequestError::Timeout.to_string());
    if R::IS_READ && deadline <= Instant::now() {
        return late();
    }

    let answer = request.answer(state, from);
    if R::IS_READ {
        timeout_at(deadline, answer)
            .await
            .unwrap_or_else(|_| late())
    } else {
        answer.await
    }
}

/// Starts the answer to a node, which gives JSON. The future cannot change its thread, but
/// this function can.
type Answer =
    Box<dyn FnOnce(SiteId) -> LocalBoxFuture<'static, Result<String, RequestError>> + Send>;
type SiteDecoder = fn(&Requests, Value) -> Result<Box<dyn Received>, RequestError>;

/// A registered [`Request`] without its type.
#[derive(Clone)]
struct Handler {
    state: Weak<dyn std::any::Any + Send + Sync>,
    /// The thread that answers nodes.
    executor: Executor,
    is_for_sites: bool,
    from_node: fn(&Requests, &str) -> Result<Answer, RequestError>,
    from_site: SiteDecoder,
}

/// The requests that this node answers, and those for whose responses it waits.
pub struct Requests {
    links: Weak<dyn NodeLinks>,
    membership: Arc<Membership>,
    executors: Vec<Executor>,
    handlers: RwLock<BTreeMap<&'static str, Handler>>,
    pending: exchange::PendingTable,
    answers: Arc<Semaphore>,
}

impl Requests {
    pub(crate) fn new(
        links: Weak<dyn NodeLinks>,
        membership: Arc<Membership>,
        executors: Vec<Executor>,
    ) -> Self {
        let answers = Arc::new(Semaphore::new(ANSWERS_MAX));
        Self {
            links,
            membership,
            executors,
            handlers: RwLock::default(),
            pending: Arc::default(),
            answers,
        }
    }

    /// Answers a request for as long as the caller keeps `state` alive. The first thread of the
    /// actors answers nodes.
    ///
    /// # Panics
    /// Another request has the same name.
    pub fn register<R: Request>(&self, state: &Arc<R::State>) {
        self.register_on::<R>(state, self.executors[0].clone());
    }

    /// As [`Requests::register`], but the calling arbiter answers nodes. Slow answers
    /// then delay no actor.
    pub fn register_on_this_thread<R: Request>(&self, state: &Arc<R::State>) {
        self.register_on::<R>(state, Executor::Arbiter(Arbiter::current()));
    }

    /// Registers the handler of a request, which answers nodes on `executor`. The handler refers to
    /// `state` weakly, so the request counts as unknown once the state is dropped.
    fn register_on<R: Request>(&self, state: &Arc<R::State>, executor: Executor) {
        let handler = Handler {
            state: Arc::<R::State>::downgrade(state),
            executor,
            is_for_sites: R::SENDERS.is_some(),
            from_node: Self::arrive::<R>,
            from_site: |requests, json| {
                let senders = R::SENDERS.ok_or_else(|| RequestError::Unknown(R::NAME.into()))?;
                Ok(Box::new((
                    // Addresses from another site are validated, unlike those from
                    // nodes of this cluster.
                    jid::untrusted(|| serde_json::from_value::<R>(json))?,
                    requests.state::<R>()?,
                    senders,
                )))
            },
        };

        let earlier = self.handlers.write().insert(R::NAME, handler);
        assert!(earlier.is_none(), "two requests have the name {}", R::NAME);
    }

    /// The names of the requests that other sites may send, sorted.
    pub fn site_names(&self) -> Vec<&'static str> {
        self.handlers
            .read()
            .iter()
            .filter(|(_, it)| it.is_for_sites)
            .map(|(name, _)| *name)
            .collect()
    }

    /// Decodes a request of another site.
    ///
    /// # Errors
    /// [`RequestError::Unknown`], also for a request without [`Request::SENDERS`]; or the
    /// JSON does not fit.
    pub fn decode_from_site(
        &self,
        name: &str,
        json: Value,
    ) -> Result<Box<dyn Received>, RequestError> {
        (self.handler(name)?.from_site)(self, json)
    }

    /// Answers a request of this node in the caller's task, without JSON and without a time limit.
    ///
    /// # Errors
    /// The request is not registered, or its answer has failed.
    pub async fn answer_here<R: Request>(&self, request: R) -> Result<R::Response, RequestError> {
        let state = self.state::<R>()?;
        let site = self.links()?.site();
        request.on_arrival(&state);
        request
            .answer(state, site)
            .await
            .map_err(RequestError::Failed)
    }

    /// Decodes the request of a node and runs its [`Request::on_arrival`]. The result starts the
    /// answer later, on the thread of the handler.
    fn arrive<R: Request>(&self, json: &str) -> Result<Answer, RequestError> {
        let request = serde_json::from_str::<R>(json)?;
        let state = self.state::<R>()?;
        request.on_arrival(&state);

        let arrival = Instant::now();
        Ok(Box::new(move |site| {
            Box::pin(async move {
                let response = answer_in_time(request, state, site, arrival).await;
                Ok(serde_json::to_string(
                    &response.map_err(RequestError::Failed)?,
                )?)
            })
        }))
    }

    fn handler(&self, name: &str) -> Result<Handler, RequestError> {
        self.handlers
            .read()
            .get(name)
            .cloned()
            .ok_or_else(|| RequestError::Unknown(name.into()))
    }

    fn state<R: Request>(&self) -> Result<Arc<R::State>, RequestError> {
        let state = self
            .handler(R::NAME)?
            .state
            .upgrade()
            .and_then(|state| state.downcast().ok());
        state.ok_or_else(|| RequestError::Unknown(R::NAME.into()))
    }

    fn links(&self) -> Result<Arc<dyn NodeLinks>, RequestError> {
        self.links.upgrade().ok_or(RequestError::Unreachable)
    }
}
