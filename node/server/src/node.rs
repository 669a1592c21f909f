//! Starts, reloads and stops a node in this process. `muster serve` and the tests use it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use muster_actors::{Setup, System};
use muster_base::data_dir::DataDir;
use muster_base::error::StartError;
use muster_certificates::Certificates;
use muster_config::{Config, Kind};
use tokio::sync::{mpsc, oneshot};

use super::lifecycle;
use crate::state::NodeState;

/// A command for a running node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Read certificates, secrets and the log level again.
    Reload,
    /// Drain the node, then stop it.
    Stop,
    /// End at once without informing other nodes, as a killed process does.
    Kill,
}

/// Starts nodes.
pub struct Node;

impl Node {
    /// Starts a node on a thread of its own, and returns when its ports are bound.
    /// [`Running::is_ready`] says whether the node is ready.
    ///
    /// # Errors A port, a certificate or a file cannot be used.
    pub fn start(config: Config) -> Result<Running, StartError> {
        Self::start_with(config, |_| {})
    }

    /// As [`Node::start`]. `extend` adds what a configuration cannot name, for example a
    /// provider of accounts.
    ///
    /// # Errors As [`Node::start`].
    pub fn start_with(
        config: Config,
        extend: impl FnOnce(&mut Setup) + Send + 'static,
    ) -> Result<Running, StartError> {
        let extend = Box::new(extend);
        let (commands, command_receiver) = mpsc::unbounded_channel();
        let (bound, is_bound) = oneshot::channel();
        let data_dir = DataDir::open(&config)?;
        let state = Arc::new(NodeState::new(&config, Certificates::load(&config)?));
        let thread = std::thread::Builder::new().name(format!("node {}", config.node.id));
        let inside = state.clone();
        let thread = thread
            .spawn(move || {
                actix_rt::System::new().block_on(lifecycle::run(
                    config,
                    extend,
                    &data_dir,
                    inside,
                    command_receiver,
                    bound,
                ))
            })
            .map_err(StartError::Thread)?;
        match is_bound.blocking_recv() {
            Ok(addresses) => Ok(Running {
                addresses,
                commands,
                state,
                thread: Some(thread),
            }),
            // The node ended before its ports were bound, and its thread returns the reason.
            Err(_) => Err(finish(thread).err().unwrap_or(StartError::Stopped)),
        }
    }
}

/// A running node. Dropping it kills the node.
pub struct Running {
    addresses: Vec<(Kind, SocketAddr)>,
    commands: mpsc::UnboundedSender<Command>,
    state: Arc<NodeState>,
    thread: Option<JoinHandle<Result<(), StartError>>>,
}

impl Running {
    /// The bound addresses of the listeners of a kind, in the order of the configuration.
    pub fn addresses(&self, kind: Kind) -> Vec<SocketAddr> {
        self.addresses
            .iter()
            .filter(|(of, _)| *of == kind)
            .map(|(_, address)| *address)
            .collect()
    }

    /// The bound address of the listener for sites, while the cluster is a site.
    pub fn site_address(&self) -> Option<SocketAddr> {
        self.state.fleet.site.address.get().copied()
    }

    /// The actors, after they have started.
    pub fn system(&self) -> Option<System> {
        self.state.shared.system()
    }

    /// Whether the node accepts clients.
    pub fn is_ready(&self) -> bool {
        self.state.shared.is_ready().is_ok()
    }

    /// Waits until the node is ready. Returns `false` if it ends or the timeout passes first.
    pub fn wait_until_ready(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        while !self.is_ready() {
            if Instant::now() >= deadline || self.has_ended() {
                return false;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        true
    }

    /// Whether the thread of the node has finished.
    pub fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// A sender of commands, for other threads.
    pub fn commands(&self) -> mpsc::UnboundedSender<Command> {
        self.commands.clone()
    }

    /// Waits until the node ends.
    ///
    /// # Errors
    /// The node failed to start, or another process replaced it.
    pub fn wait(mut self) -> Result<(), StartError> {
        self.thread.take().map_or(Ok(()), finish)
    }

    /// Drains the node, and waits until it ends.
    ///
    /// # Errors
    /// The node failed to start, another process replaced it, or its stop is incomplete.
    pub fn stop(self) -> Result<(), StartError> {
        self.send(Command::Stop);
        self.wait()
    }

    /// Ends the node at once without informing other nodes.
    pub fn kill(self) {
        drop(self);
    }

    /// Sends a command to the node.
    pub fn send(&self, command: Command) {
        // A node that has ended ignores commands.
        let _ = self.commands.send(command);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            self.send(Command::Kill);
            let _ = finish(thread);
        }
    }
}

fn finish(thread: JoinHandle<Result<(), StartError>>) -> Result<(), StartError> {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
