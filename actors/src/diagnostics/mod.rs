//! Diagnostics for administrators: the login history of accounts, and traces of addresses.
//!
//! Both are in the memory of the nodes, so they work while the store is unavailable. The node that answers an administrator
//! collects the parts of all nodes.

mod logins;
mod observation;
mod trace;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use jid::BareJid;
use muster_cluster::{State, Table};
use muster_proto::site::SiteId;
use serde::{Deserialize, Serialize};

use crate::context::{NodeContext, now};
use crate::requests::Request;
use crate::system::System;
pub use logins::{LoginAttempt, LoginCopy, LoginHistory, LoginRecord, LoginResult, RATE_LIMITED};
pub(crate) use observation::Observation;
pub use observation::Peer;
pub use trace::{TooManyTraces, Trace, TraceDirection, TraceEvent, TraceOutcome, TracePage, Tracer};

/// The interval at which a node copies logins and repeats its traces.
const TICK: Duration = Duration::from_millis(500);
/// The interval at which expired logins are removed, in ticks: ten minutes.
const EXPIRY_TICKS: u32 = 1_200;
/// The maximum length of a text in a record, in characters.
const TEXT_CHARS_MAX: usize = 160;

/// A message to another node.
#[derive(Serialize, Deserialize)]
pub(crate) enum Update {
    /// The traces that the sender knows.
    Traces(Vec<Trace>),
    /// Records for the receiver to keep.
    Logins(Vec<LoginCopy>),
    /// This account was removed.
    Removed(String),
}

impl Request for Update {
    const NAME: &'static str = "diagnostics";
    type State = NodeContext;
    type Response = ();

    fn on_arrival(&self, context: &Arc<NodeContext>) {
        match self {
            Self::Traces(traces) => context.tracer.merge(traces.clone(), now()),
            Self::Logins(copies) => context.logins.merge(copies.clone()),
            Self::Removed(account) => context.logins.erase(account),
        }
    }

    async fn answer(self, _: Arc<NodeContext>, _: SiteId) -> Result<(), String> {
        Ok(())
    }
}

/// Shortens a text of a peer, and escapes the characters that could control a terminal or reorder a line.
fn printable(text: &str) -> String {
    let mut escaped = text.escape_debug();
    let mut short: String = escaped.by_ref().take(TEXT_CHARS_MAX).collect();
    short.extend(escaped.next().map(|_| '…'));
    match short.contains('\\') {
        true => short.replace("\\'", "'").replace("\\\"", "\""),
        false => short,
    }
}

impl NodeContext {
    /// Sends the traces to the members of a view. Links keep the order, so a new node has them before its first entity.
    pub fn share_traces(&self, table: &Table) {
        let traces = self.tracer.all();
        if traces.is_empty() {
            return;
        }
        let update = Update::Traces(traces);
        let members = table.view().members.iter().filter(|member| member.state != State::Down);
        for node in members.map(|member| member.incarnation.0).filter(|node| *node != self.me()) {
            // The next tick repeats the message.
            drop(self.requests.tell(node, &update));
        }
    }

    /// Ends the traces that have expired, and those of inactive domains.
    fn end_traces(&self) {
        let is_inactive = |trace: &Trace| {
            trace.jid.rsplit('@').next().is_some_and(|domain| self.options.unavailability(domain).is_some())
        };
        let (ended, now) = (self.tracer.all().into_iter().filter(is_inactive), now());
        self.tracer.merge(ended.map(|trace| Trace { until: now.0, stopped: true, ..trace }).collect(), now);
    }

    /// Adds an attempt to the login history, if it names an account of a hosted domain.
    pub fn record_login(&self, attempt: &LoginAttempt<'_>, result: LoginResult<'_>) {
        if self.is_account(attempt.account) {
            self.logins.record(attempt, result, now());
        }
    }

    /// Erases the login history of an account on all nodes.
    pub fn erase_logins(&self, account: &BareJid) {
        if !self.logins.is_on() {
            return;
        }
        self.logins.erase(account.as_str());
        for node in self.others() {
            // A node that cannot be reached leaves the cluster, and then forgets all logins.
            drop(self.requests.tell(node, &Update::Removed(account.to_string())));
        }
    }

    /// The other members in the order of their names, beginning after this node.
    fn successors(&self) -> Vec<u64> {
        let table = self.table();
        let members = table.view().members.iter().filter(|member| member.state != State::Down);
        let mut members: Vec<_> = members.map(|it| (it.node.to_string(), it.incarnation.0)).collect();
        members.sort();
        let own = members.iter().position(|(_, node)| *node == self.me()).unwrap_or_default();
        members.rotate_left(own);
        members.into_iter().map(|(_, node)| node).filter(|node| *node != self.me()).collect()
    }

    /// Copies records to the first successor that takes them.
    fn copy_logins(&self, successors: &[u64]) {
        let copies = self.logins.take_uncopied();
        if !copies.is_empty() && !successors.is_empty() {
            let update = Update::Logins(copies);
            if !successors.iter().any(|node| self.requests.tell(*node, &update).is_ok()) {
                self.count_dropped("diagnostics");
            }
        }
    }
}

/// Copies logins, and expires logins and traces, while the node runs.
async fn run(context: Weak<NodeContext>) {
    let mut known = Vec::new();
    for tick in (0..EXPIRY_TICKS).cycle() {
        tokio::time::sleep(TICK).await;
        let Some(context) = context.upgrade() else { return };
        context.end_traces();
        context.share_traces(&context.table());
        let successors = context.successors();
        if successors != known {
            // The node with the other copy of a record may be gone.
            context.logins.copy_again();
            known = successors;
        }
        context.copy_logins(&known);
        if tick == 0 {
            context.logins.expire(now());
        }
    }
}

impl System {
    /// Starts the login history of the node with this name, and the expiry of traces. With 0 days no login is recorded.
    pub fn start_diagnostics(&self, node: &str, login_days: u16) {
        self.context().logins.turn_on(node, login_days);
        actix_rt::spawn(run(Arc::downgrade(self.context())));
    }

    /// This node's part of the login history.
    pub fn logins(&self) -> &LoginHistory {
        &self.context().logins
    }

    /// Adds an attempt that did not come over XMPP to the login history.
    pub fn record_login(&self, attempt: &LoginAttempt<'_>, result: LoginResult<'_>) {
        self.context().record_login(attempt, result);
    }

    /// The traces that run, and those that have ended recently.
    pub fn traces(&self) -> Vec<Trace> {
        self.context().tracer.all()
    }

    /// Starts a trace, and waits until the other nodes have it. `who` has [`Trace::who`] and [`Trace::tenant`].
    ///
    /// # Errors
    /// Too many traces run.
    pub async fn start_trace(
        &self,
        jid: &BareJid,
        who: (&str, Option<&str>),
        time: Duration,
    ) -> Result<Trace, TooManyTraces> {
        let trace = self.context().tracer.start(jid, who, time, now())?;
        self.publish_traces().await;
        Ok(trace)
    }

    /// Ends a trace on all nodes. Its events stay readable for some minutes.
    pub async fn stop_trace(&self, trace: Trace) {
        let now = now();
        self.context().tracer.merge(vec![Trace { until: now.0, stopped: true, ..trace }], now);
        self.publish_traces().await;
    }

    /// The events of a trace that this node has recorded. `positions` has the reader's position in each node's buffer.
    pub fn trace_page(&self, id: &str, positions: &HashMap<u32, u64>) -> Option<TracePage> {
        self.context().tracer.page(id, positions)
    }

    async fn publish_traces(&self) {
        self.context().share_traces(&self.context().table());
        self.context().await_nodes().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_peers_are_short_and_cannot_control_a_terminal() {
        assert_eq!(printable("a\u{1b}[2J\n\u{9b}\u{202e}'ж\"नमस्ते"), "a\\u{1b}[2J\\n\\u{9b}\\u{202e}'ж\"नमस्ते");
        assert_eq!(printable(&"\u{7f}".repeat(1_000)).chars().count(), TEXT_CHARS_MAX + 1);
    }
}
