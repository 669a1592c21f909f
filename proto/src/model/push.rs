//! The types of push notifications that the node needs: reports for metrics, and the notifications
//! that it sends itself.

use std::sync::Arc;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use crate::base::time::Timestamp;
use crate::model::options::Options;
pub use crate::model::push_provider::{Provider, Service};
use crate::ns;
use crate::stanza::{IqType, Stanza};
use crate::xml::{Build, el};

/// The name of the state that has the registrations of an account. It is stored only while the
/// account has one.
pub const REGISTRATIONS: &str = "push";

/// A change in the status of a notification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushReport {
    /// The domain of the app server, or a [`Service`] with the domain that uses it.
    pub domain: Box<str>,
    /// The new status.
    pub outcome: PushOutcome,
}

/// The status of a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PushOutcome {
    /// The account has sent it, perhaps not for the first time.
    Sent,
    /// The app server has accepted it.
    Accepted,
    /// It waits because of a rate limit.
    Delayed,
    /// It was not delivered.
    Failed(PushFailure),
}

/// Why a notification was not delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PushFailure {
    /// Federation is off, or a rule or a block excludes the app server. The
    /// notification is not repeated.
    NoRoute,
    /// No connection to the app server could be made.
    Unreachable,
    /// The app server answered with a temporary error.
    Error,
    /// The app server did not answer.
    Timeout,
    /// The app server refused the registration, which has ended.
    Refused,
    /// The notification failed for a day and is not repeated any more.
    Abandoned,
    /// A [`Service`] does not accept the settings or the device token. The registration stays, and
    /// the notification waits until one of them changes.
    Rejected,
}

impl PushFailure {
    /// All reasons.
    pub const ALL: [Self; 7] = [
        Self::NoRoute,
        Self::Unreachable,
        Self::Error,
        Self::Timeout,
        Self::Refused,
        Self::Abandoned,
        Self::Rejected,
    ];

    /// The label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoRoute => "no_route",
            Self::Unreachable => "unreachable",
            Self::Error => "error",
            Self::Timeout => "timeout",
            Self::Refused => "refused",
            Self::Abandoned => "abandoned",
            Self::Rejected => "rejected",
        }
    }
}

/// The settings of a hosted domain for a service, if it has any.
pub fn provider(options: &Options, domain: &str, service: Service) -> Option<Arc<Provider>> {
    options
        .domain(domain)?
        .push
        .iter()
        .find(|provider| provider.service == service)
        .cloned()
}

/// Whether this app server gets the sender and the text of the messages for a hosted domain.
pub fn is_trusted_gateway(options: &Options, domain: &str, gateway: &Jid) -> bool {
    let is_listed = |name: &String| name == gateway.as_bare_str();
    options
        .domain(domain)
        .is_some_and(|it| it.trusted_gateways.iter().any(is_listed))
}

/// The address of an app at a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// The service.
    pub service: Service,
    /// The device token, or the endpoint of Web Push.
    pub token: String,
    /// APNs: the device token for calls.
    pub voip_token: Option<String>,
    /// APNs: the bundle id. `None`: the first one of the domain.
    pub topic: Option<String>,
    /// APNs: whether the tokens belong to the development environment.
    pub is_sandbox: bool,
    /// APNs: the last time that the app has registered the token.
    pub registered: Option<Timestamp>,
    /// Web Push: the public key and the authentication secret of the subscription, in
    /// base64url (RFC 8291 §2).
    pub keys: Option<[String; 2]>,
    /// Whether the app takes notifications that it does not show.
    pub takes_background: bool,
}

/// The effect that a notification should have on the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// The app wakes and shows nothing.
    Background,
    /// The user sees the notification.
    Alert,
    /// The phone rings. The service must not deliver the notification late.
    Call,
}

/// One attempt to notify a device through its service.
#[derive(Clone, Debug)]
pub struct DirectPush {
    /// The id of the stanza that reports the outcome.
    pub id: String,
    /// The user.
    pub account: BareJid,
    /// The receiver.
    pub device: Device,
    /// The effect on the device.
    pub urgency: Urgency,
    /// FCM: whether it must replace a stored notification, because the service may store no
    /// further one for this device.
    pub is_collapsible: bool,
    /// The JSON object for the app. `docs/push.md` lists its members.
    pub data: serde_json::Value,
    /// The JSON object that the [template](Provider::template) sees. `None`: no template applies.
    pub template_values: Option<serde_json::Value>,
}

/// Why a [`DirectPush`] has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushError {
    /// The kind of the failure.
    pub reason: PushFailure,
    /// The time in which the device must get no further notification.
    pub retry_seconds: u32,
    /// Whether a new call may pass that pause, because the answer had no
    /// `Retry-After` (RFC 9110 §10.2.3).
    #[serde(default)]
    pub admits_calls: bool,
    /// The [`Provider::digest`] of the settings that the attempt has used.
    #[serde(default)]
    pub settings: Option<u64>,
    /// The last time that APNs has found the token invalid.
    pub invalid_at: Option<Timestamp>,
}

impl From<PushFailure> for PushError {
    fn from(reason: PushFailure) -> Self {
        Self {
            reason,
            retry_seconds: 0,
            admits_calls: false,
            settings: None,
            invalid_at: None,
        }
    }
}

impl PushError {
    /// The error in a result of [`DirectPush::response`].
    pub fn of(response: &Stanza) -> Option<Self> {
        serde_json::from_str(&response.child("failure", ns::DIRECT_PUSH)?.text()).ok()
    }
}

impl DirectPush {
    /// The stanza that reports the outcome to the account. It comes from the account itself, so no
    /// block list drops it.
    pub fn response(&self, outcome: Result<(), PushError>) -> Stanza {
        let failure = outcome
            .err()
            .map(|error| serde_json::json!(error).to_string());
        let failure = failure.map(|json| el("failure", ns::DIRECT_PUSH).text_of(json));
        let response = Stanza::iq(IqType::Result, &self.id, failure.as_ref());
        response
            .with_from(self.account.clone())
            .with_to(self.account.clone())
    }
}
