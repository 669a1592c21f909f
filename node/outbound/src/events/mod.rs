//! Sends events to programs: to webhooks, and to streams of Redis.
//!
//! Each queue has one sender in the cluster, and the nodes share a receiver's queues evenly. After
//! a death another node continues. An event is removed after the receiver has accepted it, so it
//! can be sent twice, with the same id.

mod backlog;
mod pause;
mod redis_stream;
mod replay;
mod sender;
mod status;
mod webhook;

use std::sync::Arc;
use std::time::Duration;

use muster_actors::tasks::{Assignments, Singleton};
use muster_actors::{FairPermit, ShareKey, System};
use muster_config::Config;
use muster_proto::events::{QUEUES, parse_field};
use muster_tenant_state::settings::StoredSettings;

use pause::{Demand, Demands};
use redis_stream::RedisStream;
pub use replay::{REPLAY_MAX, SENT_EVENTS, replay};
use sender::Sender;
pub use status::{DeliveryStatus, RECEIVERS_TASK, problems, record_test};
use webhook::Webhook;
pub use webhook::{NewClient, WebhookClient, send_unqueued, test};

/// An empty queue is read again after the interval.
const TASK: Singleton = Singleton {
    name: "events",
    interval: Duration::from_millis(500),
    takes_turns: false,
};
/// The time limit for the answer of a receiver.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(15);
/// The number of events in one read.
const PAGE: usize = 100;
/// The time after which an event is dropped, unless it waits for a journal, in
/// days. Standard Webhooks asks for attempts over several days.
const AGE_DAYS_MAX: u64 = 7;
/// A day in milliseconds.
const DAY: u64 = 24 * 60 * 60 * 1_000;
/// The size of a batch, and of each request to a journal, in bytes. Many HTTP servers
/// refuse more than 1 MiB.
const BATCH_BYTES_MAX: usize = 1_000_000;

muster_metrics::declare! {
    Counter muster_events_sent_total(receiver): "Events that programs have accepted, by receiver.";
    Counter muster_events_refused_total(receiver): "Attempts to send an event that a program did not accept, by receiver.";
    Counter muster_events_dropped_total(receiver): "Events dropped because a program did not accept them for a week, or has answered with status 410, by receiver.";
}

/// A destination of events.
enum Receiver {
    Webhook(Box<Webhook>),
    RedisStream(Box<RedisStream>),
}

/// An event that waits in a queue.
struct Event {
    /// The name of its field in the queue.
    field: String,
    /// The account or room.
    address: String,
    /// Whether it is too old for a further attempt.
    is_expired: bool,
    /// The event in JSON.
    json: Vec<u8>,
}

/// Follows the address in the field of a rejected event, together with the id. No address
/// has this character.
const ASIDE_MARK: char = '"';

/// Whether the event in this field was rejected, and delays no other event.
fn is_set_aside(field: &str) -> bool {
    parse_field(field).is_some_and(|(address, _)| address.contains(ASIDE_MARK))
}

impl Event {
    /// The name of its field after it is set aside. The domain has the mark too, so these events
    /// get turns of their own.
    fn field_aside(&self) -> String {
        let (start, id) = self.field.rsplit_once(' ').unwrap_or_default();
        let start = start.replacen(' ', &format!("{ASIDE_MARK} "), 1);
        format!(
            "{start}{ASIDE_MARK}{} {id}",
            id.split('/').next().unwrap_or(id)
        )
    }

    /// The name of its field before it was set aside.
    fn original_field(&self) -> String {
        Vec::from_iter(
            self.field
                .split(' ')
                .filter_map(|word| word.split(ASIDE_MARK).next()),
        )
        .join(" ")
    }
}

/// Why a receiver has not accepted a request.
#[derive(Debug, PartialEq, Eq)]
struct SendError {
    text: String,
    /// The HTTP status, if there is one.
    status: Option<u16>,
    /// The receiver works, and rejects the content of this request.
    is_rejection: bool,
    demand: Option<Demand>,
}

impl From<String> for SendError {
    fn from(text: String) -> Self {
        Self {
            text,
            status: None,
            is_rejection: false,
            demand: None,
        }
    }
}

impl Receiver {
    fn name(&self) -> &str {
        match self {
            Self::Webhook(webhook) => &webhook.name,
            Self::RedisStream(stream) => &stream.name,
        }
    }

    fn is_journal(&self) -> bool {
        matches!(self, Self::Webhook(webhook) if webhook.settings.journal)
    }

    /// Only a webhook can demand a pause.
    fn demands(&self) -> Option<&Demands> {
        match self {
            Self::Webhook(webhook) => Some(&webhook.demands),
            Self::RedisStream(_) => None,
        }
    }

    /// The number of events in one batch. The receiver accepts all of them or none.
    fn batch_size(&self) -> usize {
        match self {
            Self::Webhook(webhook) => webhook.settings.batch_max,
            Self::RedisStream(_) => PAGE,
        }
    }

    /// Waits until the receiver can take a further request of this node.
    async fn permit(&self, share: ShareKey) -> Option<FairPermit> {
        match self {
            Self::Webhook(webhook) => Some(webhook.permits.acquire(share).await),
            Self::RedisStream(_) => None,
        }
    }

    /// Sends events and waits until they are accepted. With `may_probe`, further requests find the
    /// cause of a failure.
    async fn send(&self, events: &[Event], may_probe: bool) -> Result<(), SendError> {
        match self {
            Self::RedisStream(stream) => Ok(stream.send(events).await?),
            Self::Webhook(webhook) => webhook.send(events, may_probe).await,
        }
    }
}

/// One queue of a receiver. A receiver with new settings gets new senders.
#[derive(Clone)]
struct Queue {
    /// The name for [`System::on_owner_of_partition`].
    name: String,
    number: u8,
    receiver: Arc<Receiver>,
}

impl AsRef<str> for Queue {
    fn as_ref(&self) -> &str {
        &self.name
    }
}

impl PartialEq for Queue {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.receiver, &other.receiver)
    }
}

/// The queues of all receivers.
fn queues(config: &Config, new_client: &NewClient) -> Vec<Queue> {
    let webhooks = config
        .webhooks
        .iter()
        .filter_map(|it| Webhook::new(it, webhook::client(config, it, new_client)))
        .map(Box::new)
        .map(Receiver::Webhook);
    let streams = config
        .redis_streams
        .iter()
        .filter_map(RedisStream::new)
        .map(Box::new)
        .map(Receiver::RedisStream);
    let receivers: Vec<_> = webhooks.chain(streams).map(Arc::new).collect();
    // Without a receiver, the counters exist with an empty label.
    for name in receivers
        .iter()
        .map(|receiver| receiver.name())
        .chain(receivers.is_empty().then_some(""))
    {
        muster_events_sent_total(name.to_owned()).increment(0);
        muster_events_refused_total(name.to_owned()).increment(0);
        muster_events_dropped_total(name.to_owned()).increment(0);
    }
    let all = receivers
        .iter()
        .flat_map(|receiver| (0..QUEUES).map(|number| (receiver.clone(), number)));
    all.map(|(receiver, number)| Queue {
        name: format!("{}.{number}", receiver.name()),
        number,
        receiver,
    })
    .collect()
}

/// Sends events as long as the node runs.
pub fn start(system: System, settings: Arc<StoredSettings>) {
    status::watch(&system);
    start_with(system, settings, Box::new(webhook::http_client));
}

/// As [`start`], with other clients for the webhooks. A simulation supplies its own.
pub fn start_with(system: System, settings: Arc<StoredSettings>, new_client: Box<NewClient>) {
    backlog::start(&system, &settings);
    replay::start(system.clone());
    system.check_announced_sessions();
    let mut known = settings.config();
    let mut all = queues(&known, &*new_client);
    let list = move || {
        let old = std::mem::replace(&mut known, settings.config());
        if (&old.webhooks, &old.redis_streams) != (&known.webhooks, &known.redis_streams) {
            all = queues(&known, &*new_client);
        }
        all.clone()
    };
    system.on_owner_of_partition().for_each(
        TASK,
        Assignments::<Queue>::default(),
        list,
        move |assignment| {
            let sender = Sender::new(system.clone(), assignment);
            async move || Ok(sender.run().await?)
        },
    );
}
