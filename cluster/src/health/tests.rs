//! The decision of the first node of a cluster, tick by tick.

use super::Fitness::{NoDescriptors, NoDisk, NoStore, Normal, Proven, Slow};
use super::*;
use crate::{GossipReport, Incarnation, Load, Member, NodeId};

const TICK: Duration = Duration::from_millis(100);

struct Node {
    health: Health,
    members: Vec<MemberStatus>,
    epoch: u64,
    now: Duration,
}

fn member((number, fitness): (u64, &Fitness)) -> MemberStatus {
    let json = format!(
        r#"{{"node":"n{number}","incarnation":{number},"roles":"EDGE | CORE","state":"up","voter":true}}"#
    );
    let member: Member = serde_json::from_str(&json).unwrap();
    let gossip = Some(GossipReport {
        alive: true,
        incarnation: member.incarnation,
        version: String::new(),
        epoch: 1,
        link: None,
        load: Load::default(),
        missing: 0,
        register: None,
        fitness: *fitness,
    });
    MemberStatus { member, link: LinkStatus::Up, rtt: None, outbox_bytes: 0, gossip }
}

impl Node {
    fn with_peers(peers: &[Fitness]) -> Self {
        let members = (0..).zip([Normal].iter().chain(peers)).map(member).collect();
        Self { health: Health::default(), members, epoch: 1, now: Duration::ZERO }
    }

    fn set_peers(&mut self, fitness: Fitness) {
        self.members[1..].iter_mut().for_each(|seen| seen.gossip.as_mut().unwrap().fitness = fitness);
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
            let next = match self.health.advise(Roles::all(), fitness, status, self.now) {
                Advice::Serve => State::Up,
                Advice::Wait => continue,
                Advice::Withdraw(state) => state,
            };
            self.epoch += u64::from(std::mem::replace(&mut self.members[0].member.state, next) != next);
        }
        self.members[0].member.state
    }
}

#[test]
fn an_impaired_node_withdraws_and_returns_after_its_repair() {
    for (fitness, state) in [
        (NoStore, State::Down),
        (Slow, State::Down),
        (NoDisk, State::Draining),
        (NoDescriptors, State::Draining),
    ] {
        let mut node = Node::with_peers(&[Proven, Proven]);
        assert_eq!([node.run(fitness, 3), node.run(fitness, 2)], [State::Up, state]);
        node.set_peers(NoStore);
        assert_eq!(node.run(fitness, 60), state);
        node.set_peers(Normal);
        assert_eq!([node.run(Normal, 4), node.run(Normal, 2)], [state, State::Up]);
    }
}

#[test]
fn a_node_stays_unless_half_of_the_nodes_are_better_off() {
    for peers in [&[][..], &[Slow, Slow], &[Normal, Normal], &[Proven, Slow], &[Proven, Proven, Slow, NoDisk]]
    {
        assert_eq!(Node::with_peers(peers).run(Slow, 60), State::Up, "{peers:?}");
    }
    for peers in [&[Proven][..], &[Proven, Proven, Proven, Slow]] {
        assert_eq!(Node::with_peers(peers).run(Slow, 5), State::Down, "{peers:?}");
    }
}

#[test]
fn a_node_stays_if_its_withdrawal_would_be_a_second_fault_or_end_a_role() {
    let changes: [fn(&mut [MemberStatus]); 4] = [
        |members| members[1].member.state = State::Down,
        |members| members[1].link = LinkStatus::Lost,
        |members| members[0].gossip.as_mut().unwrap().load.lacking = 1,
        |members| members[1..].iter_mut().for_each(|seen| seen.member.roles = Roles::EDGE),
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
    assert_eq!([node.run(NoStore, 20), node.run(NoStore, 5)], [State::Up, State::Down]);
}

#[test]
fn a_recurring_fault_keeps_the_node_out_until_its_peers_need_it() {
    let mut node = Node::with_peers(&[Proven, Proven]);
    for _ in 0..50 {
        node.run(NoStore, 10);
        node.run(Normal, 10);
    }
    assert_eq!(node.epoch, 4, "the node withdraws, returns and withdraws");
    node.set_peers(Slow);
    assert_eq!(node.run(Normal, 1), State::Up);
}

#[test]
fn a_withdrawn_node_stays_out_while_its_gossip_starts_again() {
    for fitness in [Slow, Normal] {
        let mut node = Node::with_peers(&[Proven, Proven]);
        node.run(Slow, 5);
        node.members.iter_mut().for_each(|seen| seen.gossip = None);
        assert_eq!([node.run(fitness, 4), node.run(fitness, 7)], [State::Down, State::Up], "{fitness:?}");
    }
}

#[test]
fn an_impaired_node_takes_no_slots() {
    let mut node = Node::with_peers(&[Normal, Normal]);
    node.members[0].member.state = State::Joining;
    assert_eq!([node.run(NoStore, 60), node.run(Normal, 1)], [State::Joining, State::Up]);
}

#[test]
fn late_ticks_late_reports_and_late_pings_make_a_node_slow() {
    let measure = |millis: [u64; 3]| {
        let ([tick, age, rtt], mut meter) = (millis.map(Duration::from_millis), FitnessMeter::default());
        for number in 0..30 {
            meter.report = Some((Proven, tick * number));
            meter.tick(false, rtt, tick * number + age);
        }
        meter.fitness
    };
    assert_eq!(measure([100, 500, 1]), Proven);
    assert_eq!([[150, 0, 0], [100, 2_000, 0], [100, 0, 300]].map(measure), [Normal; 3]);
    assert_eq!([[300, 0, 0], [100, 3_000, 0], [100, 0, 600]].map(measure), [Slow; 3]);
}
