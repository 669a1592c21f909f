//! Divides a large planned handover into steps. This module is pure: times are arguments.
//!
//! The messages for a slot wait while the slot moves. So a node that joins or drains changes its
//! share of slots by one step in each view. The next step begins when all nodes have their slots
//! and replicas. It begins later while users wait.
//!
//! A node's *share* is the percentage of its slots that it takes. The driver calls `next` every 100
//! ms, and the node proposes a view with the result. The reported delays of the nodes tell whether
//! users [wait](crate::Load::DELAY_TARGET). `status.register` says whether this node reaches the
//! view in the store. An *owner* here is a member that is up and has a role and a weight with which
//! it can own slots.

#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::{Load, Member, MemberStatus, State, Status};

// queue: Steps of a planned handover | {STEPS_MAX} steps | – | {PAUSE_MAX} while users wait | The next step begins after {STEP_TIME_MAX} in any case.

/// A larger handover has larger steps.
const STEPS_MAX: u64 = 20;
/// While users wait, a step follows the previous one after this time.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The next step begins after this time, also if slots or replicas are missing. So
/// each handover ends.
const STEP_TIME_MAX: Duration = Duration::from_secs(10);
/// A new member waits so long for gossip, from which it learns the size of its handover.
const GOSSIP_WAIT_MAX: Duration = Duration::from_secs(2);

/// The progress of this node towards the share that it wants.
#[derive(Debug)]
pub(crate) struct ShareSteps {
    /// The intended number of sessions and rooms in one step.
    step_entities: u64,
    /// The node hands its slots over before it drains.
    pub(crate) is_leaving: bool,
    /// The share of this node in the last view, and since when it has that share. Zero:
    /// the node is not up.
    share: Option<(u8, Duration)>,
}

impl ShareSteps {
    pub(crate) fn new(step_entities: u64) -> Self {
        Self {
            step_entities: step_entities.max(1),
            is_leaving: false,
            share: None,
        }
    }

    /// The share that the node takes now, in percent. `wanted` is the share that its health
    /// permits. Zero: it does not go up yet. `own` is its entry in the view. A node that has the
    /// wanted share does not call `status`.
    pub(crate) fn next(
        &mut self,
        wanted: u8,
        own: Option<&Member>,
        status: impl FnOnce() -> Status,
        now: Duration,
    ) -> u8 {
        let share = own
            .filter(|it| it.state == State::Up)
            .map_or(0, |it| it.share_percent);
        if self.share.is_none_or(|(before, _)| before != share) {
            self.share = Some((share, now));
        }

        let Some(own) = own else { return 0 };
        // A slow node gives up its slots at once.
        // A node that cannot own slots, such as one that only accepts connections, needs no steps.
        if wanted < share || (wanted == share && !self.is_leaving) || !own.can_own() {
            return wanted;
        }

        let status = status();
        let step = match self.step(&status) {
            None if share == 0 && self.age(share, now) < GOSSIP_WAIT_MAX => return 0,
            step => step.unwrap_or(Member::SHARE_FULL),
        };

        match self.is_leaving {
            _ if !status.register || !self.is_due(share, step, &status, now) => share,
            true if share > step => share - step,
            // A leaving node keeps its last part. `Cluster::drain` hands that over.
            true => share,
            false => wanted.min(share + step),
        }
    }

    /// The share that a leaving node has before its last step, in percent. Zero: the last step is
    /// due, or the store is away.
    ///
    /// A node that leaves polls this through `Cluster::share_to_reduce`.
    pub(crate) fn remaining(&self, status: &Status, now: Duration) -> u8 {
        let is_own = |seen: &&MemberStatus| seen.member.incarnation == status.incarnation;
        let share = owners(status)
            .find(is_own)
            .map_or(0, |seen| seen.member.share_percent);
        let step = self.step(status).unwrap_or(Member::SHARE_FULL);
        let is_last = share <= step && self.is_due(share, step, status, now);

        if is_last || !status.register {
            0
        } else {
            share
        }
    }

    /// The size of a step in percent. `None`: gossip has no report of another owner yet.
    fn step(&self, status: &Status) -> Option<u8> {
        let (own, others): (Vec<_>, Vec<_>) = status
            .members
            .iter()
            .partition(|seen| seen.member.incarnation == status.incarnation);
        let others = Vec::from_iter(others.into_iter().filter(|seen| is_owner(seen)));

        // Nodes that all leave at once would only pass their slots around.
        let takes_slots = |seen: &&MemberStatus| {
            !self.is_leaving || seen.member.share_percent >= Member::SHARE_FULL
        };
        if !others.iter().any(takes_slots) {
            return Some(Member::SHARE_FULL);
        }
        others.iter().find_map(|seen| seen.load())?;

        let weight = |members: &[&MemberStatus]| {
            members
                .iter()
                .map(|seen| u64::from(seen.member.weight))
                .sum::<u64>()
        };
        let loads = others.iter().chain(&own).filter_map(|seen| seen.load());
        let all = loads.fold(0_u64, |sum, load| {
            sum.saturating_add(load.sessions).saturating_add(load.rooms)
        });
        // The sessions and rooms that this node has with its full share, estimated by its weight.
        let entities = all.saturating_mul(weight(&own)) / (weight(&own) + weight(&others));

        let steps = entities.div_ceil(self.step_entities).clamp(1, STEPS_MAX);
        u8::try_from(u64::from(Member::SHARE_FULL).div_ceil(steps)).ok()
    }

    /// Whether the next step may begin. The first step, and a small handover, begin at once.
    fn is_due(&self, share: u8, step: u8, status: &Status, now: Duration) -> bool {
        if share == 0 || share >= Member::SHARE_FULL || step >= Member::SHARE_FULL {
            return true;
        }

        let all = |holds: &dyn Fn(Load) -> bool| {
            owners(status).all(|seen| seen.load().is_some_and(holds))
        };
        // `keeps_up` means that the users and the new clients of an owner do not wait.
        let is_complete = all(&|load| load.is_settled(status.epoch));
        let age = self.age(share, now);
        age >= STEP_TIME_MAX || (is_complete && (age >= PAUSE_MAX || all(&|load| load.keeps_up())))
    }

    /// For how long the node has had this share.
    fn age(&self, share: u8, now: Duration) -> Duration {
        self.share
            .filter(|(known, _)| *known == share)
            .map_or(Duration::ZERO, |(_, since)| now.saturating_sub(since))
    }
}

fn is_owner(seen: &MemberStatus) -> bool {
    seen.member.state == State::Up && seen.member.can_own()
}

fn owners(status: &Status) -> impl Iterator<Item = &MemberStatus> {
    status.members.iter().filter(|seen| is_owner(seen))
}
