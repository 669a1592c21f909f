//! Firebase Cloud Messaging, HTTP v1. A token does not show its platform, so each message has the
//! options for all three. Android apps and browsers show the data themselves.

use std::time::{Duration, Instant};

use http1::{Request, Response};
use muster_base::http_client::HttpClient;
use muster_base::lenient::{Lenient, Object};
use muster_config::HIDDEN;
use muster_proto::push::{DirectPush, Provider, Urgency};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::{
    Cause, FAILURE_PAUSE, Failure, LIMITS, STORED_SECONDS, Sender, apns, json_body, unix_seconds,
    web_push,
};

const SCOPE: &str = "https://www.googleapis.com/auth/firebase.messaging";
/// RFC 7523 §2.1, encoded for a form.
const GRANT_TYPE: &str = "urn%3Aietf%3Aparams%3Aoauth%3Agrant-type%3Ajwt-bearer";
/// The longest lifetime of an assertion and of an access token.
const TOKEN_SECONDS_MAX: u64 = 3_600;
/// The length of a Firebase installation id. A registration token is much longer.
const INSTALLATION_ID_BYTES: usize = 22;

pub(super) struct Fcm {
    messages: HttpClient,
    tokens: HttpClient,
    /// The outcome of the last request for an access token, and the time until which it applies.
    token: Mutex<Option<(Result<String, Failure>, Instant)>>,
    /// The last access token with which FCM has accepted a message.
    accepted: parking_lot::Mutex<String>,
}

/// The answer to a request for an access token (RFC 6749 §5).
#[derive(Default, Deserialize)]
struct TokenAnswer {
    access_token: Lenient<String>,
    expires_in: Lenient<u64>,
    error: Lenient<String>,
    error_description: Lenient<String>,
}

impl Fcm {
    pub(super) fn new(provider: &Provider) -> Self {
        let client = |url: &str| HttpClient::trusting(url, provider.ca.as_deref(), LIMITS);
        Self {
            messages: client(&provider.url),
            tokens: client(&provider.token_url),
            token: Mutex::default(),
            accepted: parking_lot::Mutex::default(),
        }
    }

    pub(super) async fn send(
        &self,
        sender: &Sender,
        push: &DirectPush,
        body: &str,
    ) -> Result<(), Failure> {
        let token = self.token(sender).await?;
        let request = Request::post(&sender.provider.url)
            .header("authorization", format!("Bearer {token}"))
            .header("content-type", "application/json");
        let response = self
            .messages
            .exchange(request, body.as_bytes().to_vec())
            .await?;
        if response.status().is_success() {
            *self.accepted.lock() = token;
            return Ok(());
        }

        if response.status() == 401
            && let Some((_, until)) = &mut *self.token.lock().await
        {
            *until = (*until).min(Instant::now() + FAILURE_PAUSE);
        }
        let has_worked = *self.accepted.lock() == token;
        Err(failure(&response, has_worked, &push.device.token))
    }

    async fn token(&self, sender: &Sender) -> Result<String, Failure> {
        let mut known = self.token.lock().await;
        if let Some((token, _)) = known.as_ref().filter(|(_, until)| Instant::now() < *until) {
            return token.clone();
        }
        let (token, lifetime) = match self.request_token(sender).await {
            Ok((token, lifetime)) => (Ok(token), lifetime * 9 / 10),
            Err(failure) => (Err(failure), FAILURE_PAUSE),
        };
        known.insert((token, Instant::now() + lifetime)).0.clone()
    }

    /// An access token and its lifetime.
    async fn request_token(&self, sender: &Sender) -> Result<(String, Duration), Failure> {
        let Provider {
            issuer, token_url, ..
        } = &*sender.provider;
        let now = unix_seconds();
        let end = now + TOKEN_SECONDS_MAX;
        let claims =
            json!({ "iss": issuer, "scope": SCOPE, "aud": token_url, "iat": now, "exp": end });
        let form = format!(
            "grant_type={GRANT_TYPE}&assertion={}",
            sender.sign(&claims)?
        );
        let request =
            Request::post(token_url).header("content-type", "application/x-www-form-urlencoded");
        let response = self.tokens.exchange(request, form.into_bytes()).await?;
        let body: TokenAnswer = json_body(&response);
        let token = body.access_token.as_deref().ok_or_else(|| {
            let error = body.error.as_deref().unwrap_or_default();
            let text = body.error_description.as_deref().unwrap_or_default();
            Failure::of(&response, &format!("{error} {text}"), None)
        })?;
        let seconds = body.expires_in.unwrap_or(u64::MAX).min(TOKEN_SECONDS_MAX);
        Ok((token.to_owned(), Duration::from_secs(seconds)))
    }
}

/// The options of a message for Android.
#[derive(Serialize)]
struct Android {
    priority: &'static str,
    ttl: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    collapse_key: Option<&'static str>,
}

/// FCM takes only strings as data, so each other value becomes JSON text.
fn as_strings(data: &Value) -> Value {
    let text = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    let members = data.as_object().into_iter().flatten();
    members
        .map(|(name, value)| (name.clone(), text(value)))
        .collect()
}

/// Makes a message suit FCM after a template has changed it.
pub(super) fn conform(message: &mut Value, urgency: Urgency) {
    message["data"] = as_strings(&message["data"]);
    // Android shows such a member itself and does not wake the app, which then could not ring.
    if urgency == Urgency::Call {
        for path in ["", "/android"] {
            if let Some(members) = message.pointer_mut(path).and_then(Value::as_object_mut) {
                members.remove("notification");
            }
        }
    }
}

pub(super) fn message(push: &DirectPush) -> Value {
    // Android restricts an app that shows nothing for messages of high priority. An update has a
    // collapse key of its own, so it replaces no alert.
    let (priority, seconds, collapse_key) = match push.urgency {
        Urgency::Background => ("NORMAL", STORED_SECONDS, "update"),
        Urgency::Alert => ("HIGH", STORED_SECONDS, "alert"),
        Urgency::Call => ("HIGH", 0, "call"),
    };
    let android = Android {
        priority,
        ttl: format!("{seconds}s"),
        collapse_key: push.is_collapsible.then_some(collapse_key),
    };

    let token = &push.device.token;
    let is_installation = token.len() == INSTALLATION_ID_BYTES && !token.contains(':');
    let target = if is_installation { "fid" } else { "token" };
    json!({ "message": {
        target: token,
        "data": as_strings(&push.data),
        "android": android,
        "apns": {
            "headers": Value::from_iter(apns::headers(push.urgency, false)),
            "payload": { "aps": apns::aps(push) },
        },
        "webpush": { "headers": Value::from_iter(web_push::headers(push.urgency)) },
    } })
}

/// The body of a refusal.
#[derive(Default, Deserialize)]
struct ErrorBody {
    error: Object<Status>,
}

/// Google's type `google.rpc.Status`.
#[derive(Default, Deserialize)]
struct Status {
    status: Lenient<String>,
    message: Lenient<String>,
    details: Lenient<Vec<Object<Detail>>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Detail {
    error_code: Lenient<String>,
    field_violations: Lenient<Vec<Object<Violation>>>,
}

#[derive(Default, Deserialize)]
struct Violation {
    field: Lenient<String>,
}

/// Firebase's reference "ErrorCode" lists the codes. Status 400 or 404 alone can concern the
/// payload or the project. `has_worked`: FCM has accepted the access token before.
pub(super) fn failure(response: &Response<Vec<u8>>, has_worked: bool, device: &str) -> Failure {
    let Object(error) = json_body::<ErrorBody>(response).error;
    let code = entries(&error.details).find_map(|detail| detail.error_code.as_deref());
    let is_malformed = entries(&error.details)
        .flat_map(|detail| entries(&detail.field_violations))
        .any(|it| matches!(it.field.as_deref(), Some("message.token" | "message.fid")));
    let cause = match code {
        _ if is_malformed => Some(Cause::Unregistered),
        Some("UNREGISTERED") => Some(Cause::Unregistered),
        Some("SENDER_ID_MISMATCH") => Some(Cause::BadToken),
        // The access token has ended early, and the next attempt has a new one.
        None if response.status() == 401 && has_worked => Some(Cause::Temporary),
        _ => None,
    };

    let code = code.or(error.status.as_deref()).unwrap_or_default();
    let text = error.message.as_deref().unwrap_or_default();
    Failure::of(
        response,
        &format!("{code} {}", text.replace(device, HIDDEN)),
        cause,
    )
}

fn entries<T>(list: &Lenient<Vec<Object<T>>>) -> impl Iterator<Item = &T> {
    list.iter().flatten().map(|Object(entry)| entry)
}
