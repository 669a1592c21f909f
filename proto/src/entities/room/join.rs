//! Entering, presence and changes of nickname (XEP-0045 §7.2, §7.6, §7.7).
//!
//! An occupant can have several clients under one nickname. In a very large room, later occupants
//! are [hidden](crate::room::hidden). `charge_presence` applies the room's rate limit
//! (`budget.rs`).
//!
//! Some steps only matter with several sites. After a cut, a room and the accounts of its occupants
//! send each other [checks](crate::site::repair).
//!
//! A new room is [locked](crate::room::unlock). `affiliation` treats an administrator of the
//! service as a room owner. The *presence of an occupant* is that of its client which sent presence
//! last (`shown`).

use jid::nickname::Nickname;
use jid::{BareJid, FullJid};
use minidom::Element;

use super::affiliations::{Affiliation, Entry};
use super::anonymity::{hide_sender, hide_stamps};
use super::broadcast::{Audience, Notice, status, unavailable};
use super::config::{Config, Whois};
use super::delayed_presence::DelayedPresence;
use super::errors::no_room;
use super::history::{HistoryRequest, delay};
use super::nick_index::comparable;
use super::occupants::{Occupant, OccupantSession};
use super::site_repair::end_lost_occupancy;
use super::{Change, Room, Stage, addressee};
use crate::entities::events::refusals::record_at_room;
use crate::entities::hooks::RoomEvent;
use crate::entities::machine::{Env, Machine, Step};
use crate::entities::rules::remove_marks;
use crate::model::authorization::Requester;
use crate::model::site::repair::{CHECK_ID, is_check};
use crate::ns;
use crate::stanza::{Condition, ErrorType, Facts, MessageType, PresenceType, Stanza, StanzaError};
use crate::xml::{Build, el};

/// From this number of connections on, the room keeps no large presences: the snapshot of the
/// room must stay small.
const LARGE_ROOM_SESSIONS: usize = 100;
/// A larger presence is shown without its content in such a room. Presences of ordinary clients
/// have some hundred bytes.
pub(super) const LARGE_ROOM_PRESENCE_BYTES_MAX: usize = 4 * 1024;
/// When all presences of a room have so many bytes, it keeps only small ones. A join sends all
/// of them in one step.
const ALL_PRESENCES_BYTES_MAX: usize = 4 << 20;
/// The size of a small presence, in bytes.
const SMALL_PRESENCE_BYTES_MAX: usize = 1024;

impl Room {
    /// Handles a presence to the room, according to its type.
    pub(super) fn presence(
        &mut self,
        kind: PresenceType,
        stanza: Stanza,
        step: &mut Step<'_, Self>,
    ) {
        let Some(Ok(from)) = stanza.from.clone().map(FullJid::try_from) else {
            return self.presence_of_account(kind, &stanza, step);
        };

        // The room remembers clients of other sites that it lost in a restart, and their presence
        // updates that record (`lost_sessions.rs`). A replay is a stanza that another site sends
        // again after this site was recovered. It must not make anybody an occupant.
        if step.options.sites.is_enabled() && !self.has_client(&from) {
            self.track_lost(&from, kind, &stanza, step);
            if step.is_replay() {
                return;
            }
        }

        match kind {
            PresenceType::Available => self.available(&from, stanza, step),
            // The client's account has answered a check: it does not know this client in the room.
            PresenceType::Unavailable if stanza.id.as_deref() == Some(CHECK_ID) => {
                self.remove_after_check(&from, step);
            }
            PresenceType::Probe if is_check(&stanza) => self.answer_check(&from, &stanza, step),
            PresenceType::Unavailable => self.leave(&from, &stanza, step),
            PresenceType::Error => self.bounced(&from, &stanza, step),
            // These types neither enter nor leave (§17.3), and a room subscribes to nobody.
            PresenceType::Subscribe
            | PresenceType::Subscribed
            | PresenceType::Unsubscribe
            | PresenceType::Unsubscribed
            | PresenceType::Probe => {}
        }
    }

    /// Presence that an account sends for itself, without a client (RFC 6121 §3.1.2).
    fn presence_of_account(
        &mut self,
        kind: PresenceType,
        stanza: &Stanza,
        step: &mut Step<'_, Self>,
    ) {
        match kind {
            PresenceType::Subscribe => {
                let text = "A room has no presence of its own. Enter it instead.";
                step.refuse(stanza, Condition::NotAllowed.text(text));
            }
            // An account sends this to its rooms when it is removed.
            PresenceType::Unsubscribed => self.forget_account(stanza, step),
            _ => {}
        }
    }

    /// Handles available presence. It is an update, a change of nickname or a join, depending on
    /// whether and under which nickname the client is in the room.
    fn available(&mut self, from: &FullJid, stanza: Stanza, step: &mut Step<'_, Self>) {
        let Some(Ok(jid)) = stanza.to.clone().map(FullJid::try_from) else {
            return step.refuse(&stanza, no_nickname());
        };

        match self.occupants.by_session(from) {
            Some(occupant) if occupant.jid == jid => self.update(from, &stanza, step),
            Some(_) => self.rename(from, &jid, &stanza, step),
            // `Facts::MUC`: the presence has the `<x/>` of a join.
            None if !stanza.facts.contains(Facts::MUC) => self.not_inside(jid, &stanza, step),
            // The change that the store is writing can be this user's invitation.
            None if self.writing.is_busy() && self.excludes(&Requester::of(from), step) => {
                self.defer_request(stanza, step)
            }
            None if self.exists() || !self.has_domain_quota(step) => {
                self.enter(from, jid, &stanza, step)
            }
            None => {
                // The join creates the room, so the store must first count the rooms of the domain.
                // The room can exist by the time of the answer, and other rules then apply.
                let from = from.clone();
                self.with_domain_quota(stanza, step, move |room, stanza, step| {
                    if room.exists() {
                        room.handle_stanza(stanza, step)
                    } else {
                        room.enter(&from, jid, &stanza, step)
                    }
                });
            }
        }
    }

    /// Tells a client that it is not in the room, although the client assumes it is (§7.2.18).
    fn not_inside(&self, jid: FullJid, stanza: &Stanza, step: &mut Step<'_, Self>) {
        let item = el("item", ns::MUC_USER)
            .with("affiliation", "none")
            .with("role", "none");
        let reason = el("reason", ns::MUC_USER).text_of("You are not in the room.");
        let x = el("x", ns::MUC_USER).child(item.child(reason));
        let x = x.children_of([110, 307, 333].map(status));

        let mut kick = Stanza::presence(PresenceType::Unavailable)
            .with_from(jid)
            .with(&x);
        kick.to = stanza.from.clone();
        kick.id = stanza.id.clone();
        kick.trace = stanza.trace;

        step.route(kick);
    }

    /// Lets the client `from` enter as the occupant `jid`, or refuses it (§7.2). If the room does
    /// not exist, it is created with this user as its room owner (§10.1).
    fn enter(&mut self, from: &FullJid, jid: FullJid, stanza: &Stanza, step: &mut Step<'_, Self>) {
        let x = stanza
            .facts
            .contains(Facts::MUC)
            .then(|| stanza.child("x", ns::MUC))
            .flatten();
        let may_enter = self
            .may_enter(from, &jid, x.as_ref(), step)
            .and_then(|()| self.charge_presence(from, step));
        if let Err(error) = may_enter {
            return step.refuse(stanza, error);
        }

        // A client of another site may still assume an earlier stay that the room has lost. It is
        // told first that this stay has ended.
        end_lost_occupancy(&jid, from, step);
        self.cancel_delayed_presence(from, step);

        let user = Requester::of(from);
        let mut notice = Notice {
            id: stanza.id.clone(),
            own_codes: room_codes(&self.config),
            ..Notice::default()
        };

        if !self.exists() {
            self.create_for(&user, step);

            // Starts the timer that unlocks the room if the creator never asks for the form.
            // Meanwhile the store tells whether the creator may have another persistent room.
            self.await_configuration(step);
            self.look_up_quota(&user, step);
            notice.own_codes.push(201);
            self.create_key(step);
        }

        self.notify_features(&RoomEvent::Joining(&user, stanza), step);
        let affiliation = self.affiliation(&user, step);
        let nick = jid.resource().as_str();
        let role = affiliation.default_role(&self.config);

        // If this nickname is a hidden occupant already, it becomes visible if there is space now.
        self.reveal(nick, step);
        let is_hidden = self.occupants.hides_client(nick, role, step);
        let presence = self.shown_to_others(from, stanza, is_hidden, step);

        // `before` is the presence that the others already know for this nickname. It does not
        // count if the new client has fewer administrative rights. That lowers the shared
        // affiliation, which all occupants must learn.
        let before = self
            .occupants
            .by_nickname(nick)
            .filter(|it| it.affiliation <= affiliation);
        let before = before.map(|other| other.shown().presence.clone());

        let sessions = vec![OccupantSession {
            jid: from.clone(),
            presence: presence.clone(),
        }];
        self.commit(
            Change::Entered(Occupant {
                jid,
                user: user.account,
                affiliation,
                role,
                sessions,
                is_hidden,
            }),
            step,
        );

        let Some(occupant) = self.occupants.by_session(from).cloned() else {
            return;
        };

        if before
            .as_ref()
            .is_none_or(|before| differs(before, &presence))
        {
            self.send_join_presence(&occupant, &presence, from, step);
        }

        // Sends the affiliation lists, if the client asks for them (XEP-0463).
        notice.versions = self.send_affiliations(x.as_ref(), &occupant, from, step);
        self.send_join_sequence(
            &occupant,
            from,
            &notice,
            HistoryRequest::parse(x.as_ref(), step.date),
            step,
        );

        // If the API manages this member, the nickname stays reserved after the member leaves.
        self.keep_chosen_nick(&occupant, step);
        self.notify_features(&RoomEvent::Joined(&occupant), step);
    }

    /// Creates the room, locked and with this user as its room owner (§10.1).
    pub(super) fn create_for(&mut self, user: &BareJid, step: &mut Step<'_, Self>) {
        self.create(true, step);
        let owner = Entry {
            affiliation: Affiliation::Owner,
            granted_by: Some(user.clone()),
            ..Entry::default()
        };
        self.set_affiliation(user, Some(owner), Some(user), step);
    }

    /// Sends a new occupant everything that it gets on entering, in the order of §7.1.
    fn send_join_sequence(
        &self,
        occupant: &Occupant,
        session: &FullJid,
        notice: &Notice,
        wanted: HistoryRequest,
        step: &mut Step<'_, Self>,
    ) {
        self.send_occupant_list(occupant, session, step);
        self.send_presence(
            occupant,
            &occupant.shown().presence,
            notice,
            Audience::Session(session),
            step,
        );
        self.send_history(session, wanted, step);
        step.route(
            self.subject_message(self.hides_subject(session, step))
                .with_to(session.clone()),
        );
    }

    /// The subject for new occupants. The room always sends it, also if it is empty (§7.2.15).
    /// `is_hidden` gives the empty subject, for a user whom the operator's delivery rules
    /// separate from its author.
    pub(super) fn subject_message(&self, is_hidden: bool) -> Stanza {
        let none = || Stanza::message(MessageType::Groupchat).with(&el("subject", ns::CLIENT));
        let mut message = self
            .subject
            .message
            .clone()
            .filter(|_| !is_hidden)
            .unwrap_or_else(none);

        // The stored subject names its real author in an internal element, which
        // only the room reads.
        message.remove(Facts::AUTHOR, |child| child.has_ns(ns::AUTHOR));
        if self.config.is_anonymous() {
            // Replaces real addresses in `<delay/>` elements. The room may have become anonymous
            // since the subject was set.
            hide_stamps(&mut message);
        }

        let message = if message.from.is_some() {
            message
        } else {
            message.with_from(self.address.clone())
        };

        match self.subject.at {
            Some(at) => message.with(&delay(&self.address, at)),
            None => message,
        }
    }

    /// Checks whether a client may enter as `jid`, or may create the room. `x` is the `<x/>` of its
    /// presence, which can contain a password.
    ///
    /// It changes no occupant, but it charges wrong passwords to a rate limit and records refusals
    /// by the delivery rules.
    pub(super) fn may_enter(
        &mut self,
        from: &FullJid,
        jid: &FullJid,
        x: Option<&Element>,
        step: &mut Step<'_, Self>,
    ) -> Result<(), StanzaError> {
        let nick = nickname(jid)?;
        let user = Requester::of(from);
        if !self.exists() {
            return self.may_create(&user, x, step);
        }

        let affiliation = self.affiliation(&user, step);
        if self.stage() == Stage::Locked && affiliation < Affiliation::Owner {
            return Err(no_room());
        }
        if affiliation == Affiliation::Outcast {
            return Err(Condition::Forbidden.text("You are banned from this room."));
        }
        // Unlike in `affiliation`, an administrative role counts here only if it may read content.
        if self.config.members_only && self.reader_affiliation(&user, step) < Affiliation::Member {
            return Err(Condition::RegistrationRequired.text("Only members may enter this room."));
        }
        if self.excludes(&user, step) {
            let text = "This room is for the users of its domain. Ask its owner for an invitation.";
            return Err(Condition::RegistrationRequired.text(text));
        }

        if let Some(password) = &self.config.password {
            let Some(given) = x.and_then(|x| x.get_child("password", ns::MUC)) else {
                return Err(Condition::NotAuthorized.text("This room needs a password."));
            };

            // The session of a user without an account adds `<guest/>`. Local guests share one
            // limit of wrong passwords, because they can invent addresses.
            let is_guest = x.is_some_and(|x| x.has_child("guest", ns::GUEST));
            let is_wrong = given.text() != *password;
            self.budget
                .charge_password(&user, is_guest, is_wrong, step)?;
            if is_wrong {
                return Err(Condition::NotAuthorized.text("The password is wrong."));
            }
        }

        // The operator's delivery rules can forbid the room to this user, or separate the user from
        // an occupant. The refusal is counted, and recorded as an event.
        let admission = self.decide_admission(&user, step);
        if admission.stops() {
            let join = Stanza::presence(PresenceType::Available).with(&el("x", ns::MUC));
            admission.count();
            record_at_room(
                &admission,
                &join.with_from(from.clone()).with_to(jid.clone()),
                self,
                step,
            );
            return Err(admission.error());
        }

        self.nick_is_free(&nick, &user)?;
        // These are the limits of the service: the number of connections, and the bytes of all
        // addresses (`unaffiliated.rs`). The room's own limit follows.
        if !self.has_capacity_for(&user, step) || !self.has_capacity_for_addresses(&user, step) {
            return Err(room_full());
        }

        // Administrators can always enter (§7.2.9), up to the limit of the service.
        let is_new = self
            .occupants
            .by_nickname(jid.resource().as_str())
            .is_none();
        let is_full = self
            .config
            .occupants_max
            .is_some_and(|max| self.occupants.len() >= max);
        if is_new && is_full && affiliation < Affiliation::Admin {
            return Err(room_full());
        }

        Ok(())
    }

    /// A nickname belongs to one user, who can use it with several connections (§7.2.8). A nickname
    /// that looks the same as that of another user is refused too.
    pub(super) fn nick_is_free(&self, nick: &Nickname, user: &BareJid) -> Result<(), StanzaError> {
        if self.occupants.is_taken(nick, user) || self.is_reserved(nick, user) {
            return Err(nickname_taken());
        }
        Ok(())
    }

    /// Presence of an occupant: a change of availability (§7.7), or with `<x/>` a request to get
    /// everything again (§17.3).
    fn update(&mut self, from: &FullJid, stanza: &Stanza, step: &mut Step<'_, Self>) {
        // A presence beyond the rate limit waits (`delayed_presence.rs`), because an error
        // would tell the client that it is not in the room any more. If one waits already,
        // this one replaces it.
        if DelayedPresence::is_waiting(&self.features, from)
            || self.charge_presence(from, step).is_err()
        {
            self.delay_presence(from, stanza, step)
        } else {
            self.show_update(from, stanza, step)
        }
    }

    /// Handles the presence of an occupant that the budget allows.
    pub(super) fn show_update(
        &mut self,
        from: &FullJid,
        stanza: &Stanza,
        step: &mut Step<'_, Self>,
    ) {
        // A hidden occupant becomes visible if there is space now, or if it has become a moderator.
        if let Some(nick) = addressee(stanza) {
            self.reveal(nick, step);
        }

        let again = stanza.facts.contains(Facts::MUC);
        let Some(occupant) = self.occupants.by_session(from) else {
            return;
        };

        let presence = self.shown_to_others(from, stanza, occupant.is_hidden, step);
        let changes = differs(&occupant.shown().presence, &presence);

        self.commit(Change::Presence(from.clone(), presence.clone()), step);
        let Some(occupant) = self.occupants.by_session(from).cloned() else {
            return;
        };

        let plain = Notice {
            id: stanza.id.clone(),
            ..Notice::default()
        };

        if !again {
            // The room answers also if nothing changed, because the client may wait for the answer.
            return self.send_presence_to_all(&occupant, &presence, &plain, step);
        }

        if changes {
            self.send_join_presence(&occupant, &presence, from, step);
        }

        // The client gets the whole occupant list now, so a list from before a restart of the room
        // no longer matters (`site_repair.rs`).
        self.set_restored(from, false, step);
        let x = stanza.child("x", ns::MUC);
        let versions = self.send_affiliations(x.as_ref(), &occupant, from, step);
        let notice = Notice {
            own_codes: room_codes(&self.config),
            versions,
            ..plain
        };

        self.send_join_sequence(
            &occupant,
            from,
            &notice,
            HistoryRequest::parse(x.as_ref(), step.date),
            step,
        );
    }

    /// The presence of a client as the room stores it, with the occupant id (XEP-0421). The id is
    /// computed once here, and not for each new occupant.
    ///
    /// The content is dropped for a hidden occupant, and when the room already holds too many or
    /// too large presences.
    fn shown_to_others(
        &self,
        from: &FullJid,
        stanza: &Stanza,
        is_hidden: bool,
        env: &Env<'_>,
    ) -> Stanza {
        if is_hidden || self.occupants.is_presence_reserve_used(env) {
            return Stanza::presence(PresenceType::Available);
        }

        let mut presence = reflected(stanza, env);
        let is_crowded = self.occupants.session_count() >= LARGE_ROOM_SESSIONS;
        let is_full = self.occupants.presence_bytes() >= ALL_PRESENCES_BYTES_MAX;
        let bytes = presence.content_bytes();
        if is_crowded && bytes > LARGE_ROOM_PRESENCE_BYTES_MAX
            || is_full && bytes > SMALL_PRESENCE_BYTES_MAX
        {
            presence.set_children([]);
            presence.extra = None;
            presence.lang = None;
        }

        self.add_author(&from.to_bare(), &mut presence, env);

        presence
    }

    /// Changes the nickname for all connections of the occupant (§7.6).
    fn rename(
        &mut self,
        from: &FullJid,
        jid: &FullJid,
        stanza: &Stanza,
        step: &mut Step<'_, Self>,
    ) {
        let nick = jid.resource().as_str();
        let Some(old) = self.occupants.by_session(from).cloned() else {
            return;
        };

        if let Err(error) = nickname(jid).and_then(|nick| self.nick_is_free(&nick, &old.user)) {
            return step.refuse(stanza, error);
        }
        // The room limits the total bytes of all addresses and nicknames.
        if nick.len() > old.nick().len()
            && !self.has_capacity_for_addresses(&Requester::of(from), step)
        {
            return step.refuse(stanza, room_full());
        }
        // Two occupants of one user are not merged.
        if self.occupants.by_nickname(nick).is_some() {
            return step.refuse(stanza, nickname_taken());
        }
        if let Err(error) = self.charge_presence(from, step) {
            return step.refuse(stanza, error);
        }

        self.cancel_delayed_presence(from, step);
        let notice = Notice {
            codes: vec![303],
            nick: Some(nick.to_owned()),
            ..Notice::default()
        };
        self.send_presence_to_all(&old, &unavailable(), &notice, step);

        self.commit(Change::Renamed(old.nick().to_owned(), jid.clone()), step);
        self.commit(
            Change::Presence(
                from.clone(),
                self.shown_to_others(from, stanza, old.is_hidden, step),
            ),
            step,
        );

        let Some(new) = self.occupants.by_session(from).cloned() else {
            return;
        };

        // Updates what the store has under the nickname: the nicknames of a member that the API
        // manages, and the sessions that stay in the room through a restart.
        self.keep_chosen_nick(&new, step);
        for session in new.sessions.iter() {
            self.update_kept_session(&session.jid, step);
        }

        let notice = Notice {
            id: stanza.id.clone(),
            ..Notice::default()
        };
        self.send_presence_to_all(&new, &new.shown().presence, &notice, step);
    }
}

/// The status codes that describe the room to a new occupant.
fn room_codes(config: &Config) -> Vec<u16> {
    if config.whois == Whois::Anyone {
        vec![100]
    } else {
        vec![]
    }
}

/// The nickname in an occupant JID. It must contain visible characters.
pub(super) fn nickname(jid: &FullJid) -> Result<Nickname, StanzaError> {
    jid.check_strict()?;
    let nick = comparable(jid.resource().as_str());
    if nick.is_empty() {
        Err(no_nickname())
    } else {
        Ok(nick)
    }
}

fn no_nickname() -> StanzaError {
    Condition::JidMalformed.text("You need a nickname to enter this room.")
}

pub(super) fn nickname_taken() -> StanzaError {
    Condition::Conflict.text("Another user has this nickname, or one that looks the same.")
}

fn room_full() -> StanzaError {
    Condition::ServiceUnavailable
        .text("This room is full.")
        .of_type(ErrorType::Wait)
}

/// The presence of a client as others see it, without elements that only the room can add (§17.3).
pub(super) fn reflected(stanza: &Stanza, env: &Env<'_>) -> Stanza {
    let mut presence = stanza.clone();
    presence.to = None;
    presence.from = None;
    presence.id = None;

    presence.remove(Facts::MUC | Facts::MUC_USER, |child| {
        child.is("x", ns::MUC) || child.is("x", ns::MUC_USER)
    });
    env.features.room().remove_reserved(&mut presence);
    if env.options.rules.asks() {
        remove_marks(&mut presence);
    }

    // Replaces the sender's real address in attributes by its occupant JID. This happens in every
    // room, because the room keeps the presence and may become anonymous later.
    if let (Some(from), Some(to)) = (&stanza.from, &stanza.to) {
        hide_sender(&mut presence, &from.to_bare(), to);
    }

    presence
}

/// Whether two presences differ in their children (`inner`), their non-standard attributes
/// (`extra`) or their language.
fn differs(one: &Stanza, other: &Stanza) -> bool {
    one.inner != other.inner || one.extra != other.extra || one.lang != other.lang
}
