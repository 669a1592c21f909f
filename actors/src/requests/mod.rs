//! Requests between nodes and between sites. They are not stored or repeated: the caller gets a
//! response or an error.
//!
//! A request is a type that implements [`Request`]. Its crate registers it with the state that the
//! answer needs. The name and the JSON of the request cross the link, so a new request needs no new
//! version of the links.

mod exchange;
#[cfg(test)]
mod tests;

use std::any::Any;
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
        let answer = Box::pin(async move {
            let response = request.answer(state, from).await?;
            serde_json::to_value(response).map_err(|error| error.to_string())
        });
        in_time(deadline::<R>(), answer)
    }
}

/// The work that gives the JSON of a response. It is boxed, so that the code around it is compiled
/// only once for all requests.
type Answering<Json> = LocalBoxFuture<'static, Result<Json, String>>;

/// The deadline of a request that arrives now. Only a read has one.
fn deadline<R: Request>() -> Option<Instant> {
    R::IS_READ.then(|| Instant::now() + R::TIME_MAX)
}

/// Lets an answer neither begin nor continue after its deadline.
fn in_time<Json: 'static>(deadline: Option<Instant>, answer: Answering<Json>) -> Answering<Json> {
    let Some(deadline) = deadline else {
        return answer;
    };

    Box::pin(async move {
        let late = || Err(RequestError::Timeout.to_string());
        if deadline <= Instant::now() {
            return late();
        }
        timeout_at(deadline, answer)
            .await
            .unwrap_or_else(|_| late())
    })
}

/// Starts the answer to a node. The future cannot change its thread, but this function can.
type Answer = Box<dyn FnOnce(SiteId) -> Answering<String> + Send>;
type NodeDecoder = fn(&Requests, &str) -> Result<Answer, RequestError>;
type SiteDecoder = fn(&Requests, Value) -> Result<Box<dyn Received>, RequestError>;

/// A registered [`Request`] without its type.
#[derive(Clone)]
struct Handler {
    state: Weak<dyn Any + Send + Sync>,
    /// With the thread that answers. `None`: no node sends this request.
    from_node: Option<(NodeDecoder, Executor)>,
    /// `None`: no other site may send this request.
    from_site: Option<SiteDecoder>,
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
        let executor = self.executors[0].clone();
        self.add::<R>(state, Some((Self::arrive::<R>, executor)));
    }

    /// As [`Requests::register`], but the calling arbiter answers nodes. Slow answers
    /// then delay no actor.
    pub fn register_on_this_thread<R: Request>(&self, state: &Arc<R::State>) {
        let executor = Executor::Arbiter(Arbiter::current());
        self.add::<R>(state, Some((Self::arrive::<R>, executor)));
    }

    /// As [`Requests::register`], for a request that is only sent to a site, and never to a node.
    /// The code that reads it from a node is then not compiled.
    pub fn register_for_sites<R: Request>(&self, state: &Arc<R::State>) {
        const { assert!(R::SENDERS.is_some(), "no site may send this request") };
        self.add::<R>(state, None);
    }

    /// Adds the handler of a request. The handler refers to `state` weakly, so the request counts
    /// as unknown once the state is dropped.
    fn add<R: Request>(&self, state: &Arc<R::State>, from_node: Option<(NodeDecoder, Executor)>) {
        let handler = Handler {
            state: Arc::<R::State>::downgrade(state),
            from_node,
            // In a constant, the decoder is compiled only if sites may send the request.
            from_site: const {
                if R::SENDERS.is_some() {
                    Some(Self::arrive_from_site::<R> as SiteDecoder)
                } else {
                    None
                }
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
            .filter(|(_, it)| it.from_site.is_some())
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
        let decode = self.handler(name)?.from_site;
        decode.ok_or_else(|| RequestError::Unknown(name.into()))?(self, json)
    }

    /// Answers a request of this node in the caller's task, without JSON and without a time limit.
    ///
    /// # Errors
    /// The request is not registered, or its answer has failed.
    pub async fn answer_here<R: Request>(&self, request: R) -> Result<R::Response, RequestError> {
        let state = self.state::<R::State>(R::NAME)?;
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
        let state = self.state::<R::State>(R::NAME)?;
        request.on_arrival(&state);

        let deadline = deadline::<R>();
        Ok(Box::new(move |site| {
            let answer = Box::pin(async move {
                let response = request.answer(state, site).await?;
                serde_json::to_string(&response).map_err(|error| error.to_string())
            });
            in_time(deadline, answer)
        }))
    }

    /// Decodes the request of another site. Its addresses are validated, unlike those from nodes
    /// of this cluster.
    fn arrive_from_site<R: Request>(&self, json: Value) -> Result<Box<dyn Received>, RequestError> {
        let senders = R::SENDERS.ok_or_else(|| RequestError::Unknown(R::NAME.into()))?;
        let request = jid::untrusted(|| serde_json::from_value::<R>(json))?;
        Ok(Box::new((
            request,
            self.state::<R::State>(R::NAME)?,
            senders,
        )))
    }

    fn handler(&self, name: &str) -> Result<Handler, RequestError> {
        self.handlers
            .read()
            .get(name)
            .cloned()
            .ok_or_else(|| RequestError::Unknown(name.into()))
    }

    fn state<S: Send + Sync + 'static>(&self, name: &str) -> Result<Arc<S>, RequestError> {
        let state = self
            .handler(name)?
            .state
            .upgrade()
            .and_then(|state| state.downcast().ok());
        state.ok_or_else(|| RequestError::Unknown(name.into()))
    }

    fn links(&self) -> Result<Arc<dyn NodeLinks>, RequestError> {
        self.links.upgrade().ok_or(RequestError::Unreachable)
    }
}
