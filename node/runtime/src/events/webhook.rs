//! Webhooks, signed according to the Standard Webhooks specification.

use std::io;

use async_trait::async_trait;
use http1::StatusCode;
use http1::request::Builder;
use tokio::sync::Semaphore;

use super::{Event, RESPONSE_TIME_MAX};
use crate::http_client::{HttpClient, Limits, signed_post};
use muster_config as config;

/// Only the status of an answer is read. Each open request of this node needs a thread.
const LIMITS: Limits = Limits { time_max: RESPONSE_TIME_MAX, body_bytes_max: 0, requests_max: 32 };

/// The HTTP client of one webhook.
#[async_trait]
pub trait WebhookClient: Send + Sync {
    /// Sends a request once, and returns the status of the response.
    async fn post(&self, request: Builder, body: Vec<u8>) -> io::Result<StatusCode>;
}

#[async_trait]
impl WebhookClient for HttpClient {
    async fn post(&self, request: Builder, body: Vec<u8>) -> io::Result<StatusCode> {
        self.spawn(move |client| Ok(client.open(request, &body)?.status())).await
    }
}

/// Makes the client for a URL.
pub type NewClient = dyn Fn(&str, Limits) -> Box<dyn WebhookClient>;

pub(super) fn http_client(url: &str, limits: Limits) -> Box<dyn WebhookClient> {
    Box::new(HttpClient::new(url, None, limits))
}

pub(super) struct Webhook {
    pub(super) name: String,
    url: String,
    pub(super) settings: config::Webhook,
    client: Box<dyn WebhookClient>,
    /// Senders wait here for a thread, because a wait in the client has a time limit.
    pub(super) permits: Semaphore,
}

impl Webhook {
    pub(super) fn new(webhook: &config::Webhook, new_client: &NewClient) -> Option<Self> {
        webhook
            .key()
            .map_err(|error| tracing::error!(error, "a webhook cannot be used and gets no events"))
            .ok()?;
        let client = new_client(&webhook.url, LIMITS);
        let permits = Semaphore::new(LIMITS.requests_max);
        Some(Self {
            name: webhook.name.clone(),
            url: webhook.url.clone(),
            settings: webhook.clone(),
            client,
            permits,
        })
    }

    /// Sends events in one request, and waits until they are accepted. The same events always have the same id.
    pub(super) async fn send(&self, events: &[Event]) -> Result<(), String> {
        let fields = Vec::from_iter(events.iter().map(|event| &*event.field)).join("\n");
        let id = muster_proto::events::event_id(&self.name, &fields);
        let mut json = Vec::from_iter(events.iter().map(|event| &event.json[..])).join(&b',');
        if self.settings.batch_max > 1 {
            json = [&b"["[..], &json, b"]"].concat();
        }
        let request = signed_post(&self.url, &self.settings.key()?, &id, &json);
        let status = self.client.post(request, json).await.map_err(|error| error.to_string())?;
        if status.is_success() { Ok(()) } else { Err(format!("http status: {}", status.as_u16())) }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};

    use super::*;

    #[tokio::test]
    async fn a_redirect_does_not_accept_an_event() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            for status in [204, 301] {
                let (mut tcp, _) = listener.accept().unwrap();
                BufReader::new(&tcp).lines().map(Result::unwrap).find(|line| line == "{}").unwrap();
                let headers = "location: /new\r\nconnection: close\r\ncontent-length: 0";
                write!(tcp, "HTTP/1.1 {status} -\r\n{headers}\r\n\r\n").unwrap();
            }
        });
        let mut secret = tempfile::NamedTempFile::new().unwrap();
        secret.write_all(&[b'A'; 32]).unwrap();
        let config = config::Webhook { url, secret_file: Some(secret.path().into()), ..Default::default() };
        let webhook = Webhook::new(&config, &http_client).unwrap();
        let event =
            [Event { field: "1".into(), address: "a".into(), is_expired: false, json: b"{}\n".into() }];
        assert_eq!(
            [webhook.send(&event).await, webhook.send(&event).await],
            [Ok(()), Err("http status: 301".into())]
        );
        server.join().unwrap();
    }
}
