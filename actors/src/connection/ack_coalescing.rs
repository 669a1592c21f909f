//! Delays acknowledgements (`<a/>`, XEP-0198) briefly, so that they leave together with other data.
//! An acknowledgement alone costs a system call and wakes the client. XEP-0198 §4 permits a delay.
//! While other connections of the same thread are being read, an acknowledgement waits for at most
//! two milliseconds. On an idle thread it leaves at once.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

/// The maximum delay.
const WAIT_MAX: Duration = Duration::from_millis(2);

thread_local! {
    static COALESCER: RefCell<AckCoalescer> = const { RefCell::new(AckCoalescer::new()) };
}

struct AckCoalescer {
    waiting: VecDeque<DelayedAck>,
    /// The number of the first waiting connection. Numbers start at 1.
    first: u64,
    /// A connection was read in this pass.
    is_busy: bool,
    /// The flush task is running.
    is_task_running: bool,
}

struct DelayedAck {
    since: Instant,
    /// `None` after the acknowledgement has left with other data.
    waker: Option<Waker>,
}

/// The number of a waiting connection; 0 if it does not wait, and [`QueuePosition::WANTED`]
/// before it has a number.
#[derive(Default)]
pub struct QueuePosition(u64);

/// A connection was read.
pub fn note_read() {
    COALESCER.with_borrow_mut(|coalescer| coalescer.is_busy = true);
}

impl QueuePosition {
    /// The position of a connection whose acknowledgement should wait.
    pub const WANTED: Self = Self(u64::MAX);

    /// Whether the acknowledgement can leave now. If not, `waker` is called when it can.
    pub fn has_waited(&mut self, waker: &Waker) -> bool {
        if self.0 > 0 {
            self.0 = COALESCER.with_borrow_mut(|coalescer| coalescer.wait(self.0, waker));
        }
        self.0 == 0
    }

    /// The acknowledgement has left with other data.
    pub fn cancel(&mut self) {
        if self.0 > 0 {
            COALESCER.with_borrow_mut(|coalescer| {
                coalescer.entry(self.0).map(|waiting| waiting.waker.take())
            });
            self.0 = 0;
        }
    }
}

impl AckCoalescer {
    const fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            first: 1,
            is_busy: false,
            is_task_running: false,
        }
    }

    /// Continues to wait. Returns the new number, or 0 if the delay is over.
    fn wait(&mut self, number: u64, waker: &Waker) -> u64 {
        if number != QueuePosition::WANTED.0 {
            let Some(waiting) = self.entry(number) else {
                return 0;
            };
            waiting.waker = Some(waker.clone());
            return number;
        }

        if !std::mem::replace(&mut self.is_task_running, true) {
            actix_rt::spawn(muster_cluster::critical::task(
                "acks",
                flush_due_acks(FlushTaskGuard),
            ));
        }

        self.waiting.push_back(DelayedAck {
            since: Instant::now(),
            waker: Some(waker.clone()),
        });
        self.first + self.waiting.len() as u64 - 1
    }

    fn entry(&mut self, number: u64) -> Option<&mut DelayedAck> {
        self.waiting
            .get_mut(usize::try_from(number.checked_sub(self.first)?).ok()?)
    }

    /// The connections whose delay is over; all of them if no connection was read
    /// since the last pass.
    fn take_due(&mut self, now: Instant) -> Vec<Waker> {
        let is_busy = std::mem::take(&mut self.is_busy);
        let waits = |waiting: &DelayedAck| {
            is_busy && now.saturating_duration_since(waiting.since) < WAIT_MAX
        };

        let count = self
            .waiting
            .iter()
            .take_while(|waiting| !waits(waiting))
            .count();

        self.first += count as u64;
        self.waiting
            .drain(..count)
            .filter_map(|waiting| waiting.waker)
            .collect()
    }
}

/// Exists while the flush task runs.
struct FlushTaskGuard;

impl Drop for FlushTaskGuard {
    /// The task has ended, so no connection can wait for it.
    fn drop(&mut self) {
        let all = COALESCER.with_borrow_mut(|coalescer| {
            coalescer.is_task_running = false;
            coalescer.is_busy = false;
            coalescer.take_due(Instant::now())
        });
        for waker in all {
            waker.wake();
        }
    }
}

/// Wakes the due connections after each pass of the scheduler, until no connection waits.
async fn flush_due_acks(_watch: FlushTaskGuard) {
    COALESCER.with_borrow_mut(|coalescer| coalescer.is_busy = false);

    loop {
        // All other ready tasks run first.
        tokio::task::yield_now().await;
        let (due, is_over) = COALESCER.with_borrow_mut(|coalescer| {
            let due = coalescer.take_due(Instant::now());
            (due, coalescer.waiting.is_empty())
        });

        for waker in due {
            waker.wake();
        }
        if is_over {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    /// Counts how often it was woken.
    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waiting connections, and how often each was woken.
    fn waiting(coalescer: &mut AckCoalescer, count: usize) -> Vec<(u64, Arc<WakeCounter>)> {
        coalescer.is_task_running = true;
        let wait = |_| {
            let count = Arc::<WakeCounter>::default();
            (
                coalescer.wait(QueuePosition::WANTED.0, &Waker::from(count.clone())),
                count,
            )
        };
        (0..count).map(wait).collect()
    }

    fn pass(coalescer: &mut AckCoalescer, is_busy: bool, after: Duration) {
        coalescer.is_busy = is_busy;
        coalescer
            .take_due(coalescer.waiting[0].since + after)
            .into_iter()
            .for_each(Waker::wake);
    }

    fn woken(all: &[(u64, Arc<WakeCounter>)]) -> Vec<usize> {
        all.iter()
            .map(|(_, count)| count.0.load(Ordering::Relaxed))
            .collect()
    }

    #[test]
    fn acknowledgements_leave_when_the_thread_is_idle_or_after_their_delay() {
        let mut coalescer = AckCoalescer::new();
        let first = waiting(&mut coalescer, 2);
        pass(&mut coalescer, true, Duration::ZERO);
        assert_eq!(woken(&first), [0, 0], "others are read");
        assert_eq!(
            coalescer.wait(first[0].0, Waker::noop()),
            first[0].0,
            "it waits on"
        );
        pass(&mut coalescer, false, Duration::ZERO);
        assert_eq!(woken(&first), [0, 1], "the first has another waker now");
        let second = waiting(&mut coalescer, 1);
        pass(&mut coalescer, true, WAIT_MAX);
        assert_eq!(woken(&second), [1]);
        assert_eq!(
            coalescer.wait(second[0].0, Waker::noop()),
            0,
            "it has waited"
        );
    }

    #[test]
    fn coalesced_acknowledgements_are_not_woken() {
        let mut coalescer = AckCoalescer::new();
        let all = waiting(&mut coalescer, 3);
        coalescer.entry(all[1].0).expect("it waits").waker = None;
        pass(&mut coalescer, false, Duration::ZERO);
        assert_eq!(woken(&all), [1, 0, 1]);
    }

    #[actix_rt::test]
    async fn an_idle_thread_sends_an_acknowledgement_in_the_next_pass() {
        let mut place = QueuePosition::WANTED;
        let waited = std::future::poll_fn(|cx| {
            if place.has_waited(cx.waker()) {
                std::task::Poll::Ready(())
            } else {
                std::task::Poll::Pending
            }
        });
        waited.await;
        assert!(COALESCER.with_borrow(|coalescer| coalescer.waiting.is_empty()));
        let mut place = QueuePosition::WANTED;
        assert!(!place.has_waited(Waker::noop()), "and so does the next one");
        place.cancel();
        assert!(place.has_waited(Waker::noop()));
    }
}
