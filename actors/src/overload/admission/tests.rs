//! Tests of the queue and its permits. The simulation tests their behaviour under load.

use std::future::{pending, ready};

use futures_util::FutureExt;
use jid::BareJid;
use muster_proto::options::Limits;

use super::*;

const ATTACKER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
pub(super) const USER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));
const OTHER_NETWORK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(198, 51, 100, 1));

pub(super) fn queue() -> Arc<AdmissionQueue> {
    AdmissionQueue::new(&[], AddressLimits::new(Limits::default()))
}

pub(super) fn juliet() -> BareJid {
    BareJid::new("juliet@capulet.lit").unwrap()
}

/// The permit of a client at a listener with rate limits.
pub(super) async fn admitted(queue: &Arc<AdmissionQueue>, address: IpAddr) -> LoginPermit {
    queue.acquire(PeerClass::Client, address, true, pending()).await.unwrap()
}

fn expire_all(queue: &AdmissionQueue) {
    let mut state = queue.state.lock();
    for number in Vec::from_iter(state.held.keys().copied()) {
        state.release(number);
    }
}

/// A queue whose permits all belong to logins that wait for a slow server.
pub(crate) fn fill(queue: &Arc<AdmissionQueue>) -> Vec<impl Sized + use<>> {
    let path = |network: usize| Path::new(PeerClass::Client, [10, 0, network as u8, 1].into());
    let permits = queue.state.lock().window.permits();
    let entries = Vec::from_iter((0..permits).map(|network| queue.enter(path(network)).0));
    for holder in queue.state.lock().held.values_mut() {
        (holder.expires_at, holder.was_slow) = (Duration::MAX, true);
        holder.awaits_server_since = Some(Duration::ZERO);
    }
    entries
}

#[actix::test]
async fn a_connection_that_leaves_or_waits_too_long_gives_up_its_place() {
    tokio::time::pause();
    let queue = queue();
    let _all = fill(&queue);
    assert_eq!(queue.acquire(PeerClass::Client, USER, false, ready(())).await.err(), Some(NotAdmitted::Left));
    let since = tokio::time::Instant::now();
    assert_eq!(
        queue.acquire(PeerClass::Client, USER, false, pending()).await.err(),
        Some(NotAdmitted::TimedOut)
    );
    assert_eq!((since.elapsed().as_secs(), queue.waiting()), (WAIT_MAX.as_secs(), 0));
}

#[actix::test]
async fn a_flood_delays_another_address_and_an_administrator_by_one_turn_each() {
    let queue = queue();
    let mut all = fill(&queue);
    let enter = |class, address| queue.enter(Path::new(class, address));
    let _flood = [(); 500].map(|()| enter(PeerClass::Web, ATTACKER));
    queue.note_administrator("2001:db8::1".parse().unwrap());
    let others = [USER, "2001:db8::1".parse().unwrap()].map(|it| enter(queue.web_class(it), it));
    assert_eq!(queue.web_class(USER), PeerClass::Web);
    all.truncate(all.len() - 3);
    assert!(others.into_iter().all(|(_, turn)| matches!(turn.now_or_never(), Some(Ok(_)))));
}

#[actix::test]
async fn the_window_shrinks_if_a_thread_notices_a_turn_late() {
    let queue = queue();
    let all = fill(&queue);
    let mut acquired = std::pin::pin!(queue.acquire(PeerClass::Web, USER, false, pending()));
    assert!(acquired.as_mut().now_or_never().is_none());
    // Work at the latest time does not decay.
    queue.state.lock().window.charge(Duration::from_secs(1), false, Duration::MAX);
    let path = Path::new(PeerClass::Web, USER);
    let number = queue.state.lock().last_number;
    queue.state.lock().waiting.remove(path, number).unwrap().send(Duration::ZERO).unwrap();
    acquired.await.unwrap();
    assert!(queue.state.lock().window.permits() < all.len());
}

#[actix::test]
async fn the_permit_of_a_session_lasts_until_its_requests_are_answered() {
    let queue = queue();
    let mut permit = admitted(&queue, USER).await;
    let awaits_server = |permit: &mut LoginPermit| {
        permit.record(clock::now(), false);
        queue.state.lock().held.values().map(|it| it.awaits_server_since.is_some()).next()
    };
    permit.begin_request();
    permit.note_login();
    permit.begin_session(&juliet());
    assert_eq!(awaits_server(&mut permit), Some(false));
    (0..2).for_each(|_| permit.begin_request());
    permit.end_request();
    assert_eq!(awaits_server(&mut permit), Some(true));
    permit.end_request();
    assert_eq!(awaits_server(&mut permit), Some(false));
    expire_all(&queue);
    assert_eq!(awaits_server(&mut permit), None);
    permit.begin_request();
    assert_eq!(awaits_server(&mut permit), Some(true), "an expired permit returns with a request");
    drop(permit);
    assert!(queue.state.lock().held.is_empty());
}

#[actix::test]
async fn admitted_logins_are_delayed_while_online_users_wait() {
    let queue = queue();
    let _permit = admitted(&queue, USER).await;
    for (seconds, delayed) in [(0, 0), (1, 1)] {
        queue.state.lock().window.set_load(1.0, Duration::from_secs(seconds), Held::default());
        assert_eq!(queue.delayed(), delayed);
    }
}

#[actix::test]
async fn the_handshake_of_a_peer_that_has_paused_waits_for_one_turn_of_a_flood() {
    let queue = queue();
    let mut permit = admitted(&queue, USER).await;
    assert_eq!(permit.run(ready(1)).now_or_never(), Some(1));
    expire_all(&queue);
    let mut all = fill(&queue);
    let _flood = [(); 500].map(|()| queue.enter(Path::new(PeerClass::Client, USER)));
    assert_eq!(permit.run(ready(2)).now_or_never(), None);
    all.truncate(all.len() - 2);
    assert_eq!(permit.run(ready(3)).now_or_never(), Some(3));
}

#[actix::test]
async fn one_network_leaves_a_third_of_the_permits_to_the_others() {
    let queue = queue();
    let _flood = Vec::from_iter(
        (0..250).map(|host| queue.enter(Path::new(PeerClass::Client, [192, 0, 2, host].into()))),
    );

    let others = [(); 6].map(|()| queue.enter(Path::new(PeerClass::Client, OTHER_NETWORK)));

    assert_eq!(queue.state.lock().window.permits(), 16);
    assert_eq!(queue.waiting(), 250 - 11 + others.len() - 5);
}

#[actix::test]
async fn an_expired_permit_returns_only_after_a_login_and_then_delays_only_its_own_network() {
    let queue = queue();
    let mut permits = Vec::new();
    for _ in 0..50 {
        permits.push(admitted(&queue, ATTACKER).await);
        expire_all(&queue);
    }
    let mut request = |has_logged_in| {
        for permit in &mut permits {
            if has_logged_in {
                permit.note_login();
            }
            permit.begin_request();
            permit.record(clock::now(), false);
        }
        queue.state.lock().held.len()
    };

    assert_eq!(request(false), 0);
    assert_eq!(request(true), 50);
    let _others = [USER, OTHER_NETWORK].map(|address| queue.enter(Path::new(PeerClass::Client, address)));
    assert_eq!(queue.waiting(), 1);
}

#[actix::test]
async fn only_one_session_of_an_account_has_a_permit() {
    let queue = queue();
    let mut first = admitted(&queue, USER).await;
    let mut second = admitted(&queue, OTHER_NETWORK).await;

    assert!(first.begin_session(&juliet()));
    assert!(!second.begin_session(&juliet()));

    drop(first);
    assert!(admitted(&queue, USER).await.begin_session(&juliet()));
}

#[actix::test]
async fn input_beyond_that_of_a_login_needs_a_further_turn() {
    let queue = queue();
    let mut permit = admitted(&queue, ATTACKER).await;
    expire_all(&queue);
    let mut all = fill(&queue);
    let mut read = || {
        let bytes = std::future::poll_fn(|cx| permit.poll_input(cx)).now_or_never();
        bytes.inspect(|_| permit.count_input(1))
    };

    assert_eq!((0..1_000).filter_map(|_| read()).count(), 32);

    all.pop();
    assert_eq!(read(), Some(4_096));
}

/// The times are fixed, so the bucket gets no new tokens during this test.
#[test]
fn the_rate_of_an_address_counts_only_turns_without_a_login() {
    let mut peers = Peers::new(AddressLimits::new(Limits::default()));
    let path = Path::new(PeerClass::Client, USER).with_rate_limit(true);
    let now = Duration::from_secs(1_000);

    for _ in 0..1_000 {
        peers.count_turn(path, now);
        peers.count_login(path, 1);
    }
    assert!(!peers.has_strangers(path.network()));

    let mut turns = 0;
    while peers.has_token(path, now) {
        peers.count_turn(path, now);
        turns += 1;
    }
    assert_eq!(turns, 100);
    assert!(
        peers.has_strangers(path.network()),
        "most turns have led to a login, but the limit causes the waiting"
    );
    assert!(peers.has_token(path.with_rate_limit(false), now));
    assert!(peers.has_token(path, now + Duration::from_millis(20)));
}

#[actix::test]
async fn the_waiting_of_strangers_is_no_load() {
    let queue = queue();
    let _flood = [(); 500].map(|()| queue.enter(Path::new(PeerClass::Client, ATTACKER)));
    assert_eq!(queue.waiting_users(), 0);
    assert_eq!(queue.longest_wait(), Duration::ZERO);

    let _all = fill(&queue);
    assert_eq!(queue.waiting_users(), 11, "the other networks have had no turns");
}
