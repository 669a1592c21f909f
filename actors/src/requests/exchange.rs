//! Sends requests to the nodes of this cluster, and matches the responses. Nodes are named by their
//! [incarnations](muster_cluster::Incarnation).
//!
//! `Membership::others` lists the other members that are not down, so it includes joining ones.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_cluster::map::HashMap;
use muster_cluster::{Incarnation, simulation};
use muster_proto::site::SiteId;
use muster_proto::stanza::Trace;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::{Request, RequestError, Requests};
use crate::delivery::completion::Completion;
use crate::runtime::metrics::count_dropped;

/// The pause before [`Requests::confirm`] repeats a request.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(50);
/// [`Requests::confirm`] begins no attempt after this time.
const CONFIRM_TIME_MAX: Duration = Duration::from_secs(10);

/// The JSON of a response, or the XML of a stanza.
type Response = Result<String, RequestError>;
/// The requests that await their responses, by id.
pub(super) type PendingTable = Arc<Mutex<HashMap<u64, AwaitedResponse>>>;

/// An entry of the [`PendingTable`].
pub(super) struct AwaitedResponse {
    /// The asked node. `None`: any node can answer.
    asked: Option<Incarnation>,
    sender: oneshot::Sender<Response>,
}

/// A request or a response on a link. The asking node chooses the id at random.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RequestMessage {
    /// See [`Requests::barrier`].
    Barrier(u64),
    /// The barrier with this id has passed.
    Passed(u64),
    /// The id, the name and the JSON of a [`Request`]. Without an id, the sender wants no response.
    Request(Option<u64>, Box<str>, Box<str>),
    /// The response to the request with this id.
    Response(u64, Response),
}

/// The links that carry requests.
pub(crate) trait NodeLinks: Send + Sync {
    /// The round-trip time of the link to a node. It is zero without a link.
    fn rtt(&self, node: Incarnation) -> Duration;
    /// The site of this node.
    fn site(&self) -> SiteId;
    /// Passes a message to [`Requests::receive`] of a node, at once if it is this node.
    fn deliver(&self, to: Incarnation, message: RequestMessage) -> Result<(), RequestError>;

    /// Sends a response. If that fails, the asking node reports a timeout.
    fn respond(&self, to: Incarnation, response: RequestMessage) {
        self.deliver(to, response)
            .unwrap_or_else(|_| count_dropped("response"));
    }
}

/// A request without a response yet. It is forgotten when dropped.
pub(crate) struct PendingRequest {
    table: PendingTable,
    pub(crate) id: u64,
    pub(crate) response: oneshot::Receiver<Response>,
}

impl PendingRequest {
    pub(crate) async fn wait(mut self, time_max: Duration) -> Response {
        let response = tokio::time::timeout(time_max, &mut self.response).await;
        response
            .ok()
            .and_then(Result::ok)
            .ok_or(RequestError::Timeout)?
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.table.lock().remove(&self.id);
    }
}

impl Requests {
    /// Asks a node, which can be this one. The request leaves at once, and the future waits at most
    /// [`Request::TIME_MAX`].
    ///
    /// # Errors
    /// The request has no response. After [`RequestError::Timeout`], it may still
    /// have taken effect.
    pub fn ask<R: Request>(
        &self,
        node: Incarnation,
        request: &R,
    ) -> impl Future<Output = Result<R::Response, RequestError>> + use<R> {
        let pending = self.expect_response(Some(node));
        let sent = self.send(node, Some(pending.id), request);
        async move {
            sent?;
            Ok(serde_json::from_str(&pending.wait(R::TIME_MAX).await?)?)
        }
    }

    /// Asks these nodes at once. The results have the order of the nodes.
    ///
    /// # Errors
    /// Each result can have the errors of [`Self::ask`]. One failure does not affect the others.
    pub fn ask_each<R: Request>(
        &self,
        nodes: Vec<Incarnation>,
        request: &R,
    ) -> impl Future<Output = Vec<Result<R::Response, RequestError>>> + use<R> {
        join_all(nodes.into_iter().map(|node| self.ask(node, request)))
    }

    /// Asks these nodes at once. Returns those that have not carried out the request, and
    /// are still members.
    pub(crate) async fn unconfirmed<R: Request<Response = ()>>(
        &self,
        nodes: Vec<Incarnation>,
        request: &R,
    ) -> Vec<Incarnation> {
        let answers = self.ask_each(nodes.clone(), request).await;
        let failed = nodes
            .into_iter()
            .zip(answers)
            .filter(|(_, answer)| answer.is_err());

        failed
            .map(|(node, _)| node)
            .filter(|node| !self.membership.is_dead(*node))
            .collect()
    }

    /// Repeats an idempotent request until each other active member has carried it out. A joining
    /// member is asked once.
    ///
    /// # Errors
    /// An active member has neither confirmed the request nor left the view in time.
    pub async fn confirm<R: Request<Response = ()>>(
        &self,
        request: &R,
    ) -> Result<(), RequestError> {
        let began = tokio::time::Instant::now();
        let mut nodes = self.membership.others();

        loop {
            nodes = self.unconfirmed(nodes, request).await;
            let active = self.membership.active_others();
            nodes.retain(|node| active.contains(node));

            if nodes.is_empty() {
                return Ok(());
            }
            if began.elapsed() >= CONFIRM_TIME_MAX {
                return Err(RequestError::Timeout);
            }
            tokio::time::sleep(CONFIRM_INTERVAL).await;
        }
    }

    /// Asks this node and all other running members at once.
    ///
    /// # Errors
    /// Each result can have the errors of [`Self::ask`]. One failure does not affect the others.
    pub fn ask_all<R: Request>(
        &self,
        request: &R,
    ) -> impl Future<Output = Vec<Result<R::Response, RequestError>>> + use<R> {
        self.ask_each(
            [self.membership.me()]
                .into_iter()
                .chain(self.membership.others())
                .collect(),
            request,
        )
    }

    /// Sends a request to which the node sends no response. That node counts a failure.
    ///
    /// # Errors
    /// The request was not sent.
    pub fn tell<R: Request>(&self, node: Incarnation, request: &R) -> Result<(), RequestError> {
        self.send(node, None, request)
    }

    /// Completes when the threads of a node have run their queued work. Links keep the order, so
    /// all earlier messages have arrived by then. The barrier leaves at once. It is no [`Request`],
    /// because the pacer measures its duration.
    ///
    /// # Errors
    /// The barrier could not be sent, or has not passed within `time_max`.
    pub fn barrier(
        &self,
        node: Incarnation,
        time_max: Duration,
    ) -> impl Future<Output = Result<(), RequestError>> + use<> {
        let pending = self.expect_response(Some(node));
        let sent = self
            .links()
            .and_then(|links| links.deliver(node, RequestMessage::Barrier(pending.id)));
        async move {
            sent?;
            pending.wait(time_max).await.map(drop)
        }
    }

    /// The time that a barrier to a node spends in queues, up to `delay_max`. The distance to the
    /// node does not count.
    pub(crate) async fn queueing_delay(&self, node: Incarnation, delay_max: Duration) -> Duration {
        let rtt = self
            .links()
            .map(|links| links.rtt(node))
            .unwrap_or_default();
        // The additional half covers jitter.
        let distance = rtt * 3 / 2;
        let since = tokio::time::Instant::now();
        drop(self.barrier(node, distance + delay_max).await);
        since.elapsed().saturating_sub(distance)
    }

    /// Reserves an id for a response. It also serves for stanzas that the server sends itself. So
    /// it is unpredictable, and no client can forge the response.
    pub(crate) fn expect_response(&self, from: Option<Incarnation>) -> PendingRequest {
        // `Trace::awaited` sets one bit of the number. A message that has this id as its trace is
        // thereby marked as one whose refusal must be reported.
        let id = Trace::awaited(simulation::random()).0;
        let (sender, response) = oneshot::channel();
        self.pending.lock().insert(
            id,
            AwaitedResponse {
                asked: from,
                sender,
            },
        );

        PendingRequest {
            table: self.pending.clone(),
            id,
            response,
        }
    }

    /// Ends the requests to a node that has left the view, with [`RequestError::Timeout`].
    pub(crate) fn report_death(&self, node: Incarnation) {
        self.pending
            .lock()
            .retain(|_, awaited| awaited.asked != Some(node));
    }

    /// Handles a message of a node.
    pub(crate) fn receive(&self, from: Incarnation, message: RequestMessage) {
        let Ok(links) = self.links() else { return };
        match message {
            RequestMessage::Barrier(id) => {
                // The completion calls its function when all its clones are settled, which is after
                // each thread has run the work that was queued before.
                let passed =
                    Completion::new(move || links.respond(from, RequestMessage::Passed(id)));
                for executor in &self.executors {
                    let passed = passed.clone();
                    executor.run(move || passed.settle());
                }
                passed.settle();
            }
            RequestMessage::Request(id, name, json) => {
                self.answer(&name, &json, links.site(), move |response| match id {
                    Some(id) => links.respond(from, RequestMessage::Response(id, response)),
                    None => response.map_or_else(|_| count_dropped("response"), drop),
                });
            }
            RequestMessage::Passed(id) => self.complete(id, Ok(String::new())),
            RequestMessage::Response(id, response) => self.complete(id, response),
        }
    }

    fn send<R: Request>(
        &self,
        node: Incarnation,
        id: Option<u64>,
        request: &R,
    ) -> Result<(), RequestError> {
        let json = serde_json::to_string(request)?;
        self.links()?.deliver(
            node,
            RequestMessage::Request(id, R::NAME.into(), json.into()),
        )
    }

    /// Answers the request of a node on the thread of its handler. `respond` is called once, also
    /// if the request is refused.
    fn answer(
        &self,
        name: &str,
        json: &str,
        site: SiteId,
        respond: impl FnOnce(Response) + Send + 'static,
    ) {
        let admitted = self.handler(name).and_then(|handler| {
            let unknown = || RequestError::Unknown(name.into());
            let (from_node, executor) = handler.from_node.ok_or_else(unknown)?;

            // `from_node` decodes the request and runs its `on_arrival`. It returns the function
            // that starts the answer. That happens before the check for a free permit, because
            // `on_arrival` depends on the order of messages and must also run on a busy node.
            let answer = from_node(self, json)?;
            let permit = self
                .answers
                .clone()
                .try_acquire_owned()
                .map_err(|_| RequestError::Busy)?;
            Ok((executor, answer, permit))
        });

        match admitted {
            Ok((executor, answer, permit)) => executor.run(move || {
                actix_rt::spawn(async move {
                    respond(answer(site).await.map_err(RequestError::Failed));
                    drop(permit);
                });
            }),
            Err(error) => respond(Err(error)),
        }
    }

    /// Passes a response to the task that waits for it, if that task still waits.
    fn complete(&self, id: u64, response: Response) {
        let waiting = self.pending.lock().remove(&id);
        if let Some(waiting) = waiting {
            drop(waiting.sender.send(response));
        }
    }
}
