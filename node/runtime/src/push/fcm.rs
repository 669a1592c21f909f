//! Firebase Cloud Messaging, HTTP v1. Each notification is a data message, which
//! the app shows itself.
//!
//! Messages have no collapse key, because FCM would deliver only one of them in three minutes.

use std::time::{Duration, Instant};

use http1::Request;
use muster_proto::push::{DirectPush, Provider, Urgency};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::{FAILURE_PAUSE, Failure, LIMITS, Sender, json_body, lifetime_seconds, unix_seconds};
use crate::http_client::HttpClient;

const SCOPE: &str = "https://www.googleapis.com/auth/firebase.messaging";
/// RFC 7523 §2.1, encoded for a form.
const GRANT_TYPE: &str = "urn%3Aietf%3Aparams%3Aoauth%3Agrant-type%3Ajwt-bearer";
/// The longest lifetime of an assertion and of an access token.
const TOKEN_SECONDS_MAX: u64 = 3_600;

pub(super) struct Fcm {
    messages: HttpClient,
    tokens: HttpClient,
    /// The outcome of the last request for an access token, and the time until which it applies.
    token: Mutex<Option<(Result<String, Failure>, Instant)>>,
}

impl Fcm {
    pub(super) fn new(provider: &Provider) -> Self {
        let client = |url: &str| HttpClient::trusting(url, provider.ca.as_deref(), LIMITS);
        Self {
            messages: client(&provider.url),
            tokens: client(&provider.token_url),
            token: Mutex::default(),
        }
    }

    pub(super) async fn send(&self, sender: &Sender, push: &DirectPush) -> Result<(), Failure> {
        let request = Request::post(&sender.provider.url)
            .header(
                "authorization",
                format!("Bearer {}", self.token(sender).await?),
            )
            .header("content-type", "application/json");
        let response = self
            .messages
            .exchange(request, message(push).to_string().into_bytes())
            .await?;
        if response.status().is_success() {
            return Ok(());
        }
        if response.status() == 401
            && let Some((_, until)) = &mut *self.token.lock().await
        {
            *until = (*until).min(Instant::now() + FAILURE_PAUSE);
        }
        let error = &json_body(&response)["error"];
        Err(Failure::of(
            &response,
            &error["status"],
            entries(&error["details"]).any(is_about_device),
        ))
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
        let body = json_body(&response);
        let token = body["access_token"]
            .as_str()
            .ok_or_else(|| Failure::of(&response, &body["error"], false))?;
        let seconds = body["expires_in"]
            .as_u64()
            .unwrap_or(u64::MAX)
            .min(TOKEN_SECONDS_MAX);
        Ok((token.to_owned(), Duration::from_secs(seconds)))
    }
}

fn message(push: &DirectPush) -> Value {
    // FCM takes only strings.
    let text = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    let members = push.data.as_object().into_iter().flatten();
    let data: Value = members
        .map(|(name, value)| (name.clone(), text(value)))
        .collect();
    // Android restricts an app that shows nothing for messages of high priority.
    let priority = if push.urgency == Urgency::Background {
        "NORMAL"
    } else {
        "HIGH"
    };
    let android =
        json!({ "priority": priority, "ttl": format!("{}s", lifetime_seconds(push.urgency)) });
    json!({ "message": { "token": push.device.token, "data": data, "android": android } })
}

fn entries(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Whether a detail of an error says that the device token is invalid. Status 400 or 404 alone can
/// concern the payload or the project.
fn is_about_device(detail: &Value) -> bool {
    detail["errorCode"] == "UNREGISTERED"
        || entries(&detail["fieldViolations"])
            .any(|violation| violation["field"] == "message.token")
}
