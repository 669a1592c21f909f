//! The requests of clients that wait for rooms. A failover or a handover loses their continuations,
//! and the client does not repeat them.
//!
//! Each request needs a response (RFC 6120 §8.2.3). So the requests are replicated, and get a
//! temporary error after a time limit.

use std::time::Duration;

use jid::Jid;
use muster_proto::hooks::{Cx, State};
use muster_proto::machine::{ClusterTime, SessionId};
use muster_proto::stanza::{IqType, Stanza};
use serde::{Deserialize, Serialize};

/// The time limit. A list can ask each room twice.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The client, and the id and the receiver of its request.
type RequestKey = (SessionId, String, Option<Jid>);

/// The deadline of each request. The account's rate limit for work bounds their number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OpenRequests(Vec<(RequestKey, ClusterTime)>);

impl State for OpenRequests {
    type Change = (RequestKey, Option<ClusterTime>);
    const NAME: &'static str = "inbox-requests";
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, (key, until): Self::Change) {
        self.0.retain(|(other, _)| *other != key);
        self.0.extend(until.map(|until| (key, until)));
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.0.iter().map(|(_, until)| *until).min()
    }
}

/// One entry of [`OpenRequests`].
pub(super) struct OpenRequest(RequestKey, ClusterTime);

impl OpenRequest {
    pub fn new(cx: &mut Cx<'_, '_>, sid: SessionId, iq: &Stanza) -> Self {
        let key = (
            sid,
            iq.id.as_deref().unwrap_or_default().to_owned(),
            iq.to.clone(),
        );
        let until = cx.step.now.after(TIMEOUT);
        cx.change::<OpenRequests>(&(key.clone(), Some(until)));
        Self(key, until)
    }

    /// Returns whether the caller must answer. Otherwise the time is over, and [`expire`] answers.
    pub fn close(self, cx: &mut Cx<'_, '_>) -> bool {
        let is_in_time = cx.step.now < self.1;
        if is_in_time {
            cx.change::<OpenRequests>(&(self.0, None));
        }
        is_in_time
    }
}

/// Refuses the requests whose time is over.
pub(super) fn expire(cx: &mut Cx<'_, '_>) {
    let open = cx
        .session
        .features
        .get::<OpenRequests>()
        .cloned()
        .unwrap_or_default();
    let now = cx.step.now;
    for ((sid, id, to), _) in open.0.into_iter().filter(|(_, until)| *until <= now) {
        if let Some(client) = cx.session.resources.get(sid) {
            let mut iq = Stanza::iq(IqType::Get, &id, None).with_from(client.jid.clone());
            iq.to.clone_from(&to);
            cx.step.refuse(&iq, super::index::busy());
        }
        cx.change::<OpenRequests>(&((sid, id, to), None));
    }
}
