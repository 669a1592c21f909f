//! An answer that arrives later. It can be awaited, or passed to a function on the
//! thread that produces it.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use muster_store::StoreError;
use parking_lot::{Mutex, MutexGuard};

/// Called once with the time of the request and its answer.
pub(super) type Observer<T> = fn(Instant, &Result<T, StoreError>);

/// Receives the answer.
trait Callback<T>: Send {
    fn call(self: Box<Self>, answer: Result<T, StoreError>);

    /// See [`AnswerSender::is_abandoned`].
    fn is_abandoned(&self) -> bool;
}

/// A callback that completes another answer, `next`.
struct Forward<U, F> {
    next: AnswerSender<U>,
    callback: F,
}

impl<T, U: Send, F: FnOnce(Result<T, StoreError>, AnswerSender<U>) + Send> Callback<T>
    for Forward<U, F>
{
    fn call(self: Box<Self>, answer: Result<T, StoreError>) {
        (self.callback)(answer, self.next);
    }

    fn is_abandoned(&self) -> bool {
        self.next.is_abandoned()
    }
}

/// An answer that arrives later. Dropping it cancels a query that is not sent yet,
/// but never a write.
#[must_use = "the result of the request is lost unless it is awaited"]
pub struct Pending<T> {
    state: State<T>,
    observer: Option<(Instant, Observer<T>)>,
}

enum State<T> {
    Ready(Option<Result<T, StoreError>>),
    Waiting(Arc<AnswerCell<T>>),
}

/// The sending side of an answer. Dropping it fails the request as unavailable.
pub(super) struct AnswerSender<T>(Option<Arc<AnswerCell<T>>>);

/// The place that the sender and the [`Pending`] share.
struct AnswerCell<T>(Mutex<CellState<T>>);

enum CellState<T> {
    /// No answer has arrived. The waker belongs to the task that awaits it.
    Open(Option<Waker>),
    /// No answer has arrived, and this callback will get it.
    Callback(Box<dyn Callback<T>>),
    /// The answer has arrived. `None`: it has been taken.
    Done(Option<Result<T, StoreError>>),
}

impl<T> AnswerCell<T> {
    fn lock(&self) -> MutexGuard<'_, CellState<T>> {
        self.0.lock()
    }
}

impl<T> AnswerSender<T> {
    /// Sends the answer.
    pub(super) fn send(mut self, answer: Result<T, StoreError>) {
        self.complete(answer);
        self.0 = None;
    }

    /// Sends the answer, unless one was sent before.
    pub(super) fn complete(&self, answer: Result<T, StoreError>) {
        let Some(place) = &self.0 else { return };

        let mut stage = place.lock();
        match std::mem::replace(&mut *stage, CellState::Done(None)) {
            CellState::Callback(callback) => {
                // The callback can lock other state, so it runs without this lock.
                drop(stage);
                callback.call(answer);
            }
            CellState::Open(waker) => {
                *stage = CellState::Done(Some(answer));
                drop(stage);
                if let Some(waker) = waker {
                    waker.wake();
                }
            }
            done @ CellState::Done(_) => *stage = done,
        }
    }

    /// Whether nobody waits for the answer any more.
    pub(super) fn is_abandoned(&self) -> bool {
        self.0.as_ref().is_some_and(|place| match &*place.lock() {
            // The only other reference is that of the `Pending`.
            CellState::Open(_) => Arc::strong_count(place) == 1,
            CellState::Callback(callback) => callback.is_abandoned(),
            CellState::Done(_) => true,
        })
    }
}

/// The error of a query that was not executed, because nobody waits for it.
pub(super) fn abandoned() -> StoreError {
    StoreError::Unavailable("the caller has gone".to_owned())
}

impl<T> Drop for AnswerSender<T> {
    fn drop(&mut self) {
        if self.0.is_some() {
            self.complete(Err(StoreError::Unavailable("it was closed".to_owned())));
        }
    }
}

impl<T> Pending<T> {
    /// An answer that is already known.
    pub fn ready(answer: Result<T, StoreError>) -> Self {
        Self {
            state: State::Ready(Some(answer)),
            observer: None,
        }
    }

    /// Both sides of an answer.
    pub(super) fn channel() -> (AnswerSender<T>, Self) {
        let place = Arc::new(AnswerCell(Mutex::new(CellState::Open(None))));
        (
            AnswerSender(Some(place.clone())),
            Self {
                state: State::Waiting(place),
                observer: None,
            },
        )
    }

    /// A pending answer, and the function that completes it.
    pub fn later() -> (impl FnOnce(Result<T, StoreError>) + Send, Self)
    where
        T: Send,
    {
        let (answer, pending) = Self::channel();
        (move |result| answer.send(result), pending)
    }

    /// Keeps a value until the answer arrives.
    pub fn holding(self, value: impl Send + 'static) -> Self
    where
        T: Send + 'static,
    {
        let (answer, pending) = Self::channel();
        self.then(move |result| {
            drop(value);
            answer.send(result)
        });
        pending
    }

    /// Calls the observer when the answer is consumed.
    pub(super) fn observed(mut self, since: Instant, watch: Observer<T>) -> Self {
        self.observer = Some((since, watch));
        self
    }

    /// Passes the answer to a callback: at once if it has arrived, or later on the
    /// thread that sends it.
    pub(super) fn then(self, callback: impl FnOnce(Result<T, StoreError>) + Send + 'static)
    where
        T: 'static,
    {
        self.forward(AnswerSender::<()>(None), |answer, _| callback(answer));
    }

    /// As [`Pending::then`], for a callback that completes `next`. When nobody waits for `next` any
    /// more, this request counts as abandoned too.
    pub(super) fn forward<U: Send + 'static>(
        self,
        next: AnswerSender<U>,
        callback: impl FnOnce(Result<T, StoreError>, AnswerSender<U>) + Send + 'static,
    ) where
        T: 'static,
    {
        let watch = self.observer;
        let callback = move |answer: Result<T, StoreError>, next: AnswerSender<U>| {
            if let Some((since, watch)) = watch {
                watch(since, &answer);
            }
            callback(answer, next);
        };

        let answer = match self.state {
            State::Ready(answer) => answer,
            State::Waiting(place) => {
                let mut stage = place.lock();
                match &mut *stage {
                    CellState::Done(answer) => answer.take(),
                    CellState::Open(_) | CellState::Callback(_) => {
                        *stage = CellState::Callback(Box::new(Forward { next, callback }));
                        return;
                    }
                }
            }
        };

        if let Some(answer) = answer {
            callback(answer, next);
        }
    }
}

impl<T: Send + 'static> Pending<T> {
    /// Converts a successful answer, on the thread that produces it.
    pub(super) fn and_then<U: Send + 'static>(
        self,
        convert: impl FnOnce(T) -> Result<U, StoreError> + Send + 'static,
    ) -> Pending<U> {
        let (answer, pending) = Pending::channel();
        self.forward(answer, move |result, answer| {
            answer.send(result.and_then(convert))
        });
        pending
    }

    /// The answers of a few requests in their order, or the first error.
    pub(super) fn all(parts: Vec<Self>) -> Pending<Vec<T>> {
        let (answer, pending) = Pending::channel();
        Self::collect(Vec::with_capacity(parts.len()), parts.into_iter(), answer);
        pending
    }

    /// Waits for each of the `rest` in turn, adds its answer to `values`, and finally sends them.
    fn collect(
        mut values: Vec<T>,
        mut rest: std::vec::IntoIter<Self>,
        answer: AnswerSender<Vec<T>>,
    ) {
        let Some(next) = rest.next() else {
            return answer.send(Ok(values));
        };
        next.forward(answer, move |result, answer| match result {
            Ok(value) => {
                values.push(value);
                Self::collect(values, rest, answer);
            }
            Err(error) => answer.send(Err(error)),
        });
    }
}

impl<T: Unpin> Future for Pending<T> {
    type Output = Result<T, StoreError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = match &mut self.state {
            State::Ready(answer) => answer.take(),
            State::Waiting(place) => match &mut *place.lock() {
                CellState::Done(answer) => answer.take(),
                stage => {
                    *stage = CellState::Open(Some(cx.waker().clone()));
                    return Poll::Pending;
                }
            },
        };

        let answer = answer.expect("polled again after it was ready");
        if let Some((since, watch)) = self.observer.take() {
            watch(since, &answer);
        }
        Poll::Ready(answer)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::mpsc;

    use super::*;
    use crate::contract;

    thread_local! {
        static SEEN: Cell<u32> = const { Cell::new(0) };
    }

    fn seen(_: Instant, answer: &Result<(), StoreError>) {
        SEEN.set(SEEN.get() + if answer.is_ok() { 1 } else { 100 });
    }

    #[test]
    fn an_answer_is_observed_once_and_a_dropped_sender_fails_it() {
        let (sender, answered) = Pending::channel();
        sender.send(Ok(()));
        let (sender, forgotten) = Pending::channel();
        drop(sender);
        contract::run(async {
            assert_eq!(answered.observed(Instant::now(), seen).await, Ok(()));
            assert_eq!(
                Pending::ready(Ok(())).observed(Instant::now(), seen).await,
                Ok(())
            );
            assert!(matches!(
                forgotten.observed(Instant::now(), seen).await,
                Err(StoreError::Unavailable(_))
            ));
        });
        assert_eq!(SEEN.get(), 102);
    }

    #[test]
    fn an_answer_wakes_a_task_on_another_thread() {
        let (sender, pending) = Pending::channel();
        let giver = std::thread::spawn(move || sender.send(Ok(7)));
        assert_eq!(contract::run(pending), Ok(7));
        giver.join().unwrap();
    }

    #[test]
    fn a_callback_gets_an_earlier_or_later_answer() {
        let (told, hears) = mpsc::channel();
        let early = told.clone();
        let late = told.clone();
        Pending::ready(Ok(1)).then(move |answer| early.send(answer).unwrap());
        assert_eq!(hears.try_recv(), Ok(Ok(1)));
        let (sender, pending) = Pending::channel();
        pending.then(move |answer| late.send(answer).unwrap());
        assert!(hears.try_recv().is_err());
        sender.send(Ok(2));
        assert_eq!(hears.try_recv(), Ok(Ok(2)));
        let (sender, pending) = Pending::<u32>::channel();
        pending.then(move |answer| told.send(answer).unwrap());
        drop(sender);
        assert!(matches!(
            hears.try_recv(),
            Ok(Err(StoreError::Unavailable(_)))
        ));
    }
}
