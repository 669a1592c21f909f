//! The steps of the first of four nodes, tick by tick.

use super::*;
use crate::health::tests::member;
use crate::{Epoch, Fitness, Incarnation, NodeId};

const TICK: Duration = Duration::from_millis(100);

struct Node {
    steps: ShareSteps,
    status: Status,
    now: Duration,
}

impl Node {
    /// Each of the three peers has this load.
    fn new(state: State, peers: Load) -> Self {
        let mut members = Vec::from_iter((0..).zip(&[Fitness::Normal; 4]).map(member));
        members[0].member.state = state;
        for seen in members[1..].iter_mut() {
            seen.gossip.as_mut().unwrap().load = peers;
        }
        let me = NodeId::new("n0").unwrap();
        let incarnation = Incarnation(0);
        let status = Status {
            epoch: Epoch::ZERO,
            me,
            incarnation,
            register: true,
            members,
        };
        Self {
            steps: ShareSteps::new(1_000),
            status,
            now: Duration::ZERO,
        }
    }

    /// Returns each new share with the second at which the node has taken it. The last step of a
    /// leaving node has the share zero.
    fn run(&mut self, wanted: u8) -> Vec<(u64, u8)> {
        let mut taken = Vec::new();
        for _ in 0..3_000 {
            let own = self.status.members[0].member.clone();
            let share = self
                .steps
                .next(wanted, Some(&own), || self.status.clone(), self.now);
            if self.steps.is_leaving && self.steps.remaining(&self.status, self.now) == 0 {
                taken.push((self.now.as_secs(), 0));
                break;
            }
            if share > 0 && (own.state, own.share_percent) != (State::Up, share) {
                self.status.members[0].member = Member {
                    state: State::Up,
                    share_percent: share,
                    ..own
                };
                taken.push((self.now.as_secs(), share));
            }
            self.now += TICK;
        }
        taken
    }
}

fn sessions(sessions: u64) -> Load {
    Load {
        sessions,
        ..Load::default()
    }
}

#[test]
fn a_node_joins_in_steps_that_follow_the_state_of_the_cluster() {
    for (case, peers, expected) in [
        ("few sessions", sessions(1_000), &[(0, 100)][..]),
        (
            "many sessions",
            sessions(4_000),
            &[(0, 34), (0, 68), (0, 100)],
        ),
        (
            "users wait",
            Load {
                delay_millis: 200,
                ..sessions(4_000)
            },
            &[(0, 34), (5, 68), (10, 100)],
        ),
        (
            "replicas are missing",
            Load {
                lacking: 1,
                ..sessions(4_000)
            },
            &[(0, 34), (10, 68), (20, 100)],
        ),
        (
            "slots move",
            Load {
                arriving: 1,
                ..sessions(4_000)
            },
            &[(0, 34), (10, 68), (20, 100)],
        ),
    ] {
        assert_eq!(
            Node::new(State::Joining, peers).run(100),
            expected,
            "{case}"
        );
    }
    assert_eq!(
        Node::new(State::Joining, sessions(u64::MAX)).run(100).len(),
        20
    );
}

#[test]
fn a_new_member_waits_briefly_for_gossip() {
    let mut node = Node::new(State::Joining, sessions(4_000));
    for seen in node.status.members.iter_mut() {
        seen.gossip = None;
    }
    assert_eq!(node.run(100), [(2, 100)]);
}

#[test]
fn the_health_of_a_node_limits_its_share_at_once() {
    let busy = Load {
        delay_millis: 200,
        ..sessions(4_000)
    };
    assert_eq!(Node::new(State::Draining, busy).run(13), [(0, 13)]);
    assert_eq!(Node::new(State::Up, busy).run(13), [(0, 13)]);
}

#[test]
fn a_node_leaves_in_steps_if_a_peer_stays() {
    let busy = Load {
        delay_millis: 200,
        ..sessions(4_000)
    };
    for (case, peers, peers_share, expected) in [
        ("few sessions", sessions(1_000), 100, &[(0, 0)][..]),
        ("users wait", busy, 100, &[(0, 66), (5, 32), (10, 0)]),
        ("all nodes leave", busy, 66, &[(0, 0)]),
    ] {
        let mut node = Node::new(State::Up, peers);
        for seen in node.status.members[1..].iter_mut() {
            seen.member.share_percent = peers_share;
        }
        node.steps.is_leaving = true;
        assert_eq!(node.run(100), expected, "{case}");
    }
}

#[test]
fn a_node_without_the_store_takes_no_further_slots() {
    let mut node = Node::new(State::Up, sessions(4_000));
    (
        node.status.register,
        node.status.members[0].member.share_percent,
    ) = (false, 34);
    assert_eq!(node.run(100), []);
}

#[test]
fn the_last_step_waits_also_before_the_next_tick() {
    let mut node = Node::new(
        State::Up,
        Load {
            arriving: 1,
            ..sessions(2_500)
        },
    );
    assert_eq!(node.run(100), []);
    (
        node.steps.is_leaving,
        node.status.members[0].member.share_percent,
    ) = (true, 50);
    assert_eq!(node.steps.remaining(&node.status, node.now), 50);
}
