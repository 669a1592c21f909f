//! Tests of the queue. The simulation tests its behaviour under load.

use std::future::{pending, ready};

use futures_util::FutureExt;
use jid::BareJid;
use muster_proto::options::Limits;

use super::*;

const ATTACKER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
pub(super) const USER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));
const OTHER_NETWORK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(198, 51, 100, 1));

pub(super) fn queue() -> Arc<AdmissionQueue> {
    AdmissionQueue::new(&[], AddressLimits::new(Limits::default()), Arc::default())
}

/// The turn of a client at a listener with rate limits.
pub(super) async fn admitted(queue: &Arc<AdmissionQueue>, address: IpAddr) -> LoginTurn {
    queue
        .acquire(PeerClass::Client, address, true, pending())
        .await
        .unwrap()
}

/// New connections get no more turns.
pub(crate) fn close(queue: &AdmissionQueue) {
    queue.state.lock().connections.tokens = f64::NEG_INFINITY;
}

/// New sessions get no more turns.
pub(crate) fn close_sessions(queue: &AdmissionQueue) {
    queue.state.lock().sessions.tokens = f64::NEG_INFINITY;
}

/// Gives this number of turns at each gate, and then closes both.
pub(crate) fn give_turns(queue: &AdmissionQueue, count: u32) {
    let mut state = queue.state.lock();
    state.connections.tokens = count.into();
    state.sessions.tokens = count.into();
    state.give_turns();

    state.connections.tokens = f64::NEG_INFINITY;
    state.sessions.tokens = f64::NEG_INFINITY;
}

/// Whether the queue has counted more failures than logins.
pub(crate) fn do_most_logins_fail(queue: &AdmissionQueue) -> bool {
    queue.state.lock().peers.do_most_logins_fail()
}

fn enter(queue: &Arc<AdmissionQueue>, class: PeerClass, address: IpAddr) -> QueueEntry {
    queue.enter(Gate::Connections, Path::new(class, address))
}

#[actix::test]
async fn a_connection_that_leaves_or_waits_too_long_gives_up_its_place() {
    tokio::time::pause();
    let queue = queue();
    close(&queue);

    assert_eq!(
        queue
            .acquire(PeerClass::Client, USER, false, ready(()))
            .await
            .err(),
        Some(NotAdmitted::Left)
    );

    let since = tokio::time::Instant::now();
    assert_eq!(
        queue
            .acquire(PeerClass::Client, USER, false, pending())
            .await
            .err(),
        Some(NotAdmitted::TimedOut)
    );
    assert_eq!(
        (since.elapsed().as_secs(), queue.waiting()),
        (WAIT_MAX.as_secs(), 0)
    );
}

#[actix::test]
async fn a_flood_delays_another_address_and_an_administrator_by_one_turn_each() {
    let queue = queue();
    close(&queue);
    let _flood = [(); 500].map(|()| enter(&queue, PeerClass::Web, ATTACKER));
    queue.note_administrator("2001:db8::1".parse().unwrap());
    let mut others =
        [USER, "2001:db8::1".parse().unwrap()].map(|it| enter(&queue, queue.web_class(it), it));

    give_turns(&queue, 3);

    assert_eq!(queue.web_class(USER), PeerClass::Web);
    assert!(others.iter_mut().all(|entry| entry.turn.try_recv().is_ok()));
}

#[actix::test]
async fn many_new_sessions_of_one_address_delay_another_one_by_one_turn() {
    let queue = queue();
    let attacker = admitted(&queue, ATTACKER).await;
    let user = admitted(&queue, USER).await;
    close_sessions(&queue);
    let flood = Vec::from_iter((0..500).map(|_| attacker.pace_session().unwrap()));
    let session = user.pace_session().unwrap();

    give_turns(&queue, 2);

    assert_eq!(session.now_or_never(), Some(()));
    assert_eq!(queue.waiting_users(), 499);
    drop(flood);
    assert_eq!(queue.waiting_users(), 0);
}

#[actix::test]
async fn a_login_is_in_the_backlog_until_its_answer_or_its_end() {
    let queue = queue();
    let juliet = BareJid::new("juliet@capulet.lit").unwrap();
    let backlog = || queue.state.lock().backlog.len();
    let mut first = admitted(&queue, USER).await;
    let mut second = admitted(&queue, OTHER_NETWORK).await;

    first.begin_wait(None);
    second.begin_wait(None);
    assert_eq!(backlog(), 2);
    assert_eq!(queue.waiting_users(), 0);
    queue.state.lock().conditions.delay = 2 * Load::DELAY_TARGET;
    assert_eq!(queue.waiting_users(), 2);

    first.begin_wait(Some(&juliet));
    second.begin_wait(Some(&juliet));
    assert_eq!(backlog(), 1);

    first.end_wait();
    drop(second);
    assert_eq!(backlog(), 0);
}

/// The times are fixed, so the bucket gets no new tokens during this test.
#[test]
fn the_rate_of_an_address_counts_only_turns_without_a_login() {
    let mut peers = Peers::new(AddressLimits::new(Limits::default()));
    let path = Path::new(PeerClass::Client, USER).with_rate_limit(true);
    let now = Duration::from_secs(1_000);

    for account in 0..1_000 {
        peers.count_turn(path, now);
        peers.count_login(path, account, 1);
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
    close(&queue);
    let _flood = [(); 500].map(|()| enter(&queue, PeerClass::Client, ATTACKER));
    give_turns(&queue, 2);
    assert_eq!(queue.waiting_users(), 0);
    assert_eq!(queue.longest_wait(), Duration::ZERO);

    let _user = enter(&queue, PeerClass::Client, OTHER_NETWORK);
    assert_eq!(queue.waiting_users(), 1);
}

#[actix::test]
async fn the_waiting_of_strangers_in_fresh_networks_is_no_load() {
    let queue = queue();
    admitted(&queue, OTHER_NETWORK).await.note_login(None);
    close(&queue);

    let addresses = (0..=u8::MAX).map(|network| IpAddr::from([10, 0, network, 1]));
    let _flood = Vec::from_iter(addresses.map(|address| enter(&queue, PeerClass::Client, address)));
    assert_eq!(queue.waiting_users(), 256);

    give_turns(&queue, 10);
    assert_eq!(queue.waiting_users(), 0);
    assert_eq!(queue.longest_wait(), Duration::ZERO);

    let _user = enter(&queue, PeerClass::Client, OTHER_NETWORK);
    assert_eq!(queue.waiting_users(), 1);
}

#[actix::test]
async fn hashes_form_no_backlog_while_most_passwords_are_wrong() {
    let queue = queue();
    let backlog = || queue.state.lock().backlog.len();
    let mut attacker = admitted(&queue, ATTACKER).await;

    attacker.begin_wait_for_hash();
    assert_eq!(backlog(), 1);

    attacker.note_failure();
    attacker.begin_wait_for_hash();
    assert_eq!(backlog(), 0);

    admitted(&queue, USER).await.note_login(None);
    attacker.begin_wait_for_hash();
    assert_eq!(backlog(), 1);
}

#[actix::test]
async fn a_large_request_needs_a_turn_for_each_part() {
    let queue = queue();
    close(&queue);
    let mut request =
        std::pin::pin!(queue.acquire_for_request(ATTACKER, 2 * login_turn::TURN_BYTES + 1));

    for _ in 0..3 {
        assert!((&mut request).now_or_never().is_none());
        give_turns(&queue, 1);
    }

    assert!(request.now_or_never().unwrap().is_ok());
}

#[test]
fn an_account_that_logs_in_in_a_loop_counts_as_a_stranger() {
    let mut peers = Peers::new(AddressLimits::new(Limits::default()));
    let path = Path::new(PeerClass::Client, ATTACKER);

    for _ in 0..100 {
        peers.count_turn(path, Duration::ZERO);
        peers.count_login(path, 7, 1);
    }

    assert!(peers.has_strangers(path.network()));
    assert!(peers.do_most_logins_fail());
}

#[actix::test]
async fn many_admitted_logins_that_wait_for_their_hashes_are_load() {
    let queue = queue();
    let mut logins = Vec::new();

    for (count, expected_seconds) in [(16, 0), (48, 12)] {
        while logins.len() < count {
            let mut turn = admitted(&queue, USER).await;
            turn.begin_wait_for_hash();
            logins.push(turn);
        }
        assert_eq!(queue.longest_wait(), Duration::from_secs(expected_seconds));
    }

    // Guests can cause this wait.
    for turn in logins.iter_mut() {
        turn.begin_wait(None);
    }
    assert_eq!(queue.longest_wait(), Duration::ZERO);

    logins.iter_mut().for_each(LoginTurn::begin_wait_for_hash);
    logins[0].note_failure();
    assert_eq!(queue.longest_wait(), Duration::ZERO);
}
