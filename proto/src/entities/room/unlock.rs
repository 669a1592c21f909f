//! Unlocks a new room for other users (XEP-0045 §10.1).
//!
//! A new room is *locked*, so that only its owners can enter it, until its creator submits the
//! configuration form, which may be empty. Many clients never submit it. For them the room opens
//! with the default configuration in two cases:
//!
//! - The creator writes a message or sends an invitation.
//! - The creator's client has not requested the form within [`FORM_REQUEST_TIMEOUT`].
//!
//! A form that is submitted later changes the open room like any other configuration (§10.2).

use std::time::Duration;

use super::config::Config;
use super::{Change, Room, Stage};
use crate::entities::machine::{Env, Machine, Step};

/// A client that wants to configure its new room requests the form within this
/// time.
const FORM_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

impl Room {
    /// Starts the time limit for the creator's request of the form.
    pub(super) fn await_configuration(&mut self, step: &mut Step<'_, Self>) {
        let opens_at = step.now.after(FORM_REQUEST_TIMEOUT);
        self.commit(Change::OpensAt(Some(opens_at)), step);
    }

    /// An owner has requested or submitted the form: a locked room stays locked until the form is
    /// submitted or cancelled.
    pub(super) fn form_requested(&mut self, step: &mut Step<'_, Self>) {
        if self.opens_at.is_some() {
            self.commit(Change::OpensAt(None), step);
        }
    }

    /// Whether the creator has requested the first form and not submitted it yet.
    pub(super) fn is_being_configured(&self) -> bool {
        self.stage() == Stage::Locked && self.opens_at.is_none()
    }

    /// Unlocks a room with its present configuration.
    pub(super) fn open_with_defaults(&mut self, step: &mut Step<'_, Self>) {
        let config = self.offered_config(step);
        if config.persistent && !self.config.persistent {
            // The room counts against its creator's limit of persistent rooms (`quota.rs`).
            self.count_for_creator(step);
            step.persist(self.writes_for_whole_room(&config));
        }

        // Unlocks the room at once, without waiting for the store. `None`: no setting of
        // a feature changes.
        self.reconfigure(config, None, step);
    }

    /// The configuration that the form shows and changes. A locked room is not stored. So it is not
    /// persistent before it is unlocked, also if the operator's default is a persistent room.
    pub(super) fn offered_config(&self, env: &Env<'_>) -> Config {
        let is_default = env.options.rooms.persistent && !self.findings.stays_temporary;
        let persistent = self.is_lasting() || (self.stage() == Stage::Locked && is_default);
        Config {
            persistent,
            ..self.config.clone()
        }
    }
}
