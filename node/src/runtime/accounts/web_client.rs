//! The HTTP client for services that identify users. It limits the time, the size and the number of requests.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::{Engine, engine::general_purpose::STANDARD};
use http1::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, oneshot};
use ureq::tls::{TlsConfig, TlsProvider};
use url::form_urlencoded;

use crate::config::{read_secret, trimmed};
use crate::runtime::tls::trusted_roots;

/// The size of the largest response, in bytes.
const RESPONSE_BYTES_MAX: u64 = 256 * 1024;
/// The counter of requests, by `source` and `result`.
const REQUESTS: &str = "muster_login_service_requests_total";

/// Describes the metric, and creates its series.
pub(super) fn describe() {
    let help = "Requests to OpenID providers, key sets and account services, by source and result. An unusable one was also answered.";
    metrics::describe_counter!(REQUESTS, metrics::Unit::Count, help);
    for source in ["oidc", "jwt", "http"] {
        for result in ["answered", "failed", "unusable"] {
            metrics::counter!(REQUESTS, "source" => source, "result" => result).increment(0);
        }
    }
}

/// A request. The errors of the client never contain its query, its form or its header.
#[derive(Clone, Copy, Default)]
pub(super) struct Request<'a> {
    pub(super) url: &'a str,
    /// The body of a POST request. Without it, the method is GET.
    pub(super) form: Option<&'a [(&'a str, &'a str)]>,
    /// The value of the header `Authorization`.
    pub(super) authorization: Option<&'a str>,
}

/// A response whose status is below 500.
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) body: String,
}

impl Response {
    /// The JSON of a successful response. `what` names the document in the error.
    pub(super) fn json<T: DeserializeOwned>(&self, what: &str) -> Result<T, String> {
        match self.status {
            200 => serde_json::from_str(&self.body).map_err(|_| format!("{what} is malformed")),
            status => Err(format!("the request for {what} got HTTP status {status}")),
        }
    }
}

/// The client of one service.
pub(super) struct WebClient {
    agent: ureq::Agent,
    permits: Arc<Semaphore>,
    time_max: Duration,
    /// The label of the metric.
    source: &'static str,
}

impl WebClient {
    /// A client that trusts the certificate authorities in `ca`, or else those of the system.
    pub(super) fn new(
        source: &'static str,
        ca: Option<&Path>,
        time_max: Duration,
        requests_max: usize,
    ) -> Self {
        let tls = TlsConfig::builder().provider(TlsProvider::NativeTls).root_certs(trusted_roots(ca));
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(time_max))
            .tls_config(tls.build())
            .max_redirects(0)
            .max_idle_connections(requests_max)
            .max_idle_connections_per_host(requests_max)
            .http_status_as_error(false);
        Self {
            agent: config.build().into(),
            permits: Arc::new(Semaphore::new(requests_max)),
            time_max,
            source,
        }
    }

    /// Sends a request when fewer than `requests_max` are open. The wait counts against the time limit.
    ///
    /// # Errors
    /// The service cannot be reached, is too slow, or reports a fault or an overload.
    pub(super) async fn send(&self, request: Request<'_>) -> Result<Response, String> {
        let response = match tokio::time::timeout(self.time_max, self.exchange(request)).await {
            Ok(Ok(Response { status: status @ (429 | 500..), .. })) => Err(format!("HTTP status {status}")),
            Ok(response) => response,
            Err(_) => Err(format!("no answer within {} s", self.time_max.as_secs())),
        };
        let result = if response.is_ok() { "answered" } else { "failed" };
        metrics::counter!(REQUESTS, "source" => self.source, "result" => result).increment(1);
        let address = request.url.split('?').next().unwrap_or_default();
        response.map_err(|why| format!("the request to {address} failed ({why})"))
    }

    /// Counts a response that the caller cannot use.
    pub(super) fn count_unusable(&self) {
        metrics::counter!(REQUESTS, "source" => self.source, "result" => "unusable").increment(1);
    }

    async fn exchange(&self, request: Request<'_>) -> Result<Response, String> {
        let mut head = http1::Request::builder().uri(request.url).header(ACCEPT, "application/json, */*");
        if let Some(value) = request.authorization {
            head = head.header(AUTHORIZATION, value);
        }
        if request.form.is_some() {
            head = head.method("POST").header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let request = head.body(request.form.map(form)).map_err(|error| error.to_string())?;
        let permit = self.permits.clone().acquire_owned().await.map_err(|error| error.to_string())?;
        let (agent, (sender, response)) = (self.agent.clone(), oneshot::channel());
        let work = move || {
            let response = match run(&agent, &request) {
                // The service has closed an idle connection at the same time.
                Err(ureq::Error::Io(error)) if is_closed(error.kind()) => run(&agent, &request),
                response => response,
            };
            drop((permit, sender.send(response)));
        };
        // A thread of its own neither delays the end of the node, nor takes a thread from key derivations.
        std::thread::Builder::new()
            .name("login-service".into())
            .spawn(work)
            .map_err(|error| error.to_string())?;
        response.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}

fn run(agent: &ureq::Agent, request: &http1::Request<Option<String>>) -> Result<Response, ureq::Error> {
    let (head, body) = request.clone().into_parts();
    let mut response = match body {
        Some(body) => agent.run(http1::Request::from_parts(head, body))?,
        None => agent.run(http1::Request::from_parts(head, ()))?,
    };
    let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_string()?;
    Ok(Response { status: response.status().as_u16(), body })
}

fn is_closed(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}

/// Encodes a form or a query.
pub(super) fn form(pairs: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish()
}

/// The value of `Authorization` for HTTP Basic authentication (RFC 7617).
pub(super) fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

/// Reads a secret for one request, so a changed file needs no restart.
pub(super) fn secret_text(file: &Path) -> Result<String, String> {
    let secret = read_secret(file).map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&trimmed(secret)).into_owned())
}
