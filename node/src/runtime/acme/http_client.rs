//! The HTTP client for requests to a certificate authority.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use actix_web::http::header::HttpDate;
use bytes::Bytes;
use http_body_util::BodyExt;
use http1::header::RETRY_AFTER;
use http1::{Method, Request};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use ureq::tls::{TlsConfig, TlsProvider};

use crate::config::Acme;
use crate::runtime::tls::trusted_roots;

/// The timeout of one request.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
/// The size of the largest response.
const RESPONSE_BYTES_MAX: u64 = 1024 * 1024;
/// The longest delay that an authority can demand, in seconds.
const RETRY_AFTER_MAX: u64 = 7 * 86_400;

/// Sends each request on a thread of its own.
#[derive(Clone)]
pub(super) struct Client {
    agent: ureq::Agent,
    /// The delay that the authority has demanded with an error, in seconds.
    retry_after: Arc<AtomicU64>,
}

impl Client {
    pub(super) fn new(acme: &Acme) -> Self {
        let roots = trusted_roots(acme.ca.as_deref());
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(REQUEST_TIME_MAX))
            .tls_config(TlsConfig::builder().provider(TlsProvider::NativeTls).root_certs(roots).build())
            .max_redirects(0)
            .http_status_as_error(false);
        Self { agent: config.build().into(), retry_after: Arc::default() }
    }

    /// Seconds that the authority has asked this client to wait (RFC 8555 §6.6).
    pub(super) fn retry_after(&self) -> u64 {
        self.retry_after.load(Ordering::Relaxed)
    }

    fn send(&self, head: http1::request::Parts, body: &[u8]) -> Result<BytesResponse, Error> {
        let host = head.uri.host().unwrap_or_default().to_owned();
        let failed =
            |error: ureq::Error| Error::Other(format!("the request to {host} failed ({error})").into());
        let response = match head.method == Method::POST {
            true => self.agent.run(Request::from_parts(head, body)),
            false => self.agent.run(Request::from_parts(head, ())),
        };
        let (parts, mut body) = response.map_err(failed)?.into_parts();
        let body = body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec().map_err(failed)?;
        let delay = parts.headers.get(RETRY_AFTER).and_then(|value| seconds(value.to_str().ok()?));
        if let (429 | 503, Some(delay)) = (parts.status.as_u16(), delay) {
            self.retry_after.store(delay.min(RETRY_AFTER_MAX), Ordering::Relaxed);
        }
        if !parts.status.is_success() && !body.trim_ascii_start().starts_with(b"{") {
            return Err(Error::Other(format!("{host} answered with HTTP status {}", parts.status).into()));
        }
        Ok(BytesResponse { parts, body: Box::new(Bytes::from(body)) })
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
            let body = body.to_bytes();
            // A thread of its own does not delay the end of the node, as a blocking task of the runtime would.
            let (sender, response) = tokio::sync::oneshot::channel();
            let thread = std::thread::Builder::new().name("acme".into());
            thread.spawn(move || drop(sender.send(client.send(head, &body)))).map_err(super::other)?;
            response.await.map_err(super::other)?
        })
    }
}

/// Reads the value of `Retry-After`: seconds, or a date (RFC 9110 §10.2.3).
fn seconds(value: &str) -> Option<u64> {
    value.parse().ok().or_else(|| {
        let date = SystemTime::from(value.parse::<HttpDate>().ok()?);
        Some(date.duration_since(SystemTime::now()).ok()?.as_secs())
    })
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};

    use super::*;

    #[tokio::test]
    async fn the_delay_of_a_rate_limit_is_kept() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let (mut tcp, _) = listener.accept().unwrap();
            BufReader::new(&tcp).lines().map(Result::unwrap).find(String::is_empty);
            write!(tcp, "HTTP/1.1 429 -\r\nretry-after: 900\r\ncontent-length: 2\r\n\r\n{{}}").unwrap();
        });
        let client = Client::new(&Acme::default());
        let response = client.request(Request::get(url).body(BodyWrapper::default()).unwrap()).await;
        assert_eq!((response.unwrap().parts.status.as_u16(), client.retry_after()), (429, 900));
        assert_eq!(seconds("Fri, 31 Dec 2100 23:59:59 GMT").map(|delay| delay > RETRY_AFTER_MAX), Some(true));
    }
}
