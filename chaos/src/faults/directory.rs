//! Servers of the LDAP directory die or hang, while users log in at all nodes.

use std::time::{Duration, Instant};

use anyhow::Context;
use muster_testbed::{DIRECTORY_SERVERS, Directory};
use rand::RngExt;

use super::{Fault, Injection};
use crate::invariants::DIRECTORY_LOGINS;

/// The names of these faults begin with this text. A run with one of them keeps its
/// accounts in a directory.
pub(crate) const PREFIX: &str = "directory-";
/// The time for which logins are tried during a fault.
const DURATION: Duration = Duration::from_secs(6);
const PAUSE_SECONDS: f64 = 0.1;

pub(super) const KILLED: Fault = Fault {
    name: "directory-killed",
    description: "each of two LDAP servers is killed (SIGKILL) in turn, and started again",
    nodes_min: 1,
    stores: &[],
    injection: |injection| {
        in_turn(injection, "killed", |directory, server| {
            directory.kill(server);
            Ok(())
        })
    },
};

pub(super) const PAUSED: Fault = Fault {
    name: "directory-paused",
    description: "each of two LDAP servers is suspended (SIGSTOP) in turn, and continues",
    nodes_min: 1,
    stores: &[],
    injection: |injection| {
        in_turn(injection, "suspended", |directory, server| {
            directory.pause(server)
        })
    },
};

pub(super) const LOST: Fault = Fault {
    name: "directory-lost",
    description: "one LDAP server is killed and the other is suspended at the same time",
    nodes_min: 1,
    stores: &[],
    injection: |injection| {
        let killed = injection.rng.random_range(0..DIRECTORY_SERVERS);
        injection.step(format!(
            "LDAP server {killed} is killed, and the other one is suspended"
        ));
        directory(injection)?.kill(killed);
        directory(injection)?.pause(1 - killed)?;
        expect_logins(injection, "temporary-auth-failure", DURATION)?;
        injection.step("both LDAP servers run again");
        directory(injection)?.heal()?;
        injection.healed();
        expect_logins(injection, "success", Duration::ZERO)
    },
};

fn directory<'a>(injection: &'a mut Injection<'_>) -> anyhow::Result<&'a mut Directory> {
    injection
        .testbed
        .directory
        .as_mut()
        .context("the run has no directory")
}

/// Breaks one server after the other. So the preferred server fails, and later the
/// one that replaced it.
fn in_turn(
    injection: &mut Injection<'_>,
    what: &str,
    fault: fn(&mut Directory, usize) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    for server in 0..DIRECTORY_SERVERS {
        injection.step(format!("LDAP server {server} is {what}"));
        fault(directory(injection)?, server)?;
        expect_logins(injection, "success", DURATION / 2)?;
        injection.step(format!("LDAP server {server} runs again"));
        directory(injection)?.heal()?;
    }
    injection.healed();
    Ok(())
}

/// Logs in at each node in turn, at least once and for this time. Each other answer is a violation.
fn expect_logins(
    injection: &mut Injection<'_>,
    expected: &str,
    duration: Duration,
) -> anyhow::Result<()> {
    let end = Instant::now() + duration;
    loop {
        for node in injection.testbed.running() {
            let address = injection.testbed.nodes[node].clients;
            let directory = directory(injection)?;
            let answer = directory.authenticate(
                address,
                directory.users.first().context("there is no user")?,
            );
            let answer = answer.unwrap_or_else(|error| format!("no answer ({error})"));
            if answer != expected {
                let what = format!(
                    "a login at {} got {answer} in place of {expected}",
                    injection.name(node)
                );
                injection.record_violation(DIRECTORY_LOGINS, what);
            }
        }
        if Instant::now() >= end {
            return Ok(());
        }
        injection.wait(PAUSE_SECONDS)?;
    }
}
