//! The timer of an outbox: it measures the backlog, returns expired entries as errors, and
//! removes confirmed ones.
//!
//! The log is read in pages, so the memory does not depend on the backlog. An outbox without stored
//! entries has no timer.

use std::time::Duration;

use super::log::{Checkpoint, Log};
use super::{Change, Event, Outbox, SITE_LOG, WaitingRequests};
use crate::entities::machine::{Env, Machine, Step, Timestamp, millis};
use crate::model::site::entry::{self, Class, Content, Header, REQUEST_AGE_MAX, Refusal, Totals};
use crate::store::{Page, Write};

/// The number of entries in one read of expiring entries.
const PAGE_ENTRIES: usize = 128;
/// The time after a confirmation at which the backlog is measured and the position is stored.
const REFRESH_DELAY: Duration = Duration::from_secs(1);
/// The longest time between two checks of a backlog. The wall clock and the table of sites
/// can change.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The number of steps in which confirmed entries age.
const REPLAY_STEPS: u64 = 60;

type Entries = Vec<(u64, Vec<u8>)>;

fn replay_step(env: &Env<'_>) -> Duration {
    let period = Duration::from_secs(env.options.links.replay_seconds);
    Duration::from_millis(millis(period) / REPLAY_STEPS).max(REFRESH_DELAY)
}

impl Outbox {
    /// The time at which an entry of this time expires. The entries for a removed
    /// site expire at once.
    fn expiry(&self, at: Timestamp, env: &Env<'_>) -> Timestamp {
        // A restored log can have entries that were delivered since. They must wait for the cursors
        // of the other site.
        let at = env
            .options
            .sites
            .recovered_at()
            .map_or(at, |recovered_at| at.max(recovered_at));
        if self.is_removed(env) {
            Timestamp(0)
        } else {
            at.after(Duration::from_secs(env.options.links.backlog_seconds_max))
        }
    }

    /// Brings the timer forward, if there is work.
    pub(super) fn schedule(&mut self, env: &Env<'_>) {
        let has_entries = self.log.trimmed.number < self.log.last;
        let has_head = self.log.head != self.log.tail;
        let needs_refresh = self.progress.is_dirty || has_entries && !self.progress.is_head_current;
        if self.log.has_replay() {
            self.progress
                .replay_at
                .get_or_insert(env.now.after(replay_step(env)));
        }
        let times = [
            self.progress.timer,
            needs_refresh.then(|| env.now.after(REFRESH_DELAY)),
            has_entries.then(|| env.now.after(CHECK_INTERVAL_MAX)),
            has_head.then(|| env.clocks().time_of(self.expiry(self.log.head_at, env))),
            self.requests
                .map(|requests| env.clocks().time_of(requests.due)),
            self.progress.replay_at,
        ];
        self.progress.timer = times.into_iter().flatten().min();
    }

    pub(super) fn maintain(&mut self, step: &mut Step<'_, Self>) {
        let Some(written) = self.progress.written else {
            return;
        };
        let start = self.log.start();
        if self.is_removed(step)
            && start >= self.log.last
            && self.log.trimmed.number < self.log.last
        {
            return self.remove_all(step);
        }
        self.age_confirmed(step);
        if self.progress.is_dirty {
            self.store(self.log.clone(), vec![], step);
        }
        let is_expired = self.expiry(self.log.head_at, step) <= step.date;
        let is_current = std::mem::replace(&mut self.progress.is_head_current, true);
        if start < self.log.last && (is_expired || !is_current) {
            let end = (written == self.log.last).then_some((written, self.log.tail));
            let limit = if is_expired { PAGE_ENTRIES } else { 1 };
            self.read(start, written, limit, step, move |outbox, page, step| {
                outbox.expire(page, end, step)
            });
        }
        if let Some(requests) = self
            .requests
            .filter(|it| !it.due.is_pending(step.date, REQUEST_AGE_MAX))
        {
            self.check_requests(requests, written, step);
        }
    }

    /// Reads at most `limit` entries with numbers above `after` and up to `until`.
    fn read<F>(&mut self, after: u64, until: u64, limit: usize, step: &mut Step<'_, Self>, then: F)
    where
        F: FnOnce(&mut Self, Entries, &mut Step<'_, Self>) + Send + 'static,
    {
        self.progress.open_queries += 1;
        let page = Page {
            after: Some(after),
            before: Some(until + 1),
            limit,
            newest: false,
        };
        step.query(
            SITE_LOG.page(self.address(), page),
            move |outbox, reply, step| {
                outbox.progress.open_queries -= 1;
                outbox.progress.timer = None;
                if let Ok(entries) = reply {
                    then(outbox, entries, step);
                    return outbox.schedule(step);
                }
                outbox.progress.is_head_current = false;
                outbox.progress.timer = Some(step.now.after(REFRESH_DELAY));
            },
        );
    }

    /// Removes the expired entries at the start of the backlog, and notes the first other
    /// one. `end` has the last number and the totals at the time of the query, if all entries
    /// were written then.
    fn expire(&mut self, page: Entries, end: Option<(u64, Totals)>, step: &mut Step<'_, Self>) {
        let mut log = self.log.clone();
        let mut writes = vec![];
        let is_removed = self.is_removed(step);
        if log.confirmed >= log.last {
            return;
        }
        let mut is_current = false;
        if let Some((last, tail)) = end.filter(|_| page.is_empty()) {
            // Only requests were waiting, and they have timed out.
            (log.head, log.head_at, log.expired, is_current) = (tail, step.date, last, true);
        }
        for (number, entry) in page {
            let Some((header, content)) = Header::split(&entry) else {
                writes.extend(self.set_aside(number, &entry));
                continue;
            };
            (log.head, log.head_at) = (header.before, header.at);
            if number <= log.confirmed || self.expiry(header.at, step) > step.date {
                is_current = true;
                break;
            }
            (log.expired, log.head) = (number, header.before.with(content.len() as u64));
            if (matches!(header.class, Class::Answer | Class::Reserved) || number <= log.delivered)
                && !is_removed
            {
                log.kept += 1;
            } else {
                log.lost_slots
                    .extend(header.class.needs_repair().then_some(header.slot));
                writes.extend(self.give_up(number, &entry, step));
            }
        }
        self.progress.is_head_current &= is_current;
        if log.expired != self.log.expired || !writes.is_empty() {
            self.store(log, writes, step);
        } else if log != self.log {
            self.commit(Change::Log(Box::new(log)), step);
        }
    }

    /// Answers the requests in the next page of their range that have waited too long.
    fn check_requests(
        &mut self,
        requests: WaitingRequests,
        written: u64,
        step: &mut Step<'_, Self>,
    ) {
        let after = requests.after.max(self.log.start());
        let until = requests.last.min(written);
        self.read(
            after,
            until,
            PAGE_ENTRIES,
            step,
            move |outbox, page, step| {
                let Some(mut requests) = outbox.requests else {
                    return;
                };
                let mut writes = vec![];
                if page.is_empty() {
                    requests.after = requests.after.max(until);
                    requests.due = step.date.after(REFRESH_DELAY);
                }
                for (number, entry) in page {
                    let request =
                        Header::split(&entry).filter(|(header, _)| header.class == Class::Request);
                    if let Some((header, _)) = request.filter(|_| number > outbox.log.start()) {
                        requests.due = header.at.after(REQUEST_AGE_MAX);
                        if requests.due.is_pending(step.date, REQUEST_AGE_MAX) {
                            break;
                        }
                        writes.extend(outbox.give_up(number, &entry, step));
                    }
                    requests.after = requests.after.max(number);
                }
                outbox.commit(
                    Change::Requests(Some(requests).filter(|it| it.after < it.last)),
                    step,
                );
                if !writes.is_empty() {
                    outbox.progress.is_head_current = false;
                    step.persist(writes);
                }
            },
        );
    }

    /// Returns an entry to its sender. The result removes it from the log.
    fn give_up(&mut self, number: u64, entry: &[u8], step: &mut Step<'_, Self>) -> Vec<Write> {
        let decoded =
            Header::split(entry).and_then(|(header, json)| Some((header, Content::decode(json)?)));
        let Some((header, content)) = decoded else {
            return self.set_aside(number, entry);
        };
        let refusal = if self.is_removed(step) {
            Refusal::Removed
        } else {
            Refusal::Expired
        };
        self.progress.events.push(Event::Refused(refusal));
        if number > self.log.delivered
            && let Some(error) = content.error(header.class, refusal.error(self.site, step.options))
        {
            step.route(error);
        }
        vec![SITE_LOG.remove(self.address(), number)]
    }

    fn set_aside(&mut self, number: u64, entry: &[u8]) -> Vec<Write> {
        self.progress.events.push(Event::Unreadable(number));
        let address = self.address();
        vec![
            entry::set_aside(address.as_str(), number, entry),
            SITE_LOG.remove(&address, number),
        ]
    }

    /// Removes the confirmed entries whose replay period has ended. The period pauses
    /// while the link is down.
    fn age_confirmed(&mut self, step: &mut Step<'_, Self>) {
        if self
            .progress
            .replay_at
            .take_if(|at| *at <= step.now)
            .is_none()
            || step.options.sites.is_down(self.site)
        {
            return;
        }
        let mut log = self.log.clone();
        if !log.age(millis(replay_step(step)), &step.options.links) {
            return self.commit(Change::Log(Box::new(log)), step);
        }
        let trim = (log.trimmed != self.log.trimmed)
            .then(|| SITE_LOG.trim(self.address(), log.trimmed.number));
        self.store(log, trim.into_iter().collect(), step);
    }

    /// Removes the log for a removed site.
    fn remove_all(&mut self, step: &mut Step<'_, Self>) {
        let last = self.log.last;
        let mut log = Log {
            checkpoints: Default::default(),
            lost_slots: Default::default(),
            ..self.log.clone()
        };
        log.confirm(last);
        log.trim(Checkpoint {
            number: last,
            bytes: log.tail.bytes,
            age_millis: 0,
        });
        self.progress.replay_at = None;
        self.store(log, vec![SITE_LOG.trim(self.address(), last)], step);
    }
}
