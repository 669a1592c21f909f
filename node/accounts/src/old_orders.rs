//! Builds before the first release had one table for each kind of [`PendingOrder`]. Their records
//! become orders when a node starts, and when a backup is restored.

use jid::BareJid;
use muster_actors::storage::Storage;
use muster_proto::accounts::{ORDERS, PendingOrder, Revocation, StateChange};
use muster_proto::store::{Collection, Key, Query, Store, StoreError, Write};

const REVOCATIONS: Collection = "revocations";
const STATE_CHANGES: Collection = "state-changes";
const RESTORED_CONTACTS: Collection = "restored-contacts";

/// The write that records a field of these tables as an order. `None`: it is no such field.
pub fn as_order(name: Collection, field: &str, value: &[u8]) -> Option<Write> {
    let mut parts = field.splitn(2, ['/', '\n']);
    let account = parts.next()?;
    let detail = parts.next();

    let (receiver, order) = match name {
        REVOCATIONS => {
            let all = |_| Revocation {
                device: detail.map(str::to_owned),
                ..Revocation::default()
            };
            (
                account,
                PendingOrder::Revoke(serde_json::from_slice(value).unwrap_or_else(all)),
            )
        }
        STATE_CHANGES => (
            account,
            PendingOrder::CheckState(StateChange(detail?.parse().ok()?)),
        ),
        RESTORED_CONTACTS => (
            detail.unwrap_or(account),
            PendingOrder::RestoreContact(serde_json::from_slice(value).ok()?),
        ),
        _ => return None,
    };
    Some(order.record(&BareJid::stored(receiver).ok()?))
}

/// Replaces the records of a domain in these tables by orders.
pub(crate) async fn convert(store: &dyn Storage, domain: &str) -> Result<(), StoreError> {
    for table in [REVOCATIONS, STATE_CHANGES, RESTORED_CONTACTS] {
        let key = Key::new(table, domain);
        let records = Store::query(store, Query::Map(key.clone())).await?;

        for (field, value) in records.into_map()? {
            // An existing order is newer, so it must stay. The order precedes the removal, because
            // a batch for several record owners is not atomic.
            if let Some(order) = as_order(table, &field, &value)
                && let Write::SetField(orders, name, _) = &order
                && !ORDERS.contains(&orders.owner, name).read(store).await?
            {
                Store::write(store, vec![order]).await?;
            }
            Store::write(store, vec![Write::RemoveField(key.clone(), field)]).await?;
        }
    }
    Ok(())
}
