//! An overloaded cluster makes progress, keeps its healthy nodes, and returns to normal
//! service by itself.

use std::collections::BTreeMap;

use super::{Invariant, RunConditions, recorded_violations};
use crate::history::{History, ServiceSecond};

/// The name of the promise that normal service returns.
pub(crate) const OVERLOAD_ENDS: &str = "overload-ends";
/// The name of the promise about the service during an overload.
pub(crate) const SERVICE_CONTINUES: &str = "service-continues";

const SOURCE: &str = "docs/faults.md, overload";
/// Waiting work must make progress within this number of seconds.
const STALL_SECONDS: usize = 10;

/// The further invariants of a run with overload.
pub const ALL: &[Invariant] = &[
    Invariant {
        name: "waiting-clients-progress",
        description: "while clients wait, some complete in every ten seconds; this holds for logins and for messages",
        source: SOURCE,
        check: progress,
    },
    Invariant {
        name: OVERLOAD_ENDS,
        description: "with the same CPU quotas and the same load, all clients return, and the p95 latency falls to 2 s",
        source: SOURCE,
        check: |history, _| recorded_violations(history, OVERLOAD_ENDS),
    },
    Invariant {
        name: SERVICE_CONTINUES,
        description: "a drain keeps no client away for over 15 s, logins keep the p95 latency within 2 s, and a slow node or store leaves a part of the goodput",
        source: SOURCE,
        check: |history, _| recorded_violations(history, SERVICE_CONTINUES),
    },
    Invariant {
        name: "healthy-nodes-stay",
        description: "a node leaves the view at most once for each fault that affects it",
        source: SOURCE,
        check: departures,
    },
];

fn progress(history: &History, _: &RunConditions) -> Vec<String> {
    let seconds = history.service();
    let mut found = stalls(&seconds, "login", |second| {
        second.waiting > 0 && second.logins == 0
    });
    found.extend(stalls(&seconds, "message", |second| {
        second.offered > 0 && second.goodput == 0
    }));
    found
}

/// The long periods in which each second had work, and completed none.
fn stalls(
    seconds: &[ServiceSecond],
    work: &str,
    is_stalled: fn(&ServiceSecond) -> bool,
) -> Vec<String> {
    let mut found = Vec::new();
    let mut from = 0;
    for period in seconds.chunk_by(|one, next| is_stalled(one) == is_stalled(next)) {
        let first = &period[0];
        let to = from + period.len();
        if is_stalled(first) && period.len() >= STALL_SECONDS {
            let ServiceSecond {
                online, waiting, ..
            } = first;
            found.push(format!(
                "no {work} was completed from {from} s to {to} s, with {online} clients online and {waiting} waiting"
            ));
        }
        from = to;
    }
    found
}

fn departures(history: &History, _: &RunConditions) -> Vec<String> {
    let samples = history
        .samples
        .iter()
        .flat_map(|sample| sample.nodes.iter().flatten());
    let views: BTreeMap<_, _> = samples
        .map(|seen| (seen.view_epoch, &seen.members))
        .collect();
    let of_node = |node: usize| {
        let name = history.node_name(node);
        // A new incarnation shows a departure that happened between two samples.
        let up_as = views.iter().map(|(epoch, members)| {
            let member = members
                .iter()
                .find(|member| member.node == name && member.state == "up");
            (*epoch, member.map(|member| member.incarnation))
        });
        let up_as: Vec<_> = up_as.collect();
        let left = up_as
            .windows(2)
            .filter(|pair| pair[0].1.is_some() && pair[0].1 != pair[1].1);
        let epochs: Vec<_> = left.map(|pair| pair[1].0).collect();
        let faults = history
            .incidents
            .iter()
            .filter(|incident| incident.nodes.contains(&node))
            .count();
        (epochs.len() > faults)
            .then(|| format!("{name} had {faults} faults, and left in the epochs {epochs:?}"))
    };
    (0..history
        .samples
        .first()
        .map_or(0, |sample| sample.nodes.len()))
        .filter_map(of_node)
        .collect()
}

#[cfg(test)]
mod tests {
    use muster_testbed::Member;

    use super::*;
    use crate::history::{
        ClientCounts, Incident, Kind, Message, NodeSample, OverloadHistory, Sample,
    };
    use crate::invariants::testing::{at, message, terms};

    /// A history of periods, each with its seconds, its waiting clients, and its
    /// logins in each second.
    fn history(periods: &[(usize, usize, usize)]) -> History {
        let period = |&(seconds, waiting, logins): &(usize, usize, usize)| {
            vec![
                ClientCounts {
                    online: vec![3, 4],
                    waiting,
                    logins
                };
                seconds
            ]
        };
        let seconds = periods.iter().flat_map(period).collect();
        History {
            overload: Some(OverloadHistory {
                seconds,
                command: None,
            }),
            ..History::default()
        }
    }

    #[test]
    fn ten_seconds_without_a_login_are_noticed_only_while_clients_wait() {
        let found = |periods| progress(&history(periods), &terms());
        assert_eq!(
            found(&[
                (30, 0, 0),
                (9, 50, 0),
                (1, 50, 1),
                (9, 49, 0),
                (1, 49, 49),
                (30, 0, 0)
            ]),
            [""; 0]
        );
        assert_eq!(
            found(&[(5, 50, 1), (10, 45, 0), (1, 45, 45)]),
            ["no login was completed from 5 s to 15 s, with 7 clients online and 45 waiting"]
        );
        assert_eq!(
            found(&[(5, 50, 1), (10, 45, 0)]).len(),
            1,
            "the run ends during the stall"
        );
    }

    #[test]
    fn ten_seconds_without_goodput_are_noticed_only_while_users_write() {
        let found = |seconds: u64| {
            let done = Some(at(20));
            let sent = |second| Message {
                composed_at: at(second),
                acked_at: done,
                arrived_at: done,
                ..message(Kind::Pair)
            };
            progress(
                &History {
                    messages: (0..seconds).map(sent).collect(),
                    ..history(&[(30, 0, 0)])
                },
                &terms(),
            )
        };
        assert_eq!((found(9).len(), found(10).len()), (0, 1));
    }

    #[test]
    fn a_node_leaves_once_for_each_of_its_faults() {
        let found = |views: &[(u64, &str)], faults: usize| {
            let sample = |(view_epoch, &(incarnation, state)): (u64, &(u64, &str))| {
                let members = vec![Member {
                    node: "node-0".into(),
                    incarnation,
                    state: state.into(),
                    share_percent: None,
                }];
                Sample {
                    at: at(0),
                    nodes: vec![Some(NodeSample {
                        view_epoch,
                        members,
                        ..NodeSample::default()
                    })],
                }
            };
            let incidents = vec![
                Incident {
                    nodes: vec![0],
                    ..Incident::default()
                };
                faults
            ];
            let samples = (1..).zip(views).map(sample).collect();
            departures(
                &History {
                    samples,
                    incidents,
                    ..History::default()
                },
                &terms(),
            )
            .len()
        };
        let once = [
            (1, "joining"),
            (1, "up"),
            (1, "draining"),
            (1, "down"),
            (2, "up"),
            (2, "up"),
        ];
        assert_eq!((found(&once, 1), found(&once, 0)), (0, 1));
        assert_eq!(found(&[(1, "up"), (1, "down"), (2, "up"), (3, "up")], 1), 1);
    }
}
