//! The interface between the rules of publish-subscribe and the two machines that hold nodes.

use std::borrow::Cow;

use jid::{BareJid, Jid};

use super::index::Usage;
use super::nodes::{Change, Node, Nodes, subscription_bytes};
use super::removal::{named_accounts, reference};
use crate::entities::hooks::{AccountOrService, FeatureChange};
use crate::entities::machine::{Env, Machine, Step};
use crate::entities::session::{self, Item, Session};
use crate::model::options::Options;
use crate::store::{Key, Write};

/// A machine that holds nodes: the [`Session`] of an account, or a
/// [`PubsubNode`](super::PubsubNode).
pub trait NodeContainer: AccountOrService {
    /// The owner of the keys under which the store has the nodes.
    fn key_owner(&self) -> &BareJid {
        self.address()
    }

    /// The nodes. `None`: there is no node.
    fn nodes(&self) -> Option<&Nodes>;

    /// The node with this name.
    fn node(&self, name: &str) -> Option<&Node> {
        self.nodes()?.get(name)
    }

    /// Whether no later change has replaced the entries that this inverse of an open request's
    /// change would restore.
    fn can_undo(&self, undo: &FeatureChange) -> bool {
        let none = Nodes::default();
        undo.decode::<Nodes>()
            .is_some_and(|undo| self.nodes().unwrap_or(&none).digest(&undo) == undo.digest)
    }

    /// Commits a change. Returns the writes that update the indexes outside the
    /// keys of this machine.
    fn change_node(&mut self, change: &Change, step: &mut Step<'_, Self>) -> Vec<Write>;

    /// The writes that set the entries of a node under these keys of the indexes to
    /// their current values.
    fn index_entries(&self, name: &str, keys: &[Key], env: &Env<'_>) -> Vec<Write>;

    /// Charges a user for so many bytes of events. Returns `false` if the user
    /// exceeds the rate limit.
    fn charge_events(&mut self, by: &BareJid, bytes: usize, step: &mut Step<'_, Self>) -> bool;

    /// The bytes of memory that the subscriptions of one origin take in this machine.
    fn subscribed_bytes(&self, origin: &str, options: &Options) -> usize {
        let all = self
            .nodes()
            .into_iter()
            .flat_map(Nodes::iter)
            .flat_map(|(_, node)| node.subscribers.keys());
        all.filter(|jid| options.quota_key(jid) == origin)
            .map(subscription_bytes)
            .sum()
    }

    /// The storage that the creator's nodes in other machines take.
    fn usage_elsewhere(&self) -> Option<&Usage> {
        None
    }

    /// Whether the nodes belong to the service of a domain.
    fn is_service(&self) -> bool {
        self.account().is_none()
    }

    /// Whether the nodes belong to the account of this address.
    fn is_user(&self, user: &Jid) -> bool {
        self.account().is_some_and(|account| account.is_own(user))
    }

    /// The roster item of this address. A service has no roster.
    fn contact(&self, user: &Jid) -> Option<Cow<'_, Item>> {
        self.account()?.roster.item(&user.to_bare())
    }
}

impl NodeContainer for Session {
    fn nodes(&self) -> Option<&Nodes> {
        self.features.get()
    }

    fn change_node(&mut self, change: &Change, step: &mut Step<'_, Self>) -> Vec<Write> {
        let before = named_accounts(self, &change.node, step.options);
        self.commit(
            session::Change::Feature(FeatureChange::new::<Nodes>(change)),
            step,
        );
        let after = named_accounts(self, &change.node, step.options);
        let changed = before.symmetric_difference(&after);
        changed
            .map(|user| reference(self, &change.node, user, after.contains(user)))
            .collect()
    }

    fn index_entries(&self, name: &str, keys: &[Key], env: &Env<'_>) -> Vec<Write> {
        let named = named_accounts(self, name, env.options);
        let accounts = keys
            .iter()
            .filter_map(|key| BareJid::stored(&key.owner).ok());
        accounts
            .map(|user| reference(self, name, &user, named.contains(&user)))
            .collect()
    }

    fn charge_events(&mut self, by: &BareJid, bytes: usize, step: &mut Step<'_, Self>) -> bool {
        self.transient.budget.may_publish(by, bytes, step)
    }
}
