//! The session entity of a disabled account: it ends all sessions, and sends no push notifications.

use serde::{Deserialize, Serialize};

use super::{Change, Session};
use crate::entities::hooks::{FeatureChange, State};
use crate::entities::machine::{Machine, Step};
use crate::model::accounts::{AccountQuery, PendingOrder, StateChange};

/// A replicated copy of [`Credentials::disabled`](crate::sasl::Credentials::disabled). It is not
/// stored, because each load reads the credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Disabled(bool);

impl State for Disabled {
    type Change = bool;
    const NAME: &'static str = "disabled";

    fn apply(&mut self, is_disabled: bool) {
        self.0 = is_disabled;
    }
}

impl Session {
    /// Whether an administrator or the source of the account has disabled it.
    pub fn is_disabled(&self) -> bool {
        self.features
            .get::<Disabled>()
            .is_some_and(|disabled| disabled.0)
    }

    /// Reads whether the account is disabled, and ends its sessions if it is. Then confirms the
    /// `change`. After an error of the store, the record of the change remains, and a node
    /// repeats the order.
    ///
    /// It is called for the order that follows a change of the account's state, and without a
    /// `change` for a login to an account that counts as disabled.
    pub(super) fn check_state(&self, change: Option<StateChange>, step: &mut Step<'_, Self>) {
        step.query(
            AccountQuery::state(&self.address),
            move |session, found, step| {
                let Ok(found) = found else { return };
                // Only a disabled account has an explanation, which is the text for its user.
                let explanation = found.and_then(|found| found.explanation());

                // The state changes first, because the end of a session can cause notifications.
                let is_disabled = explanation.is_some();
                if is_disabled != session.is_disabled() {
                    session.commit(
                        Change::Feature(FeatureChange::new::<Disabled>(&is_disabled)),
                        step,
                    );
                }

                if let Some(text) = explanation {
                    session.end_suspended(&text, step);
                }

                if let Some(change) = change {
                    step.persist(vec![
                        PendingOrder::CheckState(change).confirmation(&session.address),
                    ]);
                }
            },
        );
    }
}
