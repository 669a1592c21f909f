//! A [`World`] for code that blocks, such as the scenes of `muster-tests`.
//!
//! The world has its own thread, and runs only while its caller waits. So the speed of the machine changes nothing.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::mpsc::{self, Sender};
use std::thread::JoinHandle;
use std::time::Instant;

use muster_kit::client::{PATIENCE, Pipe, Received};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::network::{HostId, OUTSIDE, Port};
use crate::pipe::End;
use crate::sites::{Layout, SITES, SiteId, World, simulate};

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
                let faults = [site.nodes.commits().faults(), site.store.faults()].concat();
                assert!(faults.is_empty(), "{faults:?}");
            }
        };
        let thread = std::thread::spawn(move || simulate(layout, serve));
        Self(Rc::new(WorldThread { jobs, thread: Some(thread) }))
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
        drop(self.0.jobs.send(Some(Box::new(|world| Box::pin(job(world))))));
    }

    /// Connects a client to a node. Each read and each write waits for [`PATIENCE`] of simulated time at most.
    ///
    /// # Panics
    /// The node does not run.
    pub fn dial(&self, site: SiteId, place: HostId) -> Box<dyn Pipe> {
        let dial = async move |world: World| {
            timeout(PATIENCE, world.site(site).network.dial(OUTSIDE, place, Port::Clients)).await
        };
        let end = self.run(dial).expect("the machine answers").expect("the node listens");
        Box::new(BlockingPipe { world: self.clone(), end: Some(end) })
    }
}

impl Drop for WorldThread {
    fn drop(&mut self) {
        drop(self.jobs.send(None));
        let is_intact = self.thread.take().is_some_and(|thread| thread.join().is_ok());
        assert!(is_intact || std::thread::panicking(), "the simulation has panicked");
    }
}

/// A client's end of a connection. Only the world's thread has the simulated clock, so the end moves there for each use.
struct BlockingPipe {
    world: BlockingWorld,
    end: Option<End>,
}

impl BlockingPipe {
    fn with_end<T: Send + 'static>(&mut self, job: impl AsyncFnOnce(&mut End) -> T + Send + 'static) -> T {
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
