//! Sessions whose client has gone, and whose connection still waits until its
//! last stanzas are safe.
//!
//! Such a session takes no new messages. A new session does not replace it before its connection
//! has repeated these stanzas.
//!
//! A connection keeps each stanza of its client until the session entity confirms that it is safe.
//! After a *takeover*, in which another node becomes the owner of the account, the connection
//! repeats the unconfirmed stanzas to the new owner.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Resource, Session};
use crate::entities::hooks::State;
use crate::entities::machine::{ClusterTime, Env, SessionRequest, SocketId};
use crate::stanza::{Facts, Kind, MessageType, Stanza};

/// The time after a takeover in which connections repeat their unconfirmed
/// stanzas.
const REPETITION_PERIOD: Duration = Duration::from_secs(5);

/// The end of the [`REPETITION_PERIOD`]. The default means that this owner has not taken over.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RepetitionPeriod(ClusterTime);

impl RepetitionPeriod {
    /// Begins the period. Later calls for the same takeover do not extend it.
    pub(super) fn begin(&mut self, now: ClusterTime) {
        if self.0 == ClusterTime::default() {
            self.0 = now.after(REPETITION_PERIOD);
        }
    }

    fn includes(self, now: ClusterTime) -> bool {
        now < self.0
    }
}

/// The mark of a client without stream management that has closed its stream or lost its
/// connection, or whose node is about to close the stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Closing(bool);

impl State for Closing {
    type Change = bool;
    const NAME: &'static str = "closing";

    fn apply(&mut self, is_closing: bool) {
        self.0 = is_closing;
    }
}

impl Resource {
    /// Whether the client may be gone, so that a stanza for it would be lost.
    pub(super) fn is_closing(&self) -> bool {
        self.managed.is_none()
            && self
                .features
                .get::<Closing>()
                .is_some_and(|closing| closing.0)
    }

    /// Whether the resource counts as absent for this stanza. Answers to its own last stanzas still
    /// reach it. These include the results of its archive queries, which have `Facts::RESULT`.
    pub(super) fn is_absent_for(&self, stanza: &Stanza) -> bool {
        let is_message = matches!(
            stanza.kind,
            Kind::Message(MessageType::Chat | MessageType::Normal)
        );

        self.is_closing()
            && (stanza.is_request() || is_message && !stanza.facts.contains(Facts::RESULT))
            && stanza.from.as_ref().is_none_or(|from| self.jid != *from)
    }

    /// Whether a client that binds this name together with its login is the
    /// client of this resource.
    ///
    /// The part after the last `/` of such a name identifies the client. The parts before it can
    /// differ between two logins.
    pub(super) fn is_of_client(&self, name: &str) -> bool {
        self.jid.resource().as_str().rsplit('/').next() == name.rsplit('/').next()
    }

    /// Whether a new session with this name replaces the resource. `is_inline`: the client binds
    /// together with its login.
    pub(super) fn is_replaced_by(&self, name: &str, is_inline: bool) -> bool {
        self.jid.resource().as_str() == name || is_inline && self.is_of_client(name)
    }
}

impl Session {
    /// The connection whose session the request would end, while that connection may
    /// still repeat stanzas.
    ///
    /// `handle_session_request` names this connection to the new login instead of binding it.
    /// `evicted` is the session that would end because the account has too many.
    pub(super) fn repeating_holder(&self, ask: &SessionRequest, env: &Env<'_>) -> Option<SocketId> {
        let SessionRequest::Bind {
            resource, inline, ..
        } = ask
        else {
            return None;
        };

        let name = resource.as_deref();
        let is_replaced =
            |it: &&Resource| name.is_some_and(|name| it.is_replaced_by(name, inline.is_some()));
        let evicted = self
            .resources
            .eviction_candidate(&self.address, name, inline.is_some(), env);
        let holder = self
            .resources
            .iter()
            .filter(is_replaced)
            .chain(evicted)
            .find(|it| it.is_attached())?;

        self.transient
            .repetitions
            .includes(env.now)
            .then_some(holder.socket)
    }
}
