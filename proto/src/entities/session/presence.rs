//! Presence (RFC 6121 §4): broadcasts to contacts, and answers to probes.

use jid::{FullJid, Jid};

use super::subscription::Verb;
use super::{Change, ProbeScope, Session};
use crate::entities::events::sessions::announce_presence;
use crate::entities::hooks::{Cx, Event, Filter};
use crate::entities::machine::{Effect, Env, LostAddresses, Machine, SessionId, Step};
use crate::model::classify::classify;
use crate::model::site::repair::is_check;
use crate::stanza::{Condition, Kind, PresenceType, Stanza};

/// The id of unavailable presence to rooms for a client that is gone. Rooms repeat it in
/// their confirmation.
const ENDED_SESSION_ID: &str = "gone";

/// The presence with which the server leaves a room for a client that is gone. No client
/// gets the confirmation.
pub fn gone_presence(client: FullJid) -> Stanza {
    Stanza::presence(PresenceType::Unavailable)
        .with_from(client)
        .with_id(ENDED_SESSION_ID)
}

/// Whether a room confirms the leave of an ended session. A new session with the same address
/// would take the confirmation as its own. Prosody repeats the id for the other occupants too,
/// who need that presence.
pub(super) fn is_stale_leave_confirmation(stanza: &Stanza) -> bool {
    stanza.kind == Kind::Presence(PresenceType::Unavailable)
        && stanza.id.as_deref() == Some(ENDED_SESSION_ID)
        && classify(stanza).is_self_presence()
}

impl Session {
    /// One of the account's clients has sent presence.
    ///
    /// The caller has set `from`, and has applied the limits and the filters.
    pub(super) fn presence_out(
        &mut self,
        sid: SessionId,
        kind: PresenceType,
        stanza: Stanza,
        step: &mut Step<'_, Self>,
    ) {
        if let Some(verb) = Verb::of(kind) {
            return self.subscription_out(sid, verb, stanza, step);
        }

        match (kind, stanza.to.is_some()) {
            (PresenceType::Available, false) => self.broadcast_available(sid, stanza, step),
            (PresenceType::Unavailable, false) => {
                self.broadcast_unavailable(sid, &stanza, true, step)
            }
            (PresenceType::Available | PresenceType::Unavailable, true) => {
                self.send_directed_presence(sid, kind, stanza, step);
            }
            (_, true) if self.is_to_own(&stanza) => self.handle_inbound(stanza, step),
            (_, true) => step.route(stanza),
            (PresenceType::Probe, false) => self.bounce(sid, &stanza, Condition::BadRequest, step),
            (_, false) => {}
        }
    }

    /// Initial presence and its updates (§4.2, §4.4).
    fn broadcast_available(&mut self, sid: SessionId, stanza: Stanza, step: &mut Step<'_, Self>) {
        let priority = priority(&stanza);
        let resource = self.resources.get(sid);
        let is_initial = resource.is_some_and(|resource| !resource.is_available());
        let before = resource.and_then(|resource| resource.presence.clone());
        let took_messages = self.takes_messages();

        self.commit(
            Change::Presence(sid, Some((stanza.clone(), priority))),
            step,
        );

        let contacts = self.presence_subscribers(step);
        // This sends the presence to all subscribers, but hides it from resources
        // that must not see it.
        self.fan_out_presence(&stanza, contacts, step);

        // The user's resources get the presence of each other and their own (§4.2.2).
        self.deliver_to_own_resources(&stanza, None, step);

        if is_initial {
            let probe = self.probe_of(sid, step);
            // The probes of a large roster are sent in parts, as fast as the client
            // reads the answers.
            self.probe_contacts(sid, probe, ProbeScope::All, step);
            self.repeat_requests(step);
            self.send_own_presences(sid, step);

            let requests: Vec<_> = self.requests.stanzas().cloned().collect();
            for request in requests {
                self.deliver(sid, request, step); // §3.1.3: until it is answered
            }

            self.notify_features(Some(sid), &Event::Available(&stanza), step);
        }
        announce_presence(&mut Cx::of_account(self, step), before.as_ref(), &stanza);

        // With this presence or priority, the client may now take the stored messages.
        self.deliver_offline(step);
        if !took_messages && self.takes_messages() {
            self.begin_catching_up(step);
        }
    }

    /// The probe of a client that needs the presence and the last items of contacts.
    ///
    /// Features add the request for the last published items (XEP-0163). Their filter can only add
    /// children, so its verdict is ignored.
    pub(super) fn probe_of(&mut self, sid: SessionId, step: &mut Step<'_, Self>) -> Stanza {
        let mut probe = Stanza::presence(PresenceType::Probe);
        probe.from = self
            .resources
            .get(sid)
            .map(|client| client.jid.clone().into());

        let mut cx = Cx {
            sid: Some(sid),
            ..Cx::of_account(self, step)
        };
        cx.step.features.filter(Filter::Probe, &mut cx, &mut probe);

        probe
    }

    /// Unavailable presence, sent by the client itself or by the server for a lost client (§4.5).
    ///
    /// `by_itself` means that the client has sent it. Only then does that client get its
    /// own presence back.
    pub(super) fn broadcast_unavailable(
        &mut self,
        sid: SessionId,
        stanza: &Stanza,
        by_itself: bool,
        step: &mut Step<'_, Self>,
    ) {
        let Some(resource) = self.resources.get(sid) else {
            return;
        };

        let was_available = resource.is_available();
        let mut to = if was_available {
            self.presence_subscribers(step)
        } else {
            vec![]
        };

        // Receivers of directed presence who do not get it as a contact or as a resource of
        // the user (§4.6.3).
        let gets_broadcast = |jid: &&Jid| was_available && self.receives_broadcasts(jid);
        let directed = resource
            .directed
            .iter()
            .filter(|jid| !gets_broadcast(jid))
            .cloned();
        // A room confirms a leave. If the server leaves for a lost client, the presence gets an id
        // by which `is_stale_leave_confirmation` recognises and drops that confirmation.
        // Any full address outside the hosted user domains can be an occupant of a room.
        let may_confirm = |jid: &Jid| {
            !by_itself && jid.is_full() && step.options.domain(jid.domain().as_str()).is_none()
        };
        let (rooms, others): (Vec<_>, Vec<_>) = directed.partition(may_confirm);
        to.extend(others);

        self.fan_out_presence(stanza, to, step);
        if !rooms.is_empty() {
            let mut for_rooms = stanza.clone();
            for_rooms.id = Some(ENDED_SESSION_ID.into());
            fanout(&for_rooms, rooms, step);
        }

        if was_available {
            self.deliver_to_own_resources(stanza, (!by_itself).then_some(sid), step);
        }

        // This change also clears the client's receivers of directed presence.
        self.commit(Change::Presence(sid, None), step);
        // With sites, the account records which clients of other sites it shows as available.
        // Without an available client of its own it needs no such record.
        self.forget_shown(step);
        if was_available {
            announce_presence(&mut Cx::of_account(self, step), None, stanza);
            self.notify_features(Some(sid), &Event::Unavailable(stanza), step);
        }
    }

    /// A client is gone: the server sends unavailable presence for it (§4.5.2) and
    /// releases its resource.
    pub(super) fn close(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        // Requests that flow control still holds back count as handled, so those with a lasting
        // effect are executed now.
        self.finish_deferred(sid, step);
        self.notify_features(Some(sid), &Event::Closing, step);

        let Some(resource) = self.resources.get(sid) else {
            return;
        };
        if resource.is_available() || !resource.directed.is_empty() {
            let unavailable =
                Stanza::presence(PresenceType::Unavailable).with_from(resource.jid.clone());
            self.broadcast_unavailable(sid, &unavailable, false, step);
        }

        let managed = self
            .resources
            .get(sid)
            .and_then(|resource| resource.managed.as_ref());
        let unacked = managed
            .map(|managed| managed.queue.iter().cloned().collect())
            .unwrap_or_default();

        self.notify_features(Some(sid), &Event::Closed, step);
        // The resource is removed first, so that its unacknowledged stanzas go to other clients or
        // to the offline store.
        self.commit(Change::Unbound(sid), step);
        self.redeliver(unacked, step);
        self.remove_copies(step);
        // Offline messages that only this client got, and did not confirm, wait again.
        self.requeue_unconfirmed(step);
    }

    /// Whether this address gets the broadcasts of the account.
    pub(super) fn receives_broadcasts(&self, jid: &Jid) -> bool {
        let bare = jid.to_bare();
        bare == self.address || self.roster.is_from(&bare)
    }

    /// Answers a probe (§4.3.2).
    pub(super) fn answer_probe(&mut self, probe: &Stanza, step: &mut Step<'_, Self>) {
        let (Some(from), Some(to)) = (&probe.from, &probe.to) else {
            return;
        };

        // After a network failure between sites, a room sends a special probe to ask whether its
        // occupant is still there.
        if is_check(probe) && step.options.conference(from.domain().as_str()).is_some() {
            return self.resources.answer_room_check(from, to, step);
        }

        if !self.exists || !self.receives_broadcasts(from) {
            let no = Stanza::presence(PresenceType::Unsubscribed).with_from(self.address.clone());
            return step.route(no.with_to(from.to_bare()));
        }

        let asked = |presence: &&Stanza| to.is_bare() || presence.from.as_ref() == Some(to);
        let mut presences: Vec<_> = self.presences().filter(asked).cloned().collect();
        if presences.is_empty() {
            presences.push(Stanza::presence(PresenceType::Unavailable).with_from(to.clone()));
        }

        for presence in presences {
            self.route_presence(presence.with_to(from.clone()), step);
        }
    }

    /// The sessions of these contacts ended with their node, so the contacts are unavailable.
    ///
    /// `lost` tells for a bare address whether its state was lost. `addresses` always includes the
    /// contacts from shared groups.
    pub(super) fn contacts_lost(&mut self, lost: &LostAddresses, step: &mut Step<'_, Self>) {
        let gone: Vec<_> = self
            .roster
            .addresses(None, |item| item.to)
            .into_iter()
            .filter(|it| lost(it))
            .cloned()
            .collect();

        for contact in gone {
            self.deliver_to_own_resources(
                &Stanza::presence(PresenceType::Unavailable).with_from(contact),
                None,
                step,
            );
        }
    }

    /// Sends a contact all presences of the user. This follows a new subscription
    /// (§3.1.5), or another change that lets the contact see the user, such as the end of a block.
    /// The caller checks the subscription.
    ///
    /// Nothing is sent if the user has blocked the contact, or if a rule of the server forbids
    /// presence between them (`hides_presence`). If the user has blocked only some resources of the
    /// contact, `route_presence` keeps those from seeing the user as available.
    pub fn send_presence_to(&self, contact: &Jid, step: &mut Step<'_, Self>) {
        if self.hides_presence(&contact.to_bare(), step) {
            return;
        }

        for presence in self.presences() {
            self.route_presence(presence.clone().with_to(contact.clone()), step);
        }
    }

    /// Sends a contact unavailable presence for all resources, after the end of a
    /// subscription (§3.2.2).
    pub fn send_unavailable_to(&self, contact: &Jid, step: &mut Step<'_, Self>) {
        for gone in self.unavailable_presences() {
            step.route(gone.with_to(contact.clone()));
        }
    }

    /// The presences that contacts see: those of the available resources, and the published one.
    pub(super) fn presences(&self) -> impl Iterator<Item = &Stanza> {
        let of_clients = self.resources.iter().filter_map(|it| it.presence.as_ref());
        of_clients.chain(self.publication().map(|it| &it.presence))
    }

    /// The stanzas that end the [`Self::presences`] for a contact.
    pub(super) fn unavailable_presences(&self) -> impl Iterator<Item = Stanza> {
        let senders = self
            .presences()
            .filter_map(|presence| presence.from.clone());
        senders.map(|from| Stanza::presence(PresenceType::Unavailable).with_from(from))
    }

    /// The contacts that are subscribed to the user's presence.
    ///
    /// They include all contacts from shared groups. They exclude those that the user has blocked,
    /// or that a delivery rule separates from the user.
    pub(super) fn presence_subscribers(&self, env: &Env<'_>) -> Vec<Jid> {
        let watchers = self.roster.addresses(None, |item| item.from).into_iter();
        let seeing = watchers.filter(|contact| !self.hides_presence(contact, env));
        seeing.map(|contact| contact.clone().into()).collect()
    }

    /// Repeats unanswered subscription requests, because they may have been lost (§3.1.2).
    pub(super) fn repeat_requests(&self, step: &mut Step<'_, Self>) {
        let asked = self
            .roster
            .personal_items()
            .filter(|(_, item)| item.ask)
            .map(|(contact, _)| contact);
        let seeing = asked.filter(|contact| !self.hides_presence(contact, step));

        let request = Stanza::presence(PresenceType::Subscribe).with_from(self.address.clone());
        fanout(
            &request,
            seeing.map(|contact| contact.clone().into()).collect(),
            step,
        );
    }

    /// Delivers a presence to the available resources of the account.
    pub(super) fn deliver_to_own_resources(
        &mut self,
        stanza: &Stanza,
        without: Option<SessionId>,
        step: &mut Step<'_, Self>,
    ) {
        let own: Vec<_> = self
            .resources
            .available()
            .filter(|resource| Some(resource.sid) != without)
            .map(|resource| (resource.sid, resource.jid.clone()))
            .collect();

        for (sid, jid) in own {
            self.deliver(sid, stanza.clone().with_to(jid), step);
        }
    }

    /// Delivers the presence of the account's other resources to a new resource.
    fn send_own_presences(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let Some(me) = self.resources.get(sid).map(|resource| resource.jid.clone()) else {
            return;
        };

        let is_other = |presence: &&Stanza| presence.from.as_ref().is_some_and(|from| me != *from);
        let others: Vec<_> = self.presences().filter(is_other).cloned().collect();

        for presence in others {
            self.deliver(sid, presence.with_to(me.clone()), step);
        }
    }

    pub(super) fn is_to_own(&self, stanza: &Stanza) -> bool {
        stanza.to.as_ref().is_some_and(|to| self.is_own(to))
    }
}

fn fanout(stanza: &Stanza, to: Vec<Jid>, step: &mut Step<'_, Session>) {
    if !to.is_empty() {
        step.out.effects.push(Effect::Fanout {
            stanza: stanza.clone(),
            to,
        });
    }
}

/// The priority of a presence (§4.7.2.3): the nearest valid number, or 0. A refusal would leave
/// the client offline.
fn priority(presence: &Stanza) -> i8 {
    let number: i64 = presence
        .child_text("priority")
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(0);
    i8::try_from(number).unwrap_or(if number < 0 { i8::MIN } else { i8::MAX })
}
