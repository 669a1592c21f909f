//! Requests of machines to every node. In tests there is one node.

use jid::BareJid;

use super::{Event, Replicated, World, derive};
use crate::machine::{Answer, Ask, Input};
use crate::runtime_settings::{NodeBroadcast, OnlineUsers};
use crate::session::Unloaded;
use crate::stanza::Stanza;

impl World {
    /// Does the work that a machine asks for.
    pub(super) fn ask(&mut self, ask: Ask) -> Answer {
        match ask {
            Ask::DeriveKeys(password, to) => to.answer(derive(&password)),
            Ask::Operate(account, operation, to) => to.answer(self.operate(&account, operation)),
            Ask::Broadcast(what, to) => {
                self.broadcast(what);
                to.answer(0)
            }
            Ask::ChangeList(_, to) => to.answer(()),
            Ask::CountOnlineUsers(domain, to) => to.answer(self.online_users(&domain)),
            Ask::Push(push, to) => {
                self.pushes.push(*push);
                to.answer(())
            }
            Ask::Gather(read, to) => to.answer(self.store.read(read).map(Into::into)),
        }
    }

    /// Passes a stanza to an account. As on a node, some stanzas do not load it.
    pub(super) fn route_to_account(&mut self, account: BareJid, stanza: Stanza) {
        match Unloaded::decide(&stanza, &self.options) {
            Unloaded::Skip(answer) if !self.sessions.contains_key(&account) => {
                if let Some(answer) = answer {
                    self.route(answer);
                }
            }
            _ => self
                .events
                .push_back(Event::Session(account, Input::Stanza(stanza))),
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
                self.options
                    .runtime_settings
                    .set(&domain, &name, json.as_deref())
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
