//! The decision of the first node of a cluster, tick by tick.

use super::Fitness::{NoDescriptors, NoDisk, NoStore, Normal, Proven, Slow, Stalled};
use super::*;
use crate::{Epoch, GossipReport, Incarnation, NodeId};

const TICK: Duration = Duration::from_millis(100);

struct Node {
    health: Health,
    members: Vec<MemberStatus>,
    epoch: Epoch,
    now: Duration,
    load: Load,
    /// The share of this node after each change of the view. Zero: it is not up.
    shares: Vec<u8>,
}

/// A load with this utilization in percent, this delay in milliseconds, and this processor time of
/// a busy thread in millicores.
fn load((utilization_percent, delay_millis, thread_millicores): (u8, u64, u16)) -> Load {
    Load {
        utilization_percent,
        delay_millis,
        thread_millicores,
        ..Load::default()
    }
}

pub(crate) fn member((number, fitness): (u64, &Fitness)) -> MemberStatus {
    let json = format!(
        r#"{{"node":"n{number}","incarnation":{number},"roles":"EDGE | CORE","state":"up","voter":true}}"#
    );
    let member: Member = serde_json::from_str(&json).unwrap();
    let gossip = Some(GossipReport {
        alive: true,
        incarnation: member.incarnation,
        version: String::new(),
        epoch: Epoch(1),
        link: None,
        load: Load::default(),
        missing: 0,
        register: None,
        fitness: *fitness,
    });
    MemberStatus {
        member,
        link: LinkStatus::Up,
        is_link_stalled: false,
        is_incompatible: false,
        rtt: None,
        outbox_bytes: 0,
        gossip,
    }
}

impl Node {
    fn with_peers(peers: &[Fitness]) -> Self {
        let members = (0..)
            .zip([Normal].iter().chain(peers))
            .map(member)
            .collect();
        let health = Health::default();
        let load = Load::default();
        Self {
            health,
            members,
            epoch: Epoch(1),
            now: Duration::ZERO,
            load,
            shares: Vec::new(),
        }
    }

    fn set_peer_load(&mut self, load: Load) {
        for seen in self.members[1..].iter_mut() {
            seen.gossip.as_mut().unwrap().load = load;
        }
    }

    fn set_peers(&mut self, fitness: Fitness) {
        for seen in self.members[1..].iter_mut() {
            seen.gossip.as_mut().unwrap().fitness = fitness;
        }
    }

    /// Follows the advice for some seconds, and returns the last state.
    fn run(&mut self, fitness: Fitness, seconds: u32) -> State {
        for _ in 0..seconds * 10 {
            self.now += TICK;
            let status = || Status {
                epoch: self.epoch,
                me: NodeId::new("n0").unwrap(),
                incarnation: Incarnation(0),
                register: true,
                members: self.members.clone(),
            };
            let next = match self
                .health
                .advise(Roles::all(), fitness, self.load, status, self.now)
            {
                Advice::Serve(share) => (State::Up, share),
                Advice::Wait => continue,
                Advice::Withdraw(state) => (state, 0),
            };
            let own = &mut self.members[0].member;
            if (own.state, own.share_percent) != next {
                (own.state, own.share_percent) = next;
                self.epoch = self.epoch.next();
                self.shares.push(next.1);
            }
        }
        self.members[0].member.state
    }
}

#[test]
fn an_impaired_node_withdraws_and_returns_after_its_repair() {
    for (fitness, state) in [
        (NoStore, State::Down),
        (Stalled, State::Down),
        (Slow, State::Draining),
        (NoDisk, State::Draining),
        (NoDescriptors, State::Draining),
    ] {
        let mut node = Node::with_peers(&[Proven, Proven]);
        assert_eq!(
            [node.run(fitness, 3), node.run(fitness, 2)],
            [State::Up, state]
        );
        node.set_peers(NoStore);
        assert_eq!(node.run(fitness, 60), state);
        node.set_peers(Normal);
        assert_eq!(
            [node.run(Normal, 4), node.run(Normal, 2)],
            [state, State::Up]
        );
    }
}

#[test]
fn a_node_stays_unless_half_of_the_nodes_are_better_off() {
    for peers in [
        &[][..],
        &[Slow, Slow],
        &[Normal, Normal],
        &[Proven, Slow],
        &[Proven, Proven, Slow, NoDisk],
    ] {
        assert_eq!(
            Node::with_peers(peers).run(Slow, 60),
            State::Up,
            "{peers:?}"
        );
    }
    for peers in [&[Proven][..], &[Proven, Proven, Proven, Slow]] {
        assert_eq!(
            Node::with_peers(peers).run(Slow, 5),
            State::Draining,
            "{peers:?}"
        );
    }
}

#[test]
fn a_node_stays_if_its_withdrawal_would_be_a_second_fault_or_end_a_role() {
    let changes: [fn(&mut [MemberStatus]); 4] = [
        |members| members[1].member.state = State::Down,
        |members| members[1].link = LinkStatus::Lost,
        |members| members[0].gossip.as_mut().unwrap().load.lacking = 1,
        |members| {
            for seen in members[1..].iter_mut() {
                seen.member.roles = Roles::EDGE;
            }
        },
    ];
    for change in changes {
        let mut node = Node::with_peers(&[Proven, Proven]);
        change(&mut node.members);
        assert_eq!(node.run(NoStore, 60), State::Up);
    }
}

#[test]
fn the_last_node_to_recover_from_a_common_outage_gets_more_time() {
    let mut node = Node::with_peers(&[NoStore, NoStore]);
    node.run(NoStore, 10);
    node.set_peers(Proven);
    assert_eq!(
        [node.run(NoStore, 20), node.run(NoStore, 5)],
        [State::Up, State::Down]
    );
}

#[test]
fn a_recurring_fault_keeps_the_node_out_until_its_peers_need_it() {
    let mut node = Node::with_peers(&[Proven, Proven]);
    for _ in 0..50 {
        node.run(NoStore, 10);
        node.run(Normal, 10);
    }
    assert_eq!(
        node.epoch,
        Epoch(4),
        "the node withdraws, returns and withdraws"
    );
    node.set_peers(Slow);
    assert_eq!(node.run(Normal, 1), State::Up);
}

#[test]
fn a_withdrawn_node_stays_out_while_its_gossip_starts_again() {
    for fitness in [Stalled, Normal] {
        let mut node = Node::with_peers(&[Proven, Proven]);
        node.run(Stalled, 5);
        for seen in node.members.iter_mut() {
            seen.gossip = None;
        }
        assert_eq!(
            [node.run(fitness, 4), node.run(fitness, 7)],
            [State::Down, State::Up],
            "{fitness:?}"
        );
    }
}

#[test]
fn a_slow_node_without_headroom_stays_out_during_a_short_gap_in_gossip() {
    let mut node = Node::with_peers(&[Proven, Proven]);
    node.run(Stalled, 5);
    node.load = load((100, 130, 0));
    node.run(Normal, 20);
    node.members[1].gossip.as_mut().unwrap().alive = false;
    assert_eq!(
        [node.run(Normal, 9), node.run(Normal, 2)],
        [State::Down, State::Up]
    );
}

#[test]
fn an_impaired_node_takes_no_slots() {
    let mut node = Node::with_peers(&[Normal, Normal]);
    node.members[0].member.state = State::Joining;
    assert_eq!(
        [node.run(NoStore, 60), node.run(Normal, 1)],
        [State::Joining, State::Up]
    );
}

#[test]
fn a_slow_node_withdraws_only_for_peers_that_are_faster_and_keep_up() {
    let storm = Load {
        admission_wait_millis: 3_000,
        ..load((60, 20, 1_000))
    };
    for (case, own, peers, state) in [
        (
            "half of the quota",
            (100, 2_000, 50),
            load((85, 40, 100)),
            State::Draining,
        ),
        (
            "a quarter of the quota, at a low load",
            (100, 2_000, 25),
            load((40, 10, 100)),
            State::Draining,
        ),
        (
            "a quarter of the quota",
            (100, 2_000, 25),
            load((85, 40, 100)),
            State::Down,
        ),
        (
            "the same beside peers that just keep up",
            (100, 2_000, 25),
            load((100, 60, 100)),
            State::Down,
        ),
        (
            "pauses",
            (85, 400, 10),
            load((1, 0, 1_000)),
            State::Draining,
        ),
        (
            "an overload that reaches this node first",
            (100, 2_000, 50),
            load((98, 60, 100)),
            State::Up,
        ),
        (
            "logins wait at the peers",
            (100, 2_000, 250),
            storm,
            State::Up,
        ),
        (
            "a busy room, or logins at this node only",
            (100, 2_000, 950),
            load((20, 0, 1_000)),
            State::Up,
        ),
        (
            "all nodes pause",
            (40, 300, 100),
            load((30, 110, 300)),
            State::Up,
        ),
    ] {
        let mut node = Node::with_peers(&[Proven, Proven]);
        node.load = load(own);
        node.set_peer_load(peers);
        assert_eq!(node.run(Slow, 60), state, "{case}");
    }
}

#[test]
fn the_share_of_a_slow_node_follows_its_history() {
    // Each period has a fitness and a length in seconds.
    type Period = (Fitness, u32);
    let cases: [(&[Period], &[u8]); 9] = [
        (&[(Slow, 3), (Normal, 60)], &[]),
        (&[(Slow, 600)], &[0]),
        (&[(Slow, 60), (Normal, 21)], &[0, 13, 26, 52, 100]),
        // A short stall causes no failover. A long one does.
        (&[(Slow, 3), (Stalled, 3), (Slow, 60), (Stalled, 3)], &[0]),
        (&[(Slow, 60), (Stalled, 5), (Normal, 6)], &[0, 0, 13]),
        // After a relapse, the hold and each step take three times as long.
        (
            &[(Slow, 5), (Normal, 6), (Slow, 5), (Normal, 14)],
            &[0, 13, 0],
        ),
        (
            &[(Slow, 5), (Normal, 6), (Slow, 5), (Normal, 44)],
            &[0, 13, 0, 13, 26],
        ),
        (
            &[(Slow, 5), (Normal, 16), (Slow, 5), (Normal, 29)],
            &[0, 13, 26, 52, 13, 26],
        ),
        (
            &[(Slow, 5), (Normal, 400), (Slow, 5), (Normal, 6)],
            &[0, 13, 26, 52, 100, 0, 13],
        ),
    ];
    for (periods, shares) in cases {
        let mut node = Node::with_peers(&[Proven, Proven]);
        for (fitness, seconds) in periods {
            node.run(*fitness, *seconds);
        }
        assert_eq!(node.shares, shares, "{periods:?}");
    }
}

#[test]
fn a_slow_node_takes_slots_only_while_it_has_headroom() {
    let receiving = Load {
        arriving: 1,
        ..Load::default()
    };
    for (own, peers, returns) in [
        (load((70, 0, 0)), (10, 0, 0), true),
        (load((85, 0, 0)), (100, 5_000, 0), true),
        (load((85, 0, 0)), (80, 0, 0), false),
        (load((100, 130, 0)), (100, 5_000, 0), false),
        (receiving, (10, 0, 0), false),
        (load((10, 0, 30)), (100, 5_000, 120), false),
        (load((10, 0, 30)), (40, 0, 120), true),
    ] {
        let mut node = Node::with_peers(&[Proven, Proven]);
        node.run(Slow, 5);
        node.load = own;
        node.set_peers(Slow);
        node.set_peer_load(load(peers));
        assert_eq!(
            node.run(Normal, 4),
            State::Draining,
            "busy peers do not shorten the hold"
        );
        assert_eq!(
            node.run(Normal, 60) == State::Up,
            returns,
            "{own:?} {peers:?}"
        );
    }
}

#[test]
fn a_node_with_headroom_returns_quickly_if_its_peers_are_overloaded() {
    for (peer_delay, share) in [(0, 26), (5_000, 100)] {
        let health = Health {
            slow_start: Some(SlowStart::FIRST),
            last_return: LastReturn {
                hold: 9 * BACKOFF_MIN,
                at: Duration::ZERO,
            },
            ..Health::default()
        };
        let load_in_storm = Load {
            admission_wait_millis: 15_000,
            ..load((60, 10, 120))
        };
        let mut node = Node {
            health,
            load: load_in_storm,
            ..Node::with_peers(&[Normal, Normal])
        };
        node.set_peer_load(Load {
            admission_wait_millis: 15_000,
            ..load((100, peer_delay, 120))
        });
        node.run(Normal, 50);
        assert_eq!(node.shares.last(), Some(&share));
    }
}

#[test]
fn the_delay_and_the_age_of_the_report_determine_the_fitness() {
    for (delay, age, is_draining, fitness) in [
        (100, 500, false, Proven),
        (150, 0, false, Normal),
        (0, 2_000, false, Normal),
        (300, 0, false, Slow),
        (20_000, 0, false, Slow),
        (19_000, 9_000, true, Slow),
        (20_000, 0, true, Stalled),
        (0, 10_000, true, Stalled),
        (0, 3_000, false, Stalled),
    ] {
        let mut meter = FitnessMeter {
            report: Some((Proven, Duration::ZERO)),
            ..FitnessMeter::default()
        };
        let found = meter.tick(
            false,
            is_draining,
            Duration::from_millis(delay),
            Duration::from_millis(age),
        );
        assert_eq!(found, fitness, "{delay} {age} {is_draining}");
    }
}
