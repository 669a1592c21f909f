//! An account or a room moves to another site under traffic, with and without the death of a node.

use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::Context;
use muster_testbed::SITE_NAMES;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{Fault, Injection};
use crate::history::Movable;
use crate::invariants::ONE_HOME;

/// The time limit for a move.
const MOVE_TIME_MAX: Duration = Duration::from_secs(120);
/// The time from the start of the command to the death of a node, in seconds. A move takes
/// about ten round trips.
const KILL_AFTER: std::ops::Range<f64> = 0.1..1.5;

pub(super) const MOVE: Fault = Fault {
    name: "site-move",
    description: "an account or a room moves to another site (`muster site move`)",
    nodes_min: 1,
    stores: &[],
    injection: |injection| {
        let mut command = MoveCommand::start(injection)?;
        command.finish(injection)
    },
};

pub(super) const MOVE_CRASH: Fault = Fault {
    name: "site-move-crash",
    description: "as site-move; a node of the old or the new home is killed in the middle, and started again",
    nodes_min: 1,
    stores: &[],
    injection: with_crash,
};

fn with_crash(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let mut command = MoveCommand::start(injection)?;
    let site = if injection.rng.random_bool(0.5) {
        command.from
    } else {
        command.to
    };
    let seconds = injection.rng.random_range(KILL_AFTER);
    injection.wait(seconds)?;
    injection.select_site(site);
    let node = injection.victim();
    if injection.testbed.running().len() == 1 {
        injection.kill_all()?;
    } else {
        injection.step(format!("{} is killed", injection.name(node)));
        injection.testbed.kill_node(node)?;
    }
    injection.wait(3.0)?;
    injection.step(format!("{} is started again", injection.name(node)));
    injection.testbed.start_node(node)?;
    command.finish(injection)
}

/// A running `muster site move`. Dropping it kills the process.
struct MoveCommand {
    address: String,
    from: usize,
    to: usize,
    process: Child,
}

impl MoveCommand {
    /// Starts the move of a random account or room, at a node of the selected site.
    fn start(injection: &mut Injection<'_>) -> anyhow::Result<Self> {
        let wants_room = injection.rng.random_ratio(1, 3);
        let candidates = candidates(injection, wants_room);
        let candidates = if candidates.is_empty() {
            self::candidates(injection, !wants_room)
        } else {
            candidates
        };
        let (subject, address) = candidates
            .choose(injection.rng)
            .cloned()
            .context("no load has an address that may move")?;
        let from = injection
            .history()
            .home_at(subject, injection.now())
            .context("the address has no home")?;
        let to = injection.another_site(from);
        injection.step(format!(
            "{address} moves from {} to {}",
            SITE_NAMES[from], SITE_NAMES[to]
        ));
        injection.record(|incident, _| incident.moved = Some((subject, to)));
        Ok(Self {
            process: spawn(injection, &address, to)?,
            address,
            from,
            to,
        })
    }

    /// Waits until the move has ended. A command that fails is repeated, as an operator would do.
    fn finish(&mut self, injection: &mut Injection<'_>) -> anyhow::Result<()> {
        let mut why = "the command has not ended".to_owned();
        let failure = injection.poll(MOVE_TIME_MAX, |injection| {
            match self.process.try_wait() {
                Ok(Some(status)) if status.success() => return None,
                Ok(None) => {}
                _ => {
                    let errors = self
                        .process
                        .stderr
                        .take()
                        .and_then(|pipe| std::io::read_to_string(pipe).ok());
                    why = errors.unwrap_or_default();
                    match spawn(injection, &self.address, self.to) {
                        Ok(process) => self.process = process,
                        Err(error) => why = error.to_string(),
                    }
                }
            }
            Some(why.clone())
        })?;
        match failure {
            Some(why) => injection
                .record_violation(ONE_HOME, format!("{} has not moved: {why}", self.address)),
            None => injection.step("the move has ended"),
        }
        injection.healed();
        Ok(())
    }
}

impl Drop for MoveCommand {
    fn drop(&mut self) {
        // A process that has ended cannot be killed.
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

fn spawn(injection: &Injection<'_>, address: &str, to: usize) -> std::io::Result<Child> {
    let mut command =
        injection.testbed.nodes[0].command(&["site", "move", address, SITE_NAMES[to]]);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
}

/// The persistent rooms with occupants of all sites, or the accounts that may move.
fn candidates(injection: &Injection<'_>, are_rooms: bool) -> Vec<(Movable, String)> {
    let history = injection.history();
    let Some(sites) = &history.sites else {
        return Vec::new();
    };
    if are_rooms {
        let rooms = history
            .persistent_rooms
            .iter()
            .filter(|(room, _)| !sites.local_rooms.contains_key(room));
        return rooms
            .map(|(room, address)| (Movable::Room(*room), address.clone()))
            .collect();
    }
    let clients = (0..sites.placements.len()).filter(|id| sites.placements[*id].may_move);
    clients
        .map(|id| (Movable::Account(id), injection.accounts.bare(id)))
        .collect()
}
