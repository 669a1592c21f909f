//! Deletion of an account, and forced ends of its streams.
//!
//! These functions handle [orders](crate::machine::Order) for the account's entity. Some orders are
//! stored as a `PendingOrder` and repeated until the entity writes their *confirmation*.
//!
//! A *move* transfers the account to another site. The normal end of a session executes its
//! [deferred](crate::session::pacing) stanzas, so most forced ends refuse them first.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::{Change, Session};
use crate::entities::hooks::{Cx, Event, FeatureChange, State, States};
use crate::entities::machine::{Machine, SocketId, Step, ToSocket};
use crate::entities::pubsub::{self, Nodes};
use crate::model::accounts::{PendingOrder, Revocation, records, references};
use crate::model::sasl::Credentials;
use crate::model::site::Location;
use crate::stanza::{PresenceType, Stanza};
use crate::xml::stream::{StreamCondition, StreamError};

/// The generation of an account: see [`Credentials::generation`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation(pub u64);

impl State for Generation {
    type Change = u64;
    const NAME: &'static str = "generation";

    fn apply(&mut self, generation: u64) {
        self.0 = generation;
    }
}

/// The change that gives a session its generation.
pub(super) fn generation(credentials: &Credentials) -> Option<FeatureChange> {
    Some(FeatureChange::new::<Generation>(&credentials.generation?))
}

impl Session {
    /// The account was created after this machine was loaded.
    ///
    /// This marks it as existing, and records its generation, which distinguishes it from an
    /// earlier account with the same address.
    pub(super) fn created(&mut self, credentials: &Credentials, step: &mut Step<'_, Self>) {
        self.commit(Change::Exists, step);
        if let Some(change) = generation(credentials) {
            self.commit(Change::Feature(change), step);
        }

        // An account from a directory is created with the nodes of its profile.
        step.query(States::select(&self.address), |session, states, step| {
            if let (Ok(states), None) = (states, session.features.get::<Nodes>())
                && let Some(nodes) = states.json(Nodes::NAME)
            {
                session.commit(
                    Change::Feature(FeatureChange::replace::<Nodes>(Some(nodes))),
                    step,
                );
            }
        });
    }

    /// Ends all streams, so that the clients have to log in again.
    pub(super) fn end_streams(&mut self, step: &mut Step<'_, Self>) {
        // The default revocation covers all sessions. `Evicted(None)` makes all sleeping devices
        // leave their rooms.
        self.end_revoked(&Revocation::default(), step);
        self.notify_features(None, &Event::Evicted(None), step);
    }

    /// A request for an acknowledgement (XEP-0198) for each connected client that has
    /// unacknowledged stanzas.
    ///
    /// A move sends them before it ends the sessions, because it delivers
    /// unacknowledged messages again.
    pub fn ack_requests(&self) -> Vec<(SocketId, ToSocket)> {
        let clients = self
            .resources
            .iter()
            .filter_map(|resource| self.resources.managed(resource.sid));
        clients
            .filter(|(_, managed)| managed.is_attached() && !managed.queue.is_empty())
            // For a client with stream management, the connection turns `ReportWritten`
            // into that request.
            .map(|(socket, _)| (socket, ToSocket::ReportWritten(super::pacing::REPORT_ID)))
            .collect()
    }

    /// Ends all sessions before a move or a reload. Tokens, push registrations and
    /// sleeping devices stay.
    pub(super) fn end_for_move(&mut self, step: &mut Step<'_, Self>) {
        let reason = StreamError::with_text(
            StreamCondition::Reset,
            "this account is reloaded; please connect again",
        );

        for sid in self.resources.sids() {
            self.refuse_deferred(sid, step);
            // The client cannot resume, so it must learn now which stanzas it need not repeat.
            if let Some((socket, managed)) = self
                .resources
                .managed(sid)
                .filter(|(_, managed)| managed.is_attached())
            {
                step.socket(socket, ToSocket::Ack(managed.inbound_handled));
            }

            self.end(sid, reason.clone(), step);
        }
        self.end_publication(step);
    }

    /// Ends all sessions if the domain is suspended or removed. Tokens and push registrations stay.
    pub(super) fn end_if_inactive(&mut self, step: &mut Step<'_, Self>) {
        let domain = self.address.domain().as_str();
        // Anybody can be a guest, so guests do not learn the reason. Both texts are `None` while
        // the domain is active. The explanation adds the administrator's reason.
        let text = if self.anonymous {
            step.options.unavailability(domain)
        } else {
            step.options.explanation(domain)
        };

        if let Some(text) = text {
            self.end_suspended(&text, step);
        }
    }

    /// Ends all sessions with this text, and makes the sleeping devices leave their rooms.
    pub(super) fn end_suspended(&mut self, text: &str, step: &mut Step<'_, Self>) {
        for sid in self.resources.sids() {
            self.refuse_deferred(sid, step);
            self.end(
                sid,
                StreamError::with_text(StreamCondition::PolicyViolation, text),
                step,
            );
        }
        self.end_publication(step);

        self.notify_features(None, &Event::Evicted(None), step);
    }

    /// Clients have lost their access. Features are told first, because the end of a session can
    /// cause notifications.
    pub(super) fn revoke(&mut self, revocation: &Revocation, step: &mut Step<'_, Self>) {
        self.notify_features(None, &Event::Revoked(revocation), step);
        self.end_revoked(revocation, step);
        step.persist(vec![
            PendingOrder::Revoke(revocation.clone()).confirmation(&self.address),
        ]);
    }

    /// A device has given up its access. The client ends its session itself.
    pub(super) fn log_out(&mut self, device: String, step: &mut Step<'_, Self>) {
        let revocation = Revocation {
            device: Some(device),
            ..Revocation::default()
        };
        self.notify_features(None, &Event::Revoked(&revocation), step);
    }

    /// Ends the sessions that a revocation covers. Their deferred stanzas are refused first,
    /// because the end of a session would execute them.
    fn end_revoked(&mut self, revocation: &Revocation, step: &mut Step<'_, Self>) {
        let reason = StreamError::with_text(StreamCondition::NotAuthorized, "please log in again");

        for sid in self.resources.sids() {
            if self
                .resources
                .get(sid)
                // A revocation can be limited to one device, and can spare one session or the
                // sessions that began after it.
                .is_some_and(|client| client.is_revoked_by(revocation, step.date))
            {
                self.refuse_deferred(sid, step);
                self.end(sid, reason.clone(), step);
            }
        }
    }

    /// Another account was removed. Its roster item goes too, because groups and
    /// pre-approvals are rights.
    pub(super) fn forget_account(&mut self, account: &BareJid, step: &mut Step<'_, Self>) {
        // The removed account loses its rights at this account's publish-subscribe nodes.
        pubsub::forget(&mut Cx::of_account(self, step), account);
        self.announce_cancellations(account, step);

        // The confirmation tells the removal that this account is done. It can share the batch,
        // because each store writes this account's own slot first.
        let removal = self.change_contact(account, &self.contact(account), &(None, None), step);
        let mut writes = removal.unwrap_or_default();
        writes.push(references::confirmation(account, &self.address));
        step.persist(writes);
    }

    /// An administrator ends the session of one client (XEP-0133 §4.5).
    pub(super) fn end_resource(&mut self, name: &str, step: &mut Step<'_, Self>) {
        if let Some(sid) = self.resources.named(name).map(|resource| resource.sid) {
            let reason = "this session was ended by its user or by an administrator";
            self.end(
                sid,
                StreamError::with_text(StreamCondition::NotAuthorized, reason),
                step,
            );
        }

        // A sleeping device with this name leaves its rooms too.
        self.notify_features(None, &Event::Evicted(Some(name)), step);
    }

    /// The account was deleted (XEP-0077 §3.2): its clients are told, and all its data is removed.
    /// Contacts at this site learn it from [`Session::forget_account`], and the others now.
    pub(super) fn remove(&mut self, step: &mut Step<'_, Self>) {
        self.notify_features(None, &Event::Revoked(&Revocation::default()), step);

        let reason = StreamError::with_text(
            StreamCondition::NotAuthorized,
            "this account does not exist any more",
        );
        for sid in self.resources.sids() {
            self.refuse_deferred(sid, step);
            self.end(sid, reason.clone(), step);
        }
        self.end_publication(step);

        let mut cancellations = vec![];
        let mut holders = vec![];
        for (contact, item) in self.roster.personal_items() {
            // The order to forget this account also ends these subscriptions, in the same write.
            // The reference ensures that order, even if the contact's own one is not stored yet.
            let is_here = references::is_local(contact, step.options)
                && step.options.location(contact) == Location::Here;
            if is_here && !item.ask && *contact != self.address {
                let reason = references::POSSIBLE;
                holders.push(references::write(&self.address, contact, reason, true));
                continue;
            }

            if item.to || item.ask {
                cancellations.push((PresenceType::Unsubscribe, contact.clone()));
            }
            if item.from {
                cancellations.push((PresenceType::Unsubscribed, contact.clone()));
            }
        }
        cancellations.extend(
            self.requests
                .senders()
                .map(|contact| (PresenceType::Unsubscribed, contact.clone())),
        );

        for (kind, contact) in cancellations {
            step.route(
                Stanza::presence(kind)
                    .with_from(self.address.clone())
                    .with_to(contact),
            );
        }

        // The keys of the password were removed before (`records::closing`). Keys that exist now
        // belong to a new account.
        let mut writes: Vec<_> = records::erasure_writes(&self.address).collect();
        // The account's publish-subscribe nodes leave the index of rights, which
        // is explained below.
        writes.extend(pubsub::unindex(&Cx::of_account(self, step)));
        // `references` is the index of who holds a right for whom. This account leaves it for each
        // local contact, and then confirms its own removal.
        for (contact, _) in self
            .roster
            .personal_items()
            .filter(|(it, _)| references::is_local(it, step.options))
        {
            writes.push(references::write(
                contact,
                &self.address,
                references::CONTACT,
                false,
            ));
        }

        writes.extend(holders);
        writes.push(references::confirmation(&self.address, &self.address));
        step.persist(writes);
        // This change resets the state in memory to that of an account that does not exist.
        self.commit(Change::Removed, step);
    }
}
