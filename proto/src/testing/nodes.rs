//! Requests of machines to every node. In tests there is one node.

use jid::BareJid;

use super::services::Continuation;
use super::{Event, Replicated, World};
use crate::machine::Step;
use crate::runtime_settings::{NodeBroadcast, OnlineUsers};
use crate::session::{Input, Session, Unloaded};
use crate::stanza::Stanza;

impl World {
    /// Gives a session an answer after the events that are waiting.
    pub(super) fn continue_with<A: Send + 'static>(
        &mut self,
        address: &BareJid,
        then: impl FnOnce(&mut Session, A, &mut Step<'_, Session>) + Send + 'static,
        answer: A,
    ) {
        let run: Continuation<Session> = Box::new(|session, step| then(session, answer, step));
        self.events.push_back(Event::SessionStep(address.clone(), run));
    }

    /// Passes a stanza to an account. As on a node, some stanzas do not load it.
    pub(super) fn route_to_account(&mut self, account: BareJid, stanza: Stanza) {
        match Unloaded::decide(&stanza, &self.options) {
            Unloaded::Skip(answer) if !self.sessions.contains_key(&account) => {
                answer.into_iter().for_each(|answer| self.route(answer));
            }
            _ => self.events.push_back(Event::Session(account, Input::Stanza(stanza))),
        }
    }

    pub(super) fn broadcast(&mut self, what: NodeBroadcast) {
        match what {
            NodeBroadcast::Announce(domain, message) => {
                let sessions = self.sessions.keys();
                let here = sessions.filter(|jid| jid.domain().as_str() == &*domain);
                for account in here.cloned().collect::<Vec<_>>() {
                    self.route(message.clone().with_to(account));
                }
            }
            NodeBroadcast::Changed(domain, name, json) => {
                self.options.runtime_settings.set(&domain, &name, json.as_deref())
            }
        }
    }

    pub(super) fn online_users(&self, domain: &str) -> OnlineUsers {
        let mut census = OnlineUsers::default();
        let sessions = self.sessions.values().map(Replicated::machine);
        let online = sessions.filter(|session| !session.resources.is_empty());
        for session in online.filter(|session| session.address.domain().as_str() == domain) {
            census.add(session.address.as_str(), self.features.is_in_use(session));
        }
        census
    }
}
