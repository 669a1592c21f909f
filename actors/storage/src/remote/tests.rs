//! Tests of the queue of a worker, with a slow server on a virtual clock.

use futures_util::FutureExt;
use futures_util::future::join_all;
use muster_store::Write;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::recent_writes::RecentWrites;
use super::worker_error::WorkerError;
use super::*;
use crate::Config;
use crate::contract::document;

const TIMEOUT: Duration = Duration::from_secs(5);
const HOUR: Duration = Duration::from_secs(3_600);

/// The behaviour of the server, and its log.
#[derive(Default)]
struct Server {
    request_time: Duration,
    /// Each attempt fails after its time.
    fails: bool,
    /// The record owners of each group.
    groups: Vec<Vec<String>>,
}

#[derive(Clone, Default)]
struct SlowWorker(Arc<Mutex<Server>>);

impl worker::Worker for SlowWorker {
    type Outcome = ();
    const SERVER: &str = "test";

    async fn connect(&mut self) -> Result<(), WorkerError> {
        Ok(())
    }

    async fn probe(&mut self) -> Result<(), WorkerError> {
        Ok(())
    }

    async fn execute(&mut self, group: &[Request]) -> Result<Vec<()>, WorkerError> {
        let owner = |request: &Request| match &request.body {
            RequestBody::Query(query, _) => format!("query {}", query.key().owner),
            RequestBody::Write(batch, ..) => format!("write {}", batch.writes[0].key().owner),
            _ => "register".to_owned(),
        };
        self.0.lock().groups.push(group.iter().map(owner).collect());
        let time = self.0.lock().request_time * u32::try_from(group.len()).unwrap();
        sleep(time).await;
        if self.0.lock().fails {
            Err(WorkerError::Server("told to".to_owned()))
        } else {
            Ok(vec![(); group.len()])
        }
    }

    fn recent_writes(&self) -> Arc<RecentWrites> {
        RecentWrites::new(&Config::default(), 1)
    }

    fn answer(&mut self, group: Vec<Request>, _: Vec<()>) {
        for request in group {
            match request.into_body() {
                RequestBody::Query(_, answer) => answer.send(Ok(Reply::Done)),
                RequestBody::Write(_, _, answer) => answer.send(Ok(())),
                _ => {}
            }
        }
    }
}

/// A store with one worker for all slots. The server takes this time for each request.
fn start(request_time: Duration) -> (RemoteStore, Arc<Mutex<Server>>) {
    let start = |worker| {
        let (handle, work) = worker::prepare(worker, &Config::default());
        tokio::spawn(work);
        handle
    };
    let server = Arc::new(Mutex::new(Server {
        request_time,
        ..Server::default()
    }));
    let all = vec![start(SlowWorker(server.clone()))];
    let store = RemoteStore {
        budget: Budget::new(1 << 20),
        closed: AtomicBool::new(false),
        workers: WorkerPool {
            all,
            of_slot: |_, _| 0,
            allows_multi_slot: true,
        },
        register: start(SlowWorker::default()),
        runtime: Handle::current(),
        commit_delay: None,
    };
    (store, server)
}

fn change(owner: usize) -> Batch {
    Batch::unfenced(vec![Write::Put(document(&format!("{owner:04}")), vec![])])
}

fn message(owner: usize) -> Batch {
    Batch {
        retry: Retry::UntilWritten { held_bytes: 0 },
        ..change(owner)
    }
}

fn query(owner: usize) -> Query {
    Query::Document(document(&format!("{owner:04}")))
}

fn is_unavailable<T>(answer: Result<T, StoreError>) -> bool {
    matches!(answer, Err(StoreError::Unavailable(_)))
}

#[tokio::test(start_paused = true)]
async fn a_slow_store_writes_a_long_backlog_once_and_answers_queries_meanwhile() {
    let request_time = Duration::from_millis(50);
    let began = Instant::now();
    let (store, server) = start(request_time);
    join_all((0..20).map(|owner| store.write(message(owner)))).await;
    let written: Vec<_> = (0..2_000)
        .map(|owner| store.write(message(owner)))
        .collect();
    for _ in 0..10 {
        let of_other_slot = store.query(query(5_000));
        let behind_message = store.query(query(1_999));
        assert_eq!(of_other_slot.await, Ok(Reply::Done));
        assert!(is_unavailable(behind_message.await) && store.is_reachable());
    }
    assert_eq!(join_all(written).await, vec![Ok(()); 2_000]);
    assert_eq!(
        server.lock().groups.concat().len(),
        2_030,
        "nothing is repeated, and no expired query is sent"
    );
    assert!(
        began.elapsed() <= 2_031 * request_time,
        "the server is never idle"
    );
}

#[tokio::test(start_paused = true)]
async fn a_request_has_the_whole_timeout_after_its_wait() {
    let (store, _) = start(TIMEOUT * 4 / 5);
    let first = store.write(change(1));
    sleep(TIMEOUT / 100).await;
    let second = store.query(query(2));
    assert_eq!((first.await, second.await), (Ok(()), Ok(Reply::Done)));
}

#[tokio::test(start_paused = true)]
async fn no_query_is_sent_for_a_caller_that_has_gone() {
    let (store, server) = start(Duration::ZERO);
    drop(store.query(query(1)));
    drop(store.query(query(2)).and_then(Ok));
    drop(store.query_all(vec![query(3), query(3)]).and_then(Ok));
    drop(store.write(change(4)));
    assert!(
        store
            .query_all(vec![query(5), query(5)])
            .and_then(Ok)
            .await
            .is_ok()
    );
    assert_eq!(
        server.lock().groups,
        [["write 0004", "query 0005", "query 0005"]]
    );
    assert_eq!((store.waiting(), store.workers.all[0].unanswered()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_repeated_attempt_leaves_out_the_requests_that_have_expired() {
    let (store, server) = start(TIMEOUT * 3 / 10);
    let first = join_all([store.write(message(1)), store.write(message(2))]);
    sleep(TIMEOUT / 100).await;
    let asked = store.query(query(3));
    let written = store.write(message(4));
    first.await;
    server.lock().fails = true;
    assert!(is_unavailable(asked.await));
    server.lock().fails = false;
    assert_eq!(written.await, Ok(()));
    assert_eq!(
        server.lock().groups[1..],
        [vec!["query 0003", "write 0004"], vec!["write 0004"]]
    );
}

#[tokio::test(start_paused = true)]
async fn a_late_attempt_is_an_outage_and_its_messages_are_not_repeated() {
    let (store, server) = start(HOUR);
    let mut sent = store.write(message(1));
    let asked = store.query(query(2));
    let began = Instant::now();
    assert!(is_unavailable(asked.await) && !store.is_reachable());
    assert!((TIMEOUT..TIMEOUT * 21 / 20).contains(&began.elapsed()));
    assert!(is_unavailable(
        store.write(change(3)).now_or_never().unwrap()
    ));
    let queued = store.write(message(4));
    assert!((&mut sent).now_or_never().is_none());
    server.lock().request_time = Duration::ZERO;
    assert_eq!(
        (sent.await, queued.await, store.is_reachable()),
        (Ok(()), Ok(()), true)
    );
    assert_eq!(server.lock().groups.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn closing_waits_for_a_hanging_server_no_longer_than_the_timeout() {
    let (store, _) = start(HOUR);
    let written = store.write(message(1));
    let began = Instant::now();
    store.close().await;
    assert!(is_unavailable(written.await) && began.elapsed() < TIMEOUT * 21 / 20);
}
