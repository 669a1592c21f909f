//! Disables an account, and enables it again. The credentials and the push registrations stay, so
//! the user's apps work again afterwards.
//!
//! The batch that changes the credentials also records a [`StateChange`] as a [`PendingOrder`]. The
//! session entity of the account then reads the credentials, and ends its sessions if the account
//! is disabled. The order carries no state, so late and repeated orders are harmless.

use jid::BareJid;

use super::access::ATTEMPTS_MAX;
use super::{AccountEnvironment, AccountError, Change, Outcome};
use crate::model::accounts::orders::PendingOrder;
use crate::model::accounts::{records, revocation};
use crate::model::order::StateChange;

/// Makes a change that is [`Change::Disable`] or [`Change::Enable`].
pub(super) async fn set_state(
    host: &impl AccountEnvironment,
    address: &BareJid,
    change: Change<'_>,
) -> Outcome {
    let order = PendingOrder::CheckState(StateChange(host.random()));

    for _ in 0..ATTEMPTS_MAX {
        let mut writes = vec![
            order.record(address),
            records::DASHBOARD_SESSIONS.clear(address),
        ];
        // An invitation is refused while its owner is disabled. It does not name the administrator
        // who has issued it for another owner.
        if matches!(change, Change::Disable(_)) {
            writes.extend(revocation::issued_invitation_removals(host, address).await?);
        }

        match host.change(address, change, writes).await {
            Ok(()) => return order.send(host, address).await,
            Err(AccountError::Busy) => {}
            Err(error) => return Err(error),
        }
    }
    Err(AccountError::Busy)
}
