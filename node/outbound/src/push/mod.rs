//! Sends notifications to APNs, FCM and Web Push, on the thread of the account.
//!
//! The node makes one attempt and reports its outcome. The account repeats a failed notification,
//! and ends registrations.

mod apns;
mod body;
mod failure;
mod fcm;
mod web_push;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http1::Response;
use muster_actors::{FairSemaphore, ShareKey, System};
use muster_base::http_client::Limits;
use muster_base::lenient;
use muster_config::PushTemplate;
use muster_metrics::Outage;
use muster_proto::options::Options;
use muster_proto::push::{
    DirectPush, Provider, PushError, PushFailure, Service, Urgency, provider,
};
use muster_proto::share::Share;
use openssl::ecdsa::EcdsaSig;
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::{Id, PKey, Private};
use openssl::sign::Signer;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

use failure::{Cause, Failure};

// queue: Requests to APNs, FCM and Web Push | {PENDING_MAX} for each domain and service, in shares; {WAIT_MAX} of waiting | FIFO for each device | no connection for {FAILURE_PAUSE} after a failed one | The account repeats its notification.

/// The limits of an attempt. `requests_max` also limits the HTTP/1 requests of the whole node,
/// because each takes a connection.
const LIMITS: Limits = Limits {
    time_max: Duration::from_secs(10),
    body_bytes_max: 16 * 1024,
    requests_max: 512,
};
/// The HTTP/1 requests of one domain to one host. So a host that does not answer leaves
/// connections for the others.
const HOST_REQUESTS_MAX: usize = 128;
/// The notifications of one domain for one service that wait or are being sent.
const PENDING_MAX: usize = 10_000;
/// The time that a notification waits for its device and for a connection.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The pause after a failure to get a token. Notifications fail at once meanwhile.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// The time for which a service keeps a notification for a device that is offline.
const STORED_SECONDS: u64 = 14 * 86_400;
/// The different errors of one service that the log shows also during an outage.
const REASONS_MAX: usize = 32;

muster_metrics::declare! {
    Counter muster_push_template_failures_total(service = ["apns", "fcm", "webpush"]):
        "Notifications that got the usual content because their template failed, by push service.";
}

/// The queue of a device. It holds a failure whose pause concerns the notifications that wait.
type DeviceQueue = Arc<tokio::sync::Mutex<Option<Failure>>>;

enum Client {
    Apns(Box<apns::Apns>),
    Fcm(Box<fcm::Fcm>),
    WebPush(web_push::WebPush),
}

/// The connections and tokens of one domain for one service.
struct Sender {
    provider: Arc<Provider>,
    key: PKey<Private>,
    client: Client,
    template: Option<PushTemplate>,
    /// Whether the log has shown a failure of the template.
    has_template_failed: AtomicBool,
    pending: FairSemaphore,
    outage: Outage,
    /// The errors that the log has shown.
    reasons: Mutex<HashSet<String>>,
}

/// The senders of a node.
struct Senders {
    /// Only the registries and the rules of federation are read, which all revisions of
    /// the options share.
    options: Options,
    by_domain: Mutex<HashMap<(String, Service), Arc<Sender>>>,
    /// A device has one open request, and one for calls. This keeps the order.
    devices: Mutex<HashMap<String, DeviceQueue>>,
    hosts: FairSemaphore,
    requests: FairSemaphore,
}

/// Lets the accounts of this node send notifications.
pub fn start(system: &System) {
    let senders = Arc::new(Senders {
        options: Options::clone(&system.options()),
        by_domain: Mutex::default(),
        devices: Mutex::default(),
        hosts: FairSemaphore::new(usize::MAX, HOST_REQUESTS_MAX),
        requests: FairSemaphore::shared(LIMITS.requests_max),
    });
    system.send_pushes_with(Box::new(move |push| Box::pin(senders.clone().send(push))));
}

impl Senders {
    async fn send(self: Arc<Self>, push: &DirectPush) -> Result<(), PushError> {
        let domain = push.account.domain().as_str();
        let service = push.device.service.name();
        let sender = self
            .sender(domain, push.device.service)
            .ok_or(PushFailure::Rejected)?;

        let is_call = push.urgency == Urgency::Call;
        let device = format!("{} {:?} {is_call}", push.account, push.device);
        let queue = self
            .devices
            .lock()
            .entry(device.clone())
            .or_default()
            .clone();
        let outcome = self.attempt(&sender, push, queue).await;
        if let Entry::Occupied(queue) = self.devices.lock().entry(device)
            && Arc::strong_count(queue.get()) == 1
        {
            queue.remove();
        }

        let Err(failure) = outcome else {
            if let Some(seconds) = sender.outage.ends() {
                tracing::info!(
                    domain,
                    service,
                    seconds,
                    "push notifications are accepted again"
                );
            }
            return Ok(());
        };
        if failure.error.reason != PushFailure::Refused && sender.must_log(&failure) {
            tracing::warn!(
                domain,
                service,
                error = failure.text,
                "push notifications fail"
            );
        }
        Err(failure.error)
    }

    /// The sender for the present settings. `None`: the domain has none for this service.
    fn sender(&self, domain: &str, service: Service) -> Option<Arc<Sender>> {
        let current = provider(&self.options, domain, service)?;
        let name = (domain.to_owned(), service);
        let mut senders = self.by_domain.lock();
        if let Some(known) = senders.get(&name).filter(|known| known.provider == current) {
            return Some(known.clone());
        }
        senders.retain(|(domain, service), _| provider(&self.options, domain, *service).is_some());
        let sender = Arc::new(Sender {
            key: PKey::private_key_from_der(&current.key).ok()?,
            client: match service {
                Service::Apns => Client::Apns(Box::new(apns::Apns::new(&current))),
                Service::Fcm => Client::Fcm(Box::new(fcm::Fcm::new(&current))),
                Service::WebPush => {
                    Client::WebPush(web_push::WebPush::new(&current, &self.options.federation))
                }
            },
            // The settings have passed this check.
            template: PushTemplate::of(&current).unwrap_or_default(),
            has_template_failed: AtomicBool::default(),
            pending: FairSemaphore::shared(PENDING_MAX),
            outage: Outage::of(service.name(), domain),
            reasons: Mutex::default(),
            provider: current,
        });
        senders.insert(name, sender.clone());
        Some(sender)
    }

    async fn attempt(
        &self,
        sender: &Sender,
        push: &DirectPush,
        queue: DeviceQueue,
    ) -> Result<(), Failure> {
        let busy = || {
            Failure::new(
                PushFailure::Timeout,
                "too many notifications wait for the service",
            )
        };
        let share = Share::of(push.account.as_str(), &self.options);
        let _pending = sender.pending.try_acquire(share.into()).ok_or_else(busy)?;

        let acquire = async {
            let pause = queue.lock().await;
            if pause.is_some() || push.device.service == Service::Apns {
                return (pause, None);
            }
            // The token of FCM names no host.
            let host = push.device.token.split('/').nth(2).unwrap_or_default();
            let host = ShareKey::from(Share {
                domain: &format!("{} {host}", share.domain),
                ..share
            });
            let permits = [
                self.hosts.acquire(host).await,
                self.requests.acquire(share.into()).await,
            ];
            (pause, Some(permits))
        };
        let (mut pause, _permits) = timeout(WAIT_MAX, acquire).await.map_err(|_| busy())?;
        if let Some(failure) = pause.clone() {
            return Err(failure);
        }

        let outcome = timeout(LIMITS.time_max, sender.send(push))
            .await
            .unwrap_or_else(|_| Err(Failure::new(PushFailure::Timeout, "no answer")))
            .map_err(|failure| failure.with_rules_of(&sender.provider));
        *pause = outcome
            .clone()
            .err()
            .filter(|it| it.error.retry_seconds > 0);
        outcome
    }
}

/// The header of a JSON Web Token (RFC 7515 §4.1).
#[derive(Serialize)]
struct TokenHeader<'a> {
    typ: &'static str,
    alg: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    kid: Option<&'a str>,
}

impl Sender {
    /// Sends the body of the template, or else the usual one. So no content that a user has chosen
    /// keeps a phone asleep.
    async fn send(&self, push: &DirectPush) -> Result<(), Failure> {
        let usual = || body::usual(push).to_string();
        let (Some(template), Some(values)) = (&self.template, &push.template_values) else {
            return self.post(push, &usual()).await;
        };

        let error = match body::of_template(template, push, values) {
            Ok(body) => match self.post(push, &body).await {
                // The reason of the service can quote a user's text.
                Err(failure) if failure.may_concern_body() => {
                    "the service has rejected the result".to_owned()
                }
                outcome => return outcome,
            },
            Err(error) => error,
        };
        // If this request fails too, the template need not be the cause.
        self.post(push, &usual()).await?;

        let (domain, service) = (push.account.domain().as_str(), self.provider.service.name());
        muster_push_template_failures_total(service).increment(1);
        if !self.has_template_failed.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                domain,
                service,
                error,
                "a push template fails, so some notifications have the usual content"
            );
        }
        Ok(())
    }

    async fn post(&self, push: &DirectPush, body: &str) -> Result<(), Failure> {
        match &self.client {
            Client::Apns(client) => client.send(self, push, body).await,
            Client::Fcm(client) => client.send(self, push, body).await,
            Client::WebPush(client) => client.send(self, push, body).await,
        }
    }

    /// Records a failure. Returns whether it begins an outage, or is a new error of the service.
    fn must_log(&self, failure: &Failure) -> bool {
        let mut reasons = self.reasons.lock();
        let is_new = failure.status.is_some()
            && reasons.len() < REASONS_MAX
            && reasons.insert(failure.text.clone());
        self.outage.begins() || is_new
    }

    /// A JSON Web Token with these claims, signed by ES256 or RS256 (RFC 7518 §3).
    fn sign(&self, claims: &Value) -> Result<String, ErrorStack> {
        let is_ecdsa = self.key.id() == Id::EC;
        let has_key_id = self.provider.service != Service::WebPush;
        let header = json!(TokenHeader {
            typ: "JWT",
            alg: if is_ecdsa { "ES256" } else { "RS256" },
            kid: has_key_id.then_some(self.provider.key_id.as_str()),
        });
        let signed = [&header, claims]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        let mut signature = Signer::new(MessageDigest::sha256(), &self.key)?
            .sign_oneshot_to_vec(signed.as_bytes())?;
        if is_ecdsa {
            // OpenSSL writes DER, but a token has the two numbers with 32 bytes each.
            let numbers = EcdsaSig::from_der(&signature)?;
            signature = [
                numbers.r().to_vec_padded(32)?,
                numbers.s().to_vec_padded(32)?,
            ]
            .concat();
        }
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}

fn unix_seconds() -> u64 {
    muster_actors::now().0 / 1_000
}

/// The body of a response. A body that is no JSON has no members.
fn json_body<T: DeserializeOwned + Default>(response: &Response<Vec<u8>>) -> T {
    lenient::object(&serde_json::from_slice(response.body()).unwrap_or_default())
}

#[cfg(test)]
mod tests;
