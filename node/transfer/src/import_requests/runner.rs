//! The task that runs the command of a request. The command is a child process, so no source can
//! exhaust or crash the node.
//!
//! A node first stores the number of its run. The command of an earlier run then takes no lock, or
//! gives its lock up.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use muster_actors::System;
use muster_actors::tasks::{Next, Outcome, report_progress};
use muster_base::log::without_url_secrets;
use muster_config::Config;
use muster_import_writer::patiently;
use muster_proto::store::{CLUSTER, StoreError};
use tokio::time::{sleep, timeout};

use super::{
    ImportKind, ImportRequest, ImportRequestError, ImportRequestState, ImportWork, REQUEST,
    StoredRequest, is_current, sources,
};

/// The environment variable that gives the command the number of its run. Names that begin with
/// `MUSTER_` are settings.
pub const RUN_VARIABLE: &str = "_MUSTER_IMPORT_RUN";

/// The interval at which the owner reads the request.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which the owner checks whether the command has ended.
const EXIT_INTERVAL: Duration = Duration::from_millis(100);
/// The time in which the command of a stopped run can give its lock up. It is killed afterwards.
const STOP_TIME_MAX: Duration = Duration::from_secs(3);
/// The number of runs of one request. Its source could be the reason why their nodes die.
const RUNS_MAX: u32 = 5;
/// The length of a stored report, in bytes.
const REPORT_BYTES_MAX: u64 = 32 * 1024;
/// The length of a stored error, in characters.
const ERROR_CHARS_MAX: usize = 1_000;
/// SIGHUP, SIGINT and SIGTERM. A service manager or a terminal sends them to the node
/// and to its children.
const STOP_SIGNALS: [i32; 3] = [1, 2, 15];

/// The result of a run.
struct RunResult {
    report: String,
    error: Option<String>,
}

/// A running command. Dropping it kills it.
struct RunningCommand {
    child: Option<Child>,
    /// An unnamed file with its standard output and its standard error.
    output: File,
}

/// Runs the requests while this node owns the task.
pub fn start(system: System, config: Config) {
    system
        .on_owner()
        .every("import-requests", INTERVAL, async move || {
            step(&system, &config).await
        });
}

async fn step(system: &System, config: &Config) -> Outcome {
    let store = system.accounts();
    let run = rand::random();
    let claimed = REQUEST
        .update(&store, CLUSTER, |old| {
            Ok::<_, StoreError>(claim(old, run, config))
        })
        .await?;
    let Some(request) = claimed
        .filter(|it| it.run == Some(run))
        .and_then(|it| it.request)
    else {
        return Ok(Next::Interval);
    };

    let result = if request.runs > RUNS_MAX {
        Err(RunError::Interrupted)
    } else {
        execute(system, config, &request.work, run).await
    };
    let result = result.unwrap_or_else(|error| {
        Some(RunResult {
            report: String::new(),
            error: Some(error.to_string()),
        })
    });
    let Some(RunResult { report, error }) = result else {
        return Ok(Next::Interval);
    };

    let state = if error.is_some() {
        ImportRequestState::Failed
    } else {
        ImportRequestState::Complete
    };
    let ended = StoredRequest {
        request: Some(ImportRequest {
            state,
            report,
            error,
            ..request
        }),
        run: None,
    };
    let end = |old: Option<&StoredRequest>| {
        Ok::<_, StoreError>(
            old.filter(|old| old.run == Some(run))
                .map(|_| ended.clone()),
        )
    };
    patiently(async || REQUEST.update(&store, CLUSTER, end).await).await?;
    Ok(Next::Interval)
}

/// The record with which a run takes an unfinished request over.
fn claim(old: Option<&StoredRequest>, run: u64, config: &Config) -> Option<StoredRequest> {
    let old = old
        .filter(|old| old.run != Some(run))?
        .request
        .as_ref()
        .filter(|it| it.is_unfinished())?;
    let request = ImportRequest {
        state: ImportRequestState::Running,
        node: Some(config.node.id.clone()),
        runs: old.runs + 1,
        ..old.clone()
    };
    Some(StoredRequest {
        request: Some(request),
        run: Some(run),
    })
}

/// Why a run has no result of its command. The texts are for the operator.
#[derive(Debug, thiserror::Error)]
enum RunError {
    #[error("it was interrupted {RUNS_MAX} times. Check why its nodes have ended")]
    Interrupted,
    #[error("the node {0} cannot run the command: {1}")]
    Process(String, io::Error),
    #[error(transparent)]
    Request(#[from] ImportRequestError),
}

/// Runs the command. `None`: the run was stopped or taken over, or the node is ending.
async fn execute(
    system: &System,
    config: &Config,
    work: &ImportWork,
    run: u64,
) -> Result<Option<RunResult>, RunError> {
    let failed = |error| RunError::Process(config.node.id.clone(), error);
    let mut command = command(config, work).await?;
    command.env(RUN_VARIABLE, run.to_string());
    let mut running = RunningCommand::start(command, config).map_err(failed)?;

    let replaced = async {
        // The command waits for an unavailable store by itself.
        while is_current(run)
            .read(&system.accounts())
            .await
            .unwrap_or(true)
        {
            // Health reports a command that has stopped working, by its heartbeat.
            report_progress();
            sleep(INTERVAL).await;
        }
    };
    let status = tokio::select! {
        status = running.wait() => Some(status.map_err(failed)?),
        () = replaced => None,
    };
    let Some(status) = status else {
        drop(timeout(STOP_TIME_MAX, running.wait()).await);
        return Ok(None);
    };
    if status
        .signal()
        .is_some_and(|signal| STOP_SIGNALS.contains(&signal))
    {
        return Ok(None);
    }

    let report = without_url_secrets(&running.report().map_err(failed)?);
    Ok(Some(RunResult {
        error: (!status.success()).then(|| error_of(status, &report)),
        report,
    }))
}

/// The command line of a request. No text of the request can become an option or a URL.
async fn command(config: &Config, work: &ImportWork) -> Result<Command, ImportRequestError> {
    // This path names the running build, even after an upgrade has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("muster")
        .arg(if work.kind == ImportKind::Restore {
            "restore"
        } else {
            "import"
        });
    command.arg("--config").arg(&config.file);
    if work.kind == ImportKind::Cancellation {
        command.args(work.only.iter().map(|domain| format!("--cancel={domain}")));
        return Ok(command);
    }

    command.args(work.only.iter().map(|address| format!("--only={address}")));
    command.args(
        work.domain
            .iter()
            .map(|domain| format!("--domain={domain}")),
    );
    command.args(work.allow_damaged.then_some("--allow-damaged"));
    command.args(work.accept_data_loss.then_some("--accept-data-loss"));
    command.args(work.dry_run.then_some("--dry-run"));
    if work.dry_run && work.kind == ImportKind::Import {
        // With a file for the complete list, the command prints a summary.
        command
            .arg("--report")
            .arg(config.node.data.join("import-dry-run.txt"));
    }

    command.arg(sources::path_of(config, work).await?);
    Ok(command)
}

/// The reason why a command has failed. It prints its error last, after `muster: `.
fn error_of(status: ExitStatus, report: &str) -> String {
    match format!("\n{report}")
        .rsplit_once("\nmuster: ")
        .filter(|_| status.code().is_some())
    {
        Some((_, error)) => error.trim_end().chars().take(ERROR_CHARS_MAX).collect(),
        None => format!(
            "the command has ended with {status}. If it has run out of memory, run it on the command line, where it has no limit"
        ),
    }
}

impl RunningCommand {
    fn start(mut command: Command, config: &Config) -> io::Result<Self> {
        let output = tempfile::tempfile_in(&config.node.data)?;
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output.try_clone()?);
        Ok(Self {
            child: Some(command.spawn()?),
            output,
        })
    }

    async fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self
                .child
                .as_mut()
                .map(Child::try_wait)
                .transpose()?
                .flatten()
            {
                self.child = None;
                return Ok(status);
            }
            sleep(EXIT_INTERVAL).await;
        }
    }

    /// The output of the command, or its beginning and its end.
    fn report(&self) -> io::Result<String> {
        let read = |start: u64, bytes: u64| {
            let mut text = vec![0; bytes as usize];
            self.output
                .read_exact_at(&mut text, start)
                .map(|()| String::from_utf8_lossy(&text).into_owned())
        };
        let bytes = self.output.metadata()?.len();
        let half = REPORT_BYTES_MAX / 2;
        if bytes <= REPORT_BYTES_MAX {
            return read(0, bytes);
        }

        let omitted = bytes - REPORT_BYTES_MAX;
        Ok(format!(
            "{}\n[{omitted} bytes are left out]\n{}",
            read(0, half)?,
            read(bytes - half, half)?
        ))
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        let Some(mut child) = self.child.take() else {
            return;
        };
        // A killed process can stay in a call to a shared file system, so another
        // thread waits for it.
        if child.kill().is_ok() {
            drop(actix_rt::task::spawn_blocking(move || child.wait()));
        }
    }
}
