//! Requests of machines to every node. In tests there is one node.

use jid::BareJid;

use super::{Event, Replicated, World, derive, env};
use crate::machine::{Answer, Ask, Effect, Input};
use crate::runtime_settings::{NodeBroadcast, OnlineUsers};
use crate::session::{Excerpt, Session, Unloaded};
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
            Unloaded::Probe | Unloaded::Push => {
                let handle = move |world: &mut Self| world.try_excerpt(account, stanza);
                self.events.push_back(Event::Service(Box::new(handle)));
            }
            _ => self
                .events
                .push_back(Event::Session(account, Input::Stanza(stanza))),
        }
    }

    /// Loads the account only if its excerpt cannot handle the stanza.
    fn try_excerpt(&mut self, account: BareJid, stanza: Stanza) {
        let Some(effects) = self.answer_from_excerpt(&account, &stanza) else {
            return self.step(Event::Session(account, Input::Stanza(stanza)));
        };

        for effect in effects {
            if let Effect::Route(answer) = effect {
                self.route(answer);
            }
        }
    }

    fn answer_from_excerpt(
        &mut self,
        account: &BareJid,
        stanza: &Stanza,
    ) -> Option<Vec<Effect<Session>>> {
        if self.sessions.contains_key(account) {
            return None;
        }

        let queries = Excerpt::queries(account, std::slice::from_ref(stanza), &self.options);
        let replies = queries.iter().map(|query| self.store.query(query).ok());
        let replies: Vec<_> = replies.collect::<Option<_>>()?;

        let clocks = self.clocks();
        let env = env(&mut self.random, clocks, &self.options, &self.features);
        Excerpt::new(account, replies)?.answer(stanza, env)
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
