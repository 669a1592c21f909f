//! Simulated webhooks, which record each request. The URL of a webhook is `https://` and its name.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http1::Response;
use http1::request::Builder;
use muster_base::http_client::Limits;
use muster_outbound::events::WebhookClient;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, sleep};

/// The time from the arrival of a request to its answer.
pub const ANSWER_TIME: Duration = Duration::from_millis(10);

/// The reaction of a webhook to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reaction {
    Accepts,
    Refuses,
    /// The webhook works, and the request is too large for it.
    Rejects,
    /// The webhook asks for a pause of two minutes.
    Throttles,
    IsGone,
    Hangs,
    /// The webhook keeps the events, and the sender gets no answer.
    AcceptsAndHangs,
}

/// One arrival of an event.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub at: Instant,
    pub event: Value,
    pub reaction: Reaction,
}

/// All webhooks of a history. A handle.
#[derive(Clone, Debug, Default)]
pub struct Webhooks(Arc<Mutex<BTreeMap<String, Webhook>>>);

#[derive(Debug, Default)]
struct Webhook {
    /// The reactions to the next requests, the last one first. All later requests are accepted.
    reactions: Vec<Reaction>,
    attempts: Vec<Attempt>,
}

impl Webhooks {
    /// Sets the reactions of a webhook to its next requests.
    pub fn plan(&self, name: &str, reactions: impl DoubleEndedIterator<Item = Reaction>) {
        self.0.lock().entry(name.into()).or_default().reactions = reactions.rev().collect();
    }

    /// All arrivals at a webhook, in order.
    pub fn attempts(&self, name: &str) -> Vec<Attempt> {
        self.0
            .lock()
            .get(name)
            .map(|webhook| webhook.attempts.clone())
            .unwrap_or_default()
    }

    /// The accepted events in the order of their first acceptance. A repetition must equal the
    /// first event with its id.
    pub fn accepted(&self, name: &str) -> Vec<Value> {
        let mut by_id = BTreeMap::new();
        let mut events = vec![];
        for Attempt {
            event, reaction, ..
        } in self.attempts(name)
        {
            if matches!(reaction, Reaction::Accepts | Reaction::AcceptsAndHangs) {
                match by_id.insert(event["event_id"].to_string(), event.clone()) {
                    Some(earlier) => assert_eq!(earlier, event),
                    None => events.push(event),
                }
            }
        }
        events
    }

    /// The client of a node for one webhook.
    pub fn client(&self, url: &str, limits: Limits) -> Box<dyn WebhookClient> {
        let name = url.trim_start_matches("https://").into();
        Box::new(Client {
            webhooks: self.clone(),
            name,
            time_max: limits.time_max,
        })
    }

    fn receive(&self, name: &str, body: &[u8]) -> Reaction {
        let mut all = self.0.lock();
        let webhook = all.entry(name.into()).or_default();
        let at = Instant::now();
        let reaction = webhook.reactions.pop().unwrap_or(Reaction::Accepts);
        let events = match serde_json::from_slice(body).unwrap() {
            Value::Array(batch) => batch,
            event => vec![event],
        };
        webhook
            .attempts
            .extend(events.into_iter().map(|event| Attempt {
                at,
                event,
                reaction,
            }));
        reaction
    }
}

struct Client {
    webhooks: Webhooks,
    name: String,
    time_max: Duration,
}

#[async_trait]
impl WebhookClient for Client {
    async fn post(&self, _: Builder, body: Vec<u8>) -> io::Result<Response<()>> {
        let head = Response::builder();
        let head = match self.webhooks.receive(&self.name, &body) {
            Reaction::Accepts => head.status(204),
            Reaction::Refuses => head.status(503),
            Reaction::Rejects => head.status(413),
            Reaction::Throttles => head.status(429).header("retry-after", 120),
            Reaction::IsGone => head.status(410),
            Reaction::Hangs | Reaction::AcceptsAndHangs => {
                sleep(self.time_max).await;
                return Err(io::ErrorKind::TimedOut.into());
            }
        };
        sleep(ANSWER_TIME).await;
        Ok(head.body(()).unwrap())
    }
}
