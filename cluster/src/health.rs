//! Decides when a node that cannot do its work withdraws, and when it returns. This module is pure: times are arguments.
//!
//! Each node publishes its [`Fitness`] by gossip. While a member is impaired, its peers test the store with writes. The member
//! withdraws only if at least half of the nodes of each of its roles are up and pass that test. So a fault of all nodes moves nothing.
//!
//! A node without descriptors or disk space drains, and keeps its clients. A node that is slow or lacks the store goes down instead.
//! A handover would wait for its threads and its open queries, and senders would wait for its writes. After a failover, the backup
//! nodes repeat those writes, and the store fences the old attempts.

#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{LinkStatus, MemberStatus, Roles, State, Status};

/// A node withdraws when it has been worse off than its peers for this time in one view.
const WITHDRAW_AFTER: Duration = Duration::from_secs(4);
/// A node stays for this time after most peers had its impairment, because nodes recover at different times.
const COMMON_FAULT_GRACE: Duration = Duration::from_secs(20);
/// A withdrawn node returns after this time without an impairment. Each further withdrawal triples the time.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
/// The limit of that time. After serving for so long, a node begins again with the shortest one.
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// A withdrawn node returns for a silent peer only after this time, because the gossip of a new incarnation knows no peer at first.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The time over which the interval of ticks is averaged. No single tick counts for more.
const WINDOW: Duration = Duration::from_secs(1);
/// Ticks are due every 100 ms. From this mean interval on, a node is too busy to take more work.
const TICK_BUSY: Duration = Duration::from_millis(130);
/// From this mean interval on, a node is slow. The ticking thread has little work, so its delay comes from the machine.
const TICK_SLOW: Duration = Duration::from_millis(200);
/// A node is slow if the round trips to all its peers take this time.
const RTT_SLOW: Duration = Duration::from_millis(500);
/// A node is slow if its other threads have reported nothing for this time.
const REPORT_AGE_MAX: Duration = Duration::from_secs(3);

/// Whether a node can do its work. The order is from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fitness {
    /// The node has just written to the store without delay, and can take more work.
    Proven,
    /// The node has no impairment. It is busy, or has no reason to test the store.
    #[default]
    Normal,
    /// The node cannot write to its data directory.
    NoDisk,
    /// The node has no file descriptors for new connections.
    NoDescriptors,
    /// The node cannot use the store, or a part of it.
    NoStore,
    /// The threads or the links of the node are late.
    Slow,
}

impl Fitness {
    /// The state to which a node with this fitness withdraws. `None`: the node is not impaired.
    fn withdraws_to(self) -> Option<State> {
        match self {
            Self::Proven | Self::Normal => None,
            Self::NoDisk | Self::NoDescriptors => Some(State::Draining),
            Self::NoStore | Self::Slow => Some(State::Down),
        }
    }

    /// The state that a member with this fitness wants in place of `state`.
    pub(crate) fn next_state(self, state: State) -> Option<State> {
        self.withdraws_to().filter(|next| *next != state && matches!(state, State::Up | State::Draining))
    }
}

/// What the membership of a node does about its fitness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Advice {
    /// The node may enter the view and go up.
    Serve,
    /// The node keeps its state.
    Wait,
    /// The node proposes this state. The advice holds for one view.
    Withdraw(State),
}

/// The measurements from which a node derives its fitness.
#[derive(Debug, Default)]
pub(crate) struct FitnessMeter {
    /// The last report of the application, and its time.
    pub(crate) report: Option<(Fitness, Duration)>,
    /// The result of the last tick.
    pub(crate) fitness: Fitness,
    window_began: Option<Duration>,
    ticks: u32,
    tick_interval: Duration,
}

impl FitnessMeter {
    /// Counts a tick. `rtt` is the shortest round trip to a peer. A node whose application never reports is always normal.
    pub(crate) fn tick(&mut self, lacks_register: bool, rtt: Duration, now: Duration) -> Fitness {
        let Some((reported, at)) = self.report else { return self.fitness };
        self.ticks += 1;
        let window = now.saturating_sub(*self.window_began.get_or_insert(now));
        if window >= WINDOW {
            self.tick_interval = window / std::mem::take(&mut self.ticks);
            self.window_began = Some(now);
        }
        let age = now.saturating_sub(at);
        self.fitness = if self.tick_interval >= TICK_SLOW || rtt >= RTT_SLOW || age >= REPORT_AGE_MAX {
            Fitness::Slow
        } else if lacks_register {
            Fitness::NoStore
        } else if self.tick_interval >= TICK_BUSY || rtt >= RTT_SLOW / 2 || age >= WINDOW {
            reported.max(Fitness::Normal)
        } else {
            reported
        };
        self.fitness
    }
}

/// The state of the decision. It outlives incarnations.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The impairment for which this node withdraws or stays without slots.
    pub(crate) withdrawn_for: Option<Fitness>,
    /// The time for which this node has been worse off in the view of `epoch`. Other time reduces it at half the rate.
    worse_for: Duration,
    epoch: u64,
    advised_at: Duration,
    impaired_at: Duration,
    stays_until: Duration,
    /// When gossip last reported all peers that are up.
    heard_at: Duration,
    /// The time without an impairment after which this node returns.
    hold: Duration,
    /// The hold of the last withdrawal, and when that withdrawal ended.
    last_return: (Duration, Duration),
}

impl Health {
    /// Decides for a node with these roles and this fitness. A healthy node that serves does not call `status`.
    pub(crate) fn advise(
        &mut self,
        roles: Roles,
        fitness: Fitness,
        status: impl FnOnce() -> Status,
        now: Duration,
    ) -> Advice {
        let passed = now.saturating_sub(std::mem::replace(&mut self.advised_at, now)).min(WINDOW);
        let before = self.worse_for;
        self.worse_for = before.saturating_sub(passed / 2);
        let is_impaired = fitness > Fitness::Normal;
        if !is_impaired && self.withdrawn_for.is_none() {
            return Advice::Serve;
        }
        let peers = Peers { status: status(), roles };
        if peers.are_heard() {
            self.heard_at = now;
        }
        if is_impaired {
            self.impaired_at = now;
            if !peers.suffice(|seen| seen.gossip.as_ref().is_none_or(|it| it.fitness != fitness)) {
                self.stays_until = now + COMMON_FAULT_GRACE;
            }
        }
        let state = peers.own().map_or(State::Down, |own| own.member.state);
        if std::mem::replace(&mut self.epoch, peers.status.epoch) != self.epoch {
            self.worse_for = Duration::ZERO;
        } else if let Some(next) = fitness.next_state(state)
            && now >= self.stays_until
            && peers.can_take_over()
        {
            self.worse_for = WITHDRAW_AFTER.min(before + passed);
            if self.worse_for == WITHDRAW_AFTER {
                let (last, ended) = self.last_return;
                let hold = if now < ended + BACKOFF_MAX { last * 3 } else { Duration::ZERO };
                self.hold = hold.max(self.hold).clamp(BACKOFF_MIN, BACKOFF_MAX);
                self.withdrawn_for = Some(fitness);
                return Advice::Withdraw(next);
            }
        }
        if (state != State::Up || !self.hold.is_zero()) && self.stays_out(fitness, &peers, now) {
            self.withdrawn_for.get_or_insert(fitness);
            return Advice::Wait;
        }
        if self.withdrawn_for.take().is_some() && !self.hold.is_zero() {
            self.last_return = (std::mem::take(&mut self.hold), now);
        }
        Advice::Serve
    }

    /// Whether a node without slots takes none. It takes them early if its peers need it.
    fn stays_out(&self, fitness: Fitness, peers: &Peers, now: Duration) -> bool {
        if now < self.impaired_at + self.hold && !peers.are_heard() && now < self.heard_at + SILENCE_MAX {
            return true;
        }
        let is_alive = |seen: &MemberStatus| fitness_of(seen).is_some();
        match fitness.withdraws_to().filter(|_| !self.hold.is_zero()) {
            Some(State::Down) => peers.status.members.iter().any(|it| peers.is_up(it) && is_alive(it)),
            Some(_) => peers.suffice(is_alive),
            None => {
                (fitness > Fitness::Normal || now < self.impaired_at + self.hold)
                    && peers.suffice(|seen| fitness_of(seen).is_some_and(|it| it <= Fitness::Normal))
            }
        }
    }
}

/// The fitness of a member that gossip considers alive.
fn fitness_of(seen: &MemberStatus) -> Option<Fitness> {
    let report = seen.gossip.as_ref()?;
    (report.alive && report.incarnation == seen.member.incarnation).then_some(report.fitness)
}

/// The other members, as a node with these roles sees them.
struct Peers {
    status: Status,
    roles: Roles,
}

impl Peers {
    fn own(&self) -> Option<&MemberStatus> {
        self.status.members.iter().find(|seen| seen.member.incarnation == self.status.incarnation)
    }

    fn is_up(&self, seen: &MemberStatus) -> bool {
        seen.member.node != self.status.me && seen.member.state == State::Up
    }

    /// Whether this node knows a view, and gossip reports all peers that are up in it.
    fn are_heard(&self) -> bool {
        let members = &self.status.members;
        !members.is_empty() && members.iter().all(|seen| !self.is_up(seen) || fitness_of(seen).is_some())
    }

    /// Whether, for each role, the accepted peers that are up make at least half of the running nodes. Withdrawn nodes still gossip.
    fn suffice(&self, accepts: impl Fn(&MemberStatus) -> bool) -> bool {
        self.roles.iter().all(|role| {
            let counts = |seen: &&MemberStatus| {
                seen.member.node != self.status.me
                    && seen.member.roles.contains(role)
                    && (role == Roles::EDGE || seen.member.can_own())
                    && (seen.member.is_active() || seen.gossip.as_ref().is_some_and(|it| it.alive))
            };
            let others = || self.status.members.iter().filter(counts);
            2 * others().filter(|seen| self.is_up(seen) && accepts(seen)).count() > others().count()
        })
    }

    /// Whether enough peers are better off, and a failover would be a single fault.
    fn can_take_over(&self) -> bool {
        self.suffice(|seen| fitness_of(seen) == Some(Fitness::Proven))
            && self.status.members.iter().all(|seen| !seen.member.voter || seen.link != LinkStatus::Lost)
            && self.own().and_then(|own| own.gossip.as_ref()).is_some_and(|own| own.load.lacking == 0)
    }
}
