//! Orders that nodes repeat until a session entity confirms them.
//!
//! An operation stores the record of its order together with its change. The entity removes the
//! record when it has obeyed the order. Until then [`resume`](crate::accounts::resume) repeats the
//! order, so each order must be harmless if it arrives late or twice.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::{AccountEnvironment, AccountError, Message, Outcome, Revocation, StateChange};
use crate::model::order::{Order, RestoredContact};
use crate::store::{FieldRange, Select, Write, table};

table! {
    /// The orders that no session entity has confirmed. Nodes repeat them in the
    /// order of their fields:
    ///
    /// - `access/ACCOUNT/revoke` and `access/ACCOUNT/revoke/DEVICE`;
    /// - `access/ACCOUNT/state/NUMBER`;
    /// - `contacts/ACCOUNT` for a restored account, and `contacts/ACCOUNT/CONTACT` for its item
    ///   in another roster.
    pub ORDERS: Map<str, PendingOrder> = "orders", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Access];
}

/// An [`Order`] that has a record in [`ORDERS`] until its receiver confirms it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PendingOrder {
    /// See [`Order::Revoke`].
    Revoke(Revocation),
    /// See [`Order::CheckState`].
    CheckState(StateChange),
    /// See [`Order::RestoreContact`].
    RestoreContact(RestoredContact),
}

impl PendingOrder {
    /// The write that records the order for the session entity of `receiver`.
    pub fn record(&self, receiver: &BareJid) -> Write {
        ORDERS.set(self.domain(receiver), &self.field(receiver), self)
    }

    /// The write that removes the record.
    pub(crate) fn confirmation(&self, receiver: &BareJid) -> Write {
        ORDERS.remove(self.domain(receiver), &self.field(receiver))
    }

    /// The owner of the record: the domain of the account that has changed.
    fn domain<'a>(&'a self, receiver: &'a BareJid) -> &'a str {
        match self {
            Self::Revoke(_) | Self::CheckState(_) => receiver.domain().as_str(),
            Self::RestoreContact(contact) => contact.account.domain().as_str(),
        }
    }

    pub(super) fn field(&self, receiver: &BareJid) -> String {
        match self {
            Self::Revoke(Revocation { device: None, .. }) => format!("access/{receiver}/revoke"),
            Self::Revoke(Revocation {
                device: Some(id), ..
            }) => format!("access/{receiver}/revoke/{id}"),
            Self::CheckState(StateChange(number)) => format!("access/{receiver}/state/{number}"),
            Self::RestoreContact(contact) if contact.account == *receiver => {
                contacts_field(receiver)
            }
            Self::RestoreContact(contact) => {
                format!("{}/{receiver}", contacts_field(&contact.account))
            }
        }
    }

    pub(crate) fn into_message(self, receiver: BareJid) -> Message {
        let order = match self {
            Self::Revoke(revocation) => Order::Revoke(revocation),
            Self::CheckState(change) => Order::CheckState(change),
            Self::RestoreContact(contact) => Order::RestoreContact(Box::new(contact)),
        };
        Message::Order(receiver, order)
    }

    /// Sends a recorded order for the first time, when all nodes know the new credentials. Without
    /// a cluster, a node sends it later.
    pub(crate) async fn send(self, host: &impl AccountEnvironment, receiver: &BareJid) -> Outcome {
        if !host.has_cluster() {
            return Ok(());
        }

        let is_handled = host
            .deliver(vec![Message::Barrier, self.into_message(receiver.clone())])
            .await;
        is_handled.then_some(()).ok_or(AccountError::Unconfirmed)
    }
}

/// The field of the order for a restored account itself. The fields of its contacts
/// continue with a slash.
pub(crate) fn contacts_field(account: &BareJid) -> String {
    format!("contacts/{account}")
}

/// Whether the session entity of this account has yet to confirm a revocation or a change of state.
pub fn has_access_order(account: &BareJid) -> Select<bool> {
    let range = FieldRange {
        prefix: format!("access/{account}/"),
        after: String::new(),
        limit: 1,
    };
    ORDERS
        .names(account.domain().as_str(), range)
        .map(|fields| !fields.is_empty())
}
