//! A document of an issuer that is fetched when a login needs it: its keys, or its metadata.

use std::sync::Arc;
use std::time::Duration;

use muster_proto::token_bucket::{Rate, TokenBucket};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The age at which a document is fetched again. So a withdrawn key is accepted for
/// this time at most.
const AGE_MAX: Duration = Duration::from_secs(300);
/// The age up to which a document is used while its issuer is unavailable.
const OUTAGE_AGE_MAX: Duration = Duration::from_secs(24 * 3_600);
/// The limit of fetches. Any client can cause one, with a token that names an unknown key.
const RATE: Rate = Rate {
    tokens: 4,
    period: Duration::from_secs(20),
};

/// The last version of a document.
pub(super) struct Fetched<T> {
    state: Mutex<State<T>>,
    /// Held during a fetch.
    fetching: tokio::sync::Mutex<()>,
    since: Instant,
}

struct State<T> {
    document: Option<(Arc<T>, Instant)>,
    /// The error of the last fetch.
    error: Option<String>,
    fetches: u64,
    bucket: TokenBucket,
}

impl<T> Default for Fetched<T> {
    fn default() -> Self {
        let state = State {
            document: None,
            error: None,
            fetches: 0,
            bucket: TokenBucket::default(),
        };
        Self {
            state: Mutex::new(state),
            fetching: Default::default(),
            since: Instant::now(),
        }
    }
}

impl<T> Fetched<T> {
    /// The document. It is fetched first if it is old or does not suffice. Simultaneous
    /// callers share one fetch.
    ///
    /// # Errors
    /// The last fetch has failed, and no earlier document suffices.
    pub(super) async fn get(
        &self,
        suffices: impl Fn(&T) -> bool,
        fetch: impl Future<Output = Result<T, String>>,
    ) -> Result<Arc<T>, String> {
        let usable = || {
            let document = self.state.lock().document.clone();
            document.filter(|(document, at)| at.elapsed() < OUTAGE_AGE_MAX && suffices(document))
        };
        let fetches = self.state.lock().fetches;
        let known = usable();
        let attempt = self.fetching.try_lock();
        let _guard = match (known, attempt) {
            (Some((document, at)), attempt) if at.elapsed() < AGE_MAX || attempt.is_err() => {
                return Ok(document);
            }
            (_, Ok(guard)) => guard,
            (_, Err(_)) => self.fetching.lock().await,
        };
        let is_due = {
            let mut state = self.state.lock();
            state.fetches == fetches && state.bucket.take(1, &RATE, self.since.elapsed())
        };
        if is_due {
            let result = fetch.await;
            let mut state = self.state.lock();
            state.fetches += 1;
            state.error = result
                .map(|new| state.document = Some((Arc::new(new), Instant::now())))
                .err();
        }
        let known = usable();
        let state = self.state.lock();
        let latest = state.document.clone().filter(|_| state.error.is_none());
        let (document, _) = known.or(latest).ok_or_else(|| {
            state
                .error
                .clone()
                .unwrap_or_else(|| "the issuer was asked too often".into())
        })?;
        Ok(document)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn fetches_are_limited_and_an_outage_affects_only_unknown_keys() {
        let fetched = Fetched::default();
        let count = Cell::new(0);
        let published = Cell::new(Some(1));
        let has = async |key: u32| {
            let fetch = async {
                count.set(count.get() + 1);
                published.get().ok_or_else(|| "down".to_owned())
            };
            fetched
                .get(|own| *own == key, fetch)
                .await
                .map(|own| *own == key)
        };
        assert_eq!(
            (has(1).await, has(1).await, count.get()),
            (Ok(true), Ok(true), 1)
        );
        published.set(Some(2));
        assert_eq!((has(2).await, count.get()), (Ok(true), 2));
        for _ in 0..100 {
            assert_eq!(has(9).await, Ok(false));
        }
        assert_eq!(count.get(), 4);

        published.set(Some(3));
        tokio::time::advance(AGE_MAX).await;
        assert_eq!(has(2).await, Ok(false), "the key was withdrawn");
        published.set(None);
        tokio::time::advance(AGE_MAX).await;
        assert_eq!((has(3).await, has(4).await), (Ok(true), Err("down".into())));
        tokio::time::advance(OUTAGE_AGE_MAX).await;
        assert_eq!(has(3).await, Err("down".into()));
    }
}
