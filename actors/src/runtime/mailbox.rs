//! Bounded mailboxes.
//!
//! actix bounds a mailbox only for senders that wait, and an entity must never wait for another
//! one. Therefore this module counts the messages: each carries a permit that is released when the
//! message is dropped. This is the only file that uses `do_send`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use actix::{Actor, Addr, AsyncContext, Context, Handler, Message};
use muster_cluster::simulation;

use crate::runtime::executor::Executor;

/// Long delays end at multiples of this time, which divides a second.
const TIMER_GRID: Duration = Duration::from_millis(100);
/// The shortest delay that ends on the grid.
const ALIGNED_WAIT_MIN: Duration = Duration::from_secs(1);

/// The address of an actor and the number of waiting messages.
pub struct Mailbox<A: Actor> {
    addr: Addr<A>,
    waiting: Arc<AtomicUsize>,
}

/// A [`Mailbox`] without the type of its actor.
pub struct Recipient<B: Send> {
    to: actix::Recipient<Envelope<B>>,
    waiting: Arc<AtomicUsize>,
}

/// A message with its permit.
pub struct Envelope<B> {
    /// The content.
    pub body: B,
    _permit: Permit,
}

/// Counts one message in a mailbox until it is dropped.
struct Permit(Arc<AtomicUsize>);

impl Permit {
    /// Takes a permit, unless `bound` messages are waiting.
    fn take(waiting: &Arc<AtomicUsize>, bound: usize) -> Option<Self> {
        let permit = Self(waiting.clone());
        (waiting.fetch_add(1, Ordering::AcqRel) < bound).then_some(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

type ActorFn<A> = dyn FnOnce(&mut A, &mut <A as Actor>::Context) + Send;

/// A function that an actor runs later.
pub struct DeferredCall<A: Actor>(Box<ActorFn<A>>);

impl<A: Actor> DeferredCall<A> {
    /// Runs the function.
    pub fn run(self, actor: &mut A, ctx: &mut A::Context) {
        (self.0)(actor, ctx);
    }
}

impl<A: Actor> Message for DeferredCall<A> {
    type Result = ();
}

/// Runs a function in an actor after a delay. actix polls functions of `run_later` whenever the
/// actor wakes up. This function is not polled, so it suits busy actors.
///
/// A delay of a second or more ends up to 100 ms early, together with others. So many timers wake a
/// thread once, and their frames leave in one write.
pub fn later<A>(
    ctx: &Context<A>,
    wait: Duration,
    then: impl FnOnce(&mut A, &mut Context<A>) + Send + 'static,
) where
    A: Actor<Context = Context<A>> + Handler<DeferredCall<A>>,
{
    let actor = ctx.address().downgrade();
    let wait = aligned(wait, simulation::wall_clock());

    actix_rt::spawn(async move {
        tokio::time::sleep(wait).await;
        if let Some(actor) = actor.upgrade() {
            #[allow(clippy::disallowed_methods)]
            // bounded: each caller has at most one timer of a kind
            actor.do_send(DeferredCall(Box::new(then)));
        }
    });
}

/// Runs a function in an actor after the messages that wait now.
pub fn after_mailbox<A>(
    ctx: &Context<A>,
    then: impl FnOnce(&mut A, &mut Context<A>) + Send + 'static,
) where
    A: Actor<Context = Context<A>> + Handler<DeferredCall<A>>,
{
    #[allow(clippy::disallowed_methods)] // bounded: a counted message causes each call
    ctx.address().do_send(DeferredCall(Box::new(then)));
}

/// Shortens a long delay that begins at `now`, so that it ends on the grid.
fn aligned(wait: Duration, now: Duration) -> Duration {
    if wait < ALIGNED_WAIT_MIN {
        return wait;
    }

    let past_grid = (now + wait).subsec_nanos() % TIMER_GRID.subsec_nanos();
    wait.saturating_sub(Duration::new(0, past_grid))
}

impl<B: Send> Message for Envelope<B> {
    type Result = ();
}

impl<A: Actor> Clone for Mailbox<A> {
    fn clone(&self) -> Self {
        Self {
            addr: self.addr.clone(),
            waiting: self.waiting.clone(),
        }
    }
}

impl<A: Actor> Mailbox<A> {
    /// Starts an actor that knows its own mailbox.
    pub fn start(executor: &Executor, actor: impl FnOnce(Self) -> A + Send + 'static) -> Self
    where
        A: Actor<Context = Context<A>>,
    {
        let waiting = Arc::<AtomicUsize>::default();
        let own = waiting.clone();
        let addr = executor.start(move |addr| actor(Self { addr, waiting: own }));

        Self { addr, waiting }
    }

    /// Sends a message, unless `bound` messages are waiting or the actor has ended.
    ///
    /// # Errors
    /// Gives the content back.
    pub fn send<B>(&self, body: B, bound: usize) -> Result<(), B>
    where
        A: Handler<Envelope<B>, Context = actix::Context<A>>,
        B: Send + 'static,
    {
        let Some(_permit) = Permit::take(&self.waiting, bound).filter(|_| self.addr.connected())
        else {
            return Err(body);
        };

        #[allow(clippy::disallowed_methods)] // bounded above
        self.addr.do_send(Envelope { body, _permit });
        Ok(())
    }

    /// Whether a message waits behind the one that the actor handles.
    pub fn has_more(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 1
    }

    /// Removes the type of the actor.
    pub fn recipient<B: Send + 'static>(self) -> Recipient<B>
    where
        A: Handler<Envelope<B>, Context = actix::Context<A>>,
    {
        Recipient {
            to: self.addr.recipient(),
            waiting: self.waiting,
        }
    }
}

impl<B: Send> Recipient<B> {
    /// As [`Mailbox::send`].
    ///
    /// # Errors
    /// Gives the content back.
    pub fn send(&self, body: B, bound: usize) -> Result<(), B> {
        let Some(_permit) = Permit::take(&self.waiting, bound).filter(|_| self.connected()) else {
            return Err(body);
        };

        #[allow(clippy::disallowed_methods)] // bounded above
        self.to.do_send(Envelope { body, _permit });
        Ok(())
    }

    /// Whether both belong to the same actor.
    pub fn is<A: Actor>(&self, mailbox: &Mailbox<A>) -> bool {
        Arc::ptr_eq(&self.waiting, &mailbox.waiting)
    }

    /// The number of waiting messages, including those whose envelopes the actor keeps.
    pub fn len(&self) -> usize {
        self.waiting.load(Ordering::Acquire)
    }

    /// Whether no message is waiting.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the actor is running.
    pub fn connected(&self) -> bool {
        self.to.connected()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_delays_end_together_and_never_late() {
        let end = |wait, now| {
            let now = Duration::from_millis(now);
            (now + aligned(Duration::from_millis(wait), now)).as_millis()
        };
        assert_eq!(
            [end(1_000, 5_300), end(1_000, 5_399), end(2_000, 4_350)],
            [6_300; 3]
        );
        assert_eq!([end(1_000, 5_400), end(250, 5_399)], [6_400, 5_649]);
    }
}
