//! The processes that `muster up` starts and watches.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use super::directory::configure;
use super::plan::Plan;
use super::{Failure, to_failure};
use crate::admin::dev_cluster::{any_running, launch, spawn};
use crate::cli::shell;
use crate::runtime::http_client::{HttpClient, Limits};

/// The timeout for the cluster to become ready. It grows with each node, because each join changes the view.
const READY_TIME_MAX: Duration = Duration::from_secs(90);
const READY_TIME_PER_NODE: Duration = Duration::from_secs(5);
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
    pub(super) fn start(&mut self, plan: &Plan, storage: &str) -> Result<(), Failure> {
        for node in &plan.nodes {
            configure(plan, node, storage)?;
            let child = launch(&node.directory);
            let child =
                child.map_err(|error| to_failure(format!("{} could not be started: {error}", node.id)))?;
            let name =
                if plan.has_sites() { format!("{} of {}", node.id, plan.name()) } else { node.id.clone() };
            self.0.push(Process { name, directory: node.directory.clone(), child });
        }
        Ok(())
    }

    /// Starts a process with its log and pid in a directory.
    pub(super) fn spawn(&mut self, name: &str, directory: &Path, command: Command) -> Result<(), Failure> {
        let child = spawn(directory, command);
        let child = child.map_err(|error| to_failure(format!("{name} could not be started: {error}")))?;
        self.0.push(Process { name: name.to_owned(), directory: directory.to_path_buf(), child });
        Ok(())
    }

    /// Waits until every node says that it is ready.
    pub(super) async fn wait_until_ready(&mut self, plan: &Plan) -> Result<(), Failure> {
        let nodes = u32::try_from(plan.nodes.len()).unwrap_or(u32::MAX);
        let deadline = Instant::now() + READY_TIME_MAX + READY_TIME_PER_NODE.saturating_mul(nodes);
        for node in &plan.nodes {
            let mut why = String::new();
            while !is_ready(node.http, &mut why) {
                self.check()?;
                if Instant::now() > deadline {
                    let log = node.directory.join("log");
                    return Err(to_failure(format!(
                        "{} is not ready ({why}); see {}",
                        node.id,
                        log.display()
                    )));
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(())
    }

    /// Fails if any process has exited.
    pub(super) fn check(&mut self) -> Result<(), Failure> {
        for started in &mut self.0 {
            if let Ok(Some(status)) = started.child.try_wait() {
                let log = started.directory.join("log");
                let text = std::fs::read_to_string(&log).unwrap_or_default();
                let lines: Vec<_> = text.lines().collect();
                let last = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n  ");
                return Err(to_failure(format!(
                    "{} ended ({status}). Its log {} ends with:\n  {last}",
                    started.name,
                    log.display()
                )));
            }
        }
        Ok(())
    }

    /// Reports each process that exits. Returns when no process is left, including restarted ones.
    pub(super) async fn watch(&mut self, dir: &Path) -> Failure {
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
        to_failure("every node has ended")
    }

    /// Waits for processes that have ended, so that none is left as a zombie.
    pub(super) fn reap(&mut self) {
        for mut started in self.0.drain(..) {
            // The exit status is not needed.
            let _ = started.child.wait();
        }
    }
}

fn is_ready(address: std::net::SocketAddr, why: &mut String) -> bool {
    let url = format!("http://{address}/ready");
    let limits = Limits { time_max: Duration::from_secs(2), body_bytes_max: 64 * 1024, requests_max: 1 };
    match HttpClient::local(&url, None, limits).fetch(http1::Request::get(&url), &[]) {
        Ok(response) if response.status().is_success() => true,
        Ok(response) => {
            *why = String::from_utf8_lossy(response.body()).trim().to_owned();
            false
        }
        Err(error) => {
            *why = error.to_string();
            false
        }
    }
}
