//! The login history, the [traces](crate::diagnostics::Trace) and the failing app servers of this
//! node, for administrators.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use jid::BareJid;

use super::System;
use crate::diagnostics::connections::PageRange;
use crate::diagnostics::push_failures::FailingAppServer;
use crate::diagnostics::{
    LoginAttempt, LoginHistory, LoginResult, TooManyTraces, TopCounters, Trace, TracePage,
    UsageCounters,
};
use crate::runtime::clock::now;

impl System {
    /// Starts the login history of the node with this name, and the expiry of traces. With 0 days
    /// no login is recorded.
    pub fn start_diagnostics(&self, node: &str, login_days: u16) {
        self.context.diagnostics.logins.turn_on(node, login_days);
        self.context
            .diagnostics
            .clone()
            .start(self.tasks(), (*self.options()).clone());
    }

    /// This node's part of the login history.
    pub fn logins(&self) -> &LoginHistory {
        &self.context.diagnostics.logins
    }

    /// Adds an attempt that did not come over XMPP to the login history.
    pub fn record_login(&self, attempt: &LoginAttempt<'_>, result: LoginResult<'_>) {
        self.context
            .diagnostics
            .record_login(&self.context.options, attempt, result);
    }

    /// The accounts, rooms, domains and IP addresses that cause the most stanzas on this node.
    pub fn top_counters(&self) -> &TopCounters {
        &self.context.diagnostics.top
    }

    /// The usage of domains that this node has counted and not stored yet.
    pub fn usage_counters(&self) -> &UsageCounters {
        &self.context.diagnostics.usage
    }

    /// A page of the accounts and guests of this node that have a session. It asks no entity.
    pub fn online_addresses(&self, range: &PageRange) -> Vec<BareJid> {
        let (_, page) = self.context.diagnostics.online.page(range);
        page.iter()
            .filter_map(|(address, _)| BareJid::stored(address).ok())
            .collect()
    }

    /// The traces that run, and those that have ended recently.
    pub fn traces(&self) -> Vec<Trace> {
        self.context.diagnostics.tracer.all()
    }

    /// Starts a trace, and waits a limited time for the other nodes to take it. `who` and `tenant`
    /// become [`Trace::who`] and [`Trace::tenant`]. `tenant` chooses whose quota the trace uses.
    ///
    /// # Errors
    /// Too many traces run.
    pub async fn start_trace(
        &self,
        jid: &BareJid,
        who: &str,
        tenant: Option<&str>,
        time: Duration,
    ) -> Result<Trace, TooManyTraces> {
        let trace = self
            .context
            .diagnostics
            .tracer
            .start(jid, who, tenant, time, now())?;
        self.publish_traces().await;
        Ok(trace)
    }

    /// Ends a trace on all nodes. Its events stay readable for some minutes.
    pub async fn stop_trace(&self, trace: Trace) {
        let now = now();
        // `merge` replaces the running trace by this ended copy. The other nodes do the same
        // when they receive it.
        self.context.diagnostics.tracer.merge(
            vec![Trace {
                until: now.0,
                stopped: true,
                ..trace
            }],
            now,
        );
        self.publish_traces().await;
    }

    /// The events of a trace that this node has recorded. `positions` has the reader's position in
    /// each node's buffer.
    pub fn trace_page(&self, id: &str, positions: &HashMap<u32, u64>) -> Option<TracePage> {
        self.context.diagnostics.tracer.page(id, positions)
    }

    /// Gives the traces of this node to the other nodes, and waits for them.
    async fn publish_traces(&self) {
        self.context
            .diagnostics
            .share_traces(&self.context.membership.table());
        self.context.await_nodes().await;
    }

    /// The app servers to which notifications of this node have failed in the last hour, by domain.
    pub fn failing_app_servers(&self) -> BTreeMap<String, FailingAppServer> {
        self.context
            .diagnostics
            .push_failures
            .recent(crate::runtime::clock::now())
    }
}
