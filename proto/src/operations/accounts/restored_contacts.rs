//! Connects an account that has returned from a backup with its contacts again.
//!
//! The removal of the account has ended its subscriptions, and has erased its item in each local
//! roster. A restore records each item as a [`PendingOrder`] for the entity of its roster, which
//! stays in service. The account itself gets its order last.
//!
//! The restored account has only requests and pre-approvals (RFC 6121 §3.4). It gets a subscription
//! when the contact agrees. So both sides have the same state, also if a contact declines its item
//! or is on another server.

use jid::BareJid;

use super::{AccountEnvironment, AccountError, Outcome, PAGE_SIZE};
use crate::entities::session::Item;
use crate::model::accounts::orders::{self, ORDERS, PendingOrder};
use crate::model::maintenance::Mark;
pub use crate::model::order::RestoredContact;
use crate::operations::lock::Lock;
use crate::store::{FieldRange, StoreError};

/// The subscription with which a restored account begins: it requests what it had, and approves
/// what the contact had.
pub fn awaiting_contact(saved: Item) -> Item {
    Item {
        to: false,
        from: false,
        ask: saved.to || saved.ask,
        approved: saved.from || saved.approved,
        ..saved
    }
}

/// Sends the unconfirmed items of a restored account, unless another operation has
/// the lock of its name.
pub(super) async fn connect(
    host: &impl AccountEnvironment,
    account: &BareJid,
) -> Result<(), StoreError> {
    // The lock keeps the removal of the account from missing an item that is on its way.
    let lock = match Lock::try_take(host, account.as_str()).await {
        Ok(lock) => lock,
        Err(AccountError::Store(error)) => return Err(error),
        Err(_) => return Ok(()),
    };

    if let Err(error) = send_items(&lock.fence(host), account, &lock).await {
        tracing::warn!(
            ?error,
            "some contacts of a restored account are connected later"
        );
    }
    lock.release(host).await;
    Ok(())
}

/// Sends the items of one account, or discards them if the account was removed again. The caller
/// holds the lock of its name.
async fn send_items(host: &impl AccountEnvironment, account: &BareJid, lock: &Lock) -> Outcome {
    if Mark::select(account).read(host).await?.is_some() {
        return Ok(());
    }
    let domain = account.domain().as_str();
    let own_field = orders::contacts_field(account);
    let generation = super::mirror::read(host, account)
        .await?
        .map(|found| found.generation);
    let own = ORDERS.get(domain, &own_field).read(host).await?;
    let own = own.filter(
        |own| matches!(own, PendingOrder::RestoreContact(own) if generation == Some(own.receiver_generation)),
    );

    let prefix = format!("{own_field}/");
    let mut pages = ORDERS.raw().pages(domain, PAGE_SIZE);
    pages.range.prefix.clone_from(&prefix);
    while let Some(page) = pages.next(host).await? {
        let mut messages = vec![];
        let mut discarded = vec![];
        for (field, json) in page {
            let receiver = field
                .strip_prefix(&prefix)
                .and_then(|name| BareJid::stored(name).ok());
            let receiver = receiver.filter(|it| {
                own.is_some() && crate::model::accounts::references::is_local(it, host.options())
            });
            match receiver.zip(ORDERS.decode_value(domain, &field, json)?) {
                Some((receiver, order)) => messages.push(order.into_message(receiver)),
                None => discarded.push(ORDERS.remove(domain, &field)),
            }
        }

        lock.check(host)?;
        host.write(discarded).await?;
        host.deliver(messages).await;
    }

    let Some(own) = own else {
        return Ok(host.write(vec![ORDERS.remove(domain, &own_field)]).await?);
    };
    // A request that precedes the item of a local contact would ask that user.
    let unconfirmed = FieldRange {
        prefix,
        after: String::new(),
        limit: 1,
    };
    if ORDERS
        .names(domain, unconfirmed)
        .read(host)
        .await?
        .is_empty()
    {
        host.deliver(vec![own.into_message(account.clone())]).await;
    }
    Ok(())
}
