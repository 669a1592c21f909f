//! The Apple Push Notification service, with token-based authentication.

use http1::{Request, Response};
use muster_base::http_client::HttpClient;
use muster_base::lenient::{self, Lenient};
use muster_proto::machine::Timestamp;
use muster_proto::push::{DirectPush, Provider, PushFailure, Urgency};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Cause, Failure, LIMITS, STORED_SECONDS, Sender, json_body, unix_seconds};

/// The production and the development environment.
const URLS: [&str; 2] = [
    "https://api.push.apple.com",
    "https://api.sandbox.push.apple.com",
];
/// Apple refuses a token after 60 minutes, and a new one within 20 minutes. So an error does
/// not renew the token.
const TOKEN_SECONDS: u64 = 30 * 60;

pub(super) struct Apns {
    /// One for each of [`URLS`].
    clients: [HttpClient; 2],
    /// The time of issue, and the token.
    token: Mutex<(u64, String)>,
}

fn url(provider: &Provider, environment: usize) -> &str {
    if provider.url.is_empty() {
        URLS[environment]
    } else {
        &provider.url
    }
}

impl Apns {
    pub(super) fn new(provider: &Provider) -> Self {
        let client = |environment| {
            HttpClient::trusting(url(provider, environment), provider.ca.as_deref(), LIMITS)
        };
        Self {
            clients: [0, 1].map(|environment| client(environment).with_http2()),
            token: Mutex::default(),
        }
    }

    pub(super) async fn send(
        &self,
        sender: &Sender,
        push: &DirectPush,
        body: &str,
    ) -> Result<(), Failure> {
        if let Some(token) = push
            .device
            .voip_token
            .as_ref()
            .filter(|_| push.urgency == Urgency::Call)
        {
            match self.post(sender, push, body, true, token).await {
                // The other token can still be valid.
                Err(failure) if failure.is_permanent() => {}
                outcome => return outcome,
            }
        }
        self.post(sender, push, body, false, &push.device.token)
            .await
    }

    async fn post(
        &self,
        sender: &Sender,
        push: &DirectPush,
        body: &str,
        is_voip: bool,
        device: &str,
    ) -> Result<(), Failure> {
        let provider = &sender.provider;
        let environment = usize::from(push.device.is_sandbox);
        let url = url(provider, environment);
        let topic = provider
            .topics
            .iter()
            .find(|it| push.device.topic.as_ref().is_none_or(|own| own == *it));
        let topic = topic
            .ok_or_else(|| Failure::new(PushFailure::Rejected, "the topic is no longer listed"))?;

        let suffix = if is_voip { ".voip" } else { "" };
        let mut request = Request::post(format!("{url}/3/device/{device}"))
            .header("authorization", format!("bearer {}", self.token(sender)?))
            .header("apns-topic", format!("{topic}{suffix}"));
        for (name, value) in headers(push.urgency, is_voip) {
            request = request.header(name, value);
        }

        let response = self.clients[environment]
            .exchange(request, body.as_bytes().to_vec())
            .await?;
        if response.status().is_success() {
            Ok(())
        } else {
            Err(failure(&response))
        }
    }

    fn token(&self, sender: &Sender) -> Result<String, Failure> {
        let mut token = self.token.lock();
        let now = unix_seconds();
        if now.abs_diff(token.0) >= TOKEN_SECONDS {
            *token = (
                now,
                sender.sign(&json!({ "iss": sender.provider.issuer, "iat": now }))?,
            );
        }
        Ok(token.1.clone())
    }
}

/// The body of a request.
pub(super) fn payload(push: &DirectPush) -> Value {
    let mut payload = push.data.clone();
    payload["aps"] = aps(push);
    payload
}

/// The body of a refusal.
#[derive(Default, Deserialize)]
struct ErrorBody {
    reason: Lenient<String>,
    /// The last time that APNs has found the token invalid, in milliseconds since 1970.
    timestamp: Lenient<u64>,
}

/// Apple's page "Handling notification responses from APNs" lists the reasons.
pub(super) fn failure(response: &Response<Vec<u8>>) -> Failure {
    let body: ErrorBody = json_body(response);
    let reason = body.reason.as_deref();
    let cause = match reason {
        Some(_) if response.status() == 410 => Some(Cause::Unregistered),
        Some("BadDeviceToken" | "DeviceTokenNotForTopic") => Some(Cause::BadToken),
        Some("IdleTimeout" | "ExpiredProviderToken") => Some(Cause::Temporary),
        _ => None,
    };

    let mut failure = Failure::of(response, reason.unwrap_or_default(), cause);
    failure.error.invalid_at = body.timestamp.map(Timestamp);
    failure
}

/// The headers that decide the delivery. APNs stores only one notification for an offline device,
/// so only an alert may be stored.
pub(super) fn headers(urgency: Urgency, is_voip: bool) -> [(&'static str, String); 3] {
    let (kind, priority, expiration) = match urgency {
        Urgency::Background => ("background", 5, 0),
        Urgency::Alert => ("alert", 10, unix_seconds() + STORED_SECONDS),
        Urgency::Call => (if is_voip { "voip" } else { "alert" }, 10, 0),
    };
    [
        ("apns-push-type", kind.to_owned()),
        ("apns-priority", priority.to_string()),
        ("apns-expiration", expiration.to_string()),
    ]
}

/// The members of [`DirectPush::data`] that iOS shows.
#[derive(Default, Deserialize)]
struct Shown {
    missed_call: Lenient<String>,
    message: Lenient<String>,
    sender: Lenient<Value>,
    nickname: Lenient<Value>,
    unread: Lenient<Value>,
}

/// The member `aps` of a visible notification.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct VisibleAps<'a> {
    alert: Alert<'a>,
    sound: &'static str,
    mutable_content: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    badge: Option<&'a Value>,
}

#[derive(Serialize)]
struct Alert<'a> {
    body: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    title: Option<&'a Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    subtitle: Option<&'a Value>,
}

/// The member of the payload for iOS. `mutable-content` lets an extension of the app
/// replace the texts.
pub(super) fn aps(push: &DirectPush) -> Value {
    let shown: Shown = lenient::object(&push.data);
    let body = match push.urgency {
        Urgency::Background => return json!({ "content-available": 1 }),
        Urgency::Call => "Call",
        Urgency::Alert if shown.missed_call.is_some() => "Missed call",
        Urgency::Alert => shown.message.as_deref().unwrap_or("New message"),
    };

    json!(VisibleAps {
        alert: Alert {
            body,
            title: shown.sender.as_ref(),
            subtitle: shown.nickname.as_ref(),
        },
        sound: "default",
        mutable_content: 1,
        badge: shown.unread.as_ref(),
    })
}
