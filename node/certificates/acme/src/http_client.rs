//! The HTTP client for requests to a certificate authority.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use http1::Request;
use http1::header::RETRY_AFTER;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use muster_base::http_client::{self, Limits};
use muster_config::Acme;
use muster_proto::federation::Federation;

const LIMITS: Limits = Limits {
    time_max: Duration::from_secs(30),
    body_bytes_max: 1024 * 1024,
    requests_max: 1,
};

/// The client of one attempt to order a certificate.
#[derive(Clone)]
pub(super) struct Client {
    client: http_client::HttpClient,
    /// The delay that the authority has demanded with an error, in seconds.
    retry_after: Arc<AtomicU64>,
}

impl Client {
    pub(super) fn new(acme: &Acme, rules: &Federation) -> Self {
        let client = http_client::HttpClient::new(&acme.directory_url, acme.ca.as_deref(), LIMITS);
        Self {
            client: client.with_other_hosts(rules),
            retry_after: Arc::default(),
        }
    }

    /// Seconds that the authority has asked this client to wait (RFC 8555 §6.6).
    pub(super) fn retry_after(&self) -> u64 {
        self.retry_after.load(Ordering::Relaxed)
    }

    async fn send(&self, head: http1::request::Parts, body: Bytes) -> Result<BytesResponse, Error> {
        let host = head.uri.host().unwrap_or_default().to_owned();
        let failed = |error| Error::Other(format!("the request to {host} failed ({error})").into());
        let request = Request::builder().method(head.method).uri(head.uri);
        let request = head.headers.iter().fold(request, |request, (name, value)| {
            request.header(name, value)
        });
        let response = self.client.send(request, body.into()).await;
        let (mut parts, body) = response.map_err(failed)?.into_parts();
        // `instant_acme` adds the header to the present time, and panics if the sum overflows.
        let delay = http_client::retry_after(&parts.headers);
        parts.headers.remove(RETRY_AFTER);
        if let Some(delay) = delay.map(|it| it.as_secs()) {
            parts.headers.insert(RETRY_AFTER, delay.into());
            if matches!(parts.status.as_u16(), 429 | 503) {
                self.retry_after.store(delay, Ordering::Relaxed);
            }
        }
        if !parts.status.is_success() && !body.trim_ascii_start().starts_with(b"{") {
            return Err(Error::Other(
                format!("{host} answered with HTTP status {}", parts.status).into(),
            ));
        }
        Ok(BytesResponse {
            parts,
            body: Box::new(Bytes::from(body)),
        })
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            client.send(head, body.to_bytes()).await
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};

    use super::*;

    const RETRY_AFTER_MAX: u64 = http_client::RETRY_AFTER_MAX.as_secs();

    #[tokio::test]
    async fn the_delay_of_a_rate_limit_is_kept_up_to_a_limit() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let (mut tcp, _) = listener.accept().unwrap();
            BufReader::new(&tcp)
                .lines()
                .map(Result::unwrap)
                .find(String::is_empty);
            write!(
                tcp,
                "HTTP/1.1 429 -\r\nretry-after: {}\r\ncontent-length: 2\r\n\r\n{{}}",
                u64::MAX
            )
            .unwrap();
        });
        let client = Client::new(
            &Acme {
                directory_url: url.clone(),
                ..Acme::default()
            },
            &Federation::default(),
        );
        let response = client
            .request(Request::get(url).body(BodyWrapper::default()).unwrap())
            .await;
        let parts = response.unwrap().parts;
        assert_eq!(
            (parts.status.as_u16(), client.retry_after()),
            (429, RETRY_AFTER_MAX)
        );
        assert_eq!(parts.headers[RETRY_AFTER], RETRY_AFTER_MAX.to_string());
    }
}
