//! The processes that `muster up` starts and watches.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use muster_demo::processes::{any_running, launch, spawn};
use muster_demo::shell;

use super::files::configure;
use super::plan::Plan;
use super::server::Server;

/// The timeout for the cluster to become ready. It grows with each node, because each
/// join changes the view.
const READY_TIME_MAX: Duration = Duration::from_secs(90);
const READY_TIME_PER_NODE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The nodes that start at the same time. With dozens on a few cores, all TLS handshakes of their
/// links would time out.
const STARTING_NODES_MAX: usize = 5;
/// Lines of a log that are shown when its process ends too early.
const LOG_LINES: usize = 12;

/// The started processes, in order.
#[derive(Default)]
pub(super) struct Nodes(Vec<Process>);

struct Process {
    name: String,
    directory: PathBuf,
    child: Child,
}

impl Nodes {
    /// Starts every node with this `[storage]` section.
    pub(super) async fn start(
        &mut self,
        server: &dyn Server,
        plan: &Plan,
        storage: &str,
    ) -> Result<()> {
        for (number, node) in plan.nodes.iter().enumerate() {
            if let Some(earlier) = number.checked_sub(STARTING_NODES_MAX) {
                let deadline = Instant::now() + READY_TIME_PER_NODE;
                // The earlier node may need this one for a majority.
                self.why_not_ready(server, plan.nodes[earlier].http, deadline)
                    .await?;
            }
            configure(plan, node, storage)?;
            let child = launch(&node.directory);
            let child =
                child.map_err(|error| anyhow!("{} could not be started: {error}", node.id))?;
            let name = if plan.has_sites() {
                format!("{} of {}", node.id, plan.name())
            } else {
                node.id.clone()
            };
            self.0.push(Process {
                name,
                directory: node.directory.clone(),
                child,
            });
        }
        Ok(())
    }

    /// Starts a process with its log and pid in a directory.
    pub(super) fn spawn(&mut self, name: &str, directory: &Path, command: Command) -> Result<()> {
        let child = spawn(directory, command);
        let child = child.map_err(|error| anyhow!("{name} could not be started: {error}"))?;
        self.0.push(Process {
            name: name.to_owned(),
            directory: directory.to_path_buf(),
            child,
        });
        Ok(())
    }

    /// Waits until the server of this directory accepts connections.
    pub(super) async fn wait_until_listening(
        &mut self,
        address: SocketAddr,
        directory: &Path,
    ) -> Result<()> {
        let deadline = Instant::now() + crate::START_TIME_MAX;
        while TcpStream::connect(address).is_err() {
            self.check()?;
            if Instant::now() > deadline {
                bail!(
                    "no server answers on {address}; see {}",
                    directory.join("log").display()
                );
            }
            tokio::time::sleep(crate::RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until every node says that it is ready.
    pub(super) async fn wait_until_ready(
        &mut self,
        server: &dyn Server,
        plan: &Plan,
    ) -> Result<()> {
        let nodes = u32::try_from(plan.nodes.len()).unwrap_or(u32::MAX);
        let deadline = Instant::now() + READY_TIME_MAX + READY_TIME_PER_NODE.saturating_mul(nodes);
        for node in &plan.nodes {
            if let Some(why) = self.why_not_ready(server, node.http, deadline).await? {
                bail!(
                    "{} is not ready ({why}); see {}",
                    node.id,
                    node.directory.join("log").display()
                );
            }
        }
        Ok(())
    }

    /// Waits until a node is ready. Returns the reason if it is not ready at the deadline. Fails if
    /// any process has exited.
    async fn why_not_ready(
        &mut self,
        server: &dyn Server,
        http: SocketAddr,
        deadline: Instant,
    ) -> Result<Option<anyhow::Error>> {
        while let Err(why) = server.check_ready(http) {
            self.check()?;
            if Instant::now() > deadline {
                return Ok(Some(why));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(None)
    }

    /// Fails if any process has exited.
    pub(super) fn check(&mut self) -> Result<()> {
        for started in &mut self.0 {
            if let Ok(Some(status)) = started.child.try_wait() {
                let log = started.directory.join("log");
                let text = std::fs::read_to_string(&log).unwrap_or_default();
                let lines: Vec<_> = text.lines().collect();
                let last = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n  ");
                bail!(
                    "{} ended ({status}). Its log {} ends with:\n  {last}",
                    started.name,
                    log.display()
                );
            }
        }
        Ok(())
    }

    /// Reports each process that exits. Returns when no process is left, including restarted ones.
    pub(super) async fn watch(&mut self, dir: &Path) -> anyhow::Error {
        let mut ended = vec![false; self.0.len()];
        while ended.iter().any(|ended| !ended) || any_running(dir).is_some() {
            tokio::time::sleep(Duration::from_millis(200)).await;
            for (started, ended) in self.0.iter_mut().zip(&mut ended) {
                if let (false, Ok(Some(status))) = (*ended, started.child.try_wait()) {
                    *ended = true;
                    say!(
                        "{} ended ({status}); see {}",
                        started.name,
                        started.directory.join("log").display()
                    );
                    let config = started.directory.join("muster.toml");
                    if config.is_file() {
                        say!("Start it again with:\n  {}", shell::serve(&config));
                    }
                }
            }
        }
        anyhow!("every node has ended")
    }

    /// Waits for processes that have ended, so that none is left as a zombie.
    pub(super) fn reap(&mut self) {
        for mut started in self.0.drain(..) {
            // The exit status is not needed.
            let _ = started.child.wait();
        }
    }
}
