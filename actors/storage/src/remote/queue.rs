//! The requests that wait for one worker, and their timeouts.
//!
//! A request with a timeout fails if it has not been sent within `storage.timeout_ms`. After that
//! it has the same time again. The writes of accepted messages wait without a limit, so a slow
//! store causes no retry. The store has an outage if the worker completes nothing in that time. An
//! outage ends no attempt: the worker decides that.

use std::collections::{HashSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, error::TryRecvError};
use tokio::sync::oneshot;
use tokio::time::{self, Instant};

use super::{Request, RequestBody, WorkerState};
use crate::outage;

/// A group ends when it has this number of requests.
const GROUP_MAX: usize = 512;
/// The number of checks of the timeouts within one timeout.
const CHECKS: u32 = 50;
/// The reason of an outage without an error.
pub(crate) const LATE: &str = "no answer in time";

/// The store is closed, and its worker must end.
pub(super) struct Closed;

/// The receiving side of a worker.
pub(super) struct Queue {
    channel: UnboundedReceiver<Request>,
    state: Arc<WorkerState>,
    /// The name of the product, for log lines.
    server: &'static str,
    timeout: Duration,
    /// The requests that are not sent yet, in the order of the calls. The budget of the
    /// store limits them.
    waiting: VecDeque<Request>,
    /// The time of the last success, or the end of the following idle time.
    progress_at: Instant,
    /// The last error since then.
    error: Option<String>,
    /// Set when the store has been closed.
    closing: Option<Closing>,
}

/// The state of a worker whose store has been closed.
struct Closing {
    /// The time until which the worker still serves earlier requests.
    until: Instant,
    /// The caller of `close` waits until this sender is dropped.
    _done: Option<oneshot::Sender<()>>,
}

impl Queue {
    pub(super) fn new(
        channel: UnboundedReceiver<Request>,
        state: Arc<WorkerState>,
        server: &'static str,
        timeout: Duration,
    ) -> Self {
        Self {
            channel,
            state,
            server,
            timeout,
            waiting: VecDeque::new(),
            progress_at: Instant::now(),
            error: None,
            closing: None,
        }
    }

    /// Waits for a request, at most for `time_max`. Returns whether any request waits.
    pub(super) async fn wait(&mut self, time_max: Duration) -> Result<bool, Closed> {
        self.receive();

        if self.waiting.is_empty() && self.closing.is_none() {
            if let Ok(request) = time::timeout(time_max, self.channel.recv()).await {
                self.push(request);
            }
            // Idle time must not count as time without progress.
            if self.error.is_none() {
                self.progress_at = self
                    .waiting
                    .front()
                    .map_or_else(Instant::now, |first| first.queued_at);
            }
        }

        match &self.closing {
            Some(closing) if self.waiting.is_empty() || Instant::now() >= closing.until => {
                Err(Closed)
            }
            _ => Ok(!self.waiting.is_empty()),
        }
    }

    /// Moves the requests that have arrived from the channel to `waiting`, without blocking.
    fn receive(&mut self) {
        while self.closing.is_none() {
            match self.channel.try_recv() {
                Err(TryRecvError::Empty) => return,
                request => self.push(request.ok()),
            }
        }
    }

    /// Queues a request, or begins to close. `None` means that all senders are dropped, which
    /// closes the worker too.
    fn push(&mut self, request: Option<Request>) {
        let done = match request {
            None => None,
            Some(Request {
                body: RequestBody::Close(done),
                ..
            }) => Some(done),
            Some(mut request) => {
                let following = std::mem::take(&mut request.following);
                self.waiting.push_back(request);
                return self.waiting.extend(following);
            }
        };

        self.closing = Some(Closing {
            until: Instant::now() + self.timeout,
            _done: done,
        });
    }

    /// Awaits the work of the worker, and checks the timeouts meanwhile. `sent` has the
    /// requests of that work.
    pub(super) async fn during<T>(
        &mut self,
        sent: &[Request],
        work: impl Future<Output = T>,
    ) -> Result<T, Closed> {
        let mut work = pin!(work);
        loop {
            if let Ok(result) = time::timeout(self.timeout / CHECKS, &mut work).await {
                return Ok(result);
            }

            self.expire(sent);
            if self
                .closing
                .as_ref()
                .is_some_and(|closing| Instant::now() >= closing.until)
            {
                return Err(Closed);
            }
        }
    }

    /// Reports an outage if it is due. Fails the requests that have timed out, and removes
    /// those without a caller.
    fn expire(&mut self, sent: &[Request]) {
        self.receive();
        let now = Instant::now();
        let timeout = self.timeout;
        if self.is_overdue(now) && !self.state.outage.is_failing() {
            self.report_outage();
        }

        let is_expired =
            |request: &Request| request.has_timeout() && now >= request.queued_at + timeout;
        let is_failing = self.state.outage.is_failing();
        let reason = if is_failing {
            self.error.as_deref().unwrap_or(LATE)
        } else {
            "it is overloaded"
        };

        for it in sent
            .iter()
            .filter(|request| is_failing && is_expired(request))
        {
            it.fail(reason);
        }
        self.waiting.retain(|request| {
            let is_removed = is_expired(request) || request.is_abandoned();
            if is_removed {
                self.state.unanswered.fetch_sub(1, Ordering::SeqCst);
                request.fail(reason);
            }
            !is_removed
        });
    }

    fn is_overdue(&self, now: Instant) -> bool {
        now >= self.progress_at + self.timeout
    }

    /// Takes the next group of requests. It ends at `bytes_max` or at [`GROUP_MAX`] requests.
    ///
    /// If not all waiting requests fit, those with a timeout get the first half of the group, so
    /// that they do not expire behind writes that can wait. A request never overtakes an earlier
    /// one of the same slot.
    pub(super) fn take_group(&mut self, bytes_max: usize) -> Vec<Request> {
        self.expire(&[]);

        let mut group = Vec::new();
        let mut bytes = 0;
        // The following queries of a request have no bytes, so they stay with the first one.
        let fits = |next: &Request, count: usize, bytes: usize, parts: usize| {
            next.bytes == 0 || (parts * count < GROUP_MAX && parts * bytes < bytes_max)
        };

        if self.waiting.len() > GROUP_MAX
            || self.waiting.iter().map(|it| it.bytes).sum::<usize>() > bytes_max
        {
            let mut passed = HashSet::new();
            for request in std::mem::take(&mut self.waiting) {
                let is_first = !request.slots().any(|slot| passed.contains(&slot));
                if request.has_timeout() && is_first && fits(&request, group.len(), bytes, 2) {
                    bytes += request.bytes;
                    group.push(request);
                } else {
                    passed.extend(request.slots());
                    self.waiting.push_back(request);
                }
            }
            // The oldest request always gets a place.
            bytes = bytes.min(bytes_max / 2);
        }

        while let Some(request) = self
            .waiting
            .pop_front_if(|next| fits(next, group.len(), bytes, 1))
        {
            bytes += request.bytes;
            group.push(request);
        }
        group
    }

    /// The server has executed this number of requests, or has answered a probe.
    pub(super) fn record_success(&mut self, requests: usize) {
        self.progress_at = Instant::now();
        self.error = None;
        outage::record_success(&self.state.outage);
        self.state.unanswered.fetch_sub(requests, Ordering::SeqCst);
    }

    /// An attempt has failed. Its group is first in the queue again, or fails if nothing has
    /// succeeded within the timeout.
    pub(super) fn record_failure(&mut self, group: Vec<Request>, error: String) {
        let now = Instant::now();
        self.error = Some(error.clone());
        if self.is_overdue(now) {
            self.report_outage();
            self.progress_at = now;
            self.state
                .unanswered
                .fetch_sub(group.len(), Ordering::SeqCst);
            for request in group {
                request.fail(&error);
            }
        } else {
            for request in group.into_iter().rev() {
                self.waiting.push_front(request);
            }
        }

        self.expire(&[]);
    }

    /// Makes the store unreachable until the next success.
    pub(super) fn report_outage(&self) {
        let outage = &self.state.outage;
        let error = self.error.as_deref().unwrap_or(LATE);
        // Only the wording depends on the text: the log line names the server once.
        if error.contains(self.server) {
            outage::record_failure(outage, error)
        } else {
            outage::record_failure(outage, format_args!("{}: {error}", self.server))
        }
    }
}
