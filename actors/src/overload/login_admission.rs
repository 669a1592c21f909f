//! Limits the number of logins that a node handles at a time. Resumptions go first, then requests for a session, then
//! logins of clients that have not authenticated yet; each group in the order of arrival. So a large number of logins
//! proceeds at the speed of the store and the owners, and does not delay clients that are logged in.
//!
//! When authentications have waited long, the newest goes first (adaptive LIFO). In the order of arrival, the node would work
//! only for clients that are about to give up, and no login would complete.
//!
//! Domains take turns, and that order applies within each domain.
//! A login holds a permit only while the server works on it, not while it waits for the client.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use muster_cluster::hash64;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{KeyedSemaphore, Permit};
use crate::overload::fair_queue::FairQueue;

/// The maximum time for which a login holds a permit, because a dead owner does not answer.
const HOLD_MAX: Duration = Duration::from_secs(2);
/// When the oldest authentication of a domain has waited for this time, the newest goes first.
const ORDERED_WAIT_MAX: Duration = Duration::from_secs(2);
/// The maximum number of waiting authentications of one domain, and half of all places. Further clients are told to try again later.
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
    /// The places in the queue, by the hash of the domain and by whether the client has authenticated.
    places: KeyedSemaphore<(u64, bool)>,
    state: Mutex<State>,
    waiting: AtomicUsize,
}

#[derive(Default)]
struct State {
    last: u64,
    holders: HashMap<u64, Instant>,
    /// The waiting logins by domain, priority and arrival.
    waiting: BTreeMap<(u64, u8, u64), WaitingLogin>,
    /// Has the domain of each waiting login.
    turns: FairQueue<u64>,
}

struct WaitingLogin {
    sender: oneshot::Sender<LoginPermit>,
    since: Instant,
    _place: Permit<(u64, bool)>,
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
    /// Creates a number of permits, and a queue with a maximum length for one domain.
    pub fn new(at_once_max: usize, waiting_max: usize) -> Arc<Self> {
        let (state, waiting) = (Mutex::default(), AtomicUsize::new(0));
        let places = KeyedSemaphore::fair(2 * waiting_max);
        Arc::new(Self { at_once_max: at_once_max.max(1), places, state, waiting })
    }

    /// Requests a permit.
    pub fn acquire(self: &Arc<Self>, domain: &str, want: LoginPriority) -> AdmissionResult {
        let mut state = self.state.lock();
        if state.holders.len() < self.at_once_max {
            return AdmissionResult::Now(LoginPermit(self.clone(), state.grant()));
        }
        let domain = hash64(domain.as_bytes());
        let Some(_place) = self.places.try_acquire((domain, want != LoginPriority::Authenticate)) else {
            return AdmissionResult::Full;
        };
        let (sender, receiver) = oneshot::channel();
        state.last += 1;
        let position = (domain, want as u8, state.last);
        state.waiting.insert(position, WaitingLogin { sender, since: Instant::now(), _place });
        state.turns.push(Some(domain), domain);
        self.count(&state);
        AdmissionResult::Later(receiver)
    }

    /// The length of the queue.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    fn count(&self, state: &State) {
        self.waiting.store(state.waiting.len(), Ordering::Relaxed);
    }

    /// Releases permits that were held for too long.
    pub fn expire(self: &Arc<Self>, now: Instant) {
        let held = |since: &Instant| now.duration_since(*since) >= HOLD_MAX;
        let over: Vec<u64> =
            self.state.lock().holders.iter().filter(|(_, since)| held(since)).map(|(id, _)| *id).collect();
        over.into_iter().for_each(|id| self.release(id));
    }

    /// Releases a permit, and admits the next login in the queue.
    fn release(self: &Arc<Self>, id: u64) {
        let next = {
            let mut state = self.state.lock();
            if state.holders.remove(&id).is_none() {
                return;
            }
            let next = std::iter::from_fn(|| state.pop()).find(|sender| !sender.is_closed());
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
    /// Removes the most urgent login of the domain that has its turn.
    fn pop(&mut self) -> Option<oneshot::Sender<LoginPermit>> {
        let domain = self.turns.pop()?;
        let mut queue = self.waiting.range((domain, 0, 0)..=(domain, u8::MAX, u64::MAX));
        let (first, oldest) = queue.next()?;
        let is_late = first.1 == LoginPriority::Authenticate as u8
            && oldest.since.elapsed() >= ORDERED_WAIT_MAX
            && !oldest.sender.is_closed();
        let position = *queue.next_back().filter(|_| is_late).map_or(first, |(newest, _)| newest);
        self.waiting.remove(&position).map(|login| login.sender)
    }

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
        match login_admission.acquire("a", want) {
            AdmissionResult::Later(receiver) => receiver,
            AdmissionResult::Now(_) | AdmissionResult::Full => panic!("it should wait"),
        }
    }

    fn now(login_admission: &Arc<LoginAdmission>, want: LoginPriority) -> LoginPermit {
        match login_admission.acquire("a", want) {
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
        assert!(matches!(login_admission.acquire("a", LoginPriority::Authenticate), AdmissionResult::Full));
        let resumption = wait(&login_admission, LoginPriority::Resume);
        assert!(matches!(login_admission.acquire("a", LoginPriority::Resume), AdmissionResult::Full));
        drop((waiting, resumption));
        drop(inside);
        drop(now(&login_admission, LoginPriority::Resume));
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_long_wait_the_newest_authentication_goes_first() {
        use LoginPriority::{Authenticate, Resume};
        let login_admission = LoginAdmission::new(1, 10);
        let inside = now(&login_admission, Authenticate);
        let mut waiting = Vec::from([Authenticate, Resume, Resume].map(|want| wait(&login_admission, want)));
        tokio::time::advance(ORDERED_WAIT_MAX).await;
        waiting.extend([Authenticate; 2].map(|want| wait(&login_admission, want)));
        drop(inside);
        for next in [1, 2, 4, 3, 0] {
            drop(waiting[next].try_recv().expect("it is its turn"));
        }
    }

    #[test]
    fn a_domain_with_a_full_queue_delays_another_by_one_login() {
        let login_admission = LoginAdmission::new(1, 10);
        let inside = now(&login_admission, LoginPriority::Resume);
        let mut flood = [(); 10].map(|()| wait(&login_admission, LoginPriority::Resume));
        let AdmissionResult::Later(mut other) = login_admission.acquire("b", LoginPriority::Authenticate)
        else {
            panic!("it should wait")
        };
        drop(inside);
        drop(flood[0].try_recv().unwrap());
        assert!(other.try_recv().is_ok());
    }
}
