//! The processes of a development cluster (`muster up`): starts, finds and ends them.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::network;
use crate::shell::program;

/// The file in the directory of the cluster that has the addresses and the
/// passwords of its accounts.
pub const ACCOUNTS_FILE: &str = "accounts";
/// The users that the start page can open without a password. The administrator is not one of them.
/// With sites, the position of a user is the number of the home site.
pub const DEMO_USERS: [&str; 2] = ["romeo", "juliet"];
/// The command of the process that carries the links between sites.
pub const NETWORK_COMMAND: &str = "up-network";

/// The time between SIGTERM and SIGKILL. A stopping node can wait a minute for its store.
const STOP_TIME_MAX: Duration = Duration::from_secs(90);

/// The directories of the servers that the nodes use, which are stopped after the nodes.
const STORES: [&str; 4] = ["redis", "postgres", "ldap", network::DIRECTORY];

/// Starts a process with its log and its pid file in this directory.
///
/// # Errors
/// The process cannot be started, or its log or its pid file cannot be written.
pub fn spawn(directory: &Path, mut command: Command) -> io::Result<Child> {
    let out = OpenOptions::new()
        .create(true)
        .append(true)
        .open(directory.join("log"))?;
    let err = out.try_clone()?;
    // The child has its own process group, so Ctrl-C reaches only the parent. The parent stops its
    // children in order.
    let child = command
        .stdin(Stdio::null())
        .stdout(out)
        .stderr(err)
        .process_group(0)
        .spawn()?;
    std::fs::write(directory.join("pid"), format!("{}\n", child.id()))?;
    Ok(child)
}

/// Starts the node whose configuration is in this directory.
///
/// # Errors
/// The process cannot be started, or its log or its pid file cannot be written.
pub fn launch(directory: &Path) -> io::Result<Child> {
    let mut command = Command::new(program());
    command
        .arg("serve")
        .arg("--config")
        .arg(directory.join("muster.toml"));
    spawn(directory, command)
}

/// The running processes of a cluster, each with its directory. This includes processes that
/// `muster up` did not start.
///
/// A node is identified by its configuration file, so one that was started by hand is found,
/// too. The servers of the store, the LDAP server and the network are identified by their
/// working directories.
pub fn running(dir: &Path) -> Vec<(Pid, PathBuf)> {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter_map(|process| process.file_name().to_str()?.parse().ok());
    let mut found: Vec<_> = pids
        .filter_map(|pid| Some((Pid::from_raw(pid)?, directory_of(pid, dir)?)))
        .collect();
    found.sort_by(|(_, one), (_, other)| one.cmp(other));
    found
}

/// The directory of a process, if it is in `dir` or in one of its sites.
fn directory_of(pid: i32, dir: &Path) -> Option<PathBuf> {
    let command = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let command = String::from_utf8_lossy(&command);
    let cwd = std::fs::read_link(format!("/proc/{pid}/cwd")).unwrap_or_default();
    let program = command.split('\0').next()?;
    let is_network = command.split('\0').nth(1) == Some(NETWORK_COMMAND);
    let directory =
        if is_network || command.starts_with("redis-server") || program.ends_with("/slapd") {
            cwd
        } else if program.ends_with("/postgres") {
            cwd.parent()?.to_path_buf()
        } else {
            let mut words = command.split('\0').skip_while(|word| *word != "serve");
            words.next()?;
            let config = words.find(|word| word.ends_with("muster.toml"))?;
            // An option may be joined to its value: `--config=FILE`.
            let config = config.strip_prefix("--config=").unwrap_or(config);
            cwd.join(config).parent()?.to_path_buf()
        };
    let real = |path: &Path| path.canonicalize().ok();
    let parent = real(directory.parent()?)?;
    let dir = real(dir)?;
    (parent == dir || network::is_site(&parent) && parent.parent() == Some(&dir))
        .then_some(directory)
}

/// The id of any running process of this cluster.
pub fn any_running(dir: &Path) -> Option<i32> {
    running(dir).first().map(|(pid, _)| pid.as_raw_pid())
}

/// Ends all processes of a cluster, nodes first, and returns how many.
pub async fn stop_all(dir: &Path) -> usize {
    stop_nodes(dir).await + stop(running(dir), dir).await
}

/// Ends the nodes of a cluster, and returns how many.
pub async fn stop_nodes(dir: &Path) -> usize {
    let mut nodes = running(dir);
    nodes.retain(|(_, directory)| !STORES.iter().any(|store| directory.ends_with(store)));
    stop(nodes, dir).await
}

/// Stops processes and returns their number. Processes of other users cannot be
/// stopped and do not count.
async fn stop(mut group: Vec<(Pid, PathBuf)>, dir: &Path) -> usize {
    group.retain(|(pid, _)| kill_process(*pid, Signal::TERM).is_ok());
    let deadline = Instant::now() + STOP_TIME_MAX;
    for (pid, directory) in &group {
        while directory_of(pid.as_raw_pid(), dir).is_some() {
            if Instant::now() >= deadline {
                let _ = kill_process(*pid, Signal::KILL);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let _ = std::fs::remove_file(directory.join("pid"));
    }
    group.len()
}
