//! Diagnostics for administrators: the login history of accounts, and traces of addresses.
//!
//! Both are in the memory of the nodes, so they work while the store is unavailable. The node that
//! answers an administrator collects the parts of all nodes.

pub(crate) mod connections;
mod logins;
mod observation;
mod per_thread;
pub(crate) mod push_failures;
pub(crate) mod status;
mod top;
mod trace;
mod usage;

use std::sync::Arc;
use std::time::Duration;

use icu_properties::CodePointMapData;
use icu_properties::props::{GeneralCategory, GeneralCategoryGroup};
use jid::BareJid;
use muster_cluster::{Incarnation, RoutingTable, State};
use muster_proto::options::Options;
use muster_proto::registries::Registries;
use muster_proto::site::SiteId;
use serde::{Deserialize, Serialize};

use crate::requests::{Request, Requests};
use crate::runtime::clock::now;
use crate::runtime::membership::Membership;
use crate::runtime::metrics::count_dropped;
use crate::tasks::{Next, Tasks};
use connections::{OnlineIndex, PeerErrors};
pub use logins::{LoginAttempt, LoginCopy, LoginHistory, LoginRecord, LoginResult, RATE_LIMITED};
pub(crate) use observation::Observation;
pub use observation::Peer;
use push_failures::PushFailures;
pub use top::{TopCounters, TopCounts, TopLists};
pub use trace::{
    TooManyTraces, Trace, TraceDirection, TraceEvent, TraceOutcome, TracePage, Tracer,
};
pub use usage::{CountedUsage, UsageCounters};

/// The interval at which a node copies logins and repeats its traces.
const TICK: Duration = Duration::from_millis(500);
/// The interval at which expired logins are removed, in ticks: ten minutes.
const EXPIRY_TICKS: u32 = 1_200;
/// The maximum length of a text in a record, in characters.
const TEXT_CHARS_MAX: usize = 160;

/// A message to another node.
#[derive(Serialize, Deserialize)]
enum Update {
    /// The traces that the sender knows.
    Traces(Vec<Trace>),
    /// Records for the receiver to keep.
    Logins(Vec<LoginCopy>),
    /// This account was removed.
    Removed(String),
}

impl Request for Update {
    const NAME: &'static str = "diagnostics";
    type State = Diagnostics;
    type Response = ();

    fn on_arrival(&self, diagnostics: &Arc<Diagnostics>) {
        match self {
            Self::Traces(traces) => diagnostics.tracer.merge(traces.clone(), now()),
            Self::Logins(copies) => diagnostics.logins.merge(copies.clone()),
            Self::Removed(account) => diagnostics.logins.erase(account),
        }
    }

    async fn answer(self, _: Arc<Diagnostics>, _: SiteId) -> Result<(), String> {
        Ok(())
    }
}

/// Shortens a text of a peer, and escapes the characters that could control a terminal
/// or reorder a line.
fn printable(text: &str) -> String {
    let categories = CodePointMapData::<GeneralCategory>::new();
    let mut escaped = String::new();

    for character in text.chars().take(TEXT_CHARS_MAX + 1) {
        // `escape_debug` would also escape quotes, and the combining marks that many scripts need.
        let is_mark = GeneralCategoryGroup::Mark.contains(categories.get(character));
        if is_mark || matches!(character, '\'' | '"') {
            escaped.push(character);
        } else {
            escaped.extend(character.escape_debug());
        }
    }

    if let Some((end, _)) = escaped.char_indices().nth(TEXT_CHARS_MAX) {
        escaped.replace_range(end.., "…");
    }
    escaped
}

/// The records that a node keeps for administrators.
pub struct Diagnostics {
    /// Recent logins and failures.
    pub logins: LoginHistory,
    /// The traces of addresses.
    pub tracer: Tracer,
    /// The accounts of this node that have a session.
    pub online: OnlineIndex,
    /// The last errors of connections to other servers and components.
    pub peer_errors: PeerErrors,
    /// App servers to which push notifications fail.
    pub push_failures: PushFailures,
    /// The largest causes of stanzas.
    pub top: TopCounters,
    /// The usage of domains that is not stored yet.
    pub usage: UsageCounters,
    membership: Arc<Membership>,
    requests: Arc<Requests>,
}

impl Diagnostics {
    /// `threads` is the number of threads on which actors run.
    pub(crate) fn new(
        membership: &Arc<Membership>,
        requests: &Arc<Requests>,
        threads: usize,
    ) -> Arc<Self> {
        let diagnostics = Arc::new(Self {
            logins: LoginHistory::default(),
            tracer: Tracer::default(),
            online: OnlineIndex::default(),
            peer_errors: PeerErrors::default(),
            push_failures: PushFailures::default(),
            top: TopCounters::new(threads),
            usage: UsageCounters::new(threads),
            membership: membership.clone(),
            requests: requests.clone(),
        });
        requests.register::<Update>(&diagnostics);
        diagnostics
    }

    /// Copies logins, and expires logins and traces. Never ends.
    pub(crate) fn start(self: Arc<Self>, tasks: &Tasks, options: Options) {
        let mut known = Vec::new();
        let mut tick = 0;
        tasks.every("diagnostics", TICK, async move || {
            self.end_traces(&options);
            self.share_traces(&self.membership.table());

            let successors = self.successors();
            if successors != known {
                // The node with the other copy of a record may be gone.
                self.logins.copy_again();
                known = successors;
            }
            self.copy_logins(&known);

            if tick == 0 {
                self.logins.expire(now());
            }
            tick = (tick + 1) % EXPIRY_TICKS;
            Ok(Next::Interval)
        });
    }

    /// Sends the traces to the members of a view. Links keep the order, so a new node has them
    /// before its first entity.
    pub fn share_traces(&self, table: &RoutingTable) {
        let traces = self.tracer.all();
        if traces.is_empty() {
            return;
        }

        let update = Update::Traces(traces);
        let members = table
            .view()
            .members
            .iter()
            .filter(|member| member.state != State::Down);
        for node in members
            .map(|member| member.incarnation)
            .filter(|node| *node != self.membership.me())
        {
            // The next tick repeats the message.
            drop(self.requests.tell(node, &update));
        }
    }

    /// Ends the traces that have expired, and those of domains that are suspended or being removed.
    fn end_traces(&self, registries: &Registries) {
        let is_inactive = |trace: &Trace| {
            trace
                .jid
                .rsplit('@')
                .next()
                .is_some_and(|domain| registries.unavailability(domain).is_some())
        };
        let ended = self.tracer.all().into_iter().filter(is_inactive);
        let now = now();
        let stopped = ended.map(|trace| Trace {
            until: now.0,
            stopped: true,
            ..trace
        });
        // `merge` also ends the expired traces, even if this list is empty.
        self.tracer.merge(stopped.collect(), now);
    }

    /// Adds an attempt to the login history, if it names an account of a hosted domain.
    pub fn record_login(
        &self,
        registries: &Registries,
        attempt: &LoginAttempt<'_>,
        result: LoginResult<'_>,
    ) {
        if attempt.account.node().is_some()
            && registries
                .domain(attempt.account.domain().as_str())
                .is_some()
        {
            self.logins.record(attempt, result, now());
        }
    }

    /// Erases the login history of an account on all nodes.
    pub fn erase_logins(&self, account: &BareJid) {
        if !self.logins.is_on() {
            return;
        }

        self.logins.erase(account.as_str());
        for node in self.membership.others() {
            // A node that cannot be reached leaves the cluster, and then forgets all logins.
            drop(
                self.requests
                    .tell(node, &Update::Removed(account.to_string())),
            );
        }
    }

    /// The other members in the order of their names, beginning after this node.
    fn successors(&self) -> Vec<Incarnation> {
        let table = self.membership.table();
        let members = table
            .view()
            .members
            .iter()
            .filter(|member| member.state != State::Down);
        let mut members: Vec<_> = members
            .map(|it| (it.node.to_string(), it.incarnation))
            .collect();
        members.sort();

        let own = members
            .iter()
            .position(|(_, node)| *node == self.membership.me())
            .unwrap_or_default();
        members.rotate_left(own);
        members
            .into_iter()
            .map(|(_, node)| node)
            .filter(|node| *node != self.membership.me())
            .collect()
    }

    /// Copies records to the first successor that takes them. `tell` only says that the message
    /// was sent, and nobody confirms it. Without a successor, the records count as copied until
    /// the members change.
    fn copy_logins(&self, successors: &[Incarnation]) {
        let copies = self.logins.take_uncopied();
        if !copies.is_empty() && !successors.is_empty() {
            let update = Update::Logins(copies);
            if !successors
                .iter()
                .any(|node| self.requests.tell(*node, &update).is_ok())
            {
                count_dropped("diagnostics");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_peers_are_short_and_cannot_control_a_terminal() {
        assert_eq!(
            printable("a\u{1b}[2J\n\u{9b}\u{202e}'ж\"नमस्ते"),
            "a\\u{1b}[2J\\n\\u{9b}\\u{202e}'ж\"नमस्ते"
        );
        assert_eq!(
            printable(&"\u{7f}".repeat(1_000)).chars().count(),
            TEXT_CHARS_MAX + 1
        );
    }
}
