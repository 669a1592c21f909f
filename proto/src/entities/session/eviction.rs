//! A login above `limits.resources_max` ends another session of the account.
//!
//! A refusal would let a user's own dead connections lock her out until they time out.

use std::time::Duration;

use jid::{BareJid, FullJid};

use super::{Resource, Resources, Session};
use crate::entities::machine::{ClusterTime, Env, Step};
use crate::entities::sm_queue::SmQueue;
use crate::model::sasl::device_passwords::id_of;
use crate::xml::stream::{StreamCondition, StreamError};

/// A client that leaves a stanza unacknowledged for this long counts as silent.
const SILENCE: Duration = Duration::from_secs(5);

/// The order in which sessions are evicted, lowest first. Earlier fields take precedence.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The new login has a device password, and this session has another credential. So one device
    /// cannot evict all others.
    has_other_credential: bool,
    is_connected: bool,
    /// Some stanzas of the client were received, but are not safe yet. The client would send them
    /// again in a new session.
    has_pending_stanzas: bool,
    /// The expiry of a disconnected session, or the start of a client's silence. For all others it
    /// is the present time.
    due: ClusterTime,
}

impl Rank {
    /// Ranks a session. `device_password` is the id of the per-device password with which the new
    /// client has logged in, if any. `id_of` reads such an id from the name of a resource.
    fn of(resource: &Resource, device_password: Option<&str>, now: ClusterTime) -> Self {
        // `managed` is the queue of a session with stream management (XEP-0198). It is `detached`
        // while the session waits for a resumption.
        let managed = resource.managed.as_deref();
        let expiry = managed
            .and_then(|managed| managed.detached)
            .map(|detached| detached.until);
        let oldest_unacked = managed.and_then(|managed| managed.queue.front());
        let silent_since = oldest_unacked.map_or(now, |queued| queued.at.after(SILENCE).min(now));

        Self {
            has_other_credential: device_password
                .is_some_and(|id| id_of(&resource.jid) != Some(id)),
            // A client without stream management is closing when its stream has ended.
            is_connected: resource.is_attached() && !resource.is_closing(),
            has_pending_stanzas: managed.is_some_and(SmQueue::has_pending_inbound),
            due: expiry.unwrap_or(silent_since),
        }
    }
}

impl Resources {
    /// The session that must end before a client binds this name. Among sessions of equal rank it
    /// is the oldest. `None`: the account is below its limit, or the new session replaces an
    /// earlier one of its client.
    ///
    /// `is_inline` means that the client binds together with its login (XEP-0386).
    pub(super) fn eviction_candidate(
        &self,
        account: &BareJid,
        name: Option<&str>,
        is_inline: bool,
        env: &Env<'_>,
    ) -> Option<&Resource> {
        let replaces = |name: &str| self.iter().any(|it| it.is_replaced_by(name, is_inline));
        if self.len() < env.options.limits.resources_max || name.is_some_and(replaces) {
            return None;
        }

        let jid = name.and_then(|name| account.with_resource_str(name).ok());
        let device_password = jid.as_ref().and_then(|jid| id_of(jid));
        self.iter()
            .min_by_key(|resource| Rank::of(resource, device_password, env.now))
    }
}

impl Session {
    /// Ends one session if the account has no room for `jid`. Its unacknowledged messages
    /// are delivered again.
    pub(super) fn evict_for(&mut self, jid: &FullJid, is_inline: bool, step: &mut Step<'_, Self>) {
        let candidate = self.resources.eviction_candidate(
            &self.address,
            Some(jid.resource().as_str()),
            is_inline,
            step,
        );
        let Some(sid) = candidate.map(|resource| resource.sid) else {
            return;
        };

        // Clients do not reconnect by themselves after `conflict`, so they do not evict
        // each other in turn.
        let reason = "too many of your clients are connected, and another one has logged in";
        // If the evicted client tries to resume, it learns how many of its stanzas were handled.
        self.record_expiry(sid, step);
        self.end(
            sid,
            StreamError::with_text(StreamCondition::Conflict, reason),
            step,
        );
    }
}
