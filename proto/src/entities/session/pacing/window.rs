//! The requests of each client whose answers have not arrived. Windows are not replicated.
//!
//! Flow control (`pacing.rs`) lets a client begin another probe, join or archive query only
//! while its *window* has room. Each open request takes a part of the window, its *load*, which
//! grows with the number of stanzas that it can cause. A request leaves the window with its
//! answer, or after a timeout.

use std::time::Duration;

use jid::{BareJid, Jid};

use super::{belongs_to, is_archive_query, is_join};
use crate::entities::machine::{ClusterTime, Env, SessionId};
use crate::model::site::Location;
use crate::stanza::{Kind, PresenceType, Stanza};

/// The size of a window, in probes. A probe causes up to about ten stanzas.
pub(super) const WINDOW: usize = 240;
/// The share of a query, which causes up to a hundred stanzas. It is also the share of a room on
/// another server, because the rate limit of that server slows down its stanzas.
const QUERY_LOAD: usize = WINDOW / 12;
/// The share of a join, which causes one presence for each occupant.
const JOIN_LOAD: usize = WINDOW / 3;
/// A request to a hosted domain leaves the window after this time without an
/// answer.
const CERTAIN_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for requests that often get no answer.
const UNCERTAIN_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// A client without stream management must have received this number of bytes
/// before it causes more.
const UNREPORTED_BYTES_MAX: usize = 256 * 1024;

/// The stanza that completes a request.
#[derive(Clone, Debug)]
pub(super) enum Expected {
    /// The presence of a probed contact.
    Presence,
    /// Any stanza of a contact who may have nothing to send.
    Optional,
    /// The first stanza of a room after its list of occupants (XEP-0045 §7.1).
    JoinComplete,
    /// The answer with this id.
    Answer(Box<str>),
}

#[derive(Clone, Debug)]
struct OpenRequest {
    from: BareJid,
    expected: Expected,
    load: usize,
    until: ClusterTime,
}

/// The window of one client.
#[derive(Clone, Debug, Default)]
pub(super) struct Window {
    sid: SessionId,
    open: Vec<OpenRequest>,
    /// The bytes for the client since its connection last reported that all was written.
    unreported: usize,
    /// The connection was asked for such a report.
    awaits_report: bool,
    /// The rate limit allows the next deferred stanza at this time.
    not_before: ClusterTime,
    /// The time of the next attempt to continue.
    timer: Option<ClusterTime>,
}

impl Window {
    /// The part of the window that is in use.
    fn load(&self) -> usize {
        self.open.iter().map(|request| request.load).sum()
    }

    /// Adds a request to this address. A site that is cut off sends no answer, so it takes no
    /// part of the window.
    ///
    /// `Location::At` names another site. `Location::Here` holds for the addresses of this site and
    /// of other servers, and always without sites.
    pub(super) fn expect(&mut self, from: BareJid, expected: Expected, env: &Env<'_>) {
        let location = env.options.location(&from);
        if matches!(location, Location::At(site) if env.options.sites.is_down(site)) {
            return;
        }

        let is_hosted = env.options.host(from.domain().as_str()).is_some();
        let load = match expected {
            Expected::Presence | Expected::Optional => 1,
            Expected::JoinComplete if is_hosted => JOIN_LOAD,
            Expected::JoinComplete | Expected::Answer(_) => QUERY_LOAD,
        };

        let is_certain =
            is_hosted && location == Location::Here && !matches!(expected, Expected::Optional);
        let timeout = if is_certain {
            CERTAIN_ANSWER_TIMEOUT
        } else {
            UNCERTAIN_ANSWER_TIMEOUT
        };
        let until = env.now.after(timeout);

        self.open.push(OpenRequest {
            from,
            expected,
            load,
            until,
        });
        self.wake_at(until);
    }

    /// Requests an attempt to continue at this time or earlier.
    pub(super) fn wake_at(&mut self, time: ClusterTime) {
        self.timer = Some(self.timer.map_or(time, |timer| timer.min(time)));
    }

    /// The rate limit allows the next deferred stanza only after this delay.
    pub(super) fn delay(&mut self, delay: Duration, now: ClusterTime) {
        let millis = u64::try_from(delay.as_millis()).unwrap_or_default() + 1;
        self.not_before = ClusterTime(now.0 + millis);
    }

    /// Whether the [delay](Self::delay) still runs. If so, this sets the timer for its end.
    pub(super) fn waits_for_delay(&mut self, now: ClusterTime) -> bool {
        let waits = self.not_before > now;
        if waits {
            self.wake_at(self.not_before);
        }
        waits
    }

    /// Notes a request for a report of the connection. `false`: the connection was asked already.
    pub(super) fn begin_report(&mut self) -> bool {
        !std::mem::replace(&mut self.awaits_report, true)
    }

    /// Removes the requests that have timed out, and sets the timer for the others.
    pub(super) fn begin_release(&mut self, now: ClusterTime) {
        self.open.retain(|request| request.until > now);
        self.timer = self.open.iter().map(|request| request.until).min();
    }
}

/// The windows of the clients that have open requests or deferred work. Most accounts have none.
#[derive(Clone, Debug, Default)]
pub(in crate::entities::session) struct Windows(Vec<Window>);

impl Windows {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn sids(&self) -> Vec<SessionId> {
        self.0.iter().map(|window| window.sid).collect()
    }

    fn get(&self, sid: SessionId) -> Option<&Window> {
        self.0.iter().find(|window| window.sid == sid)
    }

    /// The unused part of a client's window.
    pub(super) fn free(&self, sid: SessionId) -> usize {
        WINDOW.saturating_sub(self.get(sid).map_or(0, Window::load))
    }

    /// Whether a client without stream management may cause more stanzas before its connection
    /// reports that it has written the earlier ones.
    pub(super) fn has_few_unreported(&self, sid: SessionId) -> bool {
        self.get(sid)
            .is_none_or(|window| window.unreported < UNREPORTED_BYTES_MAX)
    }

    /// Occupies a part of the client's window until a join or a query is answered.
    /// Other stanzas take no part of it.
    pub(super) fn expect_answer(
        &mut self,
        sid: SessionId,
        stanza: &Stanza,
        account: &BareJid,
        env: &Env<'_>,
    ) {
        let expected = match &stanza.id {
            _ if is_join(stanza) => Expected::JoinComplete,
            Some(id) if is_archive_query(stanza) => Expected::Answer(id.clone()),
            _ => return,
        };

        let from = stanza
            .to
            .as_ref()
            .map_or_else(|| account.clone(), Jid::to_bare);
        self.entry(sid).expect(from, expected, env);
    }

    /// The window of a client. It is created if needed.
    pub(super) fn entry(&mut self, sid: SessionId) -> &mut Window {
        let index = self
            .0
            .iter()
            .position(|window| window.sid == sid)
            .unwrap_or_else(|| {
                self.0.push(Window {
                    sid,
                    ..Window::default()
                });
                self.0.len() - 1
            });

        &mut self.0[index]
    }

    /// Removes the window of a client if nothing needs it.
    pub(super) fn end_release(&mut self, sid: SessionId, is_bound: bool, has_work: bool) {
        self.0.retain(|window| {
            window.sid != sid || is_bound && (has_work || !window.open.is_empty())
        });

        if self.0.is_empty() {
            self.0 = Vec::new();
        }
    }

    /// Notes a stanza for a client, which can complete a request.
    ///
    /// `Session::deliver` calls this for every stanza. The timer then releases the
    /// next deferred work.
    pub(in crate::entities::session) fn note(
        &mut self,
        sid: SessionId,
        stanza: &Stanza,
        now: ClusterTime,
    ) {
        let Some(window) = self.0.iter_mut().find(|window| window.sid == sid) else {
            return;
        };

        window.unreported += stanza.bytes();
        let Some(from) = &stanza.from else { return };
        let is_completed = |request: &OpenRequest| {
            belongs_to(from, &request.from)
                && match &request.expected {
                    Expected::Presence | Expected::Optional => true,
                    // A room sends its history and its subject, which are messages, after all
                    // occupants. An error ends the join too.
                    Expected::JoinComplete => {
                        matches!(
                            stanza.kind,
                            Kind::Message(_) | Kind::Presence(PresenceType::Error)
                        )
                    }
                    Expected::Answer(id) => stanza.is_answer() && stanza.id.as_ref() == Some(id),
                }
        };

        if let Some(index) = window.open.iter().position(is_completed) {
            window.open.remove(index);
            window.wake_at(now);
        }
    }

    /// Handles the report of a connection that it has written its backlog.
    pub(in crate::entities::session) fn written(&mut self, sid: SessionId) {
        if let Some(window) = self.0.iter_mut().find(|window| window.sid == sid) {
            window.unreported = 0;
            window.awaits_report = false;
        }
    }

    /// The time of the next attempt to continue.
    pub(in crate::entities::session) fn next_timer(&self) -> Option<ClusterTime> {
        self.0.iter().filter_map(|window| window.timer).min()
    }
}
