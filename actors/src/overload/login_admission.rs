//! Limits the number of logins that a node handles at a time. Resumptions go first, then requests for a session, then
//! logins of clients that have not authenticated yet; each group in the order of arrival. So a large number of logins
//! proceeds at the speed of the store and the owners, and does not delay clients that are logged in.
//!
//! A login holds a permit only while the server works on it, not while it waits for the client.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

/// The maximum time for which a login holds a permit, because a dead owner does not answer.
const HOLD_MAX: Duration = Duration::from_secs(2);
/// The maximum number of logins that wait. Further clients are told to try again later.
pub const WAITING_MAX: usize = 10_000;

/// The kind of a client's request, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginPriority {
    /// A resumption (XEP-0198).
    Resume,
    /// A new session.
    Bind,
    /// An authentication: its keys are read from the store.
    Authenticate,
}

/// The permits for logins, and the queue of waiting clients.
pub struct LoginAdmission {
    at_once_max: usize,
    waiting_max: usize,
    state: Mutex<State>,
    waiting: AtomicUsize,
}

#[derive(Default)]
struct State {
    last: u64,
    holders: HashMap<u64, Instant>,
    waiting: [VecDeque<oneshot::Sender<LoginPermit>>; 3],
}

/// The permit for one login. Dropping it releases it.
pub struct LoginPermit(Arc<LoginAdmission>, u64);

/// The answer to a request for a permit.
pub enum AdmissionResult {
    /// The login can proceed.
    Now(LoginPermit),
    /// The login has to wait.
    Later(oneshot::Receiver<LoginPermit>),
    /// The queue is full.
    Full,
}

impl LoginAdmission {
    /// Creates a number of permits, and a queue with a maximum length.
    pub fn new(at_once_max: usize, waiting_max: usize) -> Arc<Self> {
        let (state, waiting) = (Mutex::default(), AtomicUsize::new(0));
        Arc::new(Self { at_once_max: at_once_max.max(1), waiting_max, state, waiting })
    }

    /// Requests a permit.
    pub fn acquire(self: &Arc<Self>, want: LoginPriority) -> AdmissionResult {
        let mut state = self.state();
        if state.holders.len() < self.at_once_max {
            return AdmissionResult::Now(LoginPermit(self.clone(), state.grant()));
        }
        if self.waiting() >= self.waiting_max {
            return AdmissionResult::Full;
        }
        let (sender, receiver) = oneshot::channel();
        state.waiting[want as usize].push_back(sender);
        self.count(&state);
        AdmissionResult::Later(receiver)
    }

    /// The length of the queue.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        super::lock(&self.state)
    }

    fn count(&self, state: &State) {
        self.waiting.store(state.waiting.iter().map(VecDeque::len).sum(), Ordering::Relaxed);
    }

    /// Releases permits that were held for too long.
    pub fn expire(self: &Arc<Self>, now: Instant) {
        let held = |since: &Instant| now.duration_since(*since) >= HOLD_MAX;
        let over: Vec<u64> =
            self.state().holders.iter().filter(|(_, since)| held(since)).map(|(id, _)| *id).collect();
        over.into_iter().for_each(|id| self.release(id));
    }

    /// Releases a permit, and admits the next login in the queue.
    fn release(self: &Arc<Self>, id: u64) {
        let next = {
            let mut state = self.state();
            if state.holders.remove(&id).is_none() {
                return;
            }
            let next = state.waiting.iter_mut().find_map(|queue| {
                std::iter::from_fn(|| queue.pop_front()).find(|sender| !sender.is_closed())
            });
            self.count(&state);
            next.map(|sender| (sender, state.grant()))
        };
        if let Some((sender, id)) = next {
            // If that login has ended meanwhile, its permit is released again.
            drop(sender.send(LoginPermit(self.clone(), id)));
        }
    }
}

impl State {
    fn grant(&mut self) -> u64 {
        self.last += 1;
        self.holders.insert(self.last, Instant::now());
        self.last
    }
}

impl Drop for LoginPermit {
    fn drop(&mut self) {
        self.0.release(self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait(login_admission: &Arc<LoginAdmission>, want: LoginPriority) -> oneshot::Receiver<LoginPermit> {
        match login_admission.acquire(want) {
            AdmissionResult::Later(receiver) => receiver,
            AdmissionResult::Now(_) | AdmissionResult::Full => panic!("it should wait"),
        }
    }

    fn now(login_admission: &Arc<LoginAdmission>, want: LoginPriority) -> LoginPermit {
        match login_admission.acquire(want) {
            AdmissionResult::Now(pass) => pass,
            AdmissionResult::Later(_) | AdmissionResult::Full => panic!("there should be a place"),
        }
    }

    #[test]
    fn resumptions_go_before_new_sessions() {
        let login_admission = LoginAdmission::new(1, 10);
        let inside = now(&login_admission, LoginPriority::Authenticate);
        let mut waiting: Vec<_> = [
            LoginPriority::Authenticate,
            LoginPriority::Bind,
            LoginPriority::Authenticate,
            LoginPriority::Resume,
            LoginPriority::Bind,
            LoginPriority::Resume,
        ]
        .into_iter()
        .map(|want| wait(&login_admission, want))
        .collect();
        assert_eq!(login_admission.waiting(), 6);
        drop(inside);
        for next in [3, 5, 1, 4, 0, 2] {
            let pass = waiting[next].try_recv().expect("it is its turn");
            assert_eq!(waiting.iter_mut().filter_map(|other| other.try_recv().ok()).count(), 0);
            drop(pass);
        }
        drop(now(&login_admission, LoginPriority::Authenticate));
    }

    #[test]
    fn ended_logins_release_their_place_in_the_queue() {
        let login_admission = LoginAdmission::new(2, 10);
        let (one, other) = (
            now(&login_admission, LoginPriority::Authenticate),
            now(&login_admission, LoginPriority::Authenticate),
        );
        let (left, mut stays) = (
            wait(&login_admission, LoginPriority::Bind),
            wait(&login_admission, LoginPriority::Authenticate),
        );
        drop(left);
        drop(one);
        assert!(stays.try_recv().is_ok());
        drop(other);
        let both =
            [now(&login_admission, LoginPriority::Resume), now(&login_admission, LoginPriority::Resume)];
        assert_eq!(login_admission.waiting(), 0);
        drop(both);
    }

    #[test]
    fn permits_expire_and_are_released_once() {
        let login_admission = LoginAdmission::new(1, 10);
        let slow = now(&login_admission, LoginPriority::Bind);
        let (mut next, mut after) =
            (wait(&login_admission, LoginPriority::Bind), wait(&login_admission, LoginPriority::Bind));
        login_admission.expire(Instant::now());
        assert!(next.try_recv().is_err());
        login_admission.expire(Instant::now() + HOLD_MAX);
        let inside = next.try_recv().expect("the place is given to the next");
        drop(slow);
        assert!(after.try_recv().is_err(), "it was not its place any more");
        drop(inside);
        assert!(after.try_recv().is_ok());
    }

    #[test]
    fn the_queue_is_limited() {
        let login_admission = LoginAdmission::new(1, 2);
        let inside = now(&login_admission, LoginPriority::Authenticate);
        let waiting = [
            wait(&login_admission, LoginPriority::Authenticate),
            wait(&login_admission, LoginPriority::Authenticate),
        ];
        assert!(matches!(login_admission.acquire(LoginPriority::Resume), AdmissionResult::Full));
        drop(waiting);
        drop(inside);
        drop(now(&login_admission, LoginPriority::Resume));
    }
}
