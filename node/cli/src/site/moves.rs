//! `muster site move`: starts or cancels the move of an account or a room, and
//! follows its progress.

use std::time::{Duration, Instant};

use clap::Args;
use muster_fleet::routes::moves::{AddressHome, NewMove};
use muster_proto::uri;
use serde_json::Value;

use crate::progress::{self, Amount, Progress};
use crate::remote::{Remote, Response, parse};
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

/// The state of a move, and the response that `--json` prints.
struct Status {
    state: AddressHome,
    json: Value,
}

impl Status {
    fn read(response: Response) -> Result<Self, Failure> {
        let json = response.into_result()?;
        let state = parse(&json)?;
        Ok(Self { state, json })
    }
}

fn describe(address: &str, state: &AddressHome) -> String {
    let AddressHome { home, copied, .. } = state;
    let to = state.to.as_deref().unwrap_or_default();
    match (&state.step, &state.problem) {
        (None, None) => format!("The home of {address} is {home}."),
        (None, Some(_)) => format!("The home of {address} is {home}, which cannot be reached now."),
        (Some(step), None) => format!("{step} for {to}: {copied} records copied"),
        (Some(step), Some(problem)) => format!("{step} for {to}: waiting. {problem}"),
    }
}

/// Fails for a status from the local registry. Only the home knows whether a move has ended.
fn require_home(status: Status) -> Result<Status, Failure> {
    if let (None, Some(problem)) = (&status.state.to, &status.state.problem) {
        return Err(to_failure(problem));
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
        Some(site) => remote.post(&path, &NewMove { site: site.clone() }),
        None => remote.get(&path),
    }
    .and_then(Status::read)?;
    let mut shown = String::new();
    let mut answered_at = Instant::now();
    let _progress = Progress::start("moving");
    loop {
        progress::set("moving", Amount::count(status.state.copied, "records"));
        let line = describe(&address, &status.state);
        if line != shown {
            say!("{line}");
            shown = line;
        }
        if no_wait || site.is_none() && !cancel {
            output::json(&status.json);
            return Ok(());
        }
        if status.state.to.is_none() {
            output::json(&status.json);
            return match site.filter(|site| !cancel && status.state.home != *site) {
                Some(site) => Err(to_failure(format!(
                    "the move to {site} was cancelled: see the log of the home"
                ))),
                None => Ok(()),
            };
        }
        std::thread::sleep(INTERVAL);
        match remote
            .get(&path)
            .and_then(Status::read)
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
