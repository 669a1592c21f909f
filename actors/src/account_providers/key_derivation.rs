//! Derives credentials from passwords on blocking threads. Arbiters stay responsive, and
//! some cores stay free.
//!
//! A derivation needs a permit. A `share` names a client's domain and network, and the shares take
//! turns for the permits. A simulation runs all nodes on one thread, and needs none.

use std::sync::LazyLock;
use std::task::Poll;
use std::thread::available_parallelism;
use std::time::Duration;

use muster_cluster::simulation;
use muster_proto::registries::Registries;
use muster_proto::sasl::{self, Credentials, Failure, PasswordError, Refusal};
use muster_proto::store::StoreError;
use tokio::task::{JoinError, spawn_blocking};

use crate::overload::{FairSemaphore, ShareKey};

// queue: Password hashes of logins | half of the cores; {LOGIN_WAIT_MAX} of waiting | FIFO, domains and their networks in turn | – | The login gets `temporary-auth-failure`. A client that leaves causes no hash.

/// Derivations that run at once. One domain can use half of the cores, and one more permit is
/// left for the others.
static PERMITS: LazyLock<FairSemaphore> = LazyLock::new(|| {
    let half = available_parallelism().map_or(1, usize::from).div_ceil(2);
    FairSemaphore::new(half + 1, half)
});

/// The time for which a login waits for its derivation. In a longer queue, each client would leave
/// before its answer.
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(10);

/// Derives credentials for both hashes, with new salts.
///
/// # Errors
/// The password is empty or has prohibited characters.
pub fn derive(password: &str, iterations: u32) -> Result<Credentials, PasswordError> {
    Credentials::derive(password, seed(), iterations)
}

/// Runs [`sasl::is_password`] on a blocking thread when `share` has a permit.
///
/// # Errors
/// Too many logins wait, or the runtime ends.
pub async fn is_password(
    password: &str,
    found: Option<Credentials>,
    iterations: u32,
    share: ShareKey,
) -> Result<bool, StoreError> {
    let password = password.to_owned();
    offload_login(share, move || {
        sasl::is_password(&password, found.as_ref(), iterations)
    })
    .await
}

/// As [`offload`], for a login. The login fails if it gets no permit in time.
pub(crate) async fn offload_login<T: Send + 'static>(
    share: ShareKey,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StoreError> {
    let permit = if simulation::is_active() {
        Ok(None)
    } else {
        tokio::time::timeout(LOGIN_WAIT_MAX, PERMITS.acquire(share))
            .await
            .map(Some)
    };
    let permit = permit
        .map_err(|_| StoreError::Unavailable("too many passwords wait for their check".into()))?;

    offload_with(async { permit }, work)
        .await
        .map_err(|error| StoreError::Failed(error.to_string()))
}

/// Runs the work of a login, unless its domain stops checking logins meanwhile. A derivation that
/// waits then leaves the queue.
pub(crate) async fn while_active<T>(
    registries: &Registries,
    domain: &str,
    work: impl Future<Output = T>,
) -> Result<T, Refusal> {
    let mut work = std::pin::pin!(work);
    // A domain that is suspended or being removed refuses here. One that is suspended with a reason
    // still checks logins, because only correct credentials may reveal that reason. The check runs
    // only when the task is woken.
    std::future::poll_fn(|cx| match registries.refusal_before_login(domain) {
        Some(why) => Poll::Ready(Err(Failure::AccountDisabled.because(why))),
        None => work.as_mut().poll(cx).map(Ok),
    })
    .await
}

/// Unpredictable bytes.
pub fn seed<const N: usize>() -> [u8; N] {
    if !simulation::is_active() {
        return rand::random();
    }
    std::array::from_fn(|_| simulation::random().to_le_bytes()[0])
}

/// Runs a key derivation on a blocking thread when the domain has a permit.
///
/// # Errors
/// As [`offload_with`].
pub fn offload<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
    domain: &str,
    work: F,
) -> impl Future<Output = Result<T, JoinError>> + use<T, F> {
    let permit = (!simulation::is_active()).then(|| PERMITS.acquire(domain.into()));
    offload_with(async { Some(permit?.await) }, work)
}

/// Runs slow work on a blocking thread when it has its permit. A simulation, which has one
/// thread, runs it at once.
///
/// # Errors
/// The work panicked, or the runtime ends.
pub async fn offload_with<T: Send + 'static>(
    permit: impl Future<Output: Send + 'static>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if simulation::is_active() {
        return Ok(work());
    }

    // The thread holds the permit, because the work continues after its client has disconnected.
    let permit = permit.await;
    spawn_blocking(move || {
        let _permit = permit;
        work()
    })
    .await
}

#[test]
fn a_login_that_waits_does_no_work_after_a_suspension() {
    use futures_util::FutureExt;

    let options = muster_proto::testing::options();
    let (give_permit, permit) = tokio::sync::oneshot::channel();
    let mut login = Box::pin(while_active(&options, "capulet.lit", permit));
    assert!((&mut login).now_or_never().is_none());
    options.domains.update("capulet.lit", |it| {
        it.state = muster_proto::domains::DomainState::Suspended
    });
    give_permit.send(()).unwrap();
    assert!(login.now_or_never().unwrap().is_err());
}

/// The tests of a process share [`PERMITS`], so only one at a time may take all
/// permits of a domain.
#[cfg(test)]
static EXCLUSIVE_TEST: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

#[cfg(test)]
#[tokio::test(start_paused = true)]
async fn a_login_that_gets_no_permit_in_time_fails_without_work() {
    let _exclusive = EXCLUSIVE_TEST.lock().await;
    let half = available_parallelism().map_or(1, usize::from).div_ceil(2);
    let _permits =
        futures_util::future::join_all((0..half).map(|_| PERMITS.acquire("busy.lit".into()))).await;
    let derived = offload_login::<()>("busy.lit".into(), || unreachable!()).await;
    assert!(matches!(derived, Err(StoreError::Unavailable(_))));
}

#[cfg(test)]
#[tokio::test]
async fn networks_take_turns_in_the_queue_of_password_hashes() {
    use futures_util::FutureExt;

    let _exclusive = EXCLUSIVE_TEST.lock().await;
    let half = available_parallelism().map_or(1, usize::from).div_ceil(2);
    let mut permits =
        futures_util::future::join_all((0..half).map(|_| PERMITS.acquire("busy.lit".into()))).await;

    let mut checks = [1_u8, 1, 2].map(|network| {
        let share = ShareKey::of_network("busy.lit", std::net::IpAddr::from([10, 0, network, 1]));
        Box::pin(is_password("wrong", None, 2, share))
    });
    assert!(
        checks
            .iter_mut()
            .all(|check| check.now_or_never().is_none())
    );

    // The second check is not polled again, so it would keep the only free permit.
    drop(permits.pop());
    assert_eq!((&mut checks[0]).await, Ok(false));
    assert_eq!((&mut checks[2]).await, Ok(false));
}
