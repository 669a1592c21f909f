//! Flow control for stanzas that cause many stanzas in return: probes, joins of rooms and
//! queries of archives.
//!
//! One login can cause tens of thousands of stanzas, which is more than any queue holds. So a
//! client has a [window] of such requests in progress. The others wait in [`DeferredWork`] until
//! answers have arrived and the client has read them. The connection is read meanwhile, so
//! acknowledgements and messages do not wait.
//!
//! Requests and presence also wait there while the account is far over its rate limit for work.
//!
//! A stanza that waits there is *deferred*. It counts as handled for the client, so it is
//! replicated. If its session ends, it is still executed if it is *lasting*, such as a roster
//! change. The [rate limit for work](crate::session::budget) counts in points.

mod contacts;
mod deferred;
mod probes;
mod window;

use jid::{BareJid, Jid};

use super::client::verb;
use super::{Change, Resource, Resources, Session};
use crate::entities::hooks::FeatureChange;
use crate::entities::machine::{Machine, SessionId, Step, ToSocket};
use crate::ns;
use crate::stanza::{Condition, Facts, IqType, Kind, PresenceType, Stanza};
pub(super) use deferred::DeferredWork;
use deferred::{DeferredChange, DeferredStanza, Precedes};
pub use probes::ProbeScope;
pub(super) use window::Windows;

/// The id of a [`ToSocket::ReportWritten`] that concerns no stored message.
pub const REPORT_ID: u64 = 0;
/// A managed client causes no more stanzas while its unacknowledged bytes exceed their limit
/// divided by this number.
const UNACKED_DIVISOR: usize = 4;
/// The bytes of all deferred stanzas of an account.
const DEFERRED_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The number of deferred stanzas is at most `limits.work_per_minute_max` divided by this number.
const POINTS_PER_DEFERRED: usize = 4;

/// Whether the stanza enters a room (XEP-0045 §7.2.1).
pub(super) fn is_join(stanza: &Stanza) -> bool {
    stanza.kind == Kind::Presence(PresenceType::Available)
        && stanza.facts.contains(Facts::MUC)
        && stanza.to.is_some()
}

/// Whether the stanza queries an archive (XEP-0313 §4).
pub(super) fn is_archive_query(stanza: &Stanza) -> bool {
    stanza.kind == Kind::Iq(IqType::Set)
        && stanza
            .payload
            .as_ref()
            .is_some_and(|payload| &*payload.ns == ns::MAM && &*payload.name == "query")
}

/// Whether the effect of the stanza outlasts the session. That holds for subscription stanzas,
/// which have a `verb`, and for IQ sets other than archive queries.
fn is_lasting(stanza: &Stanza) -> bool {
    verb(stanza).is_some() || stanza.kind == Kind::Iq(IqType::Set) && !is_archive_query(stanza)
}

/// Whether the address is this bare address or one of its resources. Compares text, so it
/// allocates nothing.
pub(super) fn belongs_to(jid: &Jid, bare: &BareJid) -> bool {
    jid.as_str()
        .strip_prefix(bare.as_str())
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Resources {
    fn deferred(&self, sid: SessionId) -> Option<&DeferredWork> {
        self.get(sid)?.features.get()
    }

    /// Whether the client has a deferred presence that changes its availability.
    pub(super) fn has_deferred_broadcast(&self, sid: SessionId) -> bool {
        let Some(deferred) = self.deferred(sid) else {
            return false;
        };

        (0..deferred.stanzas.len())
            .filter_map(|index| deferred.stanza(index))
            .any(|stanza| {
                matches!(
                    stanza.kind,
                    Kind::Presence(PresenceType::Available | PresenceType::Unavailable)
                ) && stanza.to.is_none()
            })
    }
}

/// Stanzas of clients.
impl Session {
    /// Returns a client's stanza if it can be handled now. Otherwise the stanza waits, or is
    /// refused because too many wait.
    pub(super) fn pace(
        &mut self,
        sid: SessionId,
        stanza: Stanza,
        step: &mut Step<'_, Self>,
    ) -> Option<Stanza> {
        if matches!(stanza.kind, Kind::Message(_)) {
            if !self.transient.windows.is_empty() {
                self.flush_deferred_join(sid, &stanza, step);
            }
            return Some(stanza);
        }
        if stanza.is_answer() {
            return Some(stanza);
        }

        let is_bulk = is_join(&stanza) || is_archive_query(&stanza);
        // The account is far over its budget if the rate limit would refuse the stanza now.
        // `work_delay` is the time until the budget can pay for it. A join or a query waits
        // for any such delay.
        let is_in_debt = self.is_far_over_budget(sid, &stanza, step);
        let waits = is_in_debt
            || self
                .resources
                .deferred(sid)
                .is_some_and(|deferred| deferred.precedes(&stanza, is_bulk))
            || is_bulk
                && !(self.has_window(sid, step) && self.work_delay(sid, &stanza, step).is_zero());
        if waits {
            self.defer(sid, &stanza, is_in_debt, step);
            return None;
        }

        self.transient
            .windows
            .expect_answer(sid, &stanza, &self.address, step);
        Some(stanza)
    }

    /// Adds a stanza to the deferred work of a client, or refuses it if the account has too
    /// much deferred work.
    fn defer(
        &mut self,
        sid: SessionId,
        stanza: &Stanza,
        is_in_debt: bool,
        step: &mut Step<'_, Self>,
    ) {
        debug_assert!(
            !matches!(stanza.kind, Kind::Message(_)) && !stanza.is_answer(),
            "a message or an answer never waits"
        );

        let all = self
            .resources
            .iter()
            .filter_map(|client| client.features.get::<DeferredWork>());
        let points = if is_lasting(stanza) {
            self.cost_of(sid, stanza, step)
        } else {
            0
        };

        let mut count = 1;
        let mut bytes = stanza.content_bytes();
        let mut all_points = points;
        for deferred in all {
            count += deferred.stanzas.len();
            bytes += deferred.bytes;
            all_points += deferred.points;
        }

        let count_max = step.options.limits.work_per_minute_max / POINTS_PER_DEFERRED;
        // The end of the sessions would execute all lasting stanzas at once. `may_owe` limits
        // the debt that this would leave.
        let may_owe = || self.transient.budget.may_owe(all_points, step) || self.is_exempt(step);
        let fits = count <= count_max && bytes <= DEFERRED_BYTES_MAX && (points == 0 || may_owe());
        // Keeping the stanza costs a little work, and can slow the client down. This fails only if
        // the stanza does not fit.
        if let Err(error) = self.charge_deferral(sid, stanza, fits, step) {
            return self.bounce(sid, stanza, error, step);
        }

        // `Precedes` says which later stanzas of the client must wait behind this one.
        let precedes = match stanza
            .to
            .as_ref()
            .filter(|to| !self.is_own(to))
            .map(Jid::to_bare)
        {
            Some(room) if is_join(stanza) => Precedes::AllTo(room),
            _ if is_in_debt && !is_archive_query(stanza) => Precedes::Requests,
            Some(address) => Precedes::RequestsTo(address),
            None if is_archive_query(stanza) => Precedes::Nothing,
            None => Precedes::Requests,
        };

        let xml = String::from_utf8_lossy(&stanza.to_xml()).into_owned();
        self.change_deferred(
            sid,
            &DeferredChange::Push(DeferredStanza {
                xml,
                precedes,
                points,
            }),
            step,
        );

        // The timer runs `release_deferred` right after this step.
        self.transient.windows.entry(sid).wake_at(step.now);
    }

    /// A message never waits. So the stanzas that wait for its room are handled first, if the
    /// client joins it (RFC 6120 §10.1).
    fn flush_deferred_join(&mut self, sid: SessionId, message: &Stanza, step: &mut Step<'_, Self>) {
        let Some(to) = &message.to else { return };
        while let Some(index) = self
            .resources
            .deferred(sid)
            .and_then(|deferred| deferred.first_up_to_join(to))
        {
            self.handle_deferred(sid, index, step);
        }
    }

    /// Removes the stanza at `index` from the deferred work, and handles it.
    ///
    /// A stanza is deferred before its normal handling begins. So `handle_admitted` now charges it
    /// to the rate limits, applies the filters, and routes or answers it. It can still be refused.
    fn handle_deferred(&mut self, sid: SessionId, index: usize, step: &mut Step<'_, Self>) {
        let stanza = self
            .resources
            .deferred(sid)
            .and_then(|deferred| deferred.stanza(index));

        self.change_deferred(sid, &DeferredChange::Remove(index), step);
        if let Some(stanza) = stanza {
            self.transient
                .windows
                .expect_answer(sid, &stanza, &self.address, step);
            self.handle_admitted(sid, stanza, step);
        }
    }

    /// Handles the deferred stanzas that have a lasting effect, because the session ends and
    /// they count as handled.
    pub(super) fn finish_deferred(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        for stanza in self.take_deferred(sid, step) {
            if is_lasting(&stanza) {
                // `true`: the rate limit charges the stanza, but does not refuse it.
                self.handle_client(sid, stanza, true, step);
            }
        }
    }

    /// Refuses the deferred stanzas of a client that has lost its access. It must not change
    /// anything, such as the password.
    pub(super) fn refuse_deferred(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let stanzas = self.take_deferred(sid, step);
        if !stanzas.is_empty() {
            tracing::info!(
                count = stanzas.len(),
                "waiting requests were refused, because their client has lost its access"
            );
        }

        let error = Condition::NotAuthorized.text(
            "This was not done, because your session was ended. Please log in and repeat it.",
        );
        for stanza in stanzas.iter() {
            self.bounce(sid, stanza, error.clone(), step);
        }
    }

    /// Removes the deferred stanzas of a client, and returns them.
    fn take_deferred(&mut self, sid: SessionId, step: &mut Step<'_, Self>) -> Vec<Stanza> {
        let Some(deferred) = self.resources.deferred(sid) else {
            return vec![];
        };

        let count = deferred.stanzas.len();
        let stanzas = (0..count)
            .filter_map(|index| deferred.stanza(index))
            .collect();

        for _ in 0..count {
            self.change_deferred(sid, &DeferredChange::Remove(0), step);
        }
        stanzas
    }
}

/// The progress of all deferred work.
impl Session {
    /// Continues the deferred work of all clients as far as possible. No step for a client's stanza
    /// may call this, because such a step must have the same changes when it is repeated.
    pub(super) fn release_deferred(&mut self, step: &mut Step<'_, Self>) {
        for sid in self.transient.windows.sids() {
            // This removes the requests that have timed out from the window.
            self.transient.windows.entry(sid).begin_release(step.now);
            self.release_stanzas(sid, step);
            // The same window paces the roster pushes for changed shared groups, and the probes
            // of a large roster.
            self.release_contacts(sid, step);
            self.release_probes(sid, step);

            let is_bound = self.resources.get(sid).is_some();
            let has_work = self.resources.deferred(sid).is_some();
            // The window is removed if its session has ended, or if it has neither open requests
            // nor deferred work.
            self.transient.windows.end_release(sid, is_bound, has_work);
        }
    }

    /// A new owner continues the deferred work with empty windows.
    pub(super) fn inherit_deferred(&mut self, step: &mut Step<'_, Self>) {
        for client in self
            .resources
            .iter()
            .filter(|client| client.features.get::<DeferredWork>().is_some())
        {
            // `entry` creates the window. `release_deferred` visits only clients that have one.
            self.transient.windows.entry(client.sid);
        }

        self.release_deferred(step);
    }

    /// Handles a client's deferred stanzas in order, while its window and the budget
    /// for work allow it.
    fn release_stanzas(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        while self
            .resources
            .deferred(sid)
            .is_some_and(|deferred| !deferred.stanzas.is_empty())
        {
            if self.transient.windows.entry(sid).waits_for_delay(step.now)
                || !self.has_window(sid, step)
            {
                return;
            }

            let next = self
                .resources
                .deferred(sid)
                .and_then(|deferred| deferred.stanza(0));
            // `work_delay` is the time until the account's budget can pay for the stanza. After a
            // delay, the next turn of the loop sets the timer and returns.
            match next
                .map(|next| self.work_delay(sid, &next, step))
                .filter(|delay| !delay.is_zero())
            {
                Some(delay) => self.transient.windows.entry(sid).delay(delay, step.now),
                None => self.handle_deferred(sid, 0, step),
            }
        }
    }

    /// Whether the client may begin another join or query.
    fn has_window(&mut self, sid: SessionId, step: &mut Step<'_, Self>) -> bool {
        self.transient.windows.free(sid) > 0 && self.has_read_enough(sid, step)
    }

    /// Whether the client has read most of what it was sent. If not, its next acknowledgement
    /// continues the deferred work. For a client without stream management, the connection is asked
    /// to report when it has written everything.
    fn has_read_enough(&mut self, sid: SessionId, step: &mut Step<'_, Self>) -> bool {
        let Some(Resource {
            socket, managed, ..
        }) = self.resources.get(sid)
        else {
            return false;
        };

        if let Some(managed) = managed {
            return managed.bytes <= self.resources.unacked_bytes_max(step) / UNACKED_DIVISOR;
        }

        if self.transient.windows.has_few_unreported(sid) {
            return true;
        }

        if self.transient.windows.entry(sid).begin_report() {
            step.socket(*socket, ToSocket::ReportWritten(REPORT_ID));
        }
        false
    }

    fn change_deferred(
        &mut self,
        sid: SessionId,
        change: &DeferredChange,
        step: &mut Step<'_, Self>,
    ) {
        self.commit(
            Change::ClientFeature(sid, FeatureChange::new::<DeferredWork>(change)),
            step,
        );
    }
}
