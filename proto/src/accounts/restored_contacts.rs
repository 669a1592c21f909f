//! Connects an account that has returned from a backup with its contacts again.
//!
//! The removal of the account has ended its subscriptions, and has erased its item in each local roster. A restore records these
//! items. Nodes then send each item to the entity of its roster, which stays in service and confirms the item in the store.
//!
//! The restored account has only requests and pre-approvals (RFC 6121 §3.4). It gets a subscription when the contact agrees.
//! So both sides have the same state, also if a contact declines its item or is on another server.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::lock::Lock;
use super::{AccountEnvironment, AccountError, Message, Outcome, PAGE_SIZE};
use crate::machine::Order;
use crate::maintenance::Mark;
use crate::session::Item;
use crate::store::{FieldRange, StoreError, Write, table};

table! {
    /// The items that no roster has confirmed. A field is the restored account, a line feed and the owner of the roster.
    /// The field of the account alone precedes them, and is confirmed last.
    pub RESTORED_CONTACTS: Map<str, RestoredContact> = "restored-contacts", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// The item of a restored account in one roster. The restored account itself gets an empty item, and then sends its requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredContact {
    /// The restored account.
    pub account: BareJid,
    /// The generation of the receiver: see [`crate::sasl::Credentials::generation`]. A later holder of its name gets nothing.
    pub receiver_generation: Option<u64>,
    /// The item, as the backup has it.
    pub item: Item,
}

impl RestoredContact {
    /// The write that records the item for the roster of `receiver`.
    pub fn write(&self, receiver: &BareJid) -> Write {
        RESTORED_CONTACTS.set(self.account.domain().as_str(), &self.field(receiver), self)
    }

    /// The write that removes the record.
    pub(crate) fn confirmation(&self, receiver: &BareJid) -> Write {
        RESTORED_CONTACTS.remove(self.account.domain().as_str(), &self.field(receiver))
    }

    fn field(&self, receiver: &BareJid) -> String {
        match *receiver == self.account {
            true => self.account.to_string(),
            false => format!("{}\n{receiver}", self.account),
        }
    }
}

/// The subscription with which a restored account begins: it requests what it had, and approves what the contact had.
pub fn awaiting_contact(saved: Item) -> Item {
    Item {
        to: false,
        from: false,
        ask: saved.to || saved.ask,
        approved: saved.from || saved.approved,
        ..saved
    }
}

/// Sends the items that no roster has confirmed.
pub(super) async fn resume(host: &impl AccountEnvironment, domain: &str) -> Result<(), StoreError> {
    let mut pages = RESTORED_CONTACTS.pages(domain, PAGE_SIZE);

    while let Some(names) = pages.next_names(host).await? {
        for name in names.iter().filter(|name| !name.contains('\n')) {
            let Ok(account) = BareJid::stored(name) else { continue };
            // The lock keeps the removal of the account from missing an item that is on its way.
            let lock = match Lock::try_take(host, name).await {
                Ok(lock) => lock,
                Err(AccountError::Store(error)) => return Err(error),
                Err(_) => continue,
            };

            if let Err(error) = connect(&lock.fence(host), &account, &lock).await {
                tracing::warn!(?error, "some contacts of a restored account are connected later");
            }
            lock.release(host).await;
        }
    }
    Ok(())
}

/// Sends the items of one account, or discards them if the account was removed again. The caller holds the lock of its name.
async fn connect(host: &impl AccountEnvironment, account: &BareJid, lock: &Lock) -> Outcome {
    if Mark::select(account).read(host).await?.is_some() {
        return Ok(());
    }
    let domain = account.domain().as_str();
    let found = super::mirror::read(host, account).await?;
    let own = RESTORED_CONTACTS.get(domain, account.as_str()).read(host).await?;
    let own = own.filter(|own| found.is_some_and(|found| found.generation == own.receiver_generation));

    let prefix = format!("{account}\n");
    let mut pages = RESTORED_CONTACTS.raw().pages(domain, PAGE_SIZE);
    pages.range.prefix.clone_from(&prefix);
    while let Some(page) = pages.next(host).await? {
        let mut orders = vec![];
        let mut discarded = vec![];
        for (field, json) in page {
            let receiver = field.strip_prefix(&prefix).and_then(|name| BareJid::stored(name).ok());
            let receiver =
                receiver.filter(|it| own.is_some() && super::references::is_local(it, host.options()));
            match receiver.zip(RESTORED_CONTACTS.decode_value(domain, &field, json)?) {
                Some((receiver, item)) => orders.push(order(receiver, item)),
                None => discarded.push(RESTORED_CONTACTS.remove(domain, &field)),
            }
        }

        lock.check(host)?;
        host.write(discarded).await?;
        host.deliver(orders).await;
    }

    let Some(own) = own else {
        return Ok(host.write(vec![RESTORED_CONTACTS.remove(domain, account.as_str())]).await?);
    };
    // A request that precedes the item of a local contact would ask that user.
    let unconfirmed = FieldRange { prefix, after: String::new(), limit: 1 };
    if RESTORED_CONTACTS.names(domain, unconfirmed).read(host).await?.is_empty() {
        host.deliver(vec![order(account.clone(), own)]).await;
    }
    Ok(())
}

fn order(receiver: BareJid, contact: RestoredContact) -> Message {
    Message::Order(receiver, Order::RestoreContact(Box::new(contact)))
}
