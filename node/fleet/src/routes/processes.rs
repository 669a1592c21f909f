//! Kills and starts the nodes of a development cluster (`muster up`).

use std::path::Path;
use std::time::Duration;

use actix_web::http::StatusCode;
use muster_api::error::ApiError;
use muster_demo::processes::{launch, running};

/// The delay before this process kills itself, so that its response is sent first.
const SELF_KILL_DELAY: Duration = Duration::from_millis(300);

fn failed(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, error.to_string())
}

/// Kills the process of a node, like a crash.
pub(super) fn kill(directory: &Path, node: &str) -> Result<(), ApiError> {
    let found = running(directory)
        .into_iter()
        .find(|(_, of)| of.ends_with(node));
    let (pid, _) = found.ok_or_else(|| failed(format!("{node} does not run")))?;
    let kill = move || rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    if pid == rustix::process::getpid() {
        std::thread::spawn(move || {
            std::thread::sleep(SELF_KILL_DELAY);
            kill()
        });
        return Ok(());
    }
    kill().map_err(failed)
}

/// Starts a stopped node.
pub(super) fn start(directory: &Path, node: &str) -> Result<(), ApiError> {
    if running(directory).iter().any(|(_, of)| of.ends_with(node)) {
        return Err(failed(format!("{node} runs already")));
    }
    let directory = directory.canonicalize().map_err(failed)?.join(node);
    // A path in place of a name would start a node with any configuration, for
    // example an uploaded one.
    if Path::new(node).file_name() != Some(node.as_ref())
        || !directory.join("muster.toml").is_file()
    {
        return Err(ApiError::not_found(format!(
            "there is no {node} in this cluster"
        )));
    }
    let mut child = launch(&directory).map_err(failed)?;
    // The parent must wait for the process, otherwise it remains as a zombie.
    std::thread::spawn(move || child.wait());
    Ok(())
}
