//! Requests to services that identify users: their forms, their errors and their metric.

use std::io;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http1::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use muster_actors::ShareKey;
use muster_base::http_client::{HttpClient, Limits, Repeated};
use muster_config::{SecretError, SecretSource, trimmed};
use muster_metrics::Outage;
use muster_proto::federation::Federation;
use muster_proto::sasl::bearer::BearerError;
use serde::de::DeserializeOwned;
use url::form_urlencoded;

/// The size of the largest response, in bytes.
const RESPONSE_BYTES_MAX: usize = 256 * 1024;

muster_metrics::declare! {
    Counter muster_login_service_requests_total(
        source = ["oidc", "jwt", "http"],
        result = ["answered", "failed", "unusable"],
    ):
        "Requests to OpenID providers, key sets and account services, by source and result. An unusable one was also answered.";
}

/// A request. The errors of the client never contain its query, its form or its header.
#[derive(Clone, Copy, Default)]
pub(super) struct Request<'a> {
    pub(super) url: &'a str,
    /// The body of a POST request. Without it, the method is GET.
    pub(super) form: Option<&'a [(&'a str, &'a str)]>,
    /// The value of the header `Authorization`.
    pub(super) authorization: Option<&'a str>,
    /// The share in which the request waits. Documents that all logins need have the default.
    pub(super) share: ShareKey,
}

/// A response whose status is below 500.
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) body: String,
    /// The connection broke, so the request was sent again.
    pub(super) is_repeated: bool,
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

/// A request without a usable response.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(super) struct Failure {
    pub(super) reason: String,
    /// The service itself has reported a fault or an overload.
    pub(super) is_answered: bool,
}

impl From<Failure> for BearerError {
    fn from(failure: Failure) -> Self {
        Self::Unavailable(failure.reason)
    }
}

/// The client of one service.
pub(super) struct WebClient {
    client: HttpClient,
    /// The label of the metric.
    source: &'static str,
    outage: Outage,
}

impl WebClient {
    /// A client for the host of `url`. It trusts the certificate authorities in `ca`, or else
    /// those of the system.
    pub(super) fn new(
        source: &'static str,
        url: &str,
        ca: Option<&SecretSource>,
        time_max: Duration,
        requests_max: usize,
    ) -> Self {
        let limits = Limits {
            time_max,
            body_bytes_max: RESPONSE_BYTES_MAX,
            requests_max,
        };
        let ca = ca.map(|it| it.read_public().unwrap_or_default());
        Self {
            client: HttpClient::trusting(url, ca.as_deref(), limits),
            source,
            outage: Outage::of(source, url),
        }
    }

    /// See [`HttpClient::with_other_hosts`].
    pub(super) fn with_other_hosts(self, rules: &Federation) -> Self {
        Self {
            client: self.client.with_other_hosts(rules),
            ..self
        }
    }

    /// Fetches a public JSON document.
    pub(super) async fn document<T: DeserializeOwned>(&self, url: &str) -> Result<T, String> {
        let request = Request {
            url,
            ..Request::default()
        };
        let response = self.send(request).await;
        response.map_err(|failure| failure.reason)?.json(url)
    }

    /// Sends a request when fewer than `requests_max` are open. The wait counts
    /// against the time limit.
    ///
    /// # Errors
    /// The service cannot be reached, is too slow, or reports a fault or an overload.
    pub(super) async fn send(&self, request: Request<'_>) -> Result<Response, Failure> {
        let response = self.exchange(request).await;
        // A proxy sends 502 and 504 when it has got no answer.
        let is_answered = response
            .as_ref()
            .is_ok_and(|it| !matches!(it.status, 502 | 504));
        let response = match response {
            Ok(Response {
                status: status @ (429 | 500..),
                ..
            }) => Err(format!("HTTP status {status}")),
            response => response.map_err(|error| error.to_string()),
        };
        let result = if response.is_ok() {
            "answered"
        } else {
            "failed"
        };
        muster_login_service_requests_total(self.source, result).increment(1);
        let address = request.url.split('?').next().unwrap_or_default();
        if let Err(error) = &response {
            if self.outage.begins() {
                tracing::warn!(
                    source = self.source,
                    address,
                    error,
                    "a login service does not answer"
                );
            }
        } else if let Some(seconds) = self.outage.ends() {
            tracing::info!(
                source = self.source,
                address,
                seconds,
                "a login service answers again"
            );
        }
        response.map_err(|why| Failure {
            reason: format!("the request to {address} failed ({why})"),
            is_answered,
        })
    }

    /// Counts a response that the caller cannot use.
    pub(super) fn count_unusable(&self) {
        muster_login_service_requests_total(self.source, "unusable").increment(1);
    }

    async fn exchange(&self, request: Request<'_>) -> io::Result<Response> {
        let mut head = http1::Request::get(request.url).header(ACCEPT, "application/json, */*");
        if let Some(value) = request.authorization {
            head = head.header(AUTHORIZATION, value);
        }
        if request.form.is_some() {
            head = head
                .method("POST")
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let body = request.form.map(form).unwrap_or_default();
        let (head, body) = self
            .client
            .exchange_for(request.share, head, body.into())
            .await?
            .into_parts();
        Ok(Response {
            status: head.status.as_u16(),
            is_repeated: head.extensions.get::<Repeated>().is_some(),
            body: String::from_utf8(body).map_err(io::Error::other)?,
        })
    }
}

/// Encodes a form or a query.
pub(super) fn form(pairs: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish()
}

/// The value of `Authorization` for HTTP Basic authentication (RFC 7617).
pub(super) fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

/// Reads a secret for one request, so a changed file needs no restart.
pub(super) fn secret_text(file: &SecretSource) -> Result<String, SecretError> {
    let secret = file.read()?;
    Ok(String::from_utf8_lossy(&trimmed(secret)).into_owned())
}
