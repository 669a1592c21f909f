//! Lets one TLS handshake at a time run on each actor thread, with one pass over all other ready tasks in between. A
//! full handshake takes about half a millisecond of CPU time, so a series of hundreds would delay all sessions of the
//! thread.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::task::Waker;

thread_local! {
    static QUEUE: RefCell<HandshakeQueue> = const { RefCell::new(HandshakeQueue { waiting: VecDeque::new(), admitted: None, is_task_running: false }) };
}

struct HandshakeQueue {
    waiting: VecDeque<(u64, Waker)>,
    /// The connection whose handshake can run.
    admitted: Option<u64>,
    /// The scheduling task is running.
    is_task_running: bool,
}

/// Whether the handshake of this connection can run now. If not, `waker` is called when it can.
pub fn may_run(number: u64, waker: &Waker) -> bool {
    QUEUE.with_borrow_mut(|queue| {
        if queue.admitted == Some(number) {
            queue.admitted = None;
            return true;
        }
        if !queue.is_task_running {
            queue.is_task_running = true;
            actix_rt::spawn(muster_cluster::critical::task("handshakes", admit_in_order()));
            return true;
        }
        match queue.waiting.iter_mut().find(|(waiting, _)| *waiting == number) {
            Some((_, known)) => known.clone_from(waker),
            None => queue.waiting.push_back((number, waker.clone())),
        }
        false
    })
}

/// Lets one handshake after the other run until none waits.
async fn admit_in_order() {
    loop {
        tokio::task::yield_now().await;
        let next = QUEUE.with_borrow_mut(|queue| {
            let next = queue.waiting.pop_front();
            queue.admitted = next.as_ref().map(|(number, _)| *number);
            queue.is_task_running = next.is_some();
            next
        });
        match next {
            Some((_, waker)) => waker.wake(),
            None => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;
    use std::rc::Rc;
    use std::task::Poll;

    use super::*;

    /// Runs two steps when allowed, as a handshake does. Records the scheduler pass of each step.
    async fn shake(number: u64, round: Rc<Cell<u32>>, worked: Rc<RefCell<Vec<(u32, u64)>>>) {
        for _ in 0..2 {
            poll_fn(|cx| match may_run(number, cx.waker()) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            })
            .await;
            worked.borrow_mut().push((round.get(), number));
        }
    }

    #[test]
    fn handshakes_run_in_order_and_other_tasks_run_in_between() {
        let system = actix_rt::System::new();
        let (round, worked) = (Rc::new(Cell::new(0)), Rc::new(RefCell::new(Vec::new())));
        system.block_on(async {
            let shaking: Vec<_> =
                (0..50).map(|number| actix_rt::spawn(shake(number, round.clone(), worked.clone()))).collect();
            let rounds = round.clone();
            let others = actix_rt::spawn(async move {
                loop {
                    rounds.set(rounds.get() + 1);
                    tokio::task::yield_now().await;
                }
            });
            for shaken in shaking {
                shaken.await.unwrap();
            }
            others.abort();
        });
        let worked = worked.borrow();
        assert_eq!(worked.len(), 100);
        assert!(worked.windows(2).all(|pair| pair[0].0 < pair[1].0), "one in each round: {worked:?}");
        let mut first = Vec::new();
        for (_, number) in worked.iter() {
            if !first.contains(number) {
                first.push(*number);
            }
        }
        assert_eq!(first, (0..50).collect::<Vec<_>>());
    }
}
