//! Messages to all occupants, private messages, and changes of the subject
//! (XEP-0045 §7.4, §7.5, §8.1).
//!
//! The *reflection* of a message is the copy that the room sends to its occupants. `events::rooms`
//! writes events for external receivers, such as webhooks. A [journal] must
//! miss no event, so a message is refused while the journal's queue is full.
//!
//! `unlock.rs` says when a room is locked, and `persist.rs` when it is busy.

use jid::{FullJid, Jid};
use minidom::Element;

use super::affiliations::Role;
use super::anonymity::hide_sender;
use super::broadcast::deliver;
use super::errors::{malformed, no_occupant, no_room, not_inside};
use super::history::is_archivable;
use super::join::nickname;
use super::occupants::Occupant;
use super::rules::groups_element;
use super::{Change, Room, Stage, Subject, addressee};
use crate::entities::events;
use crate::entities::hooks::{RoomCx, RoomEvent, RoomFilter, Verdict};
use crate::entities::machine::{Env, Machine, Step};
use crate::model::archive;
use crate::model::author;
use crate::model::authorization::Requester;
use crate::model::classify::classify;
use crate::model::events::journal;
use crate::model::mucsub::Node;
use crate::ns;
use crate::stanza::{Condition, Facts, MessageType, Stanza, StanzaError};
use crate::store::QueueState;
use crate::xml::el;

/// Whether the message changes the subject (§8.1).
pub(super) fn changes_subject(message: &Stanza) -> bool {
    Node::of(message) == Node::Subject
}

impl Room {
    /// Handles a message to the room. It is for all occupants or for one, or it is an invitation, a
    /// request for voice, or an error.
    pub(super) fn message(&mut self, kind: MessageType, stanza: Stanza, step: &mut Step<'_, Self>) {
        if kind == MessageType::Error {
            return self.message_bounced(&stanza, step);
        }

        if kind == MessageType::Headline
            && let Some(invited) = stanza.child("invited", ns::OCCUPANTS)
        {
            return self.admit_invitee(stanza, invited, step);
        }

        // A subscriber counts as an occupant until the message is handled.
        if let Some(from) = stanza
            .from
            .as_ref()
            .filter(|_| self.sender(&stanza).is_none())
            && let Some(subscriber) = self.absent_subscriber(from, step)
            && self.shows_content(&Requester::of(from), step)
        {
            self.absent_sender = Some(Box::new(subscriber));
            self.message(kind, stanza, step);
            self.absent_sender = None;
            return;
        }

        // For all but its owner a locked room does not exist (§17.2).
        let is_found = match self.stage() {
            Stage::Absent => false,
            Stage::Locked => self.sender(&stanza).is_some(),
            Stage::Open => true,
        };
        if !is_found {
            return step.refuse(&stanza, no_room());
        }

        // A message or invitation by the creator ends the configuration.
        if self.stage() == Stage::Locked
            && !self.writing.is_busy()
            && !stanza.facts.only_chat_state()
        {
            self.open_with_defaults(step);
        }

        if let Some(nick) = addressee(&stanza).map(ToOwned::to_owned) {
            return self.private_message(kind, stanza, &nick, step);
        }
        if kind == MessageType::Groupchat {
            return self.groupchat(stanza, step);
        }
        if stanza.facts.contains(Facts::MUC_USER)
            && let Some(x) = stanza.child("x", ns::MUC_USER)
        {
            // Invitations and their refusals (`invite.rs`).
            return self.mediate(stanza, &x, step);
        }
        if let Some(form) = stanza.child("x", ns::DATA) {
            return self.voice_form(&stanza, &form, step);
        }

        // The type of the message is wrong (§17.2).
        let known = self.sender(&stanza).is_some();
        step.refuse(
            &stanza,
            if known {
                malformed("a message to all must be of type groupchat")
            } else {
                not_inside()
            },
        );
    }

    /// Handles a message of type `error`, which concerns an occupant's client or an invitation.
    fn message_bounced(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) {
        if let Some(error) = self.private_failure(stanza) {
            step.route(error);
        }

        match stanza.from.clone().map(FullJid::try_from) {
            // `bounced` removes the client if the error says that it is gone.
            Some(Ok(from)) if self.has_client(&from) => self.bounced(&from, stanza, step),
            _ => self.invitation_bounced(stanza, step),
        }
    }

    /// The error for the author of a private message that this server could not deliver to the only
    /// client of an occupant. It has no detail, which could identify that occupant.
    fn private_failure(&self, bounce: &Stanza) -> Option<Stanza> {
        let is_private = bounce.facts.contains(Facts::AUTHOR | Facts::MUC_USER)
            && bounce.to.as_ref().is_some_and(Jid::is_full)
            && classify(bounce).is_bounce();
        let receiver = self
            .sender(bounce)
            .filter(|occupant| is_private && occupant.sessions.len() == 1)?;
        // The bounce still has the internal element in which `private_message` named the sender.
        let author = Jid::stored(bounce.child("author", ns::AUTHOR)?.attr("jid")?).ok()?;

        let mut message = Stanza::message(MessageType::Chat)
            .with_from(author)
            .with_to(receiver.jid.clone());
        message.id = bounce.id.clone();
        message
            .with(&el("x", ns::MUC_USER))
            .error(Condition::RecipientUnavailable)
    }

    /// Sends a message or a new subject to all occupants, if the sender has the role and the budget
    /// for it (§7.4, §8.1).
    fn groupchat(&mut self, stanza: Stanza, step: &mut Step<'_, Self>) {
        let is_server = |from: &Jid| step.options.is_host_address(from);
        let (role, from, author) = match self.sender(&stanza) {
            Some(occupant) => (
                occupant.role,
                Jid::from(occupant.jid.clone()),
                self.author(&occupant.user, step),
            ),
            // An administrator writes in the name of the room.
            None if stanza.from.as_ref().is_some_and(is_server) => {
                match self.server_sender(&stanza, step) {
                    Ok(name) => (Role::Moderator, name, None),
                    Err(error) => return step.refuse(&stanza, error),
                }
            }
            None => return self.groupchat_from_outside(stanza, step),
        };

        // The accounts that get this message can write journal events about their copies. The room
        // refuses the message if one of those queues is full. The check needs the sender's
        // nickname, which is known only now for an absent member or a bot.
        if events::rooms::copies_state(self, &stanza, &from, step) >= QueueState::Full {
            // The empty change replicates the message's idempotency key. Otherwise a new owner node
            // could accept a repetition of the refused message once the queue has space.
            self.commit(Change::InputRecorded, step);
            return step.refuse(&stanza, journal::refusal());
        }

        let is_subject = changes_subject(&stanza);
        let least = match (is_subject, self.config.change_subject) {
            (true, false) => Role::Moderator,
            (true, true) | (false, _) => Role::Participant,
        };
        if role < least {
            let text = if is_subject {
                "You may not change the subject of this room."
            } else {
                "You may not write in this room: you have no voice."
            };
            return step.refuse(&stanza, Condition::Forbidden.text(text));
        }

        if let Err(error) = self.charge_message(&stanza, step) {
            return step.refuse(&stanza, error);
        }

        let original = stanza.clone();
        let mut said = self.reflection(stanza);
        said.from = Some(from);
        // The sender recognises its own message by the id (§7.4).
        said.id
            .get_or_insert_with(|| format!("{:016x}", step.random).into());

        // Features can change, drop or refuse the message, for example for slow mode.
        let verdict = step.features.room_filter(
            RoomFilter::Outgoing,
            &mut RoomCx { room: self, step },
            &mut said,
        );
        match verdict {
            Verdict::Pass => {}
            Verdict::Drop => return,
            Verdict::Refuse(error) => return step.refuse(&original, error),
        }

        if is_subject {
            self.distribute(&mut said, author, step);

            // The stored subject names its real author, because the operator's delivery rules can
            // hide it from later occupants who are separated from that author.
            if let Some(it) = self.sender(&original) {
                author::add(&mut said, &it.user);
                if let Some(groups) = groups_element(&it.user, step) {
                    said.push(&groups);
                }
            }
            self.commit(
                Change::Subject(Subject {
                    message: Some(said),
                    at: Some(step.date),
                }),
                step,
            );
            self.persist_subject(step);
        } else {
            self.publish(said, author, step);
        }
    }

    /// Handles a message from a sender who is not in the room. A member who may write from outside
    /// counts as an occupant until the message is handled.
    fn groupchat_from_outside(&mut self, stanza: Stanza, step: &mut Step<'_, Self>) {
        match self.absent_sender(&stanza, step) {
            Ok(member) => {
                // `Room::sender` returns this member now, so `groupchat` does not come back here.
                self.absent_sender = Some(Box::new(member));
                self.groupchat(stanza, step);
                self.absent_sender = None;
            }
            Err(error) => step.refuse(&stanza, error),
        }
    }

    /// The sender that occupants see when the server itself writes: the room, or a name that no
    /// person has (XEP-0172).
    fn server_sender(
        &mut self,
        stanza: &Stanza,
        step: &mut Step<'_, Self>,
    ) -> Result<Jid, StanzaError> {
        let room = self.address.clone();
        let Some(nick) = stanza.child("nick", ns::NICK) else {
            return Ok(room.into());
        };

        // The nicknames of bots are reserved under the room's own address, so that no user
        // can take one later.
        let jid = room.with_resource_str(&nick.text())?;
        self.nick_is_free(&nickname(&jid)?, &room)?;
        self.keep_nick(&room, jid.resource().as_str(), step);
        Ok(jid.into())
    }

    /// Sends a message of an occupant or of the room to all occupants, and adds it to the history.
    /// `author` is the element that identifies the occupant, as XML.
    pub fn publish(&mut self, mut said: Stanza, author: Option<String>, step: &mut Step<'_, Self>) {
        let is_kept = self.distribute(&mut said, author, step);
        self.notify_features(
            &RoomEvent::MessageSent {
                message: &said,
                is_kept,
            },
            step,
        );
    }

    /// Marks a message or a new subject, and passes it to the occupants, the history and the
    /// receivers of events. Returns whether the history keeps it.
    fn distribute(
        &mut self,
        said: &mut Stanza,
        author: Option<String>,
        step: &mut Step<'_, Self>,
    ) -> bool {
        let id = self.next_message_id(step.creation_date());
        let is_kept = is_archivable(said);
        // Only a message that enters the history gets an id. A chat state, for example, does not.
        self.mark(said, author, is_kept.then_some(id), step);

        deliver(said.clone(), self.occupants.receivers(), step);
        self.publish_message(said, is_kept.then_some(id), step);
        self.add_to_history(said, id, step);
        events::rooms::on_message(self, said, is_kept.then_some(id), None, step);
        is_kept
    }

    /// Adds the element that identifies the author, and the id in the history (XEP-0359). Ids that
    /// the sender added are removed.
    fn mark(&self, message: &mut Stanza, author: Option<String>, id: Option<u64>, env: &Env<'_>) {
        archive::remove_forged(message, &self.address);
        env.features.room().remove_reserved(message);

        let mut facts = if author.is_some() {
            Facts::OCCUPANT
        } else {
            Facts::empty()
        };
        let mut marks = author.unwrap_or_default();
        if let Some(id) = id {
            marks.push_str(&archive::stanza_id(&self.address, id));
            facts |= Facts::STANZA_ID;
        }

        message.splice(marks.as_bytes(), facts);
    }

    /// The message as occupants get it, without elements that only the room can add.
    fn reflection(&self, mut stanza: Stanza) -> Stanza {
        stanza.to = None;
        if self.config.is_anonymous()
            && let Some(sender) = self.sender(&stanza)
        {
            // Replaces the sender's real address in attributes by the occupant JID. Text stays.
            hide_sender(&mut stanza, &sender.user, &sender.jid);
        }

        if stanza.facts.intersects(Facts::MUC_USER | Facts::DELAY) {
            let children = stanza.children();
            let is_room = |from: &str| Jid::new(from).is_ok_and(|from| from == self.address);
            let ours = |child: &&Element| {
                let stamp = child.is("delay", ns::DELAY) && child.attr("from").is_some_and(is_room);
                stamp || child.is("x", ns::MUC_USER)
            };
            stanza.set_children(children.iter().filter(|child| !ours(child)));
        }

        stanza
    }

    /// Forwards a message from one occupant to all clients of the occupant `nick` (§7.5), or to the
    /// account of the subscriber `nick`.
    fn private_message(
        &mut self,
        kind: MessageType,
        stanza: Stanza,
        nick: &str,
        step: &mut Step<'_, Self>,
    ) {
        let Some(sender) = self.sender(&stanza) else {
            return step.refuse(&stanza, not_inside());
        };
        if kind == MessageType::Groupchat {
            return step.refuse(
                &stanza,
                malformed("a private message must not be of type groupchat"),
            );
        }

        let occupant = self.occupants.by_nickname(nick);
        let subscriber = self.user_named(nick).filter(|_| occupant.is_none());
        let subscriber = subscriber.and_then(|user| self.absent_subscriber(user, step));
        // The rules keep separated users from being occupants together, but not subscribers.
        let is_reachable = |it: &&Occupant| {
            step.options.rules.is_empty() || !self.hides_author(&sender.user, &it.user, step)
        };
        let Some(target) = occupant.or(subscriber.as_ref().filter(is_reachable)) else {
            return step.refuse(&stanza, no_occupant());
        };
        if !self.config.allows_private_messages(sender.role) {
            let text = "You may not send private messages in this room.";
            return step.refuse(&stanza, Condition::Forbidden.text(text));
        }

        let mut private = self.reflection(stanza.clone());
        private.from = Some(sender.jid.clone().into());
        private.push(&el("x", ns::MUC_USER));
        // An internal element names the real sender to the receiver's account, so that its block
        // list applies. `add_once` is for a receiver who must not learn the address.
        if let Some(from) = stanza.from.as_ref().filter(|_| target.user != sender.user) {
            if self.config.sees_jids(target.role) {
                author::add(&mut private, from)
            } else {
                author::add_once(&mut private, from, &target.user, step.options)
            }
        }
        self.mark(&mut private, self.author(&sender.user, step), None, step);

        let user = target.user.clone();
        let receivers = match occupant {
            Some(occupant) => occupant.receivers().collect(),
            None => vec![user.clone().into()],
        };
        events::rooms::on_message(self, &private, None, Some(&user), step);
        deliver(private, receivers, step);
        // An error in reply to this message must not remove the receiver from the room.
        self.note_private(&user, &stanza, step);
    }
}
