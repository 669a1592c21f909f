//! The Apple Push Notification service, with token-based authentication.

use std::io;

use http1::Request;
use muster_proto::machine::Timestamp;
use muster_proto::push::{DirectPush, PushFailure, Urgency};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::http2::Http2Client;
use super::{Failure, Sender, json_body, lifetime_seconds, unix_seconds};

/// The production and the development environment.
const URLS: [&str; 2] = [
    "https://api.push.apple.com",
    "https://api.sandbox.push.apple.com",
];
/// Apple refuses a token after 60 minutes, and a new one within 20 minutes. So an error does
/// not renew the token.
const TOKEN_SECONDS: u64 = 30 * 60;

#[derive(Default)]
pub(super) struct Apns {
    /// One for each of [`URLS`].
    clients: [Http2Client; 2],
    /// The time of issue, and the token.
    token: Mutex<(u64, String)>,
}

impl Apns {
    pub(super) async fn send(&self, sender: &Sender, push: &DirectPush) -> Result<(), Failure> {
        if let Some(token) = push
            .device
            .voip_token
            .as_ref()
            .filter(|_| push.urgency == Urgency::Call)
        {
            match self.post(sender, push, "voip", token).await {
                // The other token can still be valid.
                Err(it)
                    if matches!(
                        it.error.reason,
                        PushFailure::Refused | PushFailure::Rejected
                    ) => {}
                outcome => return outcome,
            }
        }
        let kind = if push.urgency == Urgency::Background {
            "background"
        } else {
            "alert"
        };
        self.post(sender, push, kind, &push.device.token).await
    }

    async fn post(
        &self,
        sender: &Sender,
        push: &DirectPush,
        kind: &str,
        device: &str,
    ) -> Result<(), Failure> {
        let provider = &sender.provider;
        let environment = usize::from(push.device.is_sandbox);
        let url = if provider.url.is_empty() {
            URLS[environment]
        } else {
            &provider.url
        };
        let topic = provider
            .topics
            .iter()
            .find(|it| push.device.topic.as_ref().is_none_or(|own| own == *it));
        let topic = topic
            .ok_or_else(|| Failure::new(PushFailure::Rejected, "the topic is no longer listed"))?;
        let lifetime = lifetime_seconds(push.urgency);
        let request = Request::post(format!("{url}/3/device/{device}"))
            .header("authorization", format!("bearer {}", self.token(sender)?))
            .header(
                "apns-topic",
                format!("{topic}{}", if kind == "voip" { ".voip" } else { "" }),
            )
            .header("apns-push-type", kind)
            .header(
                "apns-priority",
                if push.urgency == Urgency::Background {
                    "5"
                } else {
                    "10"
                },
            )
            .header(
                "apns-expiration",
                if lifetime == 0 {
                    0
                } else {
                    unix_seconds() + lifetime
                },
            );
        let request = request
            .body(payload(push).to_string())
            .map_err(io::Error::other)?;
        let response = self.clients[environment]
            .exchange(request, provider.ca.as_deref())
            .await?;
        if response.status().is_success() {
            return Ok(());
        }
        // `BadDeviceToken` and `DeviceTokenNotForTopic` also result from wrong settings, so they
        // end no registration.
        let body = json_body(&response);
        let is_gone = response.status() == 410 && body["reason"].is_string();
        let mut failure = Failure::of(&response, &body["reason"], is_gone);
        failure.error.invalid_at = body["timestamp"].as_u64().map(Timestamp);
        Err(failure)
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

/// The data, and the member `aps` for iOS. `mutable-content` lets an extension of the app
/// replace the texts.
fn payload(push: &DirectPush) -> Value {
    let mut payload = push.data.clone();
    if push.urgency == Urgency::Background {
        payload["aps"] = json!({ "content-available": 1 });
        return payload;
    }
    let default = if push.urgency == Urgency::Call {
        "Call"
    } else {
        "New message"
    };
    let body = push.data["message"].as_str().unwrap_or(default);
    payload["aps"] = json!({ "alert": { "body": body }, "sound": "default", "mutable-content": 1 });
    for (line, member) in [("title", "sender"), ("subtitle", "nickname")] {
        if let Some(text) = push.data.get(member) {
            payload["aps"]["alert"][line] = text.clone();
        }
    }
    if let Some(unread) = push.data.get("unread") {
        payload["aps"]["badge"] = unread.clone();
    }
    payload
}
