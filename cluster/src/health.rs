//! Decides when a node that cannot do its work withdraws, and when it returns. This module is pure:
//! times are arguments.
//!
//! Each node publishes its [`Fitness`] by gossip. While a member is impaired, its peers test the
//! store with writes. The member withdraws only if at least half of the nodes of each of its roles
//! are up and pass that test. So a fault of all nodes moves nothing.
//!
//! A node that is slow, or lacks descriptors or disk space, drains and keeps its clients. A node
//! that stalls or lacks the store goes down instead. A handover would wait for its threads and its
//! open queries, and senders would wait for its writes. After a failover, the backup nodes repeat
//! those writes, and the store fences the old attempts. A node that is too slow even for its own
//! clients goes down too, because its handover would take minutes.
//!
//! Slowness is relative. The peers must keep up, and have much shorter delays and more
//! processor time for each busy thread. So a node stays if it only has more work, which would
//! overload the next owner too.
//!
//! A slow node without work looks healthy. So it returns with a small share of its slots, which
//! doubles while it has headroom.
//!
//! To *withdraw* is to give up all slots. The *hold* is the time for which a withdrawn node must be
//! healthy before it returns, and the *slow start* is the return with a growing share. A
//! node *keeps up* if its work waits at most `Load::DELAY_TARGET`. It has *headroom* if its
//! utilization plus its longest wait in seconds is below 1.
//!
//! The driver calls `FitnessMeter::tick` and then `Health::advise` every 100 ms, and passes the
//! advice to `Membership`, which proposes the view.
//!
//! A node's *delay* is the time for which the work of its online users waits. `thread_millicores`
//! is the processor time that its slowest thread gets while it has work, so it measures the node's
//! speed.

#[cfg(test)]
pub(crate) mod tests;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Epoch, LinkStatus, Load, Member, MemberStatus, Roles, State, Status};

/// A node withdraws when it has been worse off than its peers for this time in one view.
const WITHDRAW_AFTER: Duration = Duration::from_secs(4);
/// A node stays for this time after most peers had its impairment, because nodes recover
/// at different times.
const COMMON_FAULT_GRACE: Duration = Duration::from_secs(20);
/// A withdrawn node returns after this time without an impairment. Each relapse triples the time.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
/// The limit of that time. After serving for so long, a node begins again with the shortest one.
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// A withdrawn node returns for a silent peer only after this time, because the gossip of a new
/// incarnation knows no peer at first.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// No single tick counts for more than this time. An older report of the
/// application proves nothing.
const WINDOW: Duration = Duration::from_secs(1);
/// From this delay on, a node is slow.
const DELAY_SLOW: Duration = Load::DELAY_TARGET.saturating_mul(2);
/// A slow node withdraws only if its delay is so many times that of its peers.
const DELAY_RATIO: u32 = 4;
/// Connections cause about half of a node's work. So a node cannot serve them if all its work needs
/// over twice its processor time.
const DEMAND_MAX: f64 = 2.0;
/// A node that drains cannot serve its own clients if their work waits for this time.
const DELAY_STALLED: Duration = Duration::from_secs(20);
/// A node is stalled if its other threads have reported nothing for this time.
const REPORT_AGE_MAX: Duration = Duration::from_secs(3);
/// The same for a node that drains. Its handover fills the queues, and a failover would
/// disconnect all its clients.
const DRAINING_REPORT_AGE_MAX: Duration = Duration::from_secs(10);
/// The share of its slots with which a slow node returns, in percent. Three doublings complete it.
const SHARE_MIN: u8 = 13;
/// Below this [`Load::level`], a returning node takes more slots even if its peers have less load.
const LEVEL_LOW: f64 = 0.75;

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
    /// Work waits for the threads or the links of the node.
    Slow,
    /// A thread of the node hangs, or the node is too slow even for its own clients.
    Stalled,
}

impl Fitness {
    /// The state to which a node with this fitness withdraws. `None`: the node is not impaired.
    fn withdraws_to(self) -> Option<State> {
        match self {
            Self::Proven | Self::Normal => None,
            Self::NoDisk | Self::NoDescriptors | Self::Slow => Some(State::Draining),
            Self::NoStore | Self::Stalled => Some(State::Down),
        }
    }

    /// The cause of the impairment. A stall is a degree of slowness.
    fn cause(self) -> Self {
        self.min(Self::Slow)
    }

    /// The state that a member with this fitness wants in place of `state`.
    pub(crate) fn next_state(self, state: State) -> Option<State> {
        self.withdraws_to()
            .filter(|next| *next != state && matches!(state, State::Up | State::Draining))
    }
}

/// What the membership of a node does about its fitness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Advice {
    /// The node may enter the view and go up, with this share of its slots in percent. With
    /// zero, it only enters.
    Serve(u8),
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
}

impl FitnessMeter {
    /// Judges the node by the delay of its work. A node whose application never
    /// reports is always normal.
    pub(crate) fn tick(
        &mut self,
        lacks_register: bool,
        is_draining: bool,
        delay: Duration,
        now: Duration,
    ) -> Fitness {
        let Some((reported, at)) = self.report else {
            return self.fitness;
        };

        let age = now.saturating_sub(at);
        let age_max = if is_draining {
            DRAINING_REPORT_AGE_MAX
        } else {
            REPORT_AGE_MAX
        };

        self.fitness = if age >= age_max || (is_draining && delay >= DELAY_STALLED) {
            Fitness::Stalled
        } else if delay >= DELAY_SLOW {
            // The answers of the store are late too, so they say nothing about the store.
            Fitness::Slow
        } else if lacks_register {
            Fitness::NoStore
        } else if delay >= Load::DELAY_TARGET || age >= WINDOW {
            // `max` chooses the worse value. So a busy node, or one with an old
            // report, is not `Proven`.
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
    state: HealthState,
    /// The time for which this node has been worse off in the view of `epoch`. Other time reduces
    /// it at half the rate.
    worse_for: Duration,
    /// The same for the impairments that need a failover.
    unable_for: Duration,
    /// Present from a withdrawal for slowness until the node has all its slots again.
    slow_start: Option<SlowStart>,
    epoch: Epoch,
    advised_at: Duration,
    impaired_at: Duration,
    stays_until: Duration,
    /// When gossip last reported all peers that are up.
    heard_at: Duration,
    last_return: LastReturn,
}

/// Whether a node wants slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum HealthState {
    /// The node has slots or asks for them, during a slow start only for a share.
    #[default]
    Serving,
    /// The node was not up when it became impaired. It asks for slots as soon as it has recovered.
    Waiting { impairment: Fitness },
    /// The node gives up its slots, or has done so. It returns after `hold` without an impairment.
    Withdrawn { impairment: Fitness, hold: Duration },
}

/// The last return after a withdrawal. A relapse soon after it triples the hold.
#[derive(Clone, Copy, Debug, Default)]
struct LastReturn {
    /// The hold of that withdrawal.
    hold: Duration,
    /// When the withdrawal or its slow start ended.
    at: Duration,
}

/// The gradual return of a slow node.
#[derive(Debug)]
struct SlowStart {
    /// The share of its slots that the node has, or takes when it returns, in percent.
    share: u8,
    /// The time for which the node has had headroom with its present slots. Other time reduces it
    /// four times as fast.
    ready_for: Duration,
}

impl SlowStart {
    const FIRST: Self = Self {
        share: SHARE_MIN,
        ready_for: Duration::ZERO,
    };
}

/// Counts the time for which a condition holds. Returns whether that time
/// suffices for a withdrawal.
fn persists(total: &mut Duration, holds: bool, passed: Duration) -> bool {
    *total = if holds {
        WITHDRAW_AFTER.min(*total + passed)
    } else {
        total.saturating_sub(passed / 2)
    };
    *total == WITHDRAW_AFTER
}

impl Health {
    /// The impairment for which this node withdraws or stays without slots.
    pub(crate) fn withdrawn_for(&self) -> Option<Fitness> {
        match self.state {
            HealthState::Serving => None,
            HealthState::Waiting { impairment } | HealthState::Withdrawn { impairment, .. } => {
                Some(impairment)
            }
        }
    }

    /// The share of its slots that this node wants while it is up, in percent.
    pub(crate) fn share(&self) -> u8 {
        self.slow_start
            .as_ref()
            .map_or(Member::SHARE_FULL, |start| start.share)
    }

    /// Decides for a node with these roles, this fitness and this load. A healthy node with all its
    /// slots does not call `status`.
    pub(crate) fn advise(
        &mut self,
        roles: Roles,
        fitness: Fitness,
        load: Load,
        status: impl FnOnce() -> Status,
        now: Duration,
    ) -> Advice {
        let passed = now
            .saturating_sub(std::mem::replace(&mut self.advised_at, now))
            .min(WINDOW);

        let is_impaired = fitness > Fitness::Normal;
        if !is_impaired && self.state == HealthState::Serving && self.slow_start.is_none() {
            // The call only lets the time of an earlier impairment decay.
            self.due_state(None, passed);
            return Advice::Serve(Member::SHARE_FULL);
        }

        let peers = Peers {
            status: status(),
            roles,
        };
        if peers.are_heard() {
            self.heard_at = now;
        }

        if is_impaired {
            self.impaired_at = now;
            let differs = |seen: &MemberStatus| {
                seen.gossip
                    .as_ref()
                    .is_none_or(|it| it.fitness.cause() != fitness.cause())
            };
            if !peers.suffice(differs) {
                // Too many peers have the same impairment, so a withdrawal would not help.
                self.stays_until = now + COMMON_FAULT_GRACE;
            }
        }

        if let Some(start) = &mut self.slow_start {
            // A node that is up gets its full part of the new clients, however few slots it has.
            let is_able = !is_impaired && !peers.have_too_much_work_for(load);
            // `arriving` counts the slots that still move to this node.
            start.ready_for = if is_able && load.arriving == 0 && peers.permit_growth(load) {
                start.ready_for + passed
            } else {
                start.ready_for.saturating_sub(4 * passed)
            };
        }

        // A new view changes the work of each node, so the measurement begins again.
        let state = peers.own().map_or(State::Down, |own| own.member.state);
        if std::mem::replace(&mut self.epoch, peers.status.epoch) != self.epoch {
            self.worse_for = Duration::ZERO;
            self.unable_for = Duration::ZERO;
        }

        let may_withdraw =
            |_: &State| now >= self.stays_until && peers.can_take_over(fitness, load);
        // A slow node normally drains and keeps its clients. If it is too slow even for
        // them, it goes down.
        let cannot_forward =
            fitness == Fitness::Slow && state == State::Up && peers.have_too_much_work_for(load);
        let next = if cannot_forward {
            Some(State::Down)
        } else {
            fitness.next_state(state)
        };
        let wanted = next.filter(may_withdraw);
        if let Some(next) = self.due_state(wanted, passed) {
            return self.withdraw(fitness, next, now);
        }

        if self.stays_out(state, fitness, &peers, now) {
            if self.state == HealthState::Serving {
                self.state = HealthState::Waiting {
                    impairment: fitness,
                };
            }
            return Advice::Wait;
        }
        self.serve(state, &peers, now)
    }

    /// The wanted state, if it has been wanted for long enough. Time as a slow node does not count
    /// towards a failover.
    fn due_state(&mut self, wanted: Option<State>, passed: Duration) -> Option<State> {
        let is_worse = persists(&mut self.worse_for, wanted.is_some(), passed);
        let is_unable = persists(&mut self.unable_for, wanted == Some(State::Down), passed);
        wanted.filter(|state| {
            if *state == State::Down {
                is_unable
            } else {
                is_worse
            }
        })
    }

    /// Begins a withdrawal, and chooses how long the node must be healthy before it returns.
    ///
    /// A slow node whose share has already grown only falls back to the smallest share, with which
    /// it has coped before.
    fn withdraw(&mut self, fitness: Fitness, next: State, now: Duration) -> Advice {
        let backoff = if now < self.last_return.at + BACKOFF_MAX {
            self.last_return.hold * 3
        } else {
            Duration::ZERO
        };
        let hold_min = match self.state {
            HealthState::Serving | HealthState::Waiting { .. } => BACKOFF_MIN,
            HealthState::Withdrawn { hold, .. } => hold,
        };
        let hold = backoff.max(hold_min).min(BACKOFF_MAX);

        let has_grown = self
            .slow_start
            .as_ref()
            .is_some_and(|start| start.share > SHARE_MIN);
        if fitness.cause() == Fitness::Slow {
            self.slow_start = Some(SlowStart::FIRST);
        }

        if fitness == Fitness::Slow && has_grown {
            self.last_return = LastReturn { hold, at: now };
            self.worse_for = Duration::ZERO;
            self.unable_for = Duration::ZERO;
            return Advice::Serve(SHARE_MIN);
        }

        self.state = HealthState::Withdrawn {
            impairment: fitness,
            hold,
        };
        Advice::Withdraw(next)
    }

    /// Ends a withdrawal, and doubles the share of a slow start. Each step takes as long as the
    /// hold did, unless the peers are overloaded.
    fn serve(&mut self, state: State, peers: &Peers, now: Duration) -> Advice {
        if let HealthState::Withdrawn { hold, .. } = std::mem::take(&mut self.state) {
            self.last_return = LastReturn { hold, at: now };
        }
        if self.slow_start.is_some() {
            self.last_return.at = now;
        }

        // `is_overloaded`: work waits for a second or more, so the peers need
        // this node's help soon.
        let is_needed = peers.suffice(|seen| {
            seen.load()
                .is_some_and(|it| of_online_users(it).is_overloaded())
        });
        let step_time = if is_needed {
            BACKOFF_MIN
        } else {
            self.last_return.hold
        };

        match &mut self.slow_start {
            Some(start) if state != State::Up => start.ready_for = Duration::ZERO,
            Some(start) if start.ready_for >= step_time => {
                let share = start.share * 2;
                self.slow_start = (share < Member::SHARE_FULL).then_some(SlowStart {
                    share,
                    ..SlowStart::FIRST
                });
            }
            _ => {}
        }

        Advice::Serve(self.share())
    }

    /// Whether a node that the view lists in `state` should stay without slots. A withdrawn node
    /// returns before its hold ends if too few of its peers are left to do the work.
    fn stays_out(&self, state: State, fitness: Fitness, peers: &Peers, now: Duration) -> bool {
        let is_alive = |seen: &MemberStatus| fitness_of(seen).is_some();
        let is_healthy =
            |seen: &MemberStatus| fitness_of(seen).is_some_and(|it| it <= Fitness::Normal);

        let HealthState::Withdrawn { hold, .. } = self.state else {
            return state != State::Up && fitness > Fitness::Normal && peers.suffice(is_healthy);
        };

        // A node that lacks processor time can miss gossip even while it has no delay.
        let is_held = now < self.impaired_at + hold || self.slow_start.is_some();
        if is_held && !peers.are_heard() && now < self.heard_at + SILENCE_MAX {
            return true;
        }

        match (fitness.withdraws_to(), &self.slow_start) {
            (Some(State::Down), _) => peers
                .status
                .members
                .iter()
                .any(|it| peers.is_up(it) && is_alive(it)),
            (Some(_), _) => peers.suffice(is_alive),
            // The peers may be slow for a moment because they receive the slots of this node.
            (None, Some(start)) => start.ready_for < hold && peers.suffice(is_alive),
            (None, None) => is_held && peers.suffice(is_healthy),
        }
    }
}

/// The load without the time that new clients wait. That time says nothing about one node, because
/// all nodes delay new clients while the users of some nodes wait.
fn of_online_users(load: Load) -> Load {
    Load {
        admission_wait_millis: 0,
        ..load
    }
}

/// The fitness of a member that gossip considers alive.
fn fitness_of(seen: &MemberStatus) -> Option<Fitness> {
    seen.report().filter(|it| it.alive).map(|it| it.fitness)
}

/// The other members, as a node with these roles sees them.
struct Peers {
    status: Status,
    roles: Roles,
}

impl Peers {
    fn own(&self) -> Option<&MemberStatus> {
        self.status
            .members
            .iter()
            .find(|seen| seen.member.incarnation == self.status.incarnation)
    }

    fn is_up(&self, seen: &MemberStatus) -> bool {
        seen.member.node != self.status.me && seen.member.state == State::Up
    }

    /// Whether this node knows a view, and gossip reports all peers that are up in it.
    fn are_heard(&self) -> bool {
        let members = &self.status.members;
        !members.is_empty()
            && members
                .iter()
                .all(|seen| !self.is_up(seen) || fitness_of(seen).is_some())
    }

    /// Whether, for each role of this node, more than half of the running peers with that role are
    /// up and satisfy `accepts`. A role without a running peer gives `false`.
    ///
    /// A peer is running if the view has it as active. A peer that is joining or down is running
    /// only while gossip reports it as alive. So a peer that has withdrawn, and still gossips,
    /// counts in the total but is never accepted.
    ///
    /// A peer can take over sessions or rooms only if it can own slots (`can_own`), which needs a
    /// weight above zero. The edge role accepts client connections and needs no slots.
    fn suffice(&self, accepts: impl Fn(&MemberStatus) -> bool) -> bool {
        self.roles.iter().all(|role| {
            let counts = |seen: &&MemberStatus| {
                seen.member.node != self.status.me
                    && seen.member.roles.contains(role)
                    && (role == Roles::EDGE || seen.member.can_own())
                    && (seen.member.is_active() || seen.gossip.as_ref().is_some_and(|it| it.alive))
            };
            let others = || self.status.members.iter().filter(counts);
            let accepted = others()
                .filter(|seen| self.is_up(seen) && accepts(seen))
                .count();
            2 * accepted > others().count()
        })
    }

    /// Whether a node with this load may take more slots: it has much headroom, or keeps up and has
    /// no more load than its peers.
    fn permit_growth(&self, load: Load) -> bool {
        let load = of_online_users(load);
        load.level() < LEVEL_LOW
            || ((load.has_headroom() || load.keeps_up())
                && !self.suffice(|seen| seen.load().unwrap_or_default().level() < load.level()))
    }

    /// Whether the work that most peers do would need over [`DEMAND_MAX`] times the processor time
    /// of a node with this load.
    fn have_too_much_work_for(&self, load: Load) -> bool {
        let millicores = |peer: Load| {
            f64::from(peer.thread_millicores) * f64::from(peer.utilization_percent) / 100.0
        };
        let millicores_max = DEMAND_MAX * f64::from(load.thread_millicores);
        load.thread_millicores > 0
            && self.suffice(|seen| {
                seen.load()
                    .is_some_and(|it| millicores(it) > millicores_max)
            })
    }

    /// Whether enough peers are better off than a node with this fitness and this load, and a
    /// failover would be a single fault.
    fn can_take_over(&self, fitness: Fitness, load: Load) -> bool {
        // `speed` is the peer's speed relative to this node's. A peer with headroom must be 1.5
        // times as fast, unless this node's speed is unknown (zero). A peer that only keeps up must
        // be 2.5 times as fast.
        let is_faster = |peer: Load| {
            let speed =
                f64::from(peer.thread_millicores) / f64::from(load.thread_millicores.max(1));
            peer.delay().saturating_mul(DELAY_RATIO) <= load.delay()
                && (peer.has_headroom() && (speed >= 1.5 || load.thread_millicores == 0)
                    || peer.keeps_up() && speed >= 2.5)
        };
        let is_better_off = |seen: &MemberStatus| {
            fitness_of(seen) == Some(Fitness::Proven)
                && (fitness != Fitness::Slow || is_faster(seen.load().unwrap_or_default()))
        };

        // If a voter is unreachable already, this withdrawal would be a second fault.
        let has_lost_voter = self
            .status
            .members
            .iter()
            .any(|seen| seen.member.voter && seen.link == LinkStatus::Lost);
        let own_report = self.own().and_then(|own| own.gossip.as_ref());
        // `lacking` counts this node's slots with an entity that has no replica. A
        // failover would lose those.
        let lacks_nothing = own_report.is_some_and(|own| own.load.lacking == 0);
        self.suffice(is_better_off) && !has_lost_voter && lacks_nothing
    }
}
