//! Sends the questions of delivery rules to their filters.
//!
//! Each filter has a circuit breaker on each node. Only a slow failure of a probe opens it, because
//! a sender could provoke the failure of a message. While the breaker is open, messages get the
//! result of `on_failure` at once, and a task sends probes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use data_encoding::HEXLOWER;
use futures_util::FutureExt;
use futures_util::future::join_all;
use jid::Jid;
use muster_actors::tasks::Next;
use muster_actors::{FairPermit, FairSemaphore, RefusalCause, ShareKey, System};
use muster_base::http_client::{HttpClient, Limits, signed_post};
use muster_config::{Filter, OnFailure, signing_key};
use muster_metrics::Outage;
use muster_proto::rules::Topic;
use muster_proto::rules::ask::{FilterAnswer, Question};
use muster_proto::share::Share;
use muster_proto::stanza::{Kind, MessageType, Stanza};
use muster_tenant_state::settings::StoredSettings;
use parking_lot::Mutex;
use serde_json::{Value, json};

// queue: Requests to a filter | {REQUESTS_MAX} at once, in shares; {QUEUE_TIME_MAX} of waiting | senders in turn | a probe every {PROBE_INTERVAL} after {FAILURES_MAX} failures | The message is refused.

/// The number of open requests from one node to one filter.
const REQUESTS_MAX: usize = 256;
/// A message that waits longer for its request is refused. It never passes, or a flood would
/// switch the filter off.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(10);
/// The size of an answer, in bytes.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The number of consecutive failures after which probes begin.
const FAILURES_MAX: u32 = 3;
/// The pause between probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The error in the log for an answer that its question does not accept.
const UNUSABLE: &str = "its action does not suit the kind of the question, or its XML is empty, malformed or too large";

muster_metrics::declare! {
    Counter muster_filter_messages_total(filter, result):
        "Stanzas for a filter, by result: pass, refuse, drop, change, answer, failed, skipped (during an outage) or overloaded.";
    Histogram muster_filter_question_seconds(filter): "The time until a filter answers a question, or the question fails; by filter.";
}

struct Filters {
    settings: Arc<StoredSettings>,
    /// The filters that were asked, by name.
    services: Mutex<BTreeMap<String, Arc<Service>>>,
    /// Rules name a filter that this node cannot use.
    missing: Outage,
}

struct Service {
    settings: Filter,
    client: HttpClient,
    permits: Permits,
    failures: AtomicU32,
    /// Whether the breaker is open.
    is_down: AtomicBool,
    outage: Outage,
}

/// The permits for the requests to one filter.
struct Permits {
    /// The senders of another server or of a room have one share. This limit makes
    /// them take turns in it.
    senders: FairSemaphore,
    shares: FairSemaphore,
}

impl Permits {
    fn new() -> Self {
        Self {
            senders: FairSemaphore::new(usize::MAX, REQUESTS_MAX / 4),
            shares: FairSemaphore::shared(REQUESTS_MAX),
        }
    }

    async fn acquire(&self, sender: &str, share: ShareKey) -> [FairPermit; 2] {
        [
            self.senders.acquire(sender.into()).await,
            self.shares.acquire(share).await,
        ]
    }
}

/// Gives the entities their client, and starts the probes.
pub fn start(system: &System, settings: Arc<StoredSettings>) {
    let filters = Arc::new(Filters {
        settings,
        services: Mutex::default(),
        missing: Outage::of("filter", ""),
    });
    let shared = filters.clone();
    system.ask_filters_with(Box::new(move |identity, question| {
        shared.clone().ask(identity, question).boxed_local()
    }));
    system
        .tasks()
        .every("filter-probes", PROBE_INTERVAL, async move || {
            let config = filters.settings.config();
            let is_used = |it: &Filter| {
                config.filters.contains(it) && config.options.rules.asks_filter(&it.name)
            };
            filters
                .services
                .lock()
                .retain(|_, it| is_used(&it.settings));
            let failing = Vec::from_iter(
                filters
                    .services
                    .lock()
                    .values()
                    .filter(|it| it.is_failing())
                    .cloned(),
            );
            join_all(failing.iter().map(|it| it.probe())).await;
            Ok(Next::Interval)
        });
}

impl Filters {
    fn service(&self, settings: &Filter) -> Arc<Service> {
        let mut services = self.services.lock();
        if let Some(known) = services
            .get(&settings.name)
            .filter(|it| it.settings == *settings)
        {
            return known.clone();
        }
        // The requests wait for `permits`, and never in the client.
        let limits = Limits {
            time_max: Duration::from_millis(settings.timeout_ms),
            body_bytes_max: ANSWER_BYTES_MAX,
            requests_max: 2 * REQUESTS_MAX,
        };
        let service = Arc::new(Service {
            settings: settings.clone(),
            client: HttpClient::new(&settings.url, None, limits),
            permits: Permits::new(),
            failures: AtomicU32::new(0),
            is_down: AtomicBool::new(false),
            outage: Outage::of("filter", &settings.name),
        });
        services.insert(settings.name.clone(), service.clone());
        self.missing.ends();
        service
    }

    async fn ask(self: Arc<Self>, identity: u64, question: Question) -> FilterAnswer {
        let config = self.settings.config();
        let Question {
            filter,
            rule,
            owner,
            stanza,
            ..
        } = &question;
        let Some(service) = config.filter(filter, owner).map(|it| self.service(it)) else {
            if self.missing.begins() {
                tracing::warn!(
                    filter,
                    rule,
                    owner,
                    "a rule refuses messages, because the settings lack its filter"
                );
            }
            RefusalCause::Filter.report(filter);
            return FilterAnswer::Unavailable;
        };
        let fallback = match service.settings.on_failure {
            OnFailure::Refuse => FilterAnswer::Unavailable,
            OnFailure::Pass => FilterAnswer::Pass,
        };
        let sender = stanza.from.as_ref().map_or("", Jid::as_str);
        let share = Share::of(
            stanza.from.as_ref().map_or("", Jid::as_bare_str),
            &config.options,
        )
        .into();
        let permit = if service.is_down() {
            None
        } else {
            tokio::time::timeout(QUEUE_TIME_MAX, service.permits.acquire(sender, share))
                .await
                .ok()
        };
        let began = Instant::now();
        let (result, answer) = match &permit {
            _ if service.is_down() => ("skipped", fallback),
            None => ("overloaded", FilterAnswer::Unavailable),
            Some(_) => match service.post(identity, Some(&question)).await {
                // The filter has objected to the original, so the original must not pass.
                Ok(answer) if !question.accepts(&answer, &config.options.limits.xml()) => {
                    (service.failed(UNUSABLE), FilterAnswer::Unavailable)
                }
                Ok(answer) => (service.answered(&answer), answer),
                Err(error) => (service.failed(&error), fallback),
            },
        };
        if !matches!(result, "skipped" | "overloaded") {
            muster_filter_question_seconds(filter.clone()).record(began.elapsed());
        }
        if service.is_failing() && service.is_slow(began) && !service.is_down() {
            service.probe().await;
        }
        if matches!(answer, FilterAnswer::Unavailable) {
            RefusalCause::Filter.report(filter);
        }
        muster_filter_messages_total(filter.clone(), result).increment(1);
        answer
    }
}

impl Service {
    fn is_down(&self) -> bool {
        self.is_failing() && self.is_down.load(Ordering::Relaxed)
    }

    fn is_failing(&self) -> bool {
        self.failures.load(Ordering::Relaxed) >= FAILURES_MAX
    }

    fn is_slow(&self, began: Instant) -> bool {
        2 * began.elapsed() >= Duration::from_millis(self.settings.timeout_ms)
    }

    /// Sends an empty message, and updates the breaker.
    async fn probe(&self) {
        let began = Instant::now();
        let has_failed = self.post(rand::random(), None).await.is_err();
        self.is_down
            .store(has_failed && self.is_slow(began), Ordering::Relaxed);
        if has_failed && self.settings.on_failure == OnFailure::Refuse {
            RefusalCause::Filter.report(&self.settings.name);
        }
    }

    /// Sends one request, and counts consecutive failures. No error contains a part of the answer.
    /// Without a question, the request is a probe.
    async fn post(
        &self,
        identity: u64,
        question: Option<&Question>,
    ) -> Result<FilterAnswer, String> {
        let stanza = question.map_or_else(|| Stanza::message(MessageType::Chat), Question::shown);
        let topic = question.map_or(Topic::Message, |it| it.topic);
        let xml = stanza.to_xml();
        // Another content or topic gets another id, so a filter can cache its answers. A message
        // has the id that a node of version 0.1.0 gives it.
        let suffix = if topic == Topic::Message {
            ""
        } else {
            topic.name()
        };
        let hash = openssl::sha::sha256(
            &[
                &identity.to_be_bytes()[..],
                self.settings.name.as_bytes(),
                &xml,
                suffix.as_bytes(),
            ]
            .concat(),
        );
        let id = HEXLOWER.encode(&hash[..16]);
        let default_type = match stanza.kind {
            Kind::Presence(_) => "available",
            _ => "normal",
        };
        let mut json = json!({
            "id": id,
            "rule": question.map_or("", |it| it.rule.as_str()),
            "kind": topic.name(),
            "from": stanza.from.as_ref().map_or("", Jid::as_str),
            "to": stanza.to.as_ref().map_or("", Jid::as_str),
            "type": stanza.kind.type_name().unwrap_or(default_type),
            "body": text_of(&stanza),
            "xml": String::from_utf8_lossy(&xml),
        });
        for (name, value) in question.into_iter().flat_map(details) {
            json[name] = value;
        }
        let json = json.to_string().into_bytes();
        let key = signing_key(self.settings.secret_file.as_ref())?;
        let response = self
            .client
            .exchange(signed_post(&self.settings.url, &key, &id, &json), json)
            .await;
        let answer = match response {
            Ok(it) if it.status().is_success() => serde_json::from_slice(it.body())
                .map_err(|_| "the answer is no JSON with a known action".to_owned()),
            Ok(it) => Err(format!("HTTP status {}", it.status().as_u16())),
            Err(error) => Err(error.to_string()),
        };
        if answer.is_err() {
            self.failures.fetch_add(1, Ordering::Relaxed);
        } else {
            self.failures.store(0, Ordering::Relaxed);
            self.is_down.store(false, Ordering::Relaxed);
        }
        answer
    }

    /// Logs the beginning of an outage, and returns the label for the metric.
    fn failed(&self, error: &str) -> &'static str {
        if self.outage.begins() {
            tracing::warn!(
                filter = self.settings.name,
                error,
                "a filter gives no usable answer"
            );
        }
        "failed"
    }

    /// Logs the end of an outage, and returns the label for the metric.
    fn answered(&self, answer: &FilterAnswer) -> &'static str {
        if let Some(seconds) = self.outage.ends() {
            tracing::info!(
                filter = self.settings.name,
                seconds,
                "a filter answers again"
            );
        }
        match answer {
            FilterAnswer::Pass => "pass",
            FilterAnswer::Drop => "drop",
            FilterAnswer::Change { .. } => "change",
            FilterAnswer::Answer { .. } => "answer",
            FilterAnswer::Refuse { .. } | FilterAnswer::Unavailable => "refuse",
        }
    }
}

/// The members of the JSON that only some questions have.
fn details(question: &Question) -> impl Iterator<Item = (&'static str, Value)> {
    let payload = question.stanza.payload.as_ref();
    [
        ("user", Some(question.user.as_str())),
        ("namespace", payload.map(|it| &*it.ns)),
        ("room", question.room.as_ref().map(|it| it.as_str())),
        ("nickname", question.nickname.as_deref()),
        ("affiliation", question.standing.map(|(it, _)| it.name())),
        ("role", question.standing.map(|(_, it)| it.name())),
    ]
    .into_iter()
    .filter_map(|(name, value)| Some((name, value?.into())))
}

/// The text of all bodies, so that a sender cannot hide words in a second language
/// (RFC 6121 §5.2.3).
fn text_of(message: &Stanza) -> String {
    let bodies = message
        .children()
        .into_iter()
        .filter(|it| it.is("body", muster_proto::ns::CLIENT));
    Vec::from_iter(bodies.map(|it| it.text())).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_does_not_delay_another_sender_of_the_same_share() {
        let permits = &Permits::new();
        let ask = |sender: &'static str| async move {
            let permit = tokio::time::timeout(
                QUEUE_TIME_MAX,
                permits.acquire(
                    sender,
                    ShareKey {
                        domain: 1,
                        account: 1,
                    },
                ),
            )
            .await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            permit.is_ok()
        };
        let admitted = join_all(
            std::iter::repeat_n("flooder", 1_000)
                .chain(["calm"])
                .map(ask),
        )
        .await;
        assert_eq!(admitted[999..], [false, true]);
    }
}
