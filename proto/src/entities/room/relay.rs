//! IQs between occupants, who may not know each other's address (XEP-0045 §17.4), and
//! self-pings (XEP-0410).
//!
//! The relay keeps no state. If the addresses of the answer do not identify the requesting
//! connection and the requested nickname, the id of the relayed request contains marks for them.
//!
//! A request goes to one client of the occupant: the one whose presence the others see (`shown`).
//! `sees_jids` tells whether a role sees real JIDs in this room. If the receiver does not,
//! `hide_sender` and `hide_answerer` remove the sender's real address from the payload.

use jid::{FullJid, Jid};

use super::anonymity::{hide_answerer, hide_sender};
use super::errors::{no_occupant, not_inside};
use super::occupants::Occupant;
use super::{Room, addressee};
use crate::entities::machine::Step;
use crate::entities::pubsub::managed;
use crate::model::author;
use crate::ns;
use crate::stanza::{Condition, ErrorType, IqType, Kind, Stanza};

impl Room {
    /// An IQ to one of the occupants.
    pub(super) fn relay(&self, kind: IqType, iq: Stanza, step: &mut Step<'_, Self>) {
        match kind {
            IqType::Get | IqType::Set => self.relay_request(iq, step),
            IqType::Result | IqType::Error => self.relay_answer(iq, step),
        }
    }

    /// Forwards a request from one occupant to another, with the sender's occupant JID as `from`.
    /// The room answers a self-ping itself.
    fn relay_request(&self, mut iq: Stanza, step: &mut Step<'_, Self>) {
        let asks = |name: &str, ns: &str| {
            iq.payload
                .as_ref()
                .is_some_and(|payload| &*payload.name == name && &*payload.ns == ns)
        };

        let Some(sender) = self.sender(&iq) else {
            // Service discovery has other rules (§6.6). XEP-0410 §3.2 requires
            // this error for a ping.
            let disco = asks("query", ns::DISCO_INFO) || asks("query", ns::DISCO_ITEMS);
            let refusal = if disco {
                Condition::BadRequest.text("You are not in this room.")
            } else {
                not_inside().of_type(ErrorType::Cancel)
            };
            return step.refuse(&iq, refusal);
        };

        let Some(target) = addressee(&iq).and_then(|nick| self.occupants.by_nickname(nick)) else {
            return step.refuse(&iq, no_occupant());
        };

        if target.jid == sender.jid && asks("ping", ns::PING) {
            return step.route(iq.result(None));
        }

        let mut id = iq.id.as_deref().unwrap_or_default().to_owned();
        // A feature can declare that the account answers a payload, such as a vCard,
        // instead of a client.
        let rule = iq
            .payload
            .as_ref()
            .and_then(|payload| step.features.room().relayed(&payload.name, &payload.ns));
        let to = if rule.is_some_and(|rule| rule.is_for_account) && iq.kind == Kind::Iq(IqType::Get)
        {
            // The account can have several nicknames in the room.
            id.insert_str(0, &self.id_prefix(target.jid.as_str()));
            let is_colleague = managed::is_colleague(&sender.user, &target.user);
            managed::mark_relayed(&mut iq, is_colleague);
            Jid::from(target.user.clone())
        } else {
            Jid::from(target.shown().jid.clone())
        };

        // The answer will be addressed to the sender's nickname, so the id must tell
        // which client asked.
        if sender.sessions.len() > 1
            && let Some(session) = &iq.from
        {
            id.insert_str(0, &self.id_prefix(session.as_str()));
        }

        if !self.config.sees_jids(target.role) {
            hide_sender(&mut iq, &sender.user, &sender.jid);
        } else if let Some(from) = iq.from.clone() {
            // An internal element names the real sender, so that the receiver's block list applies.
            // The account removes it on arrival, because a request must have one child
            // (RFC 6120 §8.2.3).
            author::add_once(&mut iq, &from, &to, step.options);
        }

        iq.from = Some(sender.jid.clone().into());
        iq.to = Some(to);
        iq.id = Some(id.into());
        step.route(iq);
    }

    /// Returns an answer to the client that sent the request, with the original id. An answer that
    /// matches no occupants is dropped.
    fn relay_answer(&self, mut iq: Stanza, step: &mut Step<'_, Self>) {
        let Some(requester) = addressee(&iq).and_then(|nick| self.occupants.by_nickname(nick))
        else {
            return;
        };
        let id = iq.id.clone().unwrap_or_default();
        let (session, id) = self.requesting_session(requester, &id);

        let Some(from) = iq.from.clone() else { return };
        let user = from.to_bare();
        let answerer = match from.try_into_full() {
            Ok(full) => self
                .occupants
                .by_session(&full)
                .map(|occupant| (occupant, id)),
            // The answer comes from the nickname that was asked. Another nickname would reveal that
            // both belong to one person.
            Err(_) => self.occupants.of_user(&user).find_map(|occupant| {
                Some((
                    occupant,
                    id.strip_prefix(&self.id_prefix(occupant.jid.as_str()))?,
                ))
            }),
        };

        let Some((answerer, id)) = answerer else {
            return;
        };

        iq.from = Some(answerer.jid.clone().into());
        iq.to = Some(session.into());
        iq.id = Some(id.into());

        if !self.config.sees_jids(requester.role) && requester.user != answerer.user {
            hide_answerer(&mut iq, &answerer.user, &answerer.jid, step);
        }

        step.route(iq);
    }

    /// The connection of the occupant that sent the request, and the original id.
    /// Without a mark in the id, it is the connection whose presence is shown.
    fn requesting_session<'a>(&self, requester: &Occupant, id: &'a str) -> (FullJid, &'a str) {
        let marked = requester.sessions.iter().find_map(|session| {
            Some((
                &session.jid,
                id.strip_prefix(&self.id_prefix(session.jid.as_str()))?,
            ))
        });

        let (jid, id) = marked.unwrap_or((&requester.shown().jid, id));
        (jid.clone(), id)
    }

    /// The mark of an address in an id. A forged mark misdirects only the answer to its sender.
    fn id_prefix(&self, jid: &str) -> String {
        self.digest(jid.as_bytes()) + "/"
    }
}
