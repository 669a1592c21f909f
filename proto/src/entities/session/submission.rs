//! Messages that the HTTP API submits in the name of a user. They pass the same filters and hooks
//! as those of a client.
//!
//! An *envelope* brings a message to the session entity of its sender. It has the id and the
//! children of the message, and is from and to the account. So only a site that can speak for the
//! account can submit a message.
//!
//! A stanza has an *awaited trace* if a request of the API waits for its result. An *idempotency
//! key* lets the entity recognise and skip a repeated input. The caller may retry a refused message
//! with the same key, so the account remembers the refusals.

use std::collections::VecDeque;

use jid::{BareJid, FullJid, Jid};
use minidom::Element;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::pacing::belongs_to;
use super::{Change, Session};
use crate::base::write_queue;
use crate::entities::hooks::{FeatureChange, State};
use crate::entities::machine::{Env, Machine, Step};
use crate::ns;
use crate::stanza::{Condition, Kind, MessageType, Stanza, Trace};
use crate::xml::{Build, el};

/// The internal child of an envelope. Its attributes include the receiver.
pub(super) const SUBMIT: &str = "submit";
/// The number of refused messages that an account remembers. Its entity keeps equally
/// many idempotency keys.
const REFUSED_MAX: usize = 4_096;

/// Hashes of the ids of submitted messages that their receivers have refused, oldest first.
/// They are not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RefusedSubmissions(VecDeque<u64>);

impl State for RefusedSubmissions {
    /// A hash, and whether it is added or removed.
    type Change = (u64, bool);
    const NAME: &'static str = "refused-submissions";

    fn apply(&mut self, (hash, is_added): Self::Change) {
        self.0.retain(|known| *known != hash);
        self.0.extend(is_added.then_some(hash));
        self.0.drain(..self.0.len().saturating_sub(REFUSED_MAX));
    }
}

fn id_hash(message: &Stanza) -> u64 {
    xxh3_64(message.id.as_deref().unwrap_or_default().as_bytes())
}

/// The envelope in which this account gets a message to send. It needs an awaited trace.
pub fn envelope(account: &BareJid, mut message: Stanza) -> Stanza {
    let head = el(SUBMIT, ns::INSPECTION)
        .with_some("to", message.to.as_ref().map(|to| to.as_str()))
        .with_some("type", message.kind.type_name());

    message.kind = Kind::Message(MessageType::Chat);
    message
        .with(&head)
        .with_from(account.clone())
        .with_to(account.clone())
}

/// The head of an envelope, and its content as a stanza to the receiver.
pub(super) fn unpack(envelope: &Stanza, env: &Env<'_>) -> Option<(Element, Stanza)> {
    let mut children = envelope.children();
    let position = children.iter().position(|it| it.is(SUBMIT, ns::INSPECTION));
    let head = children.remove(position?);
    let to = Jid::stored(head.attr("to")?).ok()?;
    // The receiver's domain may spell a non-ASCII name differently. Routing needs that spelling.
    let to = env.options.respelled(&to).unwrap_or(to);

    let mut stanza = envelope.clone().with_to(to);
    stanza.set_children(&children);
    Some((head, stanza))
}

impl Session {
    /// The message in an [`envelope`] or the [submitted request](super::submitted_requests), with
    /// its sender. `None`: the stanza is no envelope of this account.
    ///
    /// The sender of a message is the bare address of the account. For a room it is a device of
    /// the user that is in that room, if there is one.
    pub fn submitted(&self, stanza: &Stanza, env: &Env<'_>) -> Option<Stanza> {
        if env.options.is_node_request(stanza) {
            return Some(self.submitted_request(stanza, env)?.0);
        }
        if !stanza.trace.is_awaited()
            || stanza.is_answer()
            || *stanza.from.as_ref()? != self.address
        {
            return None;
        }

        let (head, mut message) = unpack(stanza, env)?;
        let to = message.to.clone()?;
        message.kind = Kind::parse("message", head.attr("type"))?;

        let is_for_room = message.kind == Kind::Message(MessageType::Groupchat)
            || env.options.conference(to.domain().as_str()).is_some();
        if is_for_room && let Some(device) = self.device_in(&to.to_bare(), env) {
            message.from = Some(device.into());
        }

        Some(message)
    }

    /// The newest client that is in a room, or else a device that
    /// [sleeps](crate::session::sleeping) there. A room knows occupants only by full addresses.
    fn device_in(&self, room: &BareJid, env: &Env<'_>) -> Option<FullJid> {
        let client = self
            .resources
            .iter()
            .rfind(|it| it.directed.iter().any(|to| belongs_to(to, room)));
        client
            .map(|client| client.jid.clone())
            .or_else(|| (env.features.sleep_hooks()?.device_in)(self, room))
    }

    /// Whether a stanza must be handled although its idempotency key is known. That holds for an
    /// envelope whose message was refused before, and for a refusal that is not recorded yet.
    pub fn is_new_attempt(&self, stanza: &Stanza) -> bool {
        let is_refused = || {
            self.features
                .get::<RefusedSubmissions>()
                .is_some_and(|it| it.0.contains(&id_hash(stanza)))
        };

        stanza.trace.is_awaited()
            && match stanza.kind {
                Kind::Message(MessageType::Error) => !is_refused(),
                _ => stanza.from == stanza.to && is_refused(),
            }
    }

    /// Whether a known idempotency key can belong to a [new attempt](Self::is_new_attempt).
    pub fn expects_new_attempts(&self) -> bool {
        self.features
            .get::<RefusedSubmissions>()
            .is_some_and(|it| !it.0.is_empty())
    }

    /// Sends the message in an envelope, or records a refusal. Returns whether the
    /// stanza was an envelope.
    ///
    /// `handle_inbound` calls this for each stanza with an awaited trace: an envelope, or the error
    /// that the receiver returns for its message.
    pub(super) fn handle_awaited(
        &mut self,
        stanza: &mut Stanza,
        step: &mut Step<'_, Self>,
    ) -> bool {
        let hash = id_hash(stanza);
        let refused =
            |is_added| Change::Feature(FeatureChange::new::<RefusedSubmissions>(&(hash, is_added)));

        let Some(message) = self.submitted(stanza, step) else {
            if stanza.kind == Kind::Message(MessageType::Error) {
                self.commit(refused(true), step);

                // No request waits for another server or site, so this is a late error.
                let from = stanza.from.as_ref();
                let is_hosted =
                    from.is_some_and(|it| step.options.host(it.domain().as_str()).is_some());
                if !is_hosted || step.arrival.is_some() {
                    stanza.trace = Trace::default();
                }
            }
            return false;
        };

        // A room of this server also takes the messages of absent members.
        // `from` is still the bare address if `submitted` has found no device in the room.
        let is_absent = message.kind == Kind::Message(MessageType::Groupchat)
            && message.from == stanza.from
            && message
                .to
                .as_ref()
                .is_none_or(|to| step.options.conference(to.domain().as_str()).is_none());

        let sent = if !self.exists {
            Err(Condition::ItemNotFound.text("The sender does not exist."))
        } else if is_absent {
            Err(Condition::NotAcceptable.text("No device of the sender is in this room."))
        } else {
            // This refuses the message if the queue of writes to the store is full. The empty
            // closure means that such a refusal is not replicated.
            write_queue::check(&message, step.queue, || ())
                .and_then(|()| self.send_as_account(message.clone(), step))
        };

        match sent {
            // The change also replicates the idempotency key.
            Ok(()) => self.commit(refused(false), step),
            // The account has moved here meanwhile, so no request waits at this site.
            Err(error) if step.arrival.is_some() => step.refuse(&message, error),
            // No client has seen the message, so only the waiting request gets the error.
            Err(error) => step.refuse(&message.with_from(self.address.to_domain()), error),
        }

        true
    }
}
