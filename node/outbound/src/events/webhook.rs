//! Webhooks, signed according to the Standard Webhooks specification.

use std::io;
use std::time::Duration;

use async_trait::async_trait;
use http1::Response;
use http1::request::Builder;
use muster_actors::FairSemaphore;
use muster_base::http_client::{HttpClient, Limits, is_temporary_status, retry_after, signed_post};
use muster_config::{self as config, Config};
use muster_files::JournalFiles;
use muster_proto::events::event_id;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{BATCH_BYTES_MAX, Demand, Demands, Event, RESPONSE_TIME_MAX, SendError};

/// Only the head of an answer is read.
const LIMITS: Limits = Limits {
    time_max: RESPONSE_TIME_MAX,
    body_bytes_max: 0,
    requests_max: 40,
};
/// The open requests for the events of one domain.
const DOMAIN_REQUESTS_MAX: usize = 32;
/// The bytes of a record in one part. With base64, a request stays below 64 kB.
const PART_BYTES: usize = 45_000;
/// The pause after a journal has said that it is gone. Its records must not be dropped.
const GONE_JOURNAL_PAUSE: Duration = Duration::from_secs(300);

/// The HTTP client of one webhook.
#[async_trait]
pub trait WebhookClient: Send + Sync {
    /// Sends a request once, and returns the head of the response.
    async fn post(&self, request: Builder, body: Vec<u8>) -> io::Result<Response<()>>;
}

#[async_trait]
impl WebhookClient for HttpClient {
    async fn post(&self, request: Builder, body: Vec<u8>) -> io::Result<Response<()>> {
        self.send_for_head(request, body).await
    }
}

/// Makes the client for a URL.
pub type NewClient = dyn Fn(&str, Limits) -> Box<dyn WebhookClient>;

pub(super) fn http_client(url: &str, limits: Limits) -> Box<dyn WebhookClient> {
    Box::new(HttpClient::new(url, None, limits))
}

/// The client for the URL of a webhook.
pub(super) fn client(
    config: &Config,
    webhook: &config::Webhook,
    new_client: &NewClient,
) -> Box<dyn WebhookClient> {
    match JournalFiles::new(config, &webhook.name, &webhook.url) {
        Some(files) => Box::new(files),
        None => new_client(&webhook.url, LIMITS),
    }
}

/// Sends the event `test` from this node, without the queue.
///
/// # Errors
/// The secret of the webhook is unusable, or the receiver has not accepted the event.
pub async fn test(config: &Config, webhook: &config::Webhook) -> Result<(), String> {
    let webhook = Webhook::new(webhook, client(config, webhook, &http_client))
        .ok_or("its secret is unusable")?;
    webhook.probe().await.map_err(|error| error.text)
}

/// Sends an event with a secret once, from this node. The store never has it. `event` is an object
/// without `event_id`.
///
/// # Errors
/// The reason why the webhook has not accepted the event. The webhook may have received it.
pub async fn send_unqueued(webhook: &config::Webhook, mut event: Value) -> Result<(), String> {
    let webhook =
        Webhook::new(webhook, http_client(&webhook.url, LIMITS)).ok_or("its secret is unusable")?;
    let id = event_id(&webhook.name, &event.to_string());
    event["event_id"] = id.as_str().into();

    webhook
        .post(&id, event.to_string().as_bytes())
        .await
        .map_err(|error| error.text)
}

pub(super) struct Webhook {
    pub(super) name: String,
    url: String,
    pub(super) settings: config::Webhook,
    /// The key of the signatures, as [`Webhook::read_key`] has last found it.
    key: Mutex<Result<Vec<u8>, String>>,
    client: Box<dyn WebhookClient>,
    /// Senders wait for these permits, because a wait in the client has a time limit.
    pub(super) permits: FairSemaphore,
    pub(super) demands: Demands,
    /// The id and the events of the last accepted request.
    accepted: Mutex<Option<(String, Vec<u8>)>>,
}

impl Webhook {
    pub(super) fn new(webhook: &config::Webhook, client: Box<dyn WebhookClient>) -> Option<Self> {
        let key = webhook
            .key()
            .map_err(|error| tracing::error!(error, "a webhook cannot be used and gets no events"))
            .ok()?;
        let permits = FairSemaphore::new(LIMITS.requests_max, DOMAIN_REQUESTS_MAX);
        Some(Self {
            name: webhook.name.clone(),
            url: webhook.url.clone(),
            settings: webhook.clone(),
            key: Mutex::new(Ok(key)),
            client,
            permits,
            demands: Demands::new(webhook),
            accepted: Mutex::default(),
        })
    }

    /// Reads the secret again, because an operator can replace its file at any time.
    pub(super) fn read_key(&self) {
        *self.key.lock() = self.settings.key();
    }

    /// Sends events, and waits until they are accepted. The same events always have the same id.
    ///
    /// Few statuses show whether the receiver or the event is at fault. A failure directly after an
    /// accepted probe shows it. A server error or a timeout can pass, so it rejects no event while
    /// the order can still be kept.
    pub(super) async fn send(&self, events: &[Event], may_probe: bool) -> Result<(), SendError> {
        let id = event_id(
            &self.name,
            &Vec::from_iter(events.iter().map(Event::original_field)).join("\n"),
        );
        let json = Vec::from_iter(events.iter().map(|event| &event.json[..])).join(&b',');
        let can_divide = self.settings.journal && events.len() == 1;
        let attempt = async || {
            if can_divide && json.len() > BATCH_BYTES_MAX {
                self.post_parts(&id, &json).await
            } else {
                self.post(&id, &json).await
            }
        };
        // The records of a journal have numbers, and one of them must not block its chain for ever.
        // The rejection of an expired event saves the others of its batch.
        let keeps_order = !self.settings.journal && !events[0].is_expired;
        let is_open = |error: &SendError| match error.status {
            _ if error.is_rejection || error.demand.is_some() => false,
            Some(408 | 429 | 503) => false,
            Some(400..500) => true,
            _ => !keeps_order,
        };
        let mut result = attempt().await;
        let says_gone = |error: &SendError| error.status == Some(410);
        if let Err(error) = &mut result
            && (says_gone(error) || may_probe && is_open(error))
        {
            match self.probe().await {
                Ok(()) if may_probe => {
                    result = attempt().await.map_err(|it| SendError {
                        is_rejection: it.is_rejection || is_open(&it),
                        ..it
                    });
                }
                Ok(()) => {}
                // Status 410 for one event alone only rejects that event.
                Err(second) if says_gone(error) && says_gone(&second) => {
                    error.demand = Some(if self.settings.journal {
                        Demand::Pause(GONE_JOURNAL_PAUSE)
                    } else {
                        Demand::Gone
                    });
                }
                Err(second) => error.demand = second.demand,
            }
        }
        match result {
            Err(error) if error.is_rejection && can_divide && json.len() > PART_BYTES => {
                let parts = self.post_parts(&id, &json).await;
                parts.map_err(|it| SendError {
                    demand: it.demand,
                    ..error
                })
            }
            result => result,
        }
    }

    /// Repeats the last accepted request. Without one, it sends the event `test`.
    async fn probe(&self) -> Result<(), SendError> {
        let (id, json) = self.accepted.lock().clone().unwrap_or_else(|| {
            let at = muster_actors::now().0;
            let id = event_id(&self.name, &at.to_string());
            (
                id.clone(),
                json!({ "event": "test", "event_id": id, "at": at })
                    .to_string()
                    .into(),
            )
        });
        self.post(&id, &json).await
    }

    /// Sends a large record as several events, so that its size keeps no message out of a journal.
    async fn post_parts(&self, record: &str, json: &[u8]) -> Result<(), SendError> {
        let parts = json.len().div_ceil(PART_BYTES);
        for (part, bytes) in (1..).zip(json.chunks(PART_BYTES)) {
            let id = format!("{record}-{part}");
            let data = data_encoding::BASE64.encode(bytes);
            let event = json!({ "event": "part", "event_id": id, "record": record, "part": part, "parts": parts, "data": data });
            self.post(&id, event.to_string().as_bytes()).await?;
        }
        Ok(())
    }

    async fn post(&self, id: &str, json: &[u8]) -> Result<(), SendError> {
        let body = if self.settings.batch_max > 1 {
            [b"[", json, b"]"].concat()
        } else {
            json.to_vec()
        };
        let key = self.key.lock().clone()?;
        let request = signed_post(&self.url, &key, id, &body);
        let response = self.client.post(request, body).await;
        let response = response.map_err(|error| error.to_string())?;
        if !response.status().is_success() {
            self.read_key();
            return Err(refusal(&response));
        }
        *self.accepted.lock() = Some((id.to_owned(), json.to_vec()));
        Ok(())
    }
}

fn refusal(response: &Response<()>) -> SendError {
    let status = response.status().as_u16();
    let pause = retry_after(response.headers())
        .filter(|pause| is_temporary_status(response.status()) && !pause.is_zero());

    let mut text = format!("http status: {status}");
    if let Some(pause) = pause {
        text += &format!(", with Retry-After {} s", pause.as_secs());
    }
    SendError {
        text,
        status: Some(status),
        is_rejection: status == 413,
        demand: pause.map(Demand::Pause),
    }
}

#[async_trait]
impl WebhookClient for JournalFiles {
    async fn post(&self, _: Builder, body: Vec<u8>) -> io::Result<Response<()>> {
        self.keep(body).await.map(Response::new)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};

    use super::*;

    /// A working receiver that answers one event with this status. `None`: it does not answer.
    struct Choosy(Option<u16>);

    #[async_trait]
    impl WebhookClient for Choosy {
        async fn post(&self, _: Builder, body: Vec<u8>) -> io::Result<Response<()>> {
            let status = if body == b"{}" { self.0 } else { Some(204) };
            let response = Response::builder().status(status.ok_or(io::ErrorKind::TimedOut)?);
            Ok(response.body(()).unwrap())
        }
    }

    #[tokio::test]
    async fn a_server_error_or_a_timeout_rejects_no_event_before_it_expires() {
        let mut secret = tempfile::NamedTempFile::new().unwrap();
        secret.write_all(&[b'A'; 32]).unwrap();
        let config = config::Webhook {
            url: "https://shop.example".into(),
            secret_file: Some(secret.path().into()),
            ..Default::default()
        };

        for (status, is_expired, is_rejection) in [
            (Some(500), false, false),
            (Some(502), false, false),
            (Some(408), false, false),
            (None, false, false),
            (Some(422), false, true),
            (Some(410), false, true),
            (Some(500), true, true),
        ] {
            let webhook = Webhook::new(&config, Box::new(Choosy(status))).unwrap();
            let event = Event {
                field: "1".into(),
                address: "a".into(),
                is_expired,
                json: b"{}".into(),
            };
            let error = webhook.send(&[event], true).await.unwrap_err();
            assert_eq!(error.is_rejection, is_rejection, "{status:?}");
        }
    }

    #[tokio::test]
    async fn a_redirect_does_not_accept_an_event() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            for status in [204, 301] {
                let (mut tcp, _) = listener.accept().unwrap();
                BufReader::new(&tcp)
                    .lines()
                    .map(Result::unwrap)
                    .find(|line| line == "{}")
                    .unwrap();
                let headers = "location: /new\r\nconnection: close\r\ncontent-length: 0";
                write!(tcp, "HTTP/1.1 {status} -\r\n{headers}\r\n\r\n").unwrap();
            }
        });
        let mut secret = tempfile::NamedTempFile::new().unwrap();
        secret.write_all(&[b'A'; 32]).unwrap();
        let config = config::Webhook {
            url,
            secret_file: Some(secret.path().into()),
            ..Default::default()
        };
        let webhook = Webhook::new(&config, http_client(&config.url, LIMITS)).unwrap();
        let event = [Event {
            field: "1".into(),
            address: "a".into(),
            is_expired: false,
            json: b"{}\n".into(),
        }];
        assert_eq!(
            [
                webhook.send(&event, false).await,
                webhook.send(&event, false).await
            ]
            .map(|it| it.map_err(|it| it.text)),
            [Ok(()), Err("http status: 301".into())]
        );
        server.join().unwrap();
    }
}
