//! A [`World`] for code that blocks, such as the scenes of `muster-tests`.
//!
//! The world has its own thread, and runs only while its caller waits. So the speed of the
//! machine changes nothing.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::mpsc::{self, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use muster_kit::client::{PATIENCE, Pipe, Received};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use crate::network::{HostId, OUTSIDE, Port};
use crate::pipe::End;
use crate::resuming::ResumingProxy;
use crate::sites::{Layout, SITES, SiteId, World, simulate};

/// A dead node keeps its lock on an account for this time, and a request waits for that lock.
const LOCK_TIME: Duration = Duration::from_secs(60);

type Job = Box<dyn FnOnce(World) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// A world whose time passes only during calls. A handle: the nodes end with the last one.
#[derive(Clone)]
pub struct BlockingWorld(Rc<WorldThread>);

struct WorldThread {
    /// `None` ends the thread.
    jobs: Sender<Option<Job>>,
    thread: Option<JoinHandle<()>>,
}

impl BlockingWorld {
    /// Starts the nodes of a layout.
    pub fn start(layout: Layout) -> Self {
        let (jobs, queue) = mpsc::channel::<Option<Job>>();
        let serve = async move |world: World| {
            // This wait blocks all nodes, and the clock.
            while let Ok(Some(job)) = queue.recv() {
                job(world.clone()).await;
            }
            for site in SITES.map(|site| world.site(site)) {
                let faults =
                    [site.nodes.commits().faults(), site.store.writers().faults()].concat();
                assert!(faults.is_empty(), "{faults:?}");
            }
        };
        let thread = std::thread::spawn(move || simulate(layout, serve));
        Self(Rc::new(WorldThread {
            jobs,
            thread: Some(thread),
        }))
    }

    /// Runs the nodes until the job ends.
    ///
    /// # Panics
    /// This job or an earlier one panics.
    pub fn run<T: Send + 'static>(&self, job: impl AsyncFnOnce(World) -> T + Send + 'static) -> T {
        let (sender, result) = mpsc::channel();
        self.submit(async move |world| drop(sender.send(job(world).await)));
        result.recv().expect("the simulation does not panic")
    }

    fn submit(&self, job: impl AsyncFnOnce(World) + Send + 'static) {
        // If the thread has panicked, the next call of `run` reports it.
        drop(
            self.0
                .jobs
                .send(Some(Box::new(|world| Box::pin(job(world))))),
        );
    }

    /// Connects a client to a node. Each read and each write waits for [`PATIENCE`] of
    /// simulated time at most.
    ///
    /// # Panics
    /// The node does not run.
    pub fn dial(&self, site: SiteId, place: HostId) -> Box<dyn Pipe> {
        Box::new(BlockingPipe {
            world: self.clone(),
            end: Some(self.connect(site, place)),
        })
    }

    /// As [`Self::dial`], through a proxy with stream management that resumes at the
    /// node `fallback`. The client must log in with PLAIN, bind a resource, and then
    /// write whole elements.
    pub fn dial_resuming(&self, site: SiteId, place: HostId, fallback: HostId) -> Box<dyn Pipe> {
        let (writes, written) = unbounded_channel();
        let (output, received) = unbounded_channel();
        let proxy = ResumingProxy::new(self.connect(site, place), output);
        self.run(async move |world| {
            drop(tokio::task::spawn_local(proxy.run(
                written,
                world.site(site).network,
                fallback,
            )))
        });
        Box::new(ProxyPipe {
            world: self.clone(),
            ends: Some((writes, received)),
        })
    }

    fn connect(&self, site: SiteId, place: HostId) -> End {
        let dial = async move |world: World| {
            timeout(
                PATIENCE,
                world.site(site).network.dial(OUTSIDE, place, Port::Clients),
            )
            .await
        };
        self.run(dial)
            .expect("the machine answers")
            .expect("the node listens")
    }
}

impl Drop for WorldThread {
    fn drop(&mut self) {
        drop(self.jobs.send(None));
        let is_intact = self
            .thread
            .take()
            .is_some_and(|thread| thread.join().is_ok());
        assert!(
            is_intact || std::thread::panicking(),
            "the simulation has panicked"
        );
    }
}

/// A client's end of a connection. Only the world's thread has the simulated clock, so the end
/// moves there for each use.
struct BlockingPipe {
    world: BlockingWorld,
    end: Option<End>,
}

impl BlockingPipe {
    fn with_end<T: Send + 'static>(
        &mut self,
        job: impl AsyncFnOnce(&mut End) -> T + Send + 'static,
    ) -> T {
        let mut end = self.end.take().expect("each job returns the end");
        let (result, end) = self.world.run(async move |_| (job(&mut end).await, end));
        self.end = Some(end);
        result
    }
}

impl Pipe for BlockingPipe {
    fn send(&mut self, bytes: &[u8]) {
        let bytes = bytes.to_vec();
        self.with_end(async move |end| drop(timeout(PATIENCE, end.write_all(&bytes)).await));
    }

    /// The deadline is a real time, so it has no effect.
    fn receive(&mut self, _deadline: Instant) -> Received {
        self.with_end(async |end| {
            let mut bytes = Vec::with_capacity(16 << 10);
            match timeout(PATIENCE, end.read_buf(&mut bytes)).await {
                Ok(Ok(0) | Err(_)) => Received::Closed,
                Ok(Ok(_)) => Received::Bytes(bytes),
                Err(_) => Received::Nothing,
            }
        })
    }
}

impl Drop for BlockingPipe {
    fn drop(&mut self) {
        let end = self.end.take();
        self.world.submit(async move |_| drop(end));
    }
}

/// A client's channels to its [`ResumingProxy`]. They move to the world's thread for each use,
/// which keeps the order of tasks fixed.
struct ProxyPipe {
    world: BlockingWorld,
    ends: Option<(UnboundedSender<String>, UnboundedReceiver<Vec<u8>>)>,
}

impl Pipe for ProxyPipe {
    fn send(&mut self, bytes: &[u8]) {
        let ends = self.ends.take();
        let text = String::from_utf8_lossy(bytes).into_owned();
        self.ends = self
            .world
            .run(async move |_| ends.inspect(|(writes, _)| drop(writes.send(text))));
    }

    fn receive(&mut self, _deadline: Instant) -> Received {
        let mut ends = self.ends.take().expect("each job returns the channels");
        let (received, ends) = self
            .world
            .run(async move |_| (timeout(LOCK_TIME + PATIENCE, ends.1.recv()).await, ends));
        self.ends = Some(ends);
        received.map_or(Received::Nothing, |bytes| {
            bytes.map_or(Received::Closed, Received::Bytes)
        })
    }
}

impl Drop for ProxyPipe {
    fn drop(&mut self) {
        let ends = self.ends.take();
        self.world.submit(async move |_| drop(ends));
    }
}
