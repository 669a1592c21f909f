//! The important stanzas that a connected, active client has not confirmed yet.
//!
//! A managed client confirms a stanza by its acknowledgement (XEP-0198). Any other client gets
//! a ping (XEP-0199) after the stanza. The answer or any other stanza of that client shows that
//! it is awake, and counts as the confirmation. The list is replicated, so its deadlines
//! survive a failover.

use std::time::Duration;

use muster_proto::hooks::{Cx, State};
use muster_proto::machine::{ClusterTime, SessionId, ToSocket};
use muster_proto::ns;
use muster_proto::session::{REPORT_ID, Resource};
use muster_proto::sm_queue::is_ahead;
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::xml::el;
use serde::{Deserialize, Serialize};

use super::Alert;

/// The time in which a client must confirm a stanza.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// The time in which a client must confirm a call.
const CALL_CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of entries of one client. The last entry stands for all further stanzas.
const ENTRIES_MAX: usize = 32;

/// An unconfirmed stanza.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    alert: Alert,
    /// The number that the client must acknowledge. `None`: its stream is not managed.
    number: Option<u32>,
    due: ClusterTime,
}

/// The entries of a client, oldest first. Acknowledged entries stay until the next entry or timer,
/// so an acknowledgement costs nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Unconfirmed(Vec<Entry>);

impl State for Unconfirmed {
    /// The number of old entries to remove, and a new entry.
    type Change = (usize, Option<Entry>);
    const NAME: &'static str = "push-unconfirmed";

    fn apply(&mut self, (removed, new): Self::Change) {
        self.0.drain(..removed.min(self.0.len()));
        let Some(mut new) = new else { return };
        if self.0.len() >= ENTRIES_MAX
            && let Some(last) = self.0.pop()
        {
            new.alert.count = new.alert.count.saturating_add(last.alert.count);
            new.alert
                .muted
                .retain(|number| last.alert.muted.contains(number));
            new.due = new.due.min(last.due);
        }
        self.0.push(new);
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.0.iter().map(|entry| entry.due).min()
    }
}

/// The entries of a client: those that it has acknowledged, and the others.
fn entries(client: &Resource) -> (&[Entry], &[Entry]) {
    let all = client
        .features
        .get::<Unconfirmed>()
        .map_or(&[][..], |all| &all.0);
    let is_acked = |entry: &Entry| match (entry.number, &client.managed) {
        (Some(number), Some(managed)) => {
            managed.queue.is_empty() || !is_ahead(number, managed.acked())
        }
        _ => false,
    };
    all.split_at(all.iter().rposition(is_acked).map_or(0, |last| last + 1))
}

/// Removes the texts from the selected alerts of all clients.
pub(super) fn remove_texts(cx: &mut Cx<'_, '_>, selects: impl Fn(&Alert) -> bool) {
    let of_client = |client: &Resource| {
        let list = client.features.get::<Unconfirmed>()?;
        let is_concerned = list.0.iter().any(|entry| selects(&entry.alert));
        is_concerned.then(|| (client.sid, list.clone()))
    };
    let lists = Vec::from_iter(cx.session.resources.iter().filter_map(of_client));

    for (sid, Unconfirmed(entries)) in lists {
        // Each entry moves from the front of the list to its end.
        for mut entry in entries {
            if selects(&entry.alert) {
                entry.alert.remove_text();
            }
            cx.change_client::<Unconfirmed>(sid, &(1, Some(entry)));
        }
    }
}

/// Waits until a client confirms the stanzas that it was sent. `is_queued`: the new stanza waits
/// behind stored messages.
pub(super) fn add(cx: &mut Cx<'_, '_>, sid: SessionId, alert: Alert, is_queued: bool) {
    let Some(client) = cx.session.resources.get(sid) else {
        return;
    };
    let (acked, open) = entries(client);
    let acked = acked.len();
    let is_pinged = !open.is_empty();
    let number = match &client.managed {
        Some(managed) => {
            if alert.is_call() {
                // The connection requests an acknowledgement at once, also if it has
                // just requested one.
                cx.step
                    .socket(client.socket, ToSocket::ReportWritten(REPORT_ID));
            }
            Some(managed.sent.wrapping_add(is_queued.into()))
        }
        None if is_pinged => None,
        None => {
            let jid = client.jid.clone();
            let id = format!("confirm-{:x}", cx.step.random);
            let ping = Stanza::iq(IqType::Get, &id, Some(&el("ping", ns::PING)));
            cx.deliver(sid, ping.with_from(jid.to_domain()).with_to(jid));
            None
        }
    };
    let due = cx.step.now.after(if alert.is_call() {
        CALL_CONFIRM_TIMEOUT
    } else {
        CONFIRM_TIMEOUT
    });
    cx.change_client::<Unconfirmed>(sid, &(acked, Some(Entry { alert, number, due })));
}

/// A client has sent a stanza, which confirms the entries that no acknowledgement can confirm.
pub(super) fn on_client_stanza(cx: &mut Cx<'_, '_>, sid: SessionId) {
    let Some((acked, open)) = cx.session.resources.get(sid).map(entries) else {
        return;
    };
    if let Some(last) = open.iter().rposition(|entry| entry.number.is_none()) {
        cx.change_client::<Unconfirmed>(sid, &(acked.len() + last + 1, None));
    }
}

/// Removes all entries of a client. Returns the alerts of the unconfirmed ones.
pub(super) fn take(cx: &mut Cx<'_, '_>, sid: SessionId) -> Vec<Alert> {
    let Some((acked, open)) = cx.session.resources.get(sid).map(entries) else {
        return vec![];
    };
    let count = acked.len() + open.len();
    let alerts = open.iter().map(|entry| entry.alert.clone()).collect();
    if count > 0 {
        cx.change_client::<Unconfirmed>(sid, &(count, None));
    }
    alerts
}

/// Removes the acknowledged entries of a client. Returns whether another entry has
/// missed its deadline.
pub(super) fn is_overdue(cx: &mut Cx<'_, '_>, sid: SessionId) -> bool {
    let Some((acked, open)) = cx.session.resources.get(sid).map(entries) else {
        return false;
    };
    let acked = acked.len();
    let is_overdue = open.iter().any(|entry| entry.due <= cx.step.now);
    if acked > 0 {
        cx.change_client::<Unconfirmed>(sid, &(acked, None));
    }
    is_overdue
}
