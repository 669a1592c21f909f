//! Disables an account, and enables it again. The credentials and the push registrations stay, so the user's apps work again afterwards.
//!
//! The batch that changes the credentials also records a [`StateChange`]. The session entity of the account then reads the credentials,
//! ends its sessions if the account is disabled, and removes the record. The order carries no state, so late and repeated orders are harmless.

use std::fmt;

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::access::{self, ATTEMPTS_MAX};
use super::{AccountEnvironment, AccountError, Change, Message, Outcome, PAGE_SIZE, records};
use crate::machine::Order;
use crate::store::{StoreError, Write, table};

table! {
    /// The changes that no session entity has confirmed. Each field is the address, a slash and the number of a [`StateChange`].
    pub STATE_CHANGES: Map<str, ()> = "state-changes", Codec::EMPTY,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Access];
}

/// The maximum length of a [`SuspensionReason`], in characters.
const REASON_CHARS_MAX: usize = 200;

/// An administrator's explanation for the users of a disabled account or a suspended domain: one line of 1 to 200 characters.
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
        let is_valid = (1..=REASON_CHARS_MAX).contains(&text.chars().count()) && !text.contains(is_forbidden);

        is_valid.then(|| Self(text.into())).ok_or(InvalidReason)
    }
}

impl fmt::Display for SuspensionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The random number of a change that has disabled or enabled an account.
/// Each change has its own record, so the confirmation of an earlier change cannot remove that of a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateChange(pub u64);

impl StateChange {
    /// The write that records the change.
    pub(super) fn record(self, account: &BareJid) -> Write {
        STATE_CHANGES.set(account.domain().as_str(), &self.field(account), &())
    }

    /// The write that removes the record.
    pub(crate) fn confirmation(self, account: &BareJid) -> Write {
        STATE_CHANGES.remove(account.domain().as_str(), &self.field(account))
    }

    fn field(self, account: &BareJid) -> String {
        format!("{account}/{}", self.0)
    }

    /// Sends the recorded change to the session entity.
    pub(super) async fn enforce(self, host: &impl AccountEnvironment, account: &BareJid) -> Outcome {
        if !host.has_cluster() {
            return Ok(());
        }

        let order = Message::Order(account.clone(), Order::CheckState(self));
        let is_handled = host.deliver(vec![Message::Barrier, order]).await;
        is_handled.then_some(()).ok_or(AccountError::Unconfirmed)
    }
}

/// Makes a change that is [`Change::Disable`] or [`Change::Enable`].
pub(super) async fn set_state(
    host: &impl AccountEnvironment,
    address: &BareJid,
    change: Change<'_>,
) -> Outcome {
    let state_change = StateChange(host.random());

    for _ in 0..ATTEMPTS_MAX {
        let mut writes = vec![state_change.record(address), records::DASHBOARD_SESSIONS.clear(address)];
        // An invitation is refused while its owner is disabled. It does not name the administrator who has issued it for another owner.
        if matches!(change, Change::Disable(_)) {
            writes.extend(access::issued_invitation_removals(host, address).await?);
        }

        match host.change(address, change, writes).await {
            Ok(()) => return state_change.enforce(host, address).await,
            Err(AccountError::Busy) => {}
            Err(error) => return Err(error),
        }
    }
    Err(AccountError::Busy)
}

/// Repeats the changes that no session entity has confirmed.
pub(super) async fn resume(host: &impl AccountEnvironment, domain: &str) -> Result<(), StoreError> {
    let order = |(field, _): (String, Vec<u8>)| {
        let (address, number) = field.split_once('/')?;
        let change = StateChange(number.parse().ok()?);
        Some(Message::Order(BareJid::stored(address).ok()?, Order::CheckState(change)))
    };

    let mut pages = STATE_CHANGES.raw().pages(domain, PAGE_SIZE);
    while let Some(page) = pages.next(host).await? {
        host.deliver(page.into_iter().filter_map(order).collect()).await;
    }
    Ok(())
}
