//! The place where actors run: the thread of an arbiter, or the local task set of a simulated node.

use std::pin::Pin;
use std::task::{self, Poll};

use actix::{Actor, ActorFuture, Addr, AsyncContext, Context};
use actix_rt::ArbiterHandle;
use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// A place where actors run.
#[derive(Clone)]
pub enum Executor {
    /// A thread.
    Arbiter(ArbiterHandle),
    /// The current local task set.
    Local,
}

impl Executor {
    /// Runs a function on this executor, after everything that is already queued.
    pub fn run(&self, work: impl FnOnce() + Send + 'static) {
        match self {
            Self::Arbiter(arbiter) => drop(arbiter.spawn_fn(work)),
            // The box gives all such tasks one type, so the program has one copy of
            // tokio's code for them.
            Self::Local => drop(actix_rt::spawn(async move { work() }.boxed_local())),
        }
    }

    /// Completes when everything that is queued now has run. The duration shows how
    /// busy the thread is.
    pub fn barrier(&self) -> impl Future<Output = ()> + use<> {
        let (done, turned) = oneshot::channel();
        // The sender is dropped when the function runs, or when the thread ends.
        self.run(move || drop::<oneshot::Sender<()>>(done));
        async { drop(turned.await) }
    }

    /// The runtime of its thread, if it has its own.
    pub async fn thread(&self) -> Option<Handle> {
        let Self::Arbiter(arbiter) = self else {
            return None;
        };
        let (sender, receiver) = oneshot::channel();
        arbiter.spawn_fn(move || drop(sender.send(Handle::current())));
        receiver.await.ok()
    }

    /// Starts an actor that knows its address.
    pub fn start<A>(&self, make: impl FnOnce(Addr<A>) -> A + Send + 'static) -> Addr<A>
    where
        A: Actor<Context = Context<A>>,
    {
        match self {
            Self::Arbiter(arbiter) => A::start_in_arbiter(arbiter, |ctx| make(ctx.address())),
            Self::Local => A::create(|ctx| make(ctx.address())),
        }
    }
}

/// A future that polls a method of its actor, like [`std::future::poll_fn`].
pub struct PollFn<F>(pub F);

impl<A: Actor, F: Fn(&mut A, &mut A::Context, &mut task::Context<'_>) -> Poll<()>> ActorFuture<A>
    for PollFn<F>
{
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        actor: &mut A,
        ctx: &mut A::Context,
        cx: &mut task::Context<'_>,
    ) -> Poll<()> {
        (self.0)(actor, ctx, cx)
    }
}
