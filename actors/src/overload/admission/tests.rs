//! Tests of the queue and its permits. The simulation tests their behaviour under load.

use std::future::{pending, ready};

use futures_util::FutureExt;

use super::*;

const ATTACKER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
const USER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));

/// A queue whose permits all belong to logins that wait for a slow server.
pub(crate) fn fill(queue: &Arc<AdmissionQueue>) -> Vec<impl Sized + use<>> {
    let path = Path::new(PeerClass::Client, ATTACKER);
    let permits = queue.state.lock().window.permits();
    let entries = Vec::from_iter((0..permits).map(|_| queue.enter(path).0));
    for holder in queue.state.lock().held.values_mut() {
        (holder.expires_at, holder.was_slow) = (Duration::MAX, true);
        holder.awaits_server_since = Some(Duration::ZERO);
    }
    entries
}

#[actix::test]
async fn a_connection_that_leaves_or_waits_too_long_gives_up_its_place() {
    tokio::time::pause();
    let queue = AdmissionQueue::new(&[]);
    let _all = fill(&queue);
    assert_eq!(queue.acquire(PeerClass::Client, USER, ready(())).await.err(), Some(NotAdmitted::Left));
    let since = tokio::time::Instant::now();
    assert_eq!(queue.acquire(PeerClass::Client, USER, pending()).await.err(), Some(NotAdmitted::TimedOut));
    assert_eq!((since.elapsed().as_secs(), queue.waiting()), (WAIT_MAX.as_secs(), 0));
}

#[actix::test]
async fn a_flood_delays_another_address_and_an_administrator_by_one_turn_each() {
    let queue = AdmissionQueue::new(&[]);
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
    let queue = AdmissionQueue::new(&[]);
    let all = fill(&queue);
    let mut acquired = std::pin::pin!(queue.acquire(PeerClass::Web, USER, pending()));
    assert!(acquired.as_mut().now_or_never().is_none());
    // Work at the latest time does not decay.
    queue.state.lock().window.charge(Duration::from_secs(1), false, Duration::MAX);
    queue.state.lock().waiting.pop(Duration::ZERO).unwrap().1.send(Duration::ZERO).unwrap();
    acquired.await.unwrap();
    assert!(queue.state.lock().window.permits() < all.len());
}

#[actix::test]
async fn the_permit_of_a_session_lasts_until_its_requests_are_answered() {
    let queue = AdmissionQueue::new(&[]);
    let mut permit = queue.acquire(PeerClass::Client, USER, pending()).await.unwrap();
    let awaits_server = |permit: &mut LoginPermit| {
        permit.record(clock::now(), false);
        queue.state.lock().held.values().map(|it| it.awaits_server_since.is_some()).next()
    };
    permit.begin_request();
    permit.begin_session();
    assert_eq!(awaits_server(&mut permit), Some(false));
    (0..2).for_each(|_| permit.begin_request());
    permit.end_request();
    assert_eq!(awaits_server(&mut permit), Some(true));
    permit.end_request();
    assert_eq!(awaits_server(&mut permit), Some(false));
    queue.state.lock().held.clear();
    assert_eq!(awaits_server(&mut permit), None);
    permit.begin_request();
    assert_eq!(awaits_server(&mut permit), Some(true), "an expired permit returns with a request");
    drop(permit);
    assert!(queue.state.lock().held.is_empty());
}

#[actix::test]
async fn admitted_logins_are_delayed_while_online_users_wait() {
    let queue = AdmissionQueue::new(&[]);
    let _permit = queue.acquire(PeerClass::Client, USER, pending()).await.unwrap();
    for (seconds, delayed) in [(0, 0), (1, 1)] {
        queue.state.lock().window.set_load(1.0, Duration::from_secs(seconds), Held::default());
        assert_eq!(queue.delayed(), delayed);
    }
}

#[actix::test]
async fn the_handshake_of_a_peer_that_has_paused_waits_for_one_turn_of_a_flood() {
    let queue = AdmissionQueue::new(&[]);
    let mut permit = queue.acquire(PeerClass::Client, USER, pending()).await.unwrap();
    assert_eq!(permit.run(ready(1)).now_or_never(), Some(1));
    queue.state.lock().held.clear();
    let mut all = fill(&queue);
    let _flood = [(); 500].map(|()| queue.enter(Path::new(PeerClass::Client, USER)));
    assert_eq!(permit.run(ready(2)).now_or_never(), None);
    all.truncate(all.len() - 2);
    assert_eq!(permit.run(ready(3)).now_or_never(), Some(3));
}
