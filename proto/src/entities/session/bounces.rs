//! A *bounce* is the error for a message of the user. It can arrive days after the sending
//! session has ended.
//!
//! RFC 6121 §8.5.3.2.1 ignores such an error, so the user would take an acknowledged message for
//! delivered. The account treats it like a chat message instead: other clients get it, or it waits
//! offline. The archive also takes it.
//!
//! No block, rule or full queue stops a bounce either. The account cannot tell whether it answers a
//! real message, so it passes without its sender's text, and within a budget.

use minidom::Element;

use super::Session;
use super::strangers::Relation;
use crate::entities::machine::Env;
use crate::model::classify::classify;
use crate::ns;
use crate::stanza::{Condition, ErrorType, Facts, Kind, MessageType, Stanza, StanzaError};
use crate::xml::el;

/// The length of the longest id that a stopped sender can return.
const ID_BYTES_MAX: usize = 128;

/// A bounce as it is stored. It lacks the repeated content, which hints and retractions could not
/// remove from the store.
pub fn without_content(bounce: &Stanza) -> Stanza {
    let is_kept = |child: &&Element| {
        (Facts::ERROR | Facts::STANZA_ID | Facts::MUC_USER)
            .contains(Facts::of(child.name(), &child.ns()))
            || child.is("origin-id", ns::SID)
    };

    let mut stored = bounce.clone();
    stored.set_children(bounce.children().iter().filter(is_kept));
    stored
}

/// Whether the stanza is a bounce for a waiting request of the API. That request gets the error
/// itself and can try again, so only the archive takes the bounce.
#[inline]
pub fn is_awaited(stanza: &Stanza) -> bool {
    stanza.trace.is_awaited()
        && stanza.to.as_ref().is_some_and(|to| to.is_bare())
        && classify(stanza).is_bounce()
}

/// Removes all that a person could read from a bounce. Its condition and a usual id remain.
pub(super) fn remove_text(bounce: &mut Stanza) {
    let old = bounce.child("error", ns::CLIENT);
    let mut conditions = old.iter().flat_map(Element::children);
    let condition = conditions.find_map(|it| Condition::parse(it.name()));
    let mut error = StanzaError::from(condition.unwrap_or(Condition::UndefinedCondition));
    if old.is_some_and(|it| it.attr("type") == Some("wait")) {
        error.kind = ErrorType::Wait;
    }

    let of_room = bounce.facts.contains(Facts::MUC_USER);
    let mark = of_room.then(|| el("x", ns::MUC_USER));
    bounce.set_children(mark.iter().chain([&error.to_element()]));

    let is_usual = |id: &str| id.len() <= ID_BYTES_MAX && !id.contains(char::is_whitespace);
    let id = bounce.id.take().filter(|id| is_usual(id));
    (bounce.id, bounce.lang) = (Some(id.unwrap_or_default()), None);
}

impl Session {
    /// Whether the stanza is a bounce that the account keeps. `is_bounce` excludes errors for chat
    /// states and receipts.
    #[inline]
    pub fn keeps_bounce(&self, stanza: &Stanza) -> bool {
        stanza.kind == Kind::Message(MessageType::Error)
            && classify(stanza).is_bounce()
            && self.exists
            && !is_awaited(stanza)
    }

    /// Removes the repeated content from a bounce whose session has ended. The account can have
    /// been erased meanwhile, or its name can have another holder.
    #[inline]
    pub(super) fn shorten_late_bounce(&self, stanza: &mut Stanza) {
        if self.keeps_bounce(stanza) && self.resources.sid_of(stanza.to.as_ref()).is_none() {
            *stanza = without_content(stanza);
        }
    }

    /// The kind whose delivery rules apply to the stanza.
    #[inline]
    pub fn delivery_kind(&self, stanza: &Stanza) -> Kind {
        if self.keeps_bounce(stanza) {
            Kind::Message(MessageType::Chat)
        } else {
            stanza.kind
        }
    }

    /// Whether a stanza passes although a filter or a limit has stopped it. Only a bounce does, and
    /// it loses the text of its sender.
    ///
    /// Such bounces leave half of the offline store to others. The queue of a disconnected client
    /// takes them up to half of its limit more, which does not end the session.
    pub fn admit_stopped_bounce(&mut self, stanza: &mut Stanza, env: &Env<'_>) -> bool {
        let Some(from) = stanza.from.clone().filter(|_| self.keeps_bounce(stanza)) else {
            return false;
        };

        let limits = &env.options.limits;
        let missed_max = limits.resume_queue_max + limits.resume_queue_max / 2;
        let has_room = self.offline.count() < limits.offline_messages_max as u64 / 2
            && self
                .resources
                .queues()
                .all(|queue| queue.missed() < Some(missed_max));
        if !has_room {
            return false;
        }
        let relation = self.relation(Some(&from));
        if !self.transient.budget.may_bounce(&from, relation, env) {
            return false;
        }

        remove_text(stanza);
        // The sender chooses its resource. A client needs it only for the occupant of a room.
        if relation != Relation::Room {
            stanza.from = Some(from.to_bare().into());
        }
        true
    }
}
