//! A room as the owner of an archive.

use jid::{BareJid, Jid};
use minidom::Element;

use crate::entities::archive::{Archiving, LongSearch, reading_points};
use crate::entities::machine::{Env, Step};
use crate::entities::room::Room;
use crate::model::archive::HISTORY;
use crate::stanza::{Stanza, StanzaError};
use crate::store::{Log, Select, StoreError};
use crate::xml::Serialized;

impl Archiving for Room {
    fn log() -> Log<Vec<u8>> {
        HISTORY.raw()
    }

    fn archive_owner(&self) -> &BareJid {
        &self.address
    }

    fn newest_id(&self) -> u64 {
        self.newest_message_id()
    }

    fn send_result(&mut self, result: Stanza, step: &mut Step<'_, Self>) {
        step.route(result);
    }

    fn read<T: 'static, F>(&mut self, select: Select<T>, step: &mut Step<'_, Self>, then: F)
    where
        F: FnOnce(&mut Self, Result<T, StoreError>, &mut Step<'_, Self>) + Send + 'static,
    {
        if self.config.persistent {
            step.query(select, then);
        } else {
            let reply = self.history.answer(&select.query);
            then(self, (select.decode)(reply), step);
        }
    }

    fn check_access(&self, iq: &Stanza, env: &Env<'_>) -> Result<(), StanzaError> {
        self.may_read(iq, env)
    }

    fn redact(&self, iq: &Stanza, message: &mut Element, env: &Env<'_>) {
        self.hide_author(iq, message, env);
    }

    fn may_redact(&self, message: Serialized<'_>, env: &Env<'_>) -> bool {
        self.may_hide_author(message, env)
    }

    fn retention_check_running(&mut self) -> &mut bool {
        self.writing.is_checking_archive()
    }

    fn charge_reading(&mut self, requester: Option<&Jid>, bytes: usize, env: &Env<'_>) {
        self.budget
            .charge_reading(requester, reading_points(bytes), env);
    }

    fn long_search(&mut self, requester: Option<&Jid>, env: &Env<'_>) -> Option<&mut LongSearch> {
        self.budget.long_search(requester, env)
    }
}
