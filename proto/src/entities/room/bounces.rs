//! Decides whether an error says that an occupant is gone (XEP-0045 §18.1.2, "Ghost Users").
//!
//! The room removes a client whose server answers with such an error. But a present client can
//! refuse a private message with the same error. So the room remembers its recent private messages
//! to other domains, and ignores errors that can be answers to them.
//!
//! That list is not replicated. After a failover, the new owner node therefore assumes for
//! `ANSWER_TIMEOUT` that any such error can be an answer.
//!
//! A *local* user belongs to a served domain. A *foreign* user belongs to another server, so the
//! address of a component is neither. `transient` is the room's state that is not replicated.

use std::collections::VecDeque;
use std::time::Duration;

use jid::{BareJid, FullJid, Jid};

use super::Room;
use crate::entities::machine::{ClusterTime, Env};
use crate::ns;
use crate::stanza::{Condition, Stanza};

/// The number of private messages that a room remembers.
const PRIVATE_MAX: usize = 256;
/// An error for a private message arrives within this time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// The last private messages to users of other domains, oldest first.
#[derive(Clone, Debug, Default)]
struct PrivateMessages(VecDeque<PrivateMessage>);

#[derive(Clone, Debug)]
struct PrivateMessage {
    /// A digest of the receiver and the id of the message.
    digest: String,
    sent_at: ClusterTime,
}

/// The time at which this owner took over the room. It does not know the private
/// messages before that time.
#[derive(Clone, Debug, Default)]
struct Takeover(ClusterTime);

fn is_local(user: &BareJid, env: &Env<'_>) -> bool {
    env.options.domain(user.domain().as_str()).is_some()
}

impl Room {
    /// Whether an error from this client says that the client is gone.
    pub(super) fn indicates_gone(
        &mut self,
        from: &FullJid,
        stanza: &Stanza,
        env: &Env<'_>,
    ) -> bool {
        let Some(error) = stanza.child("error", ns::CLIENT) else {
            return false;
        };

        let mut conditions = error.children().filter(|child| child.ns() == ns::STANZAS);
        let user = from.to_bare();
        match conditions.find_map(|child| Condition::parse(child.name())) {
            // The link to another site of this service has failed. The client is probably still
            // there, and the repair after the reconnection checks that (`site_repair.rs`).
            Some(Condition::RemoteServerTimeout)
                if env.options.sites.is_enabled() && !env.options.is_foreign(&user) =>
            {
                false
            }
            Some(
                Condition::Gone
                | Condition::ItemNotFound
                | Condition::RecipientUnavailable
                | Condition::Redirect
                | Condition::RemoteServerNotFound
                | Condition::RemoteServerTimeout,
            ) => true,
            // The rules of federation no longer allow the domain.
            Some(Condition::NotAllowed) => {
                env.options.is_foreign(&user)
                    && env.options.remote(user.domain().as_str()).is_none()
            }
            // Servers return this error for a client that is gone (RFC 6121 §8.5.3.2.1). Clients
            // and servers answer the same to an unwanted private message. Local accounts name
            // themselves in `by`; most other servers do not.
            Some(Condition::ServiceUnavailable) if error.attr("type") != Some("wait") => {
                let by = error.attr("by").and_then(|by| Jid::new(by).ok());
                // Without `by`, only an error for a user who is not local counts. A full JID in
                // `by` means that the client itself has answered, so it is still there.
                by.map_or(!is_local(&user, env), |by| by.is_bare())
                    && !self.may_answer_private(&user, stanza, env)
            }
            _ => false,
        }
    }

    /// Records that errors can answer private messages of the previous owner.
    pub(super) fn note_takeover(&mut self, env: &Env<'_>) {
        *self.transient.value::<Takeover>() = Takeover(env.now);
    }

    /// Remembers a private message, an invitation or a declined invitation, so that its refusal
    /// does not remove the receiver.
    pub(super) fn note_private(&mut self, to: &BareJid, message: &Stanza, env: &Env<'_>) {
        if !is_local(to, env) {
            let digest = self.private_digest(to, message);
            let PrivateMessages(sent) = self.transient.value();

            if sent.len() == PRIVATE_MAX {
                sent.pop_front();
            }
            sent.push_back(PrivateMessage {
                digest,
                sent_at: env.now,
            });
        }
    }

    /// Whether the error can be the answer to a recent private message. While the list is full,
    /// this holds for every error.
    fn may_answer_private(&mut self, from: &BareJid, error: &Stanza, env: &Env<'_>) -> bool {
        let is_new_owner = self
            .transient
            .existing::<Takeover>()
            .is_some_and(|Takeover(at)| at.after(ANSWER_TIMEOUT) > env.now);
        if is_new_owner && !is_local(from, env) {
            return true;
        }

        let digest = self.private_digest(from, error);
        let Some(PrivateMessages(sent)) = self.transient.existing() else {
            return false;
        };

        let recent = || {
            sent.iter()
                .filter(|message| message.sent_at.after(ANSWER_TIMEOUT) > env.now)
        };
        recent().count() == PRIVATE_MAX || recent().any(|message| message.digest == digest)
    }

    fn private_digest(&self, user: &BareJid, stanza: &Stanza) -> String {
        self.digest(format!("{user} {}", stanza.id.as_deref().unwrap_or_default()).as_bytes())
    }
}
