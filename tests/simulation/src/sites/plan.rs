//! The faults and operations of a history with sites, and the promises that hold under them.

use std::time::Duration;

use muster_proto::options::Options;

use super::world::others;
use super::{MANTUA, PADUA, SITES, SiteId, VERONA, account, room};
use crate::fault::{self, Fault};
use crate::invariant::{FaultTolerance, Invariant};
use crate::rng::Rng;
use crate::{runner, subscribers};

/// The number of nodes of each site.
pub(super) const NODES: [usize; 3] = [3, 2, 1];
/// The first home of each account `u0`, `u1` and so on. The last account logs in only at the end.
pub(super) const HOMES: [SiteId; 7] = [VERONA, MANTUA, PADUA, VERONA, MANTUA, PADUA, MANTUA];
/// The first home of each subscriber.
pub(super) const SUBSCRIBER_HOMES: [SiteId; 3] = [MANTUA, VERONA, PADUA];

/// A fault or an operation that concerns sites.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SiteFault {
    /// A site reaches no other site.
    CutOff(SiteId),
    /// The same, while two days pass on the wall clocks.
    CutOffForDays(SiteId),
    /// Two sites do not reach each other.
    Cut(SiteId, SiteId),
    /// The first site does not reach the second, but the second reaches the first.
    CutOneWay(SiteId, SiteId),
    /// The link between two sites fails and returns repeatedly. Sometimes its connections break.
    Flap(SiteId, SiteId),
    /// All connections of a site break several times a second.
    Resets(SiteId),
    /// A fault within a site.
    Inside(SiteId, Fault),
    /// A site is lost, and recovered from a standby that lags. With the flag, the old site runs in
    /// isolation and returns.
    Recover(SiteId, bool),
    /// An account or a room moves to this site.
    Move(String, SiteId),
}

/// A fault with its time.
#[derive(Clone, Debug)]
pub struct SiteAct {
    /// The start, counted from when all clients have exchanged messages for a while.
    pub at: Duration,
    /// The duration. For a recovery it is the lag of the standby.
    pub lasts: Duration,
    /// The fault.
    pub fault: SiteFault,
}

/// The parameters of a history with sites.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The faults.
    pub acts: Vec<SiteAct>,
    /// The error of the wall clocks of each site.
    pub clocks_ahead: [Duration; 3],
    /// The client that connects at any site.
    pub traveller: Option<usize>,
    /// The outboxes are so small that a cut fills them.
    pub small_outboxes: bool,
    /// Nodes have two versions, and each changes its version with a restart.
    pub two_versions: bool,
    /// The history has a wall, a journal and lists of conversations, unless it has a recovery
    /// or small outboxes.
    pub platform: bool,
    /// The room `r0` has subscribers at all sites. Not with a recovery, which loses messages, and
    /// not without faults, when a body must cross each link only once. Not with small outboxes,
    /// which the last messages would fill.
    pub has_subscribers: bool,
}

impl Plan {
    /// The plan of a seed. Ten consecutive seeds have all kinds of histories.
    pub fn of_seed(seed: u64) -> Self {
        let rng = &mut Rng::new(!seed);
        let site = *rng.pick(&SITES);
        let faults = match seed % 10 {
            0 => vec![],
            1 | 2 => vec![link_fault(rng)],
            3 => vec![inner_fault(site, rng)],
            4 => vec![link_fault(rng), inner_fault(site, rng)],
            5 => SITES
                .map(|site| inner_fault(site, rng))
                .into_iter()
                .chain([link_fault(rng)])
                .collect(),
            6 => {
                let store_fault = SiteFault::Inside(site, Fault::StoreCut(0));
                vec![
                    SiteFault::Inside(site, Fault::KillAll),
                    if rng.one_in(3) {
                        store_fault
                    } else {
                        link_fault(rng)
                    },
                ]
            }
            7 => vec![account_move(rng), room_move(rng), subscriber_move(rng)],
            8 => {
                let operation = match rng.below(3) {
                    0 => account_move(rng),
                    1 => room_move(rng),
                    _ => subscriber_move(rng),
                };
                vec![
                    operation,
                    if rng.one_in(3) {
                        link_fault(rng)
                    } else {
                        inner_fault(site, rng)
                    },
                ]
            }
            _ => vec![SiteFault::Recover(site, rng.one_in(2))],
        };
        let acts = faults.into_iter().map(|fault| {
            let lasts = match fault {
                // A link is down after 15 seconds.
                _ if fault.cuts(VERONA, MANTUA)
                    || fault.cuts(VERONA, PADUA)
                    || fault.cuts(MANTUA, PADUA) =>
                {
                    rng.millis(3_000, 35_000)
                }
                SiteFault::Inside(_, Fault::KillAll) => rng.millis(300, 22_000),
                _ => rng.millis(300, 7_000),
            };
            SiteAct {
                at: rng.millis(500, 6_000),
                lasts,
                fault,
            }
        });
        let acts = acts.collect();
        let is_skewed = rng.one_in(3);
        let skews = SITES.map(|_| Duration::from_secs(*rng.pick(&[0, 45, 600, 7_200])));
        Self {
            acts,
            clocks_ahead: if is_skewed { skews } else { Default::default() },
            traveller: rng.one_in(3).then(|| rng.below(HOMES.len() - 1)),
            small_outboxes: seed % 20 == 2,
            two_versions: false,
            platform: seed % 11 == 10,
            has_subscribers: !matches!(seed % 10, 0 | 9) && seed % 20 != 2,
        }
    }

    /// The options of all nodes. The traveller has no role, because the oracle demands that it
    /// resumes at each site. A login through a branch must not resume a session that has the rights
    /// of a role (`docs/sites.md`).
    pub fn options(&self) -> fn() -> Options {
        match self.traveller {
            Some(0) => || runner::options_with_admins(&[]),
            _ => runner::options,
        }
    }

    fn has(&self, is_wanted: impl Fn(&SiteFault) -> bool) -> bool {
        self.acts.iter().any(|act| is_wanted(&act.fault))
    }

    /// The site that is recovered.
    pub(super) fn recovered(&self) -> Option<SiteId> {
        self.acts.iter().find_map(|act| match act.fault {
            SiteFault::Recover(site, _) => Some(site),
            _ => None,
        })
    }

    /// Whether this address moves.
    pub(super) fn moves(&self, address: &str) -> bool {
        self.has(|fault| matches!(fault, SiteFault::Move(moved, _) if moved == address))
    }

    /// Whether the client stays at one site, which is its home.
    pub(super) fn is_resident(&self, client: usize) -> bool {
        self.traveller != Some(client) && !self.moves(&account(&format!("u{client}")))
    }

    /// Whether a site has no fault of its own.
    pub(super) fn is_healthy(&self, site: SiteId) -> bool {
        !self
            .has(|fault| matches!(fault, SiteFault::Inside(at, _) | SiteFault::Recover(at, _) if *at == site))
    }

    /// Whether two sites and their link have no faults. Both can be the same site.
    pub(super) fn is_connected(&self, one: SiteId, other: SiteId) -> bool {
        self.is_healthy(one) && self.is_healthy(other) && !self.has(|fault| fault.cuts(one, other))
    }

    /// Whether this site loses all its sessions and occupants.
    pub(super) fn loses(&self, site: SiteId) -> bool {
        self.recovered() == Some(site)
            || self.has(|fault| *fault == SiteFault::Inside(site, Fault::KillAll))
    }

    /// Whether any site does.
    pub(super) fn loses_a_site(&self) -> bool {
        SITES.into_iter().any(|site| self.loses(site))
    }

    /// Whether a violation with this description counts under these faults. `docs/sites.md` lists
    /// what is not promised.
    pub(super) fn demands(&self, invariant: Invariant, what: &str) -> bool {
        let loses_room_traffic = self.small_outboxes;
        let is_named = |client: usize| {
            what.split([' ', ':'])
                .any(|word| word == format!("u{client}"))
        };
        // A move ends the sessions of its account.
        let is_moved =
            |client: usize| is_named(client) && self.moves(&account(&format!("u{client}")));
        // After the death of its node, a session is detached before its client notices. The
        // clocks can then skip four hours, and the session must expire. A resident of a healthy
        // site has no such node.
        let can_expire = |client: usize| {
            let is_inside = |fault: &SiteFault| matches!(fault, SiteFault::Inside(site, _) if *site == HOMES[client] || !self.is_resident(client));
            is_named(client)
                && self.has(|it| matches!(it, SiteFault::CutOffForDays(_)))
                && self.has(is_inside)
        };
        match invariant {
            Invariant::SessionSurvives if (0..HOMES.len()).any(can_expire) => false,
            Invariant::SessionSurvives | Invariant::RoomSurvives
                if (0..HOMES.len()).any(is_moved) =>
            {
                false
            }
            Invariant::NotRefused | Invariant::RoomSurvives if loses_room_traffic => false,
            Invariant::Kept | Invariant::NoGap
                if loses_room_traffic && what.split(' ').any(|word| word.starts_with("r-")) =>
            {
                false
            }
            Invariant::NotDoubled | Invariant::PairOrder | Invariant::NoGap => {
                self.recovered().is_none()
            }
            Invariant::Archived | Invariant::RoomOrder => self.recovered().is_none(),
            _ => invariant.demand() == FaultTolerance::Always || !self.loses_a_site(),
        }
    }
}

impl SiteFault {
    /// Whether the fault interrupts the link between two different sites.
    fn cuts(&self, one: SiteId, other: SiteId) -> bool {
        one != other
            && match *self {
                Self::CutOff(site) | Self::CutOffForDays(site) | Self::Resets(site) => {
                    site == one || site == other
                }
                Self::Cut(a, b) | Self::CutOneWay(a, b) | Self::Flap(a, b) => {
                    [(a, b), (b, a)].contains(&(one, other))
                }
                Self::Inside(..) | Self::Recover(..) | Self::Move(..) => false,
            }
    }
}

fn another(site: SiteId, rng: &mut Rng) -> SiteId {
    *rng.pick(&others(site).collect::<Vec<_>>())
}

fn link_fault(rng: &mut Rng) -> SiteFault {
    let one = *rng.pick(&SITES);
    match (rng.below(10), another(one, rng)) {
        (0..2, _) => SiteFault::CutOff(one),
        (2, _) => SiteFault::CutOffForDays(one),
        (3..5, other) => SiteFault::Cut(one, other),
        (5..7, other) => SiteFault::CutOneWay(one, other),
        (7, _) => SiteFault::Resets(one),
        (_, other) => SiteFault::Flap(one, other),
    }
}

fn inner_fault(site: SiteId, rng: &mut Rng) -> SiteFault {
    let fault = match NODES[usize::from(site.0)] {
        1 => rng
            .pick(&[
                Fault::KillAll,
                Fault::StopAll(Duration::ZERO),
                Fault::StoreAway,
                Fault::DiskFull,
            ])
            .clone(),
        nodes => match rng.below(6) {
            0 => Fault::StoreAway,
            1 => Fault::Kill(rng.below(nodes), rng.one_in(2)),
            _ => fault::fault(nodes, rng),
        },
    };
    SiteFault::Inside(site, fault)
}

fn account_move(rng: &mut Rng) -> SiteFault {
    let client = rng.below(HOMES.len());
    SiteFault::Move(account(&format!("u{client}")), another(HOMES[client], rng))
}

fn subscriber_move(rng: &mut Rng) -> SiteFault {
    let index = rng.below(SUBSCRIBER_HOMES.len());
    let address = account(&subscribers::users()[index]);
    SiteFault::Move(address, another(SUBSCRIBER_HOMES[index], rng))
}

/// The room `r0` has its first home at the primary site.
fn room_move(rng: &mut Rng) -> SiteFault {
    SiteFault::Move(room("r0"), another(VERONA, rng))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_of_a_cut_excuse_only_the_sessions_that_a_fault_within_a_site_can_detach() {
        let act = |fault| SiteAct {
            at: Duration::ZERO,
            lasts: Duration::ZERO,
            fault,
        };
        let faults = [
            SiteFault::CutOffForDays(PADUA),
            SiteFault::Inside(MANTUA, Fault::Kill(0, true)),
        ];
        let plan = Plan {
            acts: faults.map(act).into(),
            traveller: Some(3),
            ..Plan::default()
        };
        let must_survive = |client| {
            plan.demands(
                Invariant::SessionSurvives,
                &format!("session 1 of u{client}: expired"),
            )
        };
        assert_eq!([0, 1, 2, 3].map(must_survive), [true, false, true, false]);
    }
}
