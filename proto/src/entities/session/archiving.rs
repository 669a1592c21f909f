//! An account as the owner of an archive.

use jid::{BareJid, Jid};

use crate::entities::archive::{Archiving, Entries, LongSearch, Merged, reading_points};
use crate::entities::machine::{Env, Step, Then};
use crate::entities::session::Session;
use crate::model::archive::ARCHIVE;
use crate::stanza::{Stanza, StanzaError};
use crate::store::{Log, Page};

/// Whether a check of the limits of an account's archive is in progress.
#[derive(Clone, Debug, Default)]
struct RetentionCheck(bool);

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
        if let Some(sid) = self.resources.sid_of(result.to.as_ref()) {
            self.deliver(sid, result, step);
        }
    }

    fn merged_rooms(&self, with: Option<&Jid>, after: Option<u64>, env: &Env<'_>) -> Vec<BareJid> {
        self.archived_rooms(with, after, env)
    }

    fn merge(
        &mut self,
        rooms: Vec<BareJid>,
        own: (Page, Entries),
        step: &mut Step<'_, Self>,
        then: Then<Self, Result<Merged, StanzaError>>,
    ) {
        self.merge_rooms(rooms, own, step, then);
    }

    fn retention_check_running(&mut self) -> &mut bool {
        &mut self.transient().value::<RetentionCheck>().0
    }

    fn charge_reading(&mut self, _: Option<&Jid>, bytes: usize, env: &Env<'_>) {
        self.charge_work(reading_points(bytes), env);
    }

    fn long_search(&mut self, _: Option<&Jid>, _: &Env<'_>) -> Option<&mut LongSearch> {
        Some(self.transient.budget.long_search())
    }
}
