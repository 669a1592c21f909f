//! Faults that overload a cluster whose nodes have small CPU quotas and many
//! connections. They need root.
//!
//! Each fault begins with normal service under the quotas. The quotas and the load stay until the
//! service is normal again.

use std::time::Duration;

use anyhow::{Context, bail};
use muster_testbed::{Member, Status, Store, StoreServer};

use super::{Fault, Injection};
use crate::history::{ClientCommand, History, ServiceSecond, second_of};
use crate::invariants::{OVERLOAD_ENDS, SERVICE_CONTINUES};

/// The beginning of the names of these faults.
pub(crate) const PREFIX: &str = "overload-";

/// The service is normal if, for this time, no client has waited and the p95 latency was
/// within [`LATENCY_MAX`].
const NORMAL_FOR: Duration = Duration::from_secs(10);
const LATENCY_MAX: Duration = Duration::from_secs(2);
/// The time limit for normal service to return. It is extended while 1 % of the clients
/// return in such a period.
const RECOVERY_TIME: Duration = Duration::from_secs(60);
/// The limit of these extensions, and of a drain. The server ends a session that has been
/// away for this time.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(600);
/// The longest time for which a drain may keep a client away.
const DRAIN_ABSENCE_MAX: Duration = Duration::from_secs(15);
/// The time in which the cluster may adapt to a slow node or store.
const ADAPTATION: Duration = Duration::from_secs(15);

type Play = fn(&mut Injection<'_>) -> anyhow::Result<()>;

const fn fault(name: &'static str, description: &'static str, injection: Play) -> Fault {
    Fault {
        name,
        description,
        nodes_min: 3,
        stores: &[],
        injection,
    }
}

pub(super) const ALL: &[Fault] = &[
    fault(
        "overload-kill",
        "with CPU quotas and many connections, a node is killed",
        kill,
    ),
    fault(
        "overload-drain",
        "likewise, a node is stopped (SIGTERM)",
        drain,
    ),
    fault(
        "overload-slow",
        "likewise, a node has a quarter of its quota for --outage-seconds",
        slow_node,
    ),
    fault(
        "overload-pause",
        "likewise, that slow node is suspended during a handover, and returns",
        pause,
    ),
    Fault {
        stores: &[Store::Postgres],
        ..fault(
            "overload-store",
            "likewise, PostgreSQL has a fifth of the CPU time that it needs",
            slow_store,
        )
    },
    fault(
        "overload-logins",
        "likewise, a quarter of the idle clients log in at once",
        logins,
    ),
    fault(
        "overload-resume",
        "likewise, all clients lose their connections and resume",
        resume,
    ),
];

fn kill(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    begin(injection)?;
    let node = affect_fullest_node(injection);
    injection.step(format!("{} is killed", injection.name(node)));
    // With a quota, the dying process would close its sockets slowly.
    injection.testbed.nodes[node].limit_cpu(None)?;
    injection.testbed.kill_node(node)?;
    recover(injection)?;
    end(injection)
}

fn drain(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    begin(injection)?;
    let node = affect_fullest_node(injection);
    let began = injection.now();
    injection.step(format!("{} drains", injection.name(node)));
    if let Err(error) = injection.testbed.stop_node(node, RECOVERY_TIME_MAX) {
        injection.record_violation("ends-when-asked", format!("{error:#}"));
    }
    injection.step(format!("{} has ended", injection.name(node)));
    recover(injection)?;
    let absences = injection
        .history()
        .disconnections
        .iter()
        .filter(|it| it.from >= began)
        .map(|it| it.to - it.from)
        .max();
    if let Some(longest) = absences.filter(|longest| *longest > DRAIN_ABSENCE_MAX) {
        injection.record_violation(
            SERVICE_CONTINUES,
            format!("the drain kept a client away for {longest:.1?}"),
        );
    }
    end(injection)
}

fn slow_node(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let share = begin(injection)?;
    let node = affect_fullest_node(injection);
    injection.step(format!(
        "{} has a quarter of its quota",
        injection.name(node)
    ));
    injection.testbed.nodes[node].limit_cpu(Some(share / 4.0))?;
    expect_goodput(injection, 80)?;
    injection.step(format!("{} has its whole quota", injection.name(node)));
    injection.testbed.nodes[node].limit_cpu(Some(share))?;
    if let Some(took) = recover(injection)?.filter(|took| *took > RECOVERY_TIME) {
        injection.record_violation(
            OVERLOAD_ENDS,
            format!("the service was normal only {took:.0?} after the repair"),
        );
    }
    end_after(injection, wait_for_full_shares)
}

/// The other nodes remove the slow node while its mailboxes are full. None of that work may reach
/// them when it joins again.
fn pause(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let share = begin(injection)?;
    let node = affect_fullest_node(injection);
    let name = injection.testbed.nodes[node].name.clone();
    let peer = injection.another(node);
    let wait_for = |injection: &mut Injection<'_>, name: &str, state: &str| {
        let violation = format!("{name} is not {state}");
        wait_for_view(injection, peer, 2 * RECOVERY_TIME, violation, |status| {
            status.has(name, state)
        })
    };
    // A join causes the handover, because a node this slow would cause its own failover instead.
    let spare = injection.testbed.config.nodes;
    let spare_name = injection.testbed.nodes[spare].name.clone();
    injection.record_affected(spare);
    injection.step(format!(
        "{name} has a quarter of its quota, and {spare_name} joins"
    ));
    injection.testbed.nodes[node].limit_cpu(Some(share / 4.0))?;
    injection.testbed.start_node(spare)?;
    wait_for(injection, &spare_name, "up")?;
    injection.wait(1.5)?;
    injection.step(format!("{name} is suspended"));
    injection.testbed.nodes[node].pause()?;
    wait_for(injection, &name, "down")?;
    injection.testbed.nodes[node].resume()?;
    injection.wait(ADAPTATION.as_secs_f64())?;
    injection.step(format!("{name} has its whole quota"));
    injection.testbed.nodes[node].limit_cpu(Some(share))?;
    wait_for(injection, &name, "up")?;
    recover(injection)?;
    injection.step(format!("{spare_name} is asked to end"));
    injection.testbed.nodes[spare].should_run = false;
    injection.testbed.stop_node(spare, RECOVERY_TIME_MAX)?;
    end_after(injection, wait_for_full_shares)
}

/// A store is sized for twice its usual load. This one keeps a tenth of that size.
fn slow_store(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    begin(injection)?;
    let before = store(injection)?.cpu();
    injection.wait(NORMAL_FOR.as_secs_f64())?;
    let share = store(injection)?
        .cpu()
        .saturating_sub(before)
        .div_duration_f64(NORMAL_FOR)
        / 5.0;
    injection.step(format!("the store has {:.1} % of a core", 100.0 * share));
    store(injection)?.limit_cpu(Some(share))?;
    expect_goodput(injection, 10)?;
    injection.step("the store has no quota");
    store(injection)?.limit_cpu(None)?;
    recover(injection)?;
    end(injection)
}

fn logins(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    settle(injection, "before the logouts")?;
    command(injection, ClientCommand::LogOut);
    begin(injection)?;
    let began = injection.now();
    injection.step("a quarter of the idle clients log in");
    command(injection, ClientCommand::LogIn);
    if let Some(took) = recover(injection)? {
        let p95 = injection.history().latency_p95(began..began + took);
        if let Some(p95) = p95.filter(|p95| *p95 > LATENCY_MAX) {
            injection.record_violation(
                SERVICE_CONTINUES,
                format!("online users waited {p95:.1?} (p95) during the logins"),
            );
        }
    }
    end(injection)
}

fn resume(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    begin(injection)?;
    injection.step("all clients lose their connections");
    command(injection, ClientCommand::Reconnect);
    recover(injection)?;
    end(injection)
}

/// Waits until all clients are online, sets the quotas, and waits for normal service. Returns the
/// share of each node.
fn begin(injection: &mut Injection<'_>) -> anyhow::Result<f64> {
    let share = injection.share.context("the run has no quotas")?;
    settle(injection, "without quotas")?;
    limit_nodes(injection, Some(share))?;
    settle(injection, "with quotas; lower --factor")?;
    Ok(share)
}

/// Lifts the quotas, and starts a node that has ended.
fn end(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    end_after(injection, |_| Ok(()))
}

/// As [`end`], for a fault that lasts until `wait` returns.
fn end_after(injection: &mut Injection<'_>, wait: Play) -> anyhow::Result<()> {
    injection.step("the quotas are lifted");
    limit_nodes(injection, None)?;
    injection.testbed.heal()?;
    wait(injection)?;
    injection.healed();
    // Clients that have not returned yet do so now. So the other invariants can check their
    // sessions and messages.
    wait_until_normal(injection).map(drop)
}

/// A node that was slow takes its slots back in several views, which still belong to the fault.
fn wait_for_full_shares(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let running = injection.testbed.running();
    let is_full = |member: &Member| member.state == "up" && member.share_percent.is_none();
    let violation = "a node has not taken all its slots back".into();
    wait_for_view(injection, running[0], RECOVERY_TIME, violation, |status| {
        status
            .nodes
            .iter()
            .filter(|seen| is_full(&seen.member))
            .count()
            == running.len()
    })
}

/// Waits until the status of a node passes `check`. Records the violation if that takes longer.
fn wait_for_view(
    injection: &mut Injection<'_>,
    node: usize,
    time_max: Duration,
    violation: String,
    check: impl Fn(&Status) -> bool,
) -> anyhow::Result<()> {
    let deadline = injection.now() + time_max;
    while !injection.testbed.nodes[node]
        .observer
        .status()
        .is_ok_and(|status| check(&status))
    {
        if injection.now() > deadline {
            injection.record_violation(OVERLOAD_ENDS, violation);
            break;
        }
        injection.wait(0.2)?;
    }
    Ok(())
}

fn limit_nodes(injection: &mut Injection<'_>, share: Option<f64>) -> anyhow::Result<()> {
    injection
        .testbed
        .nodes
        .iter_mut()
        .try_for_each(|node| node.limit_cpu(share))
}

fn store<'a>(injection: &'a mut Injection<'_>) -> anyhow::Result<&'a mut Box<dyn StoreServer>> {
    injection
        .testbed
        .server
        .as_mut()
        .context("the store has no server")
}

fn command(injection: &Injection<'_>, command: ClientCommand) {
    injection.history().overload.get_or_insert_default().command = Some(command);
}

/// Chooses the node with the most clients, because an earlier fault may have emptied another one.
fn affect_fullest_node(injection: &Injection<'_>) -> usize {
    let counts = injection
        .history()
        .overload
        .as_ref()
        .and_then(|it| it.seconds.last().cloned());
    let online = counts.unwrap_or_default().online;
    let node = (0..online.len())
        .max_by_key(|node| online[*node])
        .unwrap_or_default();
    injection.record_affected(node);
    node
}

/// Lets the fault last. After [`ADAPTATION`], the goodput must be this percentage of
/// that before the fault.
fn expect_goodput(injection: &mut Injection<'_>, percent_min: usize) -> anyhow::Result<()> {
    let began = injection.now();
    injection.wait(
        injection
            .outage_seconds
            .max((ADAPTATION + NORMAL_FOR).as_secs_f64()),
    )?;
    let seconds = injection.history().service();
    let mean = |from: Duration, to: Duration| {
        let period = seconds
            .get(second_of(from)..second_of(to).min(seconds.len()))
            .unwrap_or_default();
        period.iter().map(|second| second.goodput).sum::<usize>() as f64
            / period.len().max(1) as f64
    };
    let percent =
        100.0 * mean(began + ADAPTATION, injection.now()) / mean(began - NORMAL_FOR, began);
    if percent < percent_min as f64 {
        let what = format!("{percent:.0} % of the goodput remained, and {percent_min} % must");
        injection.record_violation(SERVICE_CONTINUES, what);
    }
    Ok(())
}

/// Waits for normal service before a fault. A cluster that is already overloaded makes
/// the run impossible.
fn settle(injection: &mut Injection<'_>, when: &str) -> anyhow::Result<()> {
    match wait_until_normal(injection)? {
        Ok(_) => Ok(()),
        Err(why) => bail!("the service is not normal before the fault ({why}), {when}"),
    }
}

/// Waits for normal service after a fault. Returns the time until it began, or records a violation.
fn recover(injection: &mut Injection<'_>) -> anyhow::Result<Option<Duration>> {
    let outcome = wait_until_normal(injection)?;
    match &outcome {
        Ok(took) => injection.step(format!("normal service has returned after {took:.0?}")),
        Err(why) => injection.record_violation(OVERLOAD_ENDS, why.clone()),
    }
    Ok(outcome.ok())
}

fn wait_until_normal(injection: &mut Injection<'_>) -> anyhow::Result<Result<Duration, String>> {
    let began = injection.now();
    loop {
        injection.wait(1.0)?;
        if let Some(outcome) = judge(&injection.history(), began, injection.now()) {
            return Ok(outcome);
        }
    }
}

/// The time from `began` until the service became normal, or why it has not. `None`: it may
/// still become normal.
fn judge(history: &History, began: Duration, now: Duration) -> Option<Result<Duration, String>> {
    // The newest messages are not late yet.
    let from = now
        .checked_sub(NORMAL_FOR + LATENCY_MAX)
        .filter(|from| *from >= began)?;
    let seconds = history.service();
    let since = |time: Duration| seconds.iter().skip(second_of(time));
    let is_prompt = history
        .latency_p95(from..from + NORMAL_FOR)
        .is_some_and(|p95| p95 <= LATENCY_MAX);
    if is_prompt && since(from).all(|second| second.waiting == 0) {
        return Some(Ok(from - began));
    }
    let ServiceSecond {
        online,
        waiting,
        offered,
        goodput,
        ..
    } = seconds.iter().nth_back(1).cloned()?;
    let fewest = since(from.saturating_sub(RECOVERY_TIME))
        .map(|second| second.online)
        .min()?;
    let are_returning = 100 * online.saturating_sub(fewest) > online + waiting;
    let is_over = from - began
        > if are_returning {
            RECOVERY_TIME_MAX
        } else {
            RECOVERY_TIME
        };
    let took = now - began;
    is_over.then(|| {
        Err(format!(
            "after {took:.0?}, {waiting} clients wait, and the goodput is {goodput} of {offered} a second"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{ClientCounts, Kind, Message, OverloadHistory};
    use crate::invariants::testing::{at, message};

    /// Judges 1,000 clients that send one message a second. Returns the second of the verdict, and
    /// the time of the recovery.
    fn verdict(waiting: fn(u64) -> u64, latency: u64) -> (u64, Option<u64>) {
        let mut history = History {
            overload: Some(OverloadHistory::default()),
            ..History::default()
        };
        let next = |second: u64| {
            let waiting = usize::try_from(waiting(second)).unwrap();
            let counts = ClientCounts {
                online: vec![1000 - waiting],
                waiting,
                logins: 0,
            };
            history.overload.as_mut().unwrap().seconds.push(counts);
            let done = Some(at(second + latency));
            let sent = Message {
                composed_at: at(second),
                acked_at: done,
                arrived_at: done,
                ..message(Kind::Pair)
            };
            history.messages.push(sent);
            Some((
                second,
                judge(&history, at(0), at(second))?
                    .ok()
                    .map(|took| took.as_secs()),
            ))
        };
        (0..1000).find_map(next).unwrap()
    }

    #[test]
    fn a_recovery_may_take_long_only_while_clients_return() {
        assert_eq!(verdict(|_| 0, 2), (12, Some(0)));
        assert_eq!(
            verdict(|second| 200u64.saturating_sub(second), 0),
            (212, Some(200))
        );
        assert_eq!(
            verdict(|second| 900u64.saturating_sub(second), 0),
            (613, None)
        );
        assert_eq!(verdict(|_| 1, 0), (73, None));
        assert_eq!(verdict(|_| 0, 3), (73, None));
    }
}
