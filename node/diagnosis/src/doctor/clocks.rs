//! Compares the clock of this machine with those of the other nodes and of the store, and asks
//! whether NTP sets it.

use std::io;
use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::{join_all, join3};
use muster_actors::storage::{ClockOffset, clock_offset};
use muster_cluster::State;

use super::network::in_time;
use super::{Check, Run, Severity};

/// The difference that causes a warning, in seconds. Messages can then appear in the wrong order.
const WARNING_SECONDS: f64 = 1.0;
/// The difference that is an error, in seconds. Upload slots are valid for five minutes only.
const ERROR_SECONDS: f64 = 60.0;
const FIX: &str = "Run an NTP client on every machine, for example with: timedatectl set-ntp true. Timestamps of messages and the \
                   expiry of tokens, uploads and certificates depend on the clocks.";

/// The time of this machine, in seconds since 1970.
pub(crate) fn reading() -> f64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs_f64()
}

pub(super) async fn check(run: &Run<'_>) {
    join3(
        check_nodes(run),
        check_store(run),
        check_synchronization(run),
    )
    .await;
}

async fn check_nodes(run: &Run<'_>) {
    let Some(system) = run.system else { return };
    let members = system.members().into_iter().map(|seen| seen.member);
    let others = members
        .filter(|member| member.state != State::Down && member.node.as_str() != run.config.node.id);
    let comparisons = others.map(|member| async move {
        let reading = async {
            system
                .requests()
                .ask(member.incarnation, &crate::requests::Clock)
                .await
                .map_err(io::Error::other)
        };
        report(
            run,
            member.node.as_str(),
            in_time(ClockOffset::measure(reading)).await,
        );
    });
    join_all(comparisons).await;
}

async fn check_store(run: &Run<'_>) {
    let offset = in_time(async {
        clock_offset(&run.config.storage)
            .await
            .map_err(io::Error::other)
    })
    .await;
    if let Some(offset) = offset.transpose() {
        report(run, "the store", offset);
    }
}

fn report(run: &Run<'_>, other: &str, offset: io::Result<ClockOffset>) {
    let offset = match offset {
        Ok(offset) => offset,
        Err(error) => {
            return run.add(
                Check::Clocks,
                Severity::Skipped,
                format!("The clock of {other} was not read: {error}."),
                "",
            );
        }
    };
    let level = severity(offset);
    let own = &run.config.node.id;
    let direction = if offset.seconds < 0.0 {
        "behind"
    } else {
        "ahead of"
    };
    let seconds = offset.seconds.abs();
    let error = offset.round_trip.as_secs_f64() / 2.0;
    let what = format!(
        "The clock of {other} is {seconds:.3} s (± {error:.3} s) {direction} that of {own}."
    );
    run.add(
        Check::Clocks,
        level,
        what,
        if level == Severity::Ok { "" } else { FIX },
    );
}

/// Judges the part of an offset that a slow answer cannot explain.
fn severity(offset: ClockOffset) -> Severity {
    match offset.seconds.abs() - offset.round_trip.as_secs_f64() / 2.0 {
        ERROR_SECONDS.. => Severity::Error,
        WARNING_SECONDS.. => Severity::Warning,
        _ => Severity::Ok,
    }
}

/// Reads the kernel's synchronisation status, which systemd reports for every NTP client.
async fn check_synchronization(run: &Run<'_>) {
    let query = tokio::task::spawn_blocking(|| {
        let arguments = [
            "3",
            "timedatectl",
            "show",
            "--property=NTPSynchronized",
            "--value",
        ];
        Command::new("timeout")
            .args(arguments)
            .stdin(Stdio::null())
            .output()
    });
    let output = query
        .await
        .ok()
        .and_then(Result::ok)
        .map(|output| output.stdout)
        .unwrap_or_default();
    let own = &run.config.node.id;
    match output.trim_ascii() {
        b"yes" => run.pass(
            Check::Clocks,
            format!("The clock of {own} is synchronised by NTP."),
        ),
        b"no" => {
            let level = if run.is_local {
                Severity::Skipped
            } else {
                Severity::Warning
            };
            run.add(
                Check::Clocks,
                level,
                format!("The clock of {own} is not synchronised by NTP."),
                FIX,
            );
        }
        _ => {
            let what = format!(
                "Whether NTP sets the clock of {own} is unknown, because timedatectl does not answer."
            );
            run.add(
                Check::Clocks,
                Severity::Skipped,
                what,
                "In a container, check the clock of the host.",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_slow_answer_is_not_a_wrong_clock() {
        let of = |seconds, round_trip| {
            severity(ClockOffset {
                seconds,
                round_trip: Duration::from_secs(round_trip),
            })
        };
        assert_eq!([of(0.5, 0), of(-2.0, 4)], [Severity::Ok; 2]);
        assert_eq!(
            [of(-2.0, 0), of(90.0, 4)],
            [Severity::Warning, Severity::Error]
        );
    }
}
