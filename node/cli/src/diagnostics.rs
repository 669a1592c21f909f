//! `muster user logins` and `muster trace`.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use clap::Args;
use muster_accounts::logins::Logins;
use muster_actors::diagnostics::{LoginRecord, Trace, TraceEvent};
use muster_diagnosis::routes::diagnostics::NewTrace;
use muster_diagnosis::traces::TraceEvents;
use muster_proto::machine::Timestamp;
use muster_proto::{datetime, uri};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::remote::Remote;
use super::{ConfigFile, Failure, output, to_failure};

/// The interval at which new events are read.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Args)]
pub(super) struct TraceCommand {
    /// An account, a room, a component or another server, such as juliet@example.org
    address: String,
    /// The time after which the trace ends: 600 by default, 3600 at most
    #[arg(long, value_parser = super::arguments::number("seconds"))]
    seconds: Option<u64>,
    #[command(flatten)]
    file: ConfigFile,
}

fn time(millis: u64) -> String {
    datetime::stamp(Timestamp(millis))
}

/// The values that are set, each as ` name="value"`. The quotes keep a client's text from
/// imitating other fields.
fn fields(values: &[(&str, &Option<String>)]) -> String {
    let field = |(name, value): &(&str, &Option<String>)| {
        Some(format!(
            " {name}=\"{}\"",
            value.as_ref()?.replace('"', "\\\"")
        ))
    };
    values.iter().filter_map(field).collect()
}

fn login_line(record: &LoginRecord) -> String {
    let LoginRecord {
        node,
        address,
        transport,
        mechanism,
        client,
        resource,
        failure,
        ..
    } = record;
    let result = failure
        .as_ref()
        .map_or("logged in".to_owned(), |reason| format!("FAILED: {reason}"));
    let repeated = match record.count {
        0 | 1 => String::new(),
        count => format!(" ({count} times since {})", time(record.since)),
    };
    let names = fields(&[("client", client), ("resource", resource)]);
    format!(
        "{}  {node}  {address}  {transport}  {mechanism}  {result}{repeated}{names}",
        time(record.at)
    )
}

/// Prints the login history of an account, oldest first.
pub(super) fn print_logins(Logins { logins, .. }: Logins) {
    for record in logins.iter().rev() {
        say!("{}", login_line(record));
    }
    if logins.is_empty() {
        eprintln!(
            "No recent login has named this account. See \"No attempt is listed\" in the manual's Troubleshooting."
        );
    }
}

fn event_line(event: &TraceEvent) -> String {
    let TraceEvent {
        node,
        from,
        to,
        id,
        error,
        detail,
        ..
    } = event;
    let direction = output::name(event.direction);
    let outcome = output::name(event.outcome);
    let kind = event.kind.as_deref().unwrap_or("-");
    let fields = fields(&[
        ("from", from),
        ("to", to),
        ("id", id),
        ("error", error),
        ("detail", detail),
    ]);
    format!(
        "{}  {node}  {direction:<3}  {kind:<17}  {outcome:<14}{fields}",
        time(event.at)
    )
}

/// Starts a trace and prints its events, until it expires or the user interrupts it.
pub(super) fn trace(command: &TraceCommand) -> Result<(), Failure> {
    let node = Remote::must_find(&command.file)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(to_failure)?;
    let _entered = runtime.enter();
    let listen = |kind| signal(kind).map_err(to_failure);
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut hangup = listen(SignalKind::hangup())?;
    let request = NewTrace {
        jid: command.address.as_str().into(),
        seconds: command.seconds,
    };
    let trace: Trace = node.post("/traces", &request)?.read()?;
    eprintln!(
        "Tracing {} on all nodes until {}. Ctrl-C stops the trace.",
        trace.jid,
        time(trace.until)
    );
    let path = format!("/traces/{}", uri::encode(&trace.id));
    let mut after = String::new();
    let mut missing = BTreeSet::new();
    loop {
        let page: TraceEvents = node.get(&format!("{path}?after={after}"))?.read()?;
        if page.lost > 0 {
            eprintln!(
                "{} events were dropped, because they came faster than they were read.",
                page.lost
            );
        }
        for node in page
            .missing
            .into_iter()
            .filter(|node| missing.insert(node.clone()))
        {
            eprintln!("{node} has not answered, so its events may be late or missing.");
        }
        let line = |event: &TraceEvent| {
            if output::options().json {
                json!(event).to_string()
            } else {
                event_line(event)
            }
        };
        let is_read = page
            .events
            .iter()
            .all(|event| writeln!(std::io::stdout(), "{}", line(event)).is_ok());
        if !is_read {
            return node.delete(&path)?.into_result().map(drop);
        }
        if !page.running && !page.more {
            eprintln!("The trace has ended.");
            return Ok(());
        }
        after = page.next;
        // The short pause keeps the command below the rate limit of the API.
        let pause = if page.more {
            POLL_INTERVAL / 10
        } else {
            POLL_INTERVAL
        };
        let is_interrupted = runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => true,
                _ = terminate.recv() => true,
                _ = hangup.recv() => true,
                () = tokio::time::sleep(pause) => false,
            }
        });
        if is_interrupted {
            node.delete(&path)?.into_result()?;
        }
    }
}
