//! Disables an account, and enables it again. The credentials and the push registrations stay, so
//! the user's apps work again afterwards.
//!
//! The batch that changes the credentials also records a [`StateChange`] as a [`PendingOrder`]. The
//! session entity of the account then reads the credentials, and ends its sessions if the account
//! is disabled. The order carries no state, so late and repeated orders are harmless.

use std::fmt;

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::access::{self, ATTEMPTS_MAX};
use super::orders::PendingOrder;
use super::{AccountEnvironment, AccountError, Change, Outcome, records};

/// The maximum length of a [`SuspensionReason`], in characters.
const REASON_CHARS_MAX: usize = 200;

/// An administrator's explanation for the users of a disabled account or a suspended domain: one
/// line of 1 to 200 characters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct SuspensionReason(Box<str>);

/// A text cannot be a [`SuspensionReason`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the reason must be one line of 1 to {REASON_CHARS_MAX} characters")]
pub struct InvalidReason;

impl TryFrom<String> for SuspensionReason {
    type Error = InvalidReason;

    fn try_from(text: String) -> Result<Self, InvalidReason> {
        let text = text.trim();
        // XML cannot carry the last two characters.
        let is_forbidden = |it: char| it.is_control() || matches!(it, '\u{fffe}' | '\u{ffff}');
        let is_valid =
            (1..=REASON_CHARS_MAX).contains(&text.chars().count()) && !text.contains(is_forbidden);

        is_valid.then(|| Self(text.into())).ok_or(InvalidReason)
    }
}

impl fmt::Display for SuspensionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The random number of a change that has disabled or enabled an account. Each change has its own
/// record, so the confirmation of an earlier change cannot remove that of a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateChange(pub u64);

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
            writes.extend(access::issued_invitation_removals(host, address).await?);
        }

        match host.change(address, change, writes).await {
            Ok(()) => return order.send(host, address).await,
            Err(AccountError::Busy) => {}
            Err(error) => return Err(error),
        }
    }
    Err(AccountError::Busy)
}
