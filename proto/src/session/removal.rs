//! Deletion of an account, and forced ends of its streams.

use jid::BareJid;

use super::{Change, Session};
use crate::machine::{Effect, Env, Machine, Out};
use crate::stanza::{PresenceType, Stanza};
use crate::store::{Key, Query, Reply, Write, collection};
use crate::stream::error::{StreamCondition, StreamError};

impl Session {
    /// The password was changed or the account was disabled: all clients have to log in again.
    pub(super) fn end_streams(&mut self, env: &Env<'_>, out: &mut Out<Self>) {
        self.end_other_streams(None, env, out);
    }

    /// A client has changed the password: all other clients have to log in again, so that a stolen session ends.
    pub(crate) fn end_other_streams(&mut self, by: Option<u64>, env: &Env<'_>, out: &mut Out<Self>) {
        let why = StreamError::because(StreamCondition::NotAuthorized, "please log in again");
        for sid in self.sids().into_iter().filter(|sid| Some(*sid) != by) {
            self.end(sid, why.clone(), env, out);
        }
    }

    /// An administrator ends the session of one client (XEP-0133 §4.5).
    pub(super) fn end_resource(&mut self, name: &str, env: &Env<'_>, out: &mut Out<Self>) {
        if let Some(sid) = self.resource_named(name).map(|resource| resource.sid) {
            let why = "this session was ended by its user or by an administrator";
            self.end(sid, StreamError::because(StreamCondition::NotAuthorized, why), env, out);
        }
    }

    /// The account was deleted (XEP-0077 §3.2): contacts and clients are told, and all its data is removed.
    pub(super) fn remove(&mut self, env: &Env<'_>, out: &mut Out<Self>) {
        let why =
            StreamError::because(StreamCondition::NotAuthorized, "this account does not exist any more");
        for sid in self.sids() {
            self.end(sid, why.clone(), env, out);
        }
        let mut goodbye = vec![];
        for (contact, item) in self.roster.iter() {
            if item.to || item.ask {
                goodbye.push((PresenceType::Unsubscribe, contact.clone()));
            }
            if item.from {
                goodbye.push((PresenceType::Unsubscribed, contact.clone()));
            }
        }
        goodbye.extend(self.requests.keys().map(|contact| (PresenceType::Unsubscribed, contact.clone())));
        for (kind, contact) in goodbye {
            out.route(Stanza::presence(kind).with_from(self.address.clone()).with_to(contact));
        }
        // The publish-subscribe service removes the account as well, because a later account can have the same address.
        if let Some(domain) = env.options.domain(self.address.domain().as_str()) {
            let gone = Stanza::presence(PresenceType::Unsubscribed).with_from(self.address.clone());
            out.effects
                .extend(BareJid::new(&domain.pubsub).map(|service| Effect::Route(gone.with_to(service))));
        }
        // Rooms remove the account as well: see [`crate::room::Room`].
        let memberships = Key::new(collection::MEMBERSHIPS, self.address.as_str());
        out.ask(Query::Map(memberships), |session, reply, _, out| {
            let Ok(Reply::Map(rooms)) = reply else { return };
            for room in rooms.iter().filter_map(|(room, _)| BareJid::stored(room).ok()) {
                let gone = Stanza::presence(PresenceType::Unsubscribed).with_from(session.address.clone());
                out.route(gone.with_to(room));
            }
        });
        // The keys of the password were removed before (`account::closing`). Those that exist now belong to a new account.
        let data = collection::OF_ACCOUNT.into_iter().filter(|name| *name != collection::CREDENTIALS);
        let remove = |collection| Write::Remove(Key::new(collection, self.address.as_str()));
        out.persist(data.map(remove).collect());
        self.commit(Change::Forgotten, out);
    }

    pub(super) fn sids(&self) -> Vec<u64> {
        self.resources.iter().map(|resource| resource.sid).collect()
    }
}
