//! `muster site move`: starts or cancels the move of an account or a room, and
//! follows its progress.

use std::time::{Duration, Instant};

use clap::Args;
use muster_proto::uri;
use serde_json::{Value, json};

use crate::progress::{self, Amount, Progress};
use crate::remote::Remote;
use crate::{ConfigFile, Failure, output, to_failure};

const INTERVAL: Duration = Duration::from_millis(250);
/// The time without a status after which the command ends. A node can restart within this time.
const SILENCE_MAX: Duration = Duration::from_secs(120);

#[derive(Args)]
pub(crate) struct MoveArguments {
    /// The account or room
    address: String,
    /// The new home. Without it, the command shows the home and the progress of a move
    site: Option<String>,
    /// Cancel the move. This is possible until the new home has all data
    #[arg(long)]
    cancel: bool,
    /// Return at once. The move continues in the servers
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    file: ConfigFile,
}

fn describe(address: &str, status: &Value) -> String {
    let text = |name: &str| status[name].as_str().unwrap_or_default();
    match (text("step"), status["problem"].as_str()) {
        ("", None) => format!("The home of {address} is {}.", text("home")),
        ("", Some(_)) => format!(
            "The home of {address} is {}, which cannot be reached now.",
            text("home")
        ),
        (step, None) => format!(
            "{step} for {}: {} records copied",
            text("to"),
            status["copied"]
        ),
        (step, Some(problem)) => format!("{step} for {}: waiting. {problem}", text("to")),
    }
}

/// Fails for a status from the local registry. Only the home knows whether a move has ended.
fn require_home(status: Value) -> Result<Value, Failure> {
    if let (true, Some(problem)) = (status["to"].is_null(), status["problem"].as_str()) {
        return Err(to_failure(problem.to_owned()));
    }
    Ok(status)
}

pub(super) fn run(arguments: MoveArguments) -> Result<(), Failure> {
    let MoveArguments {
        address,
        site,
        cancel,
        no_wait,
        file,
    } = arguments;
    let remote = Remote::must_find(&file)?.with_timeout(Duration::from_secs(45));
    let path = format!("/sites/moves/{}", uri::encode(&address));
    let mut status = match &site {
        _ if cancel => remote.delete(&path),
        Some(site) => remote.post(&path, &json!({ "site": site })),
        None => remote.get(&path),
    }?
    .into_result()?;
    let mut shown = String::new();
    let mut answered_at = Instant::now();
    let _progress = Progress::start("moving");
    loop {
        let copied = status["copied"].as_u64().unwrap_or(0);
        progress::set("moving", Amount::count(copied, "records"));
        let line = describe(&address, &status);
        if line != shown {
            say!("{line}");
            shown = line;
        }
        if no_wait || site.is_none() && !cancel {
            output::json(&status);
            return Ok(());
        }
        if status["to"].is_null() {
            output::json(&status);
            return match site.filter(|site| !cancel && status["home"] != **site) {
                Some(site) => Err(to_failure(format!(
                    "the move to {site} was cancelled: see the log of the home"
                ))),
                None => Ok(()),
            };
        }
        std::thread::sleep(INTERVAL);
        match remote
            .get(&path)
            .and_then(|response| response.into_result())
            .and_then(require_home)
        {
            Ok(new) => (status, answered_at) = (new, Instant::now()),
            Err(_) if answered_at.elapsed() < SILENCE_MAX => {}
            Err(error) => {
                eprintln!(
                    "The move continues in the servers. `muster site move {address}` shows its progress.",
                    address = muster_shell::operands(&[&address.to_string()])
                );
                return Err(error);
            }
        }
    }
}
