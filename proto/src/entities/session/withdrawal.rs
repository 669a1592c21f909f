//! Withdraws waiting stanzas whose text somebody can remove unnoticed.
//!
//! A room reports a removal only to its occupants. So a client that is outside a room keeps none
//! of the room's text in its queue.

use std::collections::{BTreeMap, BTreeSet};

use jid::{BareJid, Jid};

use super::waiting::{placeholder, with_replacements};
use super::{Change, Resource, Session};
use crate::entities::hooks::Event;
use crate::entities::machine::{Machine, SessionId, Step};
use crate::entities::sm_queue::SmQueue;
use crate::model::classify::classify;
use crate::ns;
use crate::stanza::{Condition, ErrorType, Facts, IqType, Kind, MessageType, PresenceType, Stanza};

/// The room that a client leaves with this presence, while the room continues. A new nickname
/// (303) is no departure. After a technical fault (332, 333) the client still needs its messages.
pub(super) fn left_room(presence: &Stanza) -> Option<BareJid> {
    if presence.kind != Kind::Presence(PresenceType::Unavailable)
        || !classify(presence).is_self_presence()
    {
        return None;
    }

    let x = presence.child("x", ns::MUC_USER)?;
    let keeps_messages = x
        .children()
        .any(|it| it.name() == "destroy" || matches!(it.attr("code"), Some("303" | "332" | "333")));
    let from = presence.from.as_ref().filter(|_| !keeps_messages);
    from.map(Jid::to_bare)
}

pub(super) fn has_joined(client: &Resource, room: &BareJid) -> bool {
    let mut occupants = client.directed.iter();
    occupants.any(|it| it.as_bare_str() == room.as_str())
}

/// The error that replaces the end of an archive's answer. Without it the client would take the
/// withdrawn results for an empty page.
fn interruption(fin: &Stanza) -> Stanza {
    let text = "The archive may have changed since this query. Please repeat it.";
    let error = Condition::ResourceConstraint.text(text);
    let error = error.of_type(ErrorType::Wait).to_element();
    let mut answer = Stanza::new(Kind::Iq(IqType::Error)).with(&error);
    (answer.from, answer.to, answer.id) = (fin.from.clone(), fin.to.clone(), fin.id.clone());
    answer
}

/// The replacements for the answers of the selected archives, by their indexes in the queue.
fn withdrawn_answers(
    managed: &SmQueue,
    account: &BareJid,
    selects: impl Fn(&BareJid) -> bool,
) -> BTreeMap<usize, Stanza> {
    let archive = |it: &Stanza| it.from.as_ref().map_or(account.clone(), Jid::to_bare);
    let mut replacements = BTreeMap::new();
    let mut interrupted = BTreeSet::new();
    for (index, stanza) in managed.queue.iter().map(|it| &it.stanza).enumerate().rev() {
        let is_fin = stanza.kind == Kind::Iq(IqType::Result) && stanza.tags("fin").next().is_some();
        if is_fin && selects(&archive(stanza)) {
            interrupted.insert(archive(stanza));
            replacements.insert(index, interruption(stanza));
        } else if stanza.kind == Kind::Message(MessageType::Normal)
            && stanza.facts.contains(Facts::RESULT)
            && interrupted.contains(&archive(stanza))
        {
            replacements.insert(index, placeholder());
        }
    }
    replacements
}

impl Session {
    /// Withdraws the waiting answers of an archive that has lost a message.
    pub fn withdraw_answers(&mut self, archive: &BareJid, step: &mut Step<'_, Self>) {
        for sid in self.resources.sids() {
            self.replace_queued(sid, step, |session, _, managed| {
                withdrawn_answers(managed, &session.address, |it| it == archive)
            });
        }
    }

    /// Withdraws the waiting answers of the local rooms that a client has not joined.
    pub(super) fn withdraw_answers_to_outsider(
        &mut self,
        sid: SessionId,
        step: &mut Step<'_, Self>,
    ) {
        let options = step.options;
        self.replace_queued(sid, step, |session, client, managed| {
            withdrawn_answers(managed, &session.address, |it| {
                options.conference(it.domain().as_str()).is_some() && !has_joined(client, it)
            })
        });
    }

    /// Withdraws the waiting messages and answers of a room that a client has left. Retractions
    /// stay, because the client can have their messages.
    pub(super) fn withdraw_room(
        &mut self,
        sid: SessionId,
        room: &BareJid,
        step: &mut Step<'_, Self>,
    ) {
        // A stranger must not cause this work.
        let is_local = step.options.conference(room.domain().as_str()).is_some();
        if !is_local
            && !self
                .resources
                .get(sid)
                .is_some_and(|it| has_joined(it, room))
        {
            return;
        }

        let is_text = |stanza: &Stanza| {
            stanza.kind == Kind::Message(MessageType::Groupchat)
                && !stanza.facts.contains(Facts::RETRACT)
                && stanza.from.as_ref().map(Jid::as_bare_str) == Some(room.as_str())
        };
        self.return_withdrawn(sid, room, step);
        let is_changed = self.replace_queued(sid, step, |session, _, managed| {
            let mut replacements = withdrawn_answers(managed, &session.address, |it| it == room);
            let queue = managed.queue.iter().enumerate();
            let texts = queue.filter(|(_, it)| is_text(&it.stanza));
            replacements.extend(texts.map(|(index, _)| (index, placeholder())));
            replacements
        });
        if is_changed {
            self.notify_features(None, &Event::Erased, step);
        }
    }

    /// Replaces stanzas in the queue of a client. Returns whether there were any.
    fn replace_queued(
        &mut self,
        sid: SessionId,
        step: &mut Step<'_, Self>,
        replacements: impl FnOnce(&Self, &Resource, &SmQueue) -> BTreeMap<usize, Stanza>,
    ) -> bool {
        let change = self.resources.get(sid).and_then(|client| {
            let managed = client.managed.as_deref()?;
            let new = Some(replacements(self, client, managed)).filter(|it| !it.is_empty())?;
            Some(Change::Managed(sid, with_replacements(managed, new)))
        });
        let Some(change) = change else { return false };

        self.commit(change, step);
        true
    }
}
