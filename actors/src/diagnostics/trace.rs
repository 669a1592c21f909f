//! Traces of addresses. Every node knows all traces, and keeps the events of its own entities in a
//! ring buffer for each.
//!
//! An administrator starts a trace to see what happens to the stanzas of one address.
//! `observation.rs` adds the events. A *tenant* is a domain whose administrators have no rights in
//! the rest of the cluster.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use jid::{BareJid, Jid};
use muster_proto::machine::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The number of traces that callers with rights in the cluster can run. All tenants
/// together can run as many.
const RUNNING_MAX: usize = 16;
/// The number of those that one administrator, token or tenant can have started.
const RUNNING_PER_CALLER_MAX: usize = 4;
/// The number of traces that a node keeps, including those that have ended.
const KEPT_MAX: usize = 64;
/// The number of those that one tenant can have started.
const KEPT_PER_TENANT_MAX: usize = 8;
/// The time for which the events of a trace stay readable after its end.
const KEPT_TIME: Duration = Duration::from_secs(5 * 60);
/// The number of events that a node keeps for a trace. A further one replaces the oldest.
const EVENTS_MAX: usize = 2_000;
/// The number of events in one answer of a node.
const PAGE_EVENTS_MAX: usize = 500;

/// A trace of an address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Trace {
    /// Its random id.
    pub id: String,
    /// The account, room, component or other server.
    pub jid: String,
    /// The administrator or token that has started it.
    pub who: String,
    /// The domain for whose limit it counts. Null: its caller has rights in the whole cluster.
    pub tenant: Option<String>,
    /// Its start, in milliseconds since 1970.
    pub since: u64,
    /// Its end, in milliseconds since 1970.
    pub until: u64,
    /// Whether an administrator has ended it early.
    pub stopped: bool,
}

impl Trace {
    /// Whether the trace records events at this time.
    pub fn is_running(&self, now: Timestamp) -> bool {
        !self.stopped && now.0 < self.until
    }
}

/// A trace cannot start.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "too many traces run: the limits are {RUNNING_PER_CALLER_MAX} for each administrator or domain and {RUNNING_MAX} in the \
     cluster. Stop one on the dashboard's page Troubleshooting, or wait until one expires"
)]
pub struct TooManyTraces;

/// Whether the traced address receives or sends a stanza.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum TraceDirection {
    In,
    Out,
}

/// The outcome of a stanza at the server. The manual explains each value, in Troubleshooting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum TraceOutcome {
    Routed,
    Delivered,
    Queued,
    Acknowledged,
    StoredOffline,
    Archived,
    Pushed,
    PushFailed,
    Sent,
    Confirmed,
    Bounced,
    Blocked,
    RateLimited,
    Refused,
    NotDelivered,
    Handled,
}

/// One outcome of a stanza. Texts are shortened, and their control characters are escaped.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TraceEvent {
    /// The time, in milliseconds since 1970.
    pub at: u64,
    /// The node that has handled the stanza. The reader sets it.
    pub node: String,
    /// The account, room or domain that has handled the stanza.
    #[schema(value_type = String)]
    pub entity: BareJid,
    /// Seen from the traced address.
    pub direction: TraceDirection,
    /// The element and its type, such as `message chat`. Null: a push
    /// notification without a stanza.
    pub kind: Option<String>,
    /// The sender.
    pub from: Option<String>,
    /// The receiver.
    pub to: Option<String>,
    /// The id of the stanza.
    pub id: Option<String>,
    /// What has happened.
    pub outcome: TraceOutcome,
    /// The condition, if the stanza was refused or is an error.
    pub error: Option<String>,
    /// The device, the limit, or the reason.
    pub detail: Option<String>,
}

/// Events of one node.
#[derive(Debug, Serialize, Deserialize)]
pub struct TracePage {
    /// The random number of the node's buffer.
    pub buffer: u32,
    /// The position after these events.
    pub next: u64,
    /// The number of events that were replaced before the reader came.
    pub lost: u64,
    /// Whether the buffer has later events.
    pub has_more: bool,
    /// The events, oldest first.
    pub events: Vec<TraceEvent>,
}

/// The events of a trace on this node.
pub(super) struct EventBuffer {
    /// The traced address.
    jid: String,
    /// Distinguishes the buffers of all nodes and processes.
    number: u32,
    events: Mutex<RecentEvents>,
}

/// The last [`EVENTS_MAX`] events of a trace.
#[derive(Default)]
struct RecentEvents {
    /// The number of earlier events that were dropped.
    replaced: u64,
    kept: VecDeque<TraceEvent>,
}

impl EventBuffer {
    /// Whether an address is the traced one, one of its resources, or an address of
    /// the traced domain.
    pub(super) fn covers(&self, jid: Option<&Jid>) -> bool {
        jid.is_some_and(|jid| {
            jid.as_str().split('/').next() == Some(self.jid.as_str())
                || jid.domain().as_str() == self.jid
        })
    }

    pub(super) fn push(&self, event: TraceEvent) {
        let mut events = self.events.lock();
        if events.kept.len() >= EVENTS_MAX {
            events.kept.pop_front();
            events.replaced += 1;
        }
        events.kept.push_back(event);
    }
}

/// The traces of a node.
#[derive(Default)]
pub struct Tracer {
    /// Whether `running` has an entry. Steps read nothing else while it has none.
    is_on: AtomicBool,
    running: ArcSwap<Vec<Arc<EventBuffer>>>,
    all: Mutex<Vec<(Trace, Arc<EventBuffer>)>>,
}

impl Tracer {
    /// Whether any trace runs.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Whether a trace covers the sender or the receiver of a stanza.
    pub(crate) fn follows(&self, stanza: &muster_proto::stanza::Stanza) -> bool {
        let covers = |it: &Arc<EventBuffer>| {
            it.covers(stanza.from.as_ref()) || it.covers(stanza.to.as_ref())
        };
        self.is_on() && self.running().iter().any(covers)
    }

    pub(super) fn running(&self) -> Arc<Vec<Arc<EventBuffer>>> {
        self.running.load_full()
    }

    pub(crate) fn all(&self) -> Vec<Trace> {
        self.all
            .lock()
            .iter()
            .map(|(trace, _)| trace.clone())
            .collect()
    }

    /// Adds a trace on this node, unless its caller or the cluster runs too many. `who` and
    /// `tenant` name the caller.
    pub(crate) fn start(
        &self,
        jid: &BareJid,
        who: &str,
        tenant: Option<&str>,
        time: Duration,
        now: Timestamp,
    ) -> Result<Trace, TooManyTraces> {
        let mut all = self.all.lock();
        let competes =
            |trace: &&Trace| trace.is_running(now) && trace.tenant.is_some() == tenant.is_some();
        let running = || all.iter().map(|(trace, _)| trace).filter(competes);
        let is_own =
            |trace: &&Trace| trace.tenant.as_deref().unwrap_or(&trace.who) == tenant.unwrap_or(who);

        let free = RUNNING_MAX.saturating_sub(running().count());
        // A tenant leaves the last traces to the other tenants.
        let own_max = RUNNING_PER_CALLER_MAX.min(tenant.map_or(usize::MAX, |_| free));
        if free == 0 || running().filter(is_own).count() >= own_max {
            return Err(TooManyTraces);
        }

        let trace = Trace {
            id: format!("{:016x}", rand::random::<u64>()),
            jid: jid.to_string(),
            who: who.to_owned(),
            tenant: tenant.map(str::to_owned),
            since: now.0,
            until: now.0.saturating_add(time.as_secs().saturating_mul(1_000)),
            stopped: false,
        };

        self.update(&mut all, vec![trace.clone()], now);
        Ok(trace)
    }

    /// Adds traces, and ends those that have expired. The end of a trace wins over an
    /// older message about it.
    pub(crate) fn merge(&self, traces: Vec<Trace>, now: Timestamp) {
        self.update(&mut self.all.lock(), traces, now);
    }

    /// Merges traces into `all`, drops those that have expired or exceed a limit, and publishes the
    /// running ones for the steps of entities.
    fn update(&self, all: &mut Vec<(Trace, Arc<EventBuffer>)>, traces: Vec<Trace>, now: Timestamp) {
        for trace in traces {
            match all.iter_mut().find(|(known, _)| known.id == trace.id) {
                Some((known, _)) => {
                    known.until = known.until.min(trace.until);
                    known.stopped |= trace.stopped;
                }
                None => {
                    let jid = trace.jid.clone();
                    let number = rand::random();
                    all.push((
                        trace,
                        Arc::new(EventBuffer {
                            jid,
                            number,
                            events: Mutex::default(),
                        }),
                    ));
                }
            }
        }

        all.retain(|(trace, _)| now < Timestamp(trace.until).after(KEPT_TIME));
        all.sort_by_key(|(trace, _)| std::cmp::Reverse(trace.until));
        let mut kept = HashMap::<_, usize>::new();
        all.retain(|(trace, _)| {
            let count = kept.entry(trace.tenant.clone()).or_default();
            *count += 1;
            trace.tenant.is_none() || *count <= KEPT_PER_TENANT_MAX
        });
        all.truncate(KEPT_MAX);

        let running: Vec<_> = all
            .iter()
            .filter(|(it, _)| it.is_running(now))
            .map(|(_, it)| it.clone())
            .collect();
        if self.is_on() || !running.is_empty() {
            self.is_on.store(!running.is_empty(), Ordering::Relaxed);
            self.running.store(Arc::new(running));
        }
    }

    /// The next events of a trace after the reader's position. `None`: this node does
    /// not know the trace.
    ///
    /// `positions` has the reader's last `TracePage::next` for each `TracePage::buffer`.
    /// Without an entry, the page begins at the oldest kept event.
    pub(crate) fn page(&self, id: &str, positions: &HashMap<u32, u64>) -> Option<TracePage> {
        let buffer = self
            .all
            .lock()
            .iter()
            .find(|(trace, _)| trace.id == id)
            .map(|(_, buffer)| buffer.clone())?;

        let RecentEvents {
            replaced,
            kept: all,
        } = &*buffer.events.lock();
        let position = positions.get(&buffer.number).copied();
        let end = replaced + all.len() as u64;
        let first = position.unwrap_or_default().clamp(*replaced, end);
        let skipped = usize::try_from(first - replaced).unwrap_or(usize::MAX);
        let events: Vec<_> = all
            .iter()
            .skip(skipped)
            .take(PAGE_EVENTS_MAX)
            .cloned()
            .collect();

        let next = first + events.len() as u64;
        let lost = replaced.saturating_sub(position.unwrap_or_default());
        Some(TracePage {
            buffer: buffer.number,
            next,
            lost,
            has_more: next < end,
            events,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traces_are_limited_and_expire_and_an_old_message_does_not_restart_one() {
        let tracer = Tracer::default();
        let jid = BareJid::new("juliet@capulet.lit").unwrap();
        let start = |who: usize| {
            tracer.start(
                &jid,
                &who.to_string(),
                None,
                Duration::from_secs(1),
                Timestamp(0),
            )
        };
        let first = start(0).unwrap();
        tracer.merge(
            vec![
                Trace {
                    stopped: true,
                    ..first.clone()
                },
                first,
            ],
            Timestamp(0),
        );
        assert!(!tracer.is_on());
        assert_eq!(
            (0..9).filter(|_| start(0).is_ok()).count(),
            RUNNING_PER_CALLER_MAX
        );
        assert_eq!(
            (1..99).filter(|who| start(*who).is_ok()).count(),
            RUNNING_MAX - RUNNING_PER_CALLER_MAX
        );
        assert!(tracer.is_on());
        tracer.merge(vec![], Timestamp(1_000));
        assert!(!tracer.is_on() && !tracer.all().is_empty());
        tracer.merge(vec![], Timestamp(1_000).after(KEPT_TIME));
        assert!(tracer.all().is_empty());
    }

    #[test]
    fn the_administrators_of_a_domain_share_a_limit_and_leave_the_traces_of_the_operator() {
        let tracer = Tracer::default();
        let jid = BareJid::new("juliet@capulet.lit").unwrap();
        let start_all = |tenant| {
            let start = |who: &u8| {
                tracer.start(&jid, &who.to_string(), tenant, Duration::MAX, Timestamp(0))
            };
            (0..99).filter(|who| start(who).is_ok()).count()
        };
        assert_eq!(
            ["a", "b", "c", "d", "e", "f"].map(Some).map(start_all),
            [4, 4, 4, 2, 1, 1]
        );
        assert_eq!(start_all(None), RUNNING_MAX);
    }

    #[test]
    fn the_traces_that_a_domain_starts_at_many_nodes_at_once_are_bounded() {
        let tracer = Tracer::default();
        let jid = BareJid::new("juliet@capulet.lit").unwrap();
        let start = |_| {
            Tracer::default()
                .start(&jid, "", Some("a"), Duration::MAX, Timestamp(0))
                .unwrap()
        };
        tracer.merge((0..99).map(start).collect(), Timestamp(0));
        assert_eq!(tracer.all().len(), KEPT_PER_TENANT_MAX);
    }
}
