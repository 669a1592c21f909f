//! Computes the owner and the backup node of each slot. Each role has a preference list of all
//! members for each slot.
//!
//! The lists come from weighted rendezvous hashing: each member has a score for each slot, and the
//! lowest score wins. Like a ring, it moves few slots when the membership changes. It spreads the
//! slots of a lost member over all others. With ten nodes the largest share stays below 1.08 times
//! the mean (the worst of a hundred sets of names); on a ring with 256 points per node the shares
//! deviate by 6 %, and the largest by twice that.
//!
//! The second lowest score would give small members too many backups, because a large member is
//! often the owner already. Durbin's method of sampling (1967) corrects the scores after the first
//! place, so backups follow the weights too. A member or zone with half of all weight, or more, has
//! one copy of each slot.
//!
//! A member with a partial share comes last in the lists of the slots outside that share. The order
//! of the others stays.
//!
//! Each node computes the same table from each new view. A member's [share](crate::share_steps) is
//! partial during a gradual handover. A *zone* is a configured failure domain, and a slot's two
//! copies avoid sharing one.

mod update;

use update::ViewDiff;

use crate::map::{HashMap, IdMap};
use crate::{Epoch, Incarnation, Member, NodeId, Role, Slot, State, View, hash64};

const NO_MEMBER: u16 = u16::MAX;
/// Keeps [`MemberSeed::correction`] finite for a share of one half or more.
const DIVISOR_MIN: f64 = 1e-9;

/// The owner and the backup node of every slot, for one view. A lookup takes nanoseconds.
#[derive(Debug)]
pub struct RoutingTable {
    view: View,
    by_incarnation: IdMap<Incarnation, u16>,
    sessions: Owners,
    rooms: Owners,
}

/// The number of slots that a member has in a role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// Slots of which it is the owner.
    pub owned: u16,
    /// Slots of which it is the backup node.
    pub backed: u16,
}

/// The owner and the backup node of one slot, as indexes into the view, or [`NO_MEMBER`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pair {
    owner: u16,
    backup: u16,
}

impl Pair {
    fn without_backup(owner: u16) -> Pair {
        Pair {
            owner,
            backup: NO_MEMBER,
        }
    }
}

/// The owners and backup nodes of all slots in one role.
#[derive(Debug)]
struct Owners {
    seeds: Vec<MemberSeed>,
    pairs: Box<[Pair]>,
}

impl RoutingTable {
    /// Computes the owners of a view that has no known predecessor.
    pub fn new(view: View) -> RoutingTable {
        RoutingTable::build(view, None)
    }

    /// Computes the owners of the next view. This reuses the present table and takes less time.
    pub fn next(&self, view: View) -> RoutingTable {
        RoutingTable::build(view, Some(self))
    }

    fn build(view: View, before: Option<&RoutingTable>) -> RoutingTable {
        let by_incarnation = view
            .members
            .iter()
            .enumerate()
            .map(|(i, m)| (m.incarnation, i as u16))
            .collect();

        let sessions = Owners::build(&view, Role::Sessions, before, None);
        let rooms = Owners::build(&view, Role::Rooms, before, Some(&sessions));

        RoutingTable {
            view,
            by_incarnation,
            sessions,
            rooms,
        }
    }

    /// The owner of a slot: the first member on its preference list that is up. None if no
    /// member can own it.
    pub fn owner(&self, role: Role, slot: Slot) -> Option<&Member> {
        self.view
            .members
            .get(usize::from(self.owners(role).pairs[slot.index()].owner))
    }

    /// The backup of a slot, which owns it if its owner dies: the second member on its
    /// preference list that is up.
    pub fn backup(&self, role: Role, slot: Slot) -> Option<&Member> {
        self.view
            .members
            .get(usize::from(self.owners(role).pairs[slot.index()].backup))
    }

    /// All members with the role, including those that are down, in the order in which they
    /// would own the slot.
    pub fn preference(&self, role: Role, slot: Slot) -> Vec<&Member> {
        PreferenceIter::new(&self.owners(role).seeds, slot)
            .map(|i| &self.view.members[usize::from(i)])
            .collect()
    }

    /// The epoch of the view.
    pub fn epoch(&self) -> Epoch {
        self.view.epoch
    }

    /// The view from which the table was computed.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// The member of that incarnation.
    pub fn member_of(&self, incarnation: Incarnation) -> Option<&Member> {
        self.by_incarnation
            .get(&incarnation)
            .map(|i| &self.view.members[usize::from(*i)])
    }

    /// The member of that name.
    pub fn member(&self, node: &NodeId) -> Option<&Member> {
        self.view.member(node)
    }

    /// How many slots a member owns and backs in a role.
    pub fn share(&self, role: Role, incarnation: Incarnation) -> Share {
        let Some(me) = self.by_incarnation.get(&incarnation) else {
            return Share::default();
        };

        let pairs = &self.owners(role).pairs;
        Share {
            owned: pairs.iter().filter(|pair| pair.owner == *me).count() as u16,
            backed: pairs.iter().filter(|pair| pair.backup == *me).count() as u16,
        }
    }

    fn owners(&self, role: Role) -> &Owners {
        match role {
            Role::Sessions => &self.sessions,
            Role::Rooms => &self.rooms,
        }
    }
}

impl Owners {
    /// `alike` is the result for another role. It is reused if the same members have both roles.
    fn build(
        view: &View,
        role: Role,
        before: Option<&RoutingTable>,
        alike: Option<&Owners>,
    ) -> Owners {
        let seeds = MemberSeed::all(view, role);
        let pairs = match alike.filter(|other| other.seeds == seeds) {
            Some(other) => other.pairs.clone(),
            None => Owners::pairs(view, role, before, &seeds),
        };
        Owners { seeds, pairs }
    }

    /// Computes the pair of each slot, by the fastest method that fits these members.
    fn pairs(
        view: &View,
        role: Role,
        before: Option<&RoutingTable>,
        seeds: &[MemberSeed],
    ) -> Box<[Pair]> {
        // Nobody owns a slot while all members are joining.
        if !view
            .members
            .iter()
            .any(|member| matches!(member.state, State::Up | State::Draining))
        {
            return Slot::all()
                .map(|_| Pair::without_backup(NO_MEMBER))
                .collect();
        }

        if !MemberSeed::are_uniform(seeds) {
            return Slot::all()
                .map(|slot| Owners::pick(view, seeds, slot))
                .collect();
        }

        // After a small change of the view, `ViewDiff` derives most pairs from the previous table.
        match before.and_then(|before| ViewDiff::between(before, role, view, seeds)) {
            Some(step) => Slot::all().map(|slot| step.pick(slot)).collect(),
            None => Slot::all()
                .map(|slot| Owners::pick_uniform(view, seeds, slot))
                .collect(),
        }
    }

    /// The first two members of the slot's preference list that are up. If none is up, a draining
    /// member keeps the slot, without a backup node.
    fn pick(view: &View, seeds: &[MemberSeed], slot: Slot) -> Pair {
        let state = |i: u16| view.members[usize::from(i)].state;
        // A member that drains before it has been up has no vote. Alone, it would get no lease.
        let is_last_resort =
            |i: &u16| state(*i) == State::Draining && view.members[usize::from(*i)].voter;

        let mut up = PreferenceIter::new(seeds, slot).filter(|i| state(*i) == State::Up);
        match up.next() {
            Some(owner) => Pair {
                owner,
                backup: up.next().unwrap_or(NO_MEMBER),
            },
            None => {
                let draining = PreferenceIter::new(seeds, slot).find(is_last_resort);
                Pair::without_backup(draining.unwrap_or(NO_MEMBER))
            }
        }
    }

    /// A faster version for members with the same weight and zone. With fifty members the general
    /// version takes a tenth of a second for each new view.
    fn pick_uniform(view: &View, seeds: &[MemberSeed], slot: Slot) -> Pair {
        let up = seeds.iter().filter(|d| d.is_up(view));
        Owners::highest(up, slot).unwrap_or_else(|| Owners::pick(view, seeds, slot))
    }

    /// The two members with the highest hashes. None if there are no members, or if their hashes
    /// are too close to decide without the general version.
    fn highest<'a>(seeds: impl Iterator<Item = &'a MemberSeed>, slot: Slot) -> Option<Pair> {
        // Each entry is a hash with its member in the lowest bits. So the sorting needs no
        // branches, which random hashes make slow.
        let mut best = [0_u64; 3];
        let mut count = 0;

        for seed in seeds {
            let mut entry = seed.hash(slot) & !u64::from(u16::MAX) | u64::from(seed.member);
            for place in &mut best {
                let lower = entry.min(*place);
                *place = entry.max(*place);
                entry = lower;
            }
            count += 1;
        }

        // Hashes that are this close may have the same logarithm.
        let is_near = |place: usize| (best[place] - best[place + 1]) >> 21 == 0;
        match count {
            0 => None,
            1 => Some(Pair::without_backup(best[0] as u16)),
            _ => (!is_near(0) && !is_near(1)).then_some(Pair {
                owner: best[0] as u16,
                backup: best[1] as u16,
            }),
        }
    }
}

/// The parameters from which a member's rendezvous scores are computed.
#[derive(Debug, PartialEq)]
struct MemberSeed {
    member: u16,
    zone: u16,
    seed: u64,
    weight: f64,
    share_percent: u8,
    /// 1 / (1 − 2p). p is the share of the member's zone in all weight, or the member's own share
    /// if there is one zone.
    correction: f64,
}

impl MemberSeed {
    /// The seeds of all members that can own slots of this role, whatever their state.
    fn all(view: &View, role: Role) -> Vec<MemberSeed> {
        let mut zones: HashMap<&str, u16> = HashMap::default();
        let members = view.members.iter().enumerate().take(usize::from(NO_MEMBER));
        // `member` is an index into `view.members`, so the seeds can skip indexes.
        let with_role = members.filter(|(_, m)| m.roles.contains(role.flag()) && m.weight > 0);
        let mut seeds: Vec<MemberSeed> = with_role
            .map(|(i, m)| {
                let count = zones.len() as u16;
                MemberSeed {
                    member: i as u16,
                    zone: *zones.entry(&m.zone).or_insert(count),
                    seed: hash64(m.node.as_str().as_bytes()),
                    weight: f64::from(m.weight),
                    share_percent: m.share_percent,
                    correction: 1.0,
                }
            })
            .collect();

        let mut zone_weights = vec![0.0_f64; zones.len()];
        for seed in seeds.iter() {
            zone_weights[usize::from(seed.zone)] += seed.weight;
        }

        let total: f64 = zone_weights.iter().sum();
        for seed in &mut seeds {
            let weight = if zones.len() > 1 {
                zone_weights[usize::from(seed.zone)]
            } else {
                seed.weight
            };
            seed.correction = 1.0 / (1.0 - 2.0 * weight / total).max(DIVISOR_MIN);
        }

        seeds
    }

    fn is_up(&self, view: &View) -> bool {
        view.members[usize::from(self.member)].state == State::Up
    }

    /// Whether all members have the same weight and zone, and their full share. Then the highest
    /// hash is the lowest score, and zones do not matter.
    fn are_uniform(seeds: &[MemberSeed]) -> bool {
        seeds
            .windows(2)
            .all(|pair| pair[0].zone == pair[1].zone && pair[0].weight == pair[1].weight)
            && seeds
                .iter()
                .all(|seed| seed.share_percent >= Member::SHARE_FULL)
    }

    /// The member's score for a slot. It is exponentially distributed with the weight as its rate,
    /// so a member wins with a probability in proportion to its weight.
    fn score(&self, slot: Slot) -> f64 {
        minus_ln(self.hash(slot)) / self.weight
    }

    fn hash(&self, slot: Slot) -> u64 {
        let mut key = [0; 10];
        key[..8].copy_from_slice(&self.seed.to_le_bytes());
        key[8..].copy_from_slice(&slot.0.to_le_bytes());
        hash64(&key)
    }
}

/// −ln((n + 1) / 2^64), by operations that IEEE 754 defines exactly. The `ln` of the platform could
/// differ between nodes.
fn minus_ln(n: u64) -> f64 {
    let n = n.saturating_add(1);
    let zeros = n.leading_zeros();

    // n = m · 2^(63 − zeros) with m in [1, 2); ln m = 2 · atanh((m − 1) / (m + 1)).
    let m = ((n << zeros) >> 11) as f64 / (1u64 << 52) as f64;
    let s = (m - 1.0) / (m + 1.0);
    let square = s * s;
    let mut sum = 0.0;
    for k in (0..14).rev() {
        sum = sum * square + 1.0 / f64::from(2 * k + 1);
    }

    f64::from(zeros + 1) * std::f64::consts::LN_2 - 2.0 * s * sum
}

/// Iterates over a slot's preference list: always the lowest remaining score, from another zone
/// than the previous member if possible.
struct PreferenceIter {
    left: Vec<Candidate>,
    /// The zone of the previous member.
    zone: Option<u16>,
}

/// A member that a [`PreferenceIter`] has not returned yet.
struct Candidate {
    score: f64,
    member: u16,
    zone: u16,
}

impl PreferenceIter {
    fn new(seeds: &[MemberSeed], slot: Slot) -> PreferenceIter {
        let mut left: Vec<_> = seeds
            .iter()
            .map(|seed| Candidate {
                score: seed.score(slot),
                member: seed.member,
                zone: seed.zone,
            })
            .collect();
        let first = left
            .iter()
            .map(|candidate| candidate.score)
            .zip(seeds)
            .min_by(|(a, _), (b, _)| a.total_cmp(b));

        if let Some((lowest, first)) = first {
            // The excess over the lowest score has the same exponential distribution
            // as the score itself.
            for (candidate, seed) in left.iter_mut().zip(seeds) {
                candidate.score = (candidate.score - lowest) / (first.correction + seed.correction);
                // The slot lies outside the member's share.
                if slot.0 % u16::from(Member::SHARE_FULL) >= u16::from(seed.share_percent) {
                    candidate.score = f64::INFINITY;
                }
            }
        }

        PreferenceIter { left, zone: None }
    }
}

impl Iterator for PreferenceIter {
    type Item = u16;

    fn next(&mut self) -> Option<u16> {
        let last = self.zone;
        let lowest = |other_zone: bool| {
            let left = self
                .left
                .iter()
                .enumerate()
                .filter(move |(_, it)| !other_zone || Some(it.zone) != last);
            left.min_by(|(_, a), (_, b)| a.score.total_cmp(&b.score).then(a.member.cmp(&b.member)))
                .map(|(i, _)| i)
        };
        let index = lowest(true).or_else(|| lowest(false))?;

        let Candidate { member, zone, .. } = self.left.swap_remove(index);
        self.zone = Some(zone);
        Some(member)
    }
}

impl Default for RoutingTable {
    fn default() -> RoutingTable {
        RoutingTable::new(View::default())
    }
}

#[cfg(test)]
mod tests;
