//! The two owners of archives: rooms and accounts.

use jid::{BareJid, Jid};
use minidom::Element;

use super::{ARCHIVE, Archiving, HISTORY, LongSearch};
use crate::machine::{Env, Step};
use crate::room::Room;
use crate::session::Session;
use crate::stanza::{Stanza, StanzaError};
use crate::store::{Log, Select, StoreError};
use crate::xml::Serialized;

/// The cost of a read from an archive, in points of `limits.work_per_minute_max`.
const READING_POINTS: u64 = 10;
/// Bytes of archived messages that are read for one more point.
const BYTES_PER_POINT: usize = 64 * 1024;

/// The cost of reading some hundred entries with this total size.
pub fn reading_points(bytes: usize) -> u64 {
    READING_POINTS + (bytes / BYTES_PER_POINT) as u64
}

/// Whether a check of the limits of an account's archive is in progress.
#[derive(Clone, Debug, Default)]
struct RetentionCheck(bool);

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
        match self.query_in_memory(&select.query) {
            Some(reply) => then(self, (select.decode)(reply), step),
            None => step.query(select, then),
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
        self.is_archive_checked()
    }

    fn charge_reading(&mut self, requester: Option<&Jid>, bytes: usize, env: &Env<'_>) {
        self.charge_reading(requester, reading_points(bytes), env);
    }

    fn long_search(&mut self, requester: Option<&Jid>, env: &Env<'_>) -> Option<&mut LongSearch> {
        self.long_search(requester, env)
    }
}

impl Archiving for Session {
    fn log() -> Log<Vec<u8>> {
        ARCHIVE.raw()
    }

    fn archive_owner(&self) -> &BareJid {
        &self.address
    }

    fn newest_id(&self) -> u64 {
        self.last_archive_id
    }

    fn send_result(&mut self, result: Stanza, step: &mut Step<'_, Self>) {
        let requester = self
            .resources
            .iter()
            .find(|client| result.to.as_ref() == Some(&client.jid));
        if let Some(sid) = requester.map(|client| client.sid) {
            self.deliver(sid, result, step);
        }
    }

    fn retention_check_running(&mut self) -> &mut bool {
        &mut self.transient().value::<RetentionCheck>().0
    }

    fn charge_reading(&mut self, _: Option<&Jid>, bytes: usize, env: &Env<'_>) {
        self.charge_work(reading_points(bytes), env);
    }

    fn long_search(&mut self, _: Option<&Jid>, _: &Env<'_>) -> Option<&mut LongSearch> {
        Some(self.long_search())
    }
}
