//! Flow control for the [backlog](crate::site) of another site. Its stanzas can arrive much faster
//! than a client reads.
//!
//! Each stanza arrives as an [entry](crate::site::entry) in this site's
//! [inbox](crate::site::inbox), which routes only a limited number of unconfirmed entries. Messages
//! for a slow client wait in the offline store. Other stanzas cannot wait there, so the session
//! confirms their entries late, and the inbox slows down.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Session;
use crate::entities::machine::{Env, SessionId, SocketId, Step, ToSocket};
use crate::model::site::inbox::OVERDUE_AFTER;

/// The id of a [`ToSocket::ReportWritten`] that follows a part of a backlog. No stored message
/// has such a small id.
pub(super) const REPORT_ID: u64 = 1;
/// A client without stream management gets this many bytes of a backlog between two reports
/// of its connection.
const REPORT_BYTES: usize = 32 * 1024;
/// A client is slow if its queue has reached this share of its limit, in percent.
const SLOW_PERCENT: usize = 25;
/// The pause has its full length at this share, in percent.
const STOPPED_PERCENT: usize = 75;

/// By the number of a session without stream management: the bytes of a backlog that its connection
/// has not reported as written.
#[derive(Clone, Debug, Default)]
struct UnwrittenBacklog(BTreeMap<SessionId, usize>);

fn percent(used: usize, limit: usize) -> usize {
    used.saturating_mul(100) / limit.max(1)
}

impl Session {
    /// Counts a stanza for a client without stream management, if the stanza is part of a backlog.
    ///
    /// `Session::write` calls this for each such stanza. The client sends no acknowledgements, so
    /// its connection is asked to report after each `REPORT_BYTES` that it has written.
    pub(super) fn count_backlog(
        &mut self,
        sid: SessionId,
        socket: SocketId,
        bytes: usize,
        step: &mut Step<'_, Self>,
    ) {
        if !step.arrival.is_some_and(|arrival| arrival.is_backlog) {
            return;
        }

        let bound = self.resources.sids();
        // `transient` is state that is not replicated. `value` creates the entry if it is missing.
        let UnwrittenBacklog(clients) = self.transient().value();
        clients.retain(|other, _| bound.contains(other));

        let unwritten = clients.entry(sid).or_default();
        let reports = (*unwritten % REPORT_BYTES + bytes) / REPORT_BYTES;
        *unwritten += bytes;

        for _ in 0..reports {
            step.socket(socket, ToSocket::ReportWritten(REPORT_ID));
        }
    }

    /// The connection of a client has written a part of a backlog.
    pub(super) fn backlog_written(&mut self, sid: SessionId) {
        if let Some(unwritten) = self
            .transient()
            .existing::<UnwrittenBacklog>()
            .and_then(|all| all.0.get_mut(&sid))
        {
            *unwritten = unwritten.saturating_sub(REPORT_BYTES);
        }
    }

    /// The share of its limit that the queue of a client uses, in percent.
    fn queue_percent(&self, sid: SessionId, env: &Env<'_>) -> usize {
        let limits = &env.options.limits;
        if let Some((_, managed)) = self.resources.managed(sid) {
            // `missed` is `Some` only for a disconnected client. A connected one
            // has a higher limit.
            let stanzas = match managed.missed() {
                Some(missed) => percent(missed, limits.resume_queue_max),
                None => percent(
                    managed.queue.len(),
                    limits
                        .resume_queue_max
                        .saturating_mul(crate::entities::sm_queue::ATTACHED_FACTOR),
                ),
            };
            return stanzas.max(percent(
                managed.bytes,
                self.resources.unacked_bytes_max(env),
            ));
        }

        let unwritten = self
            .transient_ref()
            .get::<UnwrittenBacklog>()
            .and_then(|all| all.0.get(&sid).copied());
        // The connection reports only whole parts, so the last part may be written already.
        percent(
            unwritten.unwrap_or(0).saturating_sub(REPORT_BYTES),
            limits.unsent_bytes_max,
        )
    }

    /// Whether one of these clients has much to read.
    pub(super) fn has_slow_reader(&self, sids: &[SessionId], env: &Env<'_>) -> bool {
        sids.iter()
            .any(|sid| self.queue_percent(*sid, env) >= SLOW_PERCENT)
    }

    /// The time for which the confirmation of an entry from a backlog waits. It grows with the
    /// queues of the connected clients, and with the stored messages that they have still to read.
    pub fn backlog_pause(&mut self, env: &Env<'_>) -> Duration {
        let connected = self.resources.iter().filter(|it| it.is_attached());
        let connected: Vec<_> = connected
            // `wants_messages`: the client is available, its priority is not negative, and it is
            // not closing. Only such a client reads the stored messages.
            .map(|resource| (resource.sid, resource.wants_messages()))
            .collect();

        let stored = usize::try_from(self.offline.count()).unwrap_or(usize::MAX);
        let stored = percent(stored, env.options.limits.offline_messages_max);
        // The pause begins when the offline store is half full, and has its full length
        // at three quarters.
        let stored = stored.saturating_mul(2).saturating_sub(STOPPED_PERCENT);

        let share = |(sid, is_reader)| {
            self.queue_percent(sid, env)
                .max(if is_reader { stored } else { 0 })
        };
        let fullest = connected
            .into_iter()
            .map(share)
            .max()
            .unwrap_or(0)
            .clamp(SLOW_PERCENT, STOPPED_PERCENT);

        // The square keeps the pause short while stored messages fill the queue only a little
        // beyond the threshold.
        let excess = (fullest - SLOW_PERCENT) as u32;
        let range = (STOPPED_PERCENT - SLOW_PERCENT) as u32;
        // `OVERDUE_AFTER` is the longest useful pause: after it, the inbox stops
        // waiting for the entry.
        OVERDUE_AFTER * excess.pow(2) / range.pow(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hooks::Features;
    use crate::machine::{Arrival, ClusterTime, Effect, Input, Machine, Timestamp};
    use crate::session::SmEvent;
    use crate::site::link::Cursor;
    use crate::site::{Partition, SiteId};
    use crate::testing::{World, options, stanza};

    #[test]
    fn a_client_without_stream_management_slows_a_backlog_down_until_it_has_read() {
        let mut world = World::new(options());
        world.account("juliet@capulet.lit");
        world.enter("juliet@capulet.lit/balcony");
        let mut session = world.session("juliet@capulet.lit").unwrap().clone();
        let sid = session.resources[0].sid;
        let socket = session.resources[0].socket;
        let now = Timestamp(1);
        let cursor = Cursor::default();
        let arrival = Arrival {
            site: SiteId(1),
            partition: Partition(0),
            cursor,
            written_at: now,
            is_backlog: true,
            is_replay: false,
            overtaker: None,
        };
        let options = &options();
        let features = &Features::new(vec![]);
        let env = Env {
            now: ClusterTime(1),
            date: now,
            random: 1,
            options,
            features,
            queue: Default::default(),
            arrival: Some(&arrival),
        };
        let message = |kind: &str| {
            let addresses = "from='romeo@montague.lit/r' to='juliet@capulet.lit'";
            let body = "x".repeat(10_000);
            Input::Stanza(stanza(&format!(
                "<message type='{kind}' {addresses}><body>{body}</body></message>"
            )))
        };
        let mut step = Step::new(env);
        session.handle(message("chat"), &mut step);
        assert_eq!(
            (session.offline.count(), session.backlog_pause(&env)),
            (0, Duration::ZERO)
        );
        for _ in 0..90 {
            session.handle(message("headline"), &mut step);
        }
        session.handle(message("chat"), &mut step);
        assert_eq!(
            (session.offline.count(), session.backlog_pause(&env)),
            (1, OVERDUE_AFTER)
        );
        for effect in std::mem::take(&mut step.out.effects) {
            if let Effect::Socket(_, ToSocket::ReportWritten(id)) = effect {
                session.handle(
                    Input::SmEvent {
                        sid,
                        socket,
                        event: SmEvent::Written(id),
                    },
                    &mut step,
                );
            }
        }
        assert_eq!(session.backlog_pause(&env), Duration::ZERO);
    }
}
