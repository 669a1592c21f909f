//! Requests that a single node sends to itself.

use std::sync::atomic::{AtomicU32, Ordering};

use muster_cluster::Incarnation;
use serde_json::json;

use super::*;

/// Adds to a counter, and gives the sum. Zero is an error.
#[derive(Serialize, Deserialize)]
struct Add(u32);

impl Request for Add {
    const NAME: &'static str = "add";
    type State = AtomicU32;
    type Response = u32;

    fn on_arrival(&self, sum: &Arc<AtomicU32>) {
        sum.fetch_add(self.0, Ordering::Relaxed);
    }

    async fn answer(self, sum: Arc<AtomicU32>, _: SiteId) -> Result<u32, String> {
        if self.0 == 0 {
            Err("zero".into())
        } else {
            Ok(sum.load(Ordering::Relaxed))
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Endless;

impl Request for Endless {
    const NAME: &'static str = "endless";
    const TIME_MAX: Duration = Duration::ZERO;
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Primary);
    type State = AtomicU32;
    type Response = ();

    async fn answer(self, _: Arc<AtomicU32>, _: SiteId) -> Result<(), String> {
        std::future::pending().await
    }
}

fn with_node(test: impl AsyncFnOnce(&Requests, Incarnation, Arc<AtomicU32>)) {
    actix::System::new().block_on(async {
        let features = muster_proto::hooks::Features::new(vec![]);
        let context = crate::testing::context(features, Default::default()).await;
        let sum = Arc::default();
        context.requests.register::<Add>(&sum);
        test(&context.requests, context.membership.me(), sum).await;
        assert!(context.requests.pending.lock().is_empty());
    });
}

#[test]
fn a_request_arrives_at_once_and_is_answered_with_its_state() {
    with_node(async |requests, me, sum| {
        requests.tell(me, &Add(1)).unwrap();
        let responses = requests.ask_all(&Add(2));
        assert_eq!(sum.load(Ordering::Relaxed), 3);
        assert_eq!(responses.await, [Ok(3)]);
        assert_eq!(requests.answer_here(Add(4)).await, Ok(7));
        assert_eq!(requests.barrier(me, Add::TIME_MAX).await, Ok(()));
    });
}

#[test]
fn each_failure_has_its_own_error() {
    with_node(async |requests, me, sum| {
        assert_eq!(
            requests.ask(me, &Endless).await,
            Err(RequestError::Unknown("endless".into()))
        );
        assert_eq!(
            requests.ask(me, &Add(0)).await,
            Err(RequestError::Failed("zero".into()))
        );
        assert_eq!(
            requests.ask(Incarnation(me.0 + 1), &Add(1)).await,
            Err(RequestError::Unreachable)
        );
        requests.register::<Endless>(&sum);
        requests.answers.forget_permits(ANSWERS_MAX - 1);
        assert_eq!(requests.ask(me, &Endless).await, Err(RequestError::Timeout));
        assert_eq!(requests.ask(me, &Add(1)).await, Err(RequestError::Busy));
    });
}

#[test]
fn a_request_ends_with_the_asked_node() {
    with_node(async |requests, me, _| {
        for (dead, expected) in [
            (Incarnation(me.0 + 1), Ok(1)),
            (me, Err(RequestError::Timeout)),
        ] {
            let response = requests.ask(me, &Add(1));
            requests.report_death(dead);
            assert_eq!(response.await, expected);
        }
    });
}

#[test]
fn a_request_without_senders_is_unknown_to_other_sites() {
    with_node(async |requests, _, sum| {
        requests.register::<Endless>(&sum);
        assert_eq!(
            requests.decode_from_site("add", json!(1)).err(),
            Some(RequestError::Unknown("add".into()))
        );
        assert!(matches!(
            requests
                .decode_from_site("endless", json!(null))
                .unwrap()
                .senders(),
            Senders::Primary
        ));
        assert!(
            requests.site_names().contains(&"endless") && !requests.site_names().contains(&"add")
        );
        assert_eq!(sum.load(Ordering::Relaxed), 0);
    });
}

#[test]
fn a_request_for_sites_is_unknown_to_nodes() {
    with_node(async |requests, me, sum| {
        requests.register_for_sites::<Endless>(&sum);
        assert!(requests.decode_from_site("endless", json!(null)).is_ok());
        assert_eq!(
            requests.ask(me, &Endless).await,
            Err(RequestError::Unknown("endless".into()))
        );
    });
}

/// Counts its beginning, and its end a minute later.
#[derive(Serialize, Deserialize)]
struct Slow<const IS_READ: bool>;

impl<const IS_READ: bool> Request for Slow<IS_READ> {
    const NAME: &'static str = if IS_READ { "slow-read" } else { "slow-change" };
    const IS_READ: bool = IS_READ;
    type State = AtomicU32;
    type Response = ();

    async fn answer(self, count: Arc<AtomicU32>, _: SiteId) -> Result<(), String> {
        count.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_secs(60)).await;
        count.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

#[test]
fn only_a_change_is_answered_after_its_caller_has_left() {
    async fn progress<R: Request<State = AtomicU32>>(
        requests: &Requests,
        count: &AtomicU32,
        queued: u64,
    ) -> u32 {
        let answer = requests.arrive::<R>("null").unwrap();
        tokio::time::advance(Duration::from_secs(queued)).await;
        assert_eq!(answer(SiteId::PRIMARY).await.is_err(), R::IS_READ);
        count.swap(0, Ordering::Relaxed)
    }
    with_node(async |requests, _, count| {
        tokio::time::pause();
        requests.register::<Slow<true>>(&count);
        requests.register::<Slow<false>>(&count);
        assert_eq!(progress::<Slow<true>>(requests, &count, 11).await, 0);
        assert_eq!(progress::<Slow<true>>(requests, &count, 1).await, 1);
        assert_eq!(progress::<Slow<false>>(requests, &count, 11).await, 2);
    });
}
