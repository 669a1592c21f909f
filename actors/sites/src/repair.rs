//! Drives the repair of presence and rooms with another site. [`muster_proto::site::repair`]
//! explains its steps.
//!
//! A node that may have dropped presence appends [`Resync`] to each partition. The other site
//! doubts the senders of that partition, and answers with [`Refresh`]. Each node visits its own
//! entities at a limited rate, and merges requests that overlap.

pub(crate) mod lost_rooms;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jid::BareJid;
use muster_actors::extension::{Call, DeliveryContext};
use muster_actors::requests::Request;
use muster_actors::{EntityKind, KindId, sabotage};
use muster_cluster::Epoch;
use muster_proto::machine::{Input, LostAddresses};
use muster_proto::room::Room;
use muster_proto::session::Session;
use muster_proto::site::repair::{Repair, RepairStep};
use muster_proto::site::trust::Senders;
use muster_proto::site::{Partition, Site, SiteId};
use muster_proto::store::Write;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use self::lost_rooms::{LeaveState, LostRooms};
use crate::error::HomeError;
use crate::logs::{Logs, Resync, SiteNotice, partition_of};

/// The interval at which a node visits entities.
const TICK: Duration = Duration::from_millis(100);
/// Requests are collected for this number of ticks, because every node and every partition of the
/// other site sends one.
const COLLECTING_TICKS: u32 = 10;
/// The sessions of one node that doubt their contacts in one tick.
const DOUBTS_PER_TICK: usize = 500;
/// The entities of a whole site that refresh in one tick. Each adds about one entry to the link.
const REFRESHES_PER_TICK: usize = 300;
/// The accounts of a whole site that send their skipped probes in one tick. Each causes as many
/// answers as a login.
const PROBES_PER_TICK: usize = 20;
/// A new view repeats a repair, because a node may have died before it had done its part.
/// That ends after this time without work, and when all other members have confirmed their parts.
const REPEAT_TIME: Duration = Duration::from_secs(15);
/// The time limit for the other nodes of this site to accept a request.
const CONFIRM_TIME_MAX: Duration = Duration::from_secs(3);

/// A set of partitions, one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partitions(pub u16);

impl Partitions {
    const ALL: Self = Self(u16::MAX);

    fn of(partition: Partition) -> Self {
        Self(1_u16.checked_shl(partition.0.into()).unwrap_or(0))
    }

    fn first(self) -> Option<Partition> {
        Partition::all().find(|partition| self.0 & Self::of(*partition).0 != 0)
    }

    fn has_sender(self, address: &BareJid) -> bool {
        self.0 & Self::of(partition_of(address)).0 != 0
    }
}

/// The work that a notice of another site causes on every node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairWork {
    /// The senders of the other site whose presence is doubted.
    pub doubt: Partitions,
    /// The senders of this site that refresh.
    pub refresh: Partitions,
}

/// A node of this site takes part in a repair with another site.
#[derive(Serialize, Deserialize)]
pub(crate) struct BeginRepair(SiteId, RepairWork);

impl Request for BeginRepair {
    const NAME: &'static str = "begin-repair";
    const TIME_MAX: Duration = CONFIRM_TIME_MAX;
    type State = Repairs;
    type Response = ();

    fn on_arrival(&self, repairs: &Arc<Repairs>) {
        repairs.request_repair(self.0, self.1.clone());
    }

    async fn answer(self, _: Arc<Repairs>, _: SiteId) -> Result<(), String> {
        Ok(())
    }
}

/// Asks a node of this site whether it has done its part of all repairs with another site.
#[derive(Serialize, Deserialize)]
pub(crate) struct IsRepaired(SiteId);

impl Request for IsRepaired {
    const NAME: &'static str = "is-repaired";
    const TIME_MAX: Duration = CONFIRM_TIME_MAX;
    type State = Repairs;
    type Response = bool;

    async fn answer(self, repairs: Arc<Repairs>, _: SiteId) -> Result<bool, String> {
        let state = repairs.state.lock();
        let is_requested = state
            .requested
            .get(&self.0)
            .is_some_and(|work| *work != NodeWork::default());
        Ok(!is_requested && !state.visiting.contains(&self.0))
    }
}

/// The work of one node with one site.
#[derive(Clone, Default, PartialEq)]
struct NodeWork {
    asked: RepairWork,
    /// This node appends [`Resync`] to all partitions.
    resyncs: bool,
    /// The site was removed.
    forgets: bool,
}

impl NodeWork {
    /// The work after this site may have dropped presence, or lost sessions and rooms.
    fn both_ways() -> Self {
        Self {
            asked: RepairWork {
                doubt: Partitions::ALL,
                ..RepairWork::default()
            },
            resyncs: true,
            ..Self::default()
        }
    }

    fn merge(&mut self, other: Self) {
        self.asked.doubt.0 |= other.asked.doubt.0;
        self.asked.refresh.0 |= other.asked.refresh.0;
        self.resyncs |= other.resyncs;
        self.forgets |= other.forgets;
    }
}

crate::parts::part! {
    /// The repairs of this node.
    pub struct Repairs(logs: Arc<Logs>)
    uses cluster, executors, handovers, kinds, lifecycle, membership, options, requests, router, sites, tasks {
        state: Mutex<RepairState>,
        leaving: LeaveState,
    }
}

#[derive(Default)]
struct RepairState {
    /// The work that has not begun. A site has an entry while its task runs.
    requested: BTreeMap<SiteId, NodeWork>,
    /// The sites whose work has begun, and is not finished.
    visiting: BTreeSet<SiteId>,
    /// The other sites in the previous table, with their generations.
    generations: BTreeMap<SiteId, u64>,
}

/// The sending site doubts the presence of the receiving site's senders in these partitions.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Refresh {
    partitions: Partitions,
}

impl SiteNotice for Resync {
    const NAME: &'static str = "resync";
    type State = Repairs;

    fn senders(&self) -> Senders<'_> {
        Senders::All
    }

    async fn apply(
        self,
        repairs: Arc<Repairs>,
        from: SiteId,
        partition: Partition,
        _: Write,
    ) -> Result<(), HomeError> {
        let work = RepairWork {
            doubt: Partitions::of(partition),
            ..RepairWork::default()
        };
        if self.lost_senders.is_empty() {
            return repairs.request_repair_everywhere(from, work).await;
        }

        // A client may have left a room without effect. Only the checks of all rooms
        // find such an occupant.
        let work = RepairWork {
            refresh: Partitions::ALL,
            ..work
        };
        repairs.request_repair_everywhere(from, work).await?;
        repairs
            .leave_rooms_everywhere(from, LostRooms::InSlots(self.lost_senders))
            .await
    }
}

impl SiteNotice for Refresh {
    const NAME: &'static str = "refresh";
    type State = Repairs;

    fn senders(&self) -> Senders<'_> {
        Senders::All
    }

    async fn apply(
        self,
        repairs: Arc<Repairs>,
        from: SiteId,
        _: Partition,
        _: Write,
    ) -> Result<(), HomeError> {
        let work = RepairWork {
            refresh: self.partitions,
            ..RepairWork::default()
        };
        repairs.request_repair_everywhere(from, work).await
    }
}

impl Repairs {
    /// Hides the contacts at a site whose link is down, and repairs both sides when it is up again.
    pub(crate) fn repair_after_link_change(self: &Arc<Self>, site: SiteId, is_down: bool) {
        self.add_repair(
            site,
            NodeWork {
                resyncs: !is_down,
                ..NodeWork::both_ways()
            },
        );
    }

    /// Forgets removed sites, and repairs with recovered ones. A recovered site gets old presence
    /// again from the replayed logs.
    pub(crate) fn repair_after_site_table(self: &Arc<Self>) {
        let Some(table) = self.options.sites.table() else {
            return;
        };

        let generations: BTreeMap<_, _> = table
            .peers()
            .map(|(id, site)| (id, site.generation))
            .collect();
        let before = std::mem::replace(&mut self.state.lock().generations, generations.clone());

        for (site, old) in before {
            match generations.get(&site) {
                None => self.add_repair(
                    site,
                    NodeWork {
                        forgets: true,
                        ..NodeWork::default()
                    },
                ),
                Some(new) if *new > old => {
                    self.leave_rooms_after_recovery(site, *new);
                    self.add_repair(site, NodeWork::both_ways());
                }
                Some(_) => {}
            }
        }
    }

    /// Tells all other sites that sessions and rooms of this site were lost.
    pub(crate) fn report_lost_state(self: &Arc<Self>) {
        let Some(table) = self.options.sites.table() else {
            return;
        };
        for (site, _) in table.peers() {
            self.add_repair(site, NodeWork::both_ways());
        }
    }

    /// Lets a room of this node check its occupants of all sites. No repair visits a room
    /// while a move copies it.
    pub(crate) fn check_occupants(&self, room: &BareJid) {
        let Some(table) = self.options.sites.table() else {
            return;
        };
        for (site, _) in table.iter() {
            call(
                self,
                site,
                &mut Visits::from([(Room::ID, room.clone())]),
                1,
                RepairStep::Refresh,
            );
        }
    }

    /// Begins the work on this node, and waits until the other nodes of this site have accepted it.
    async fn request_repair_everywhere(
        self: &Arc<Self>,
        site: SiteId,
        work: RepairWork,
    ) -> Result<(), HomeError> {
        self.request_repair(site, work.clone());

        let confirmed = self.requests.confirm(&BeginRepair(site, work)).await;
        confirmed.map_err(|error| HomeError::Busy(error.to_string()))
    }

    async fn have_others_repaired(&self, site: SiteId) -> bool {
        let answers = self
            .requests
            .ask_each(self.membership.active_others(), &IsRepaired(site))
            .await;
        answers.into_iter().all(|answer| answer == Ok(true))
    }

    /// Begins the part of this node.
    pub(crate) fn request_repair(self: &Arc<Self>, site: SiteId, asked: RepairWork) {
        self.add_repair(
            site,
            NodeWork {
                asked,
                ..NodeWork::default()
            },
        );
    }

    /// Merges the work with the requests for that site, and starts the site's task unless it runs.
    fn add_repair(self: &Arc<Self>, site: SiteId, work: NodeWork) {
        if sabotage::is_on(sabotage::SITE_NO_REPAIR) {
            return;
        }

        let mut state = self.state.lock();
        let is_running = state.requested.contains_key(&site);
        state.requested.entry(site).or_default().merge(work);
        drop(state);

        if !is_running {
            let repairs = Arc::downgrade(self);
            let tasks = self.tasks.clone();
            self.executors[0].run(move || {
                tasks.serve("site-repair", async move || {
                    RepairTask::new(site).run(repairs.clone()).await
                })
            });
        }
    }

    /// The entities of a kind on this node that are senders of these partitions.
    fn senders_in<M: EntityKind>(&self, partitions: Partitions) -> Vec<(KindId, BareJid)> {
        let mut found = vec![];
        self.kinds.of::<M>().call_each(|address| {
            if partitions.has_sender(address) {
                found.push((M::ID, address.clone()));
            }
            None
        });
        found
    }

    /// Selects the accounts and rooms of a removed site.
    fn addresses_of_removed(self: &Arc<Self>, site: SiteId) -> LostAddresses {
        let sites = self.options.sites.clone();
        let table = self.options.sites.table();
        let Site { prefix, .. } = table
            .and_then(|table| table.get(site).cloned())
            .unwrap_or_default();
        Arc::new(move |address| match sites.homes().get(address.as_str()) {
            Some(record) => record.home == site,
            // Anonymous accounts have no record.
            None => !prefix.is_empty() && address.as_str().starts_with(&prefix),
        })
    }
}

/// The entities that wait for a step.
type Visits = VecDeque<(KindId, BareJid)>;

/// The repair of one node with one site. The task ends when it has no work.
struct RepairTask {
    site: SiteId,
    /// All work since the task began.
    begun: NodeWork,
    /// The epoch of the view in which the work has last begun.
    begun_in: Epoch,
    /// The partitions that are being doubted.
    doubted: Partitions,
    /// The partitions that are doubted after those.
    doubted_next: Partitions,
    doubts: Visits,
    refreshes: Visits,
    /// The sessions add themselves.
    probes: Arc<Mutex<Visits>>,
}

impl RepairTask {
    fn new(site: SiteId) -> Self {
        Self {
            site,
            begun: NodeWork::default(),
            begun_in: Epoch::ZERO,
            doubted: Partitions::default(),
            doubted_next: Partitions::default(),
            doubts: Visits::new(),
            refreshes: Visits::new(),
            probes: Arc::default(),
        }
    }

    /// Visits some entities in each tick, and begins the requested work every
    /// [`COLLECTING_TICKS`] ticks. The task ends when it has been idle for [`REPEAT_TIME`], and
    /// the other nodes have done their parts.
    async fn run(mut self, repairs: Weak<Repairs>) {
        let mut busy_at = Instant::now();
        for tick in (0..COLLECTING_TICKS).rev().cycle() {
            sleep(TICK).await;
            let Some(repairs) = repairs.upgrade() else {
                return;
            };

            let may_end = tick == 0
                && busy_at.elapsed() > REPEAT_TIME
                && repairs.have_others_repaired(self.site).await;

            // An entity that is moving would miss its visit.
            let is_settled = repairs.membership.epoch() > Epoch::ZERO
                && !repairs.cluster.is_fenced()
                && repairs.handovers.arriving_count() == 0;

            if tick == 0 && is_settled && !repairs.sites.are_retries_full() {
                let mut state = repairs.state.lock();
                let mut work = state
                    .requested
                    .get_mut(&self.site)
                    .map(std::mem::take)
                    .unwrap_or_default();
                // A node may have died before it had done its part, so a new view repeats all work.
                let epoch = repairs.membership.epoch();
                if std::mem::replace(&mut self.begun_in, epoch) != epoch {
                    work.merge(self.begun.clone());
                }

                if work != NodeWork::default() {
                    state.visiting.insert(self.site);
                    drop(state);
                    self.begin(&repairs, work);
                    busy_at = Instant::now();
                } else if may_end {
                    state.requested.remove(&self.site);
                    return;
                }
            }

            if self.visit(&repairs) {
                busy_at = Instant::now();
            } else if self.doubts.is_empty() {
                repairs.state.lock().visiting.remove(&self.site);
            }
        }
    }

    /// Sends the notices of this work, and queues the entities that [`Self::visit`] must visit.
    fn begin(&mut self, repairs: &Arc<Repairs>, work: NodeWork) {
        let site = self.site;
        self.begun.merge(work.clone());

        if work.forgets {
            let all = [
                repairs.senders_in::<Session>(Partitions::ALL),
                repairs.senders_in::<Room>(Partitions::ALL),
            ];
            let step = RepairStep::Forget(repairs.addresses_of_removed(site));
            return call(repairs, site, &mut all.concat().into(), usize::MAX, step);
        }

        for partition in Partition::all().filter(|_| work.resyncs) {
            repairs.logs.notify_site(
                site,
                partition,
                &Resync::default(),
                DeliveryContext::default(),
            );
        }

        self.doubted_next.0 |= work.asked.doubt.0;
        let refresh = work.asked.refresh;
        if refresh != Partitions::default() {
            self.refreshes
                .retain(|(_, address)| !refresh.has_sender(address));
            self.refreshes.extend(repairs.senders_in::<Room>(refresh));
            self.refreshes
                .extend(repairs.senders_in::<Session>(refresh));
            repairs.kinds.of::<Session>().request_check();
        }

        // A session can have skipped its probes on another node. The end of that node's cut
        // causes a refresh here.
        if work.resyncs || refresh != Partitions::default() {
            self.probes = Arc::default();
            let probes = self.probes.clone();
            let add = move |session: &Session| {
                if session.resources.has_skipped_probes(site) {
                    probes
                        .lock()
                        .push_back((Session::ID, session.address.clone()));
                }
            };
            repairs.router.inspect_all(add);
        }
    }

    /// Visits the next entities. Returns whether there were any.
    fn visit(&mut self, repairs: &Arc<Repairs>) -> bool {
        let is_busy =
            !(self.doubts.is_empty() && self.refreshes.is_empty() && self.probes.lock().is_empty());

        if self.doubted == Partitions::default() && self.doubted_next != Partitions::default() {
            self.doubted = std::mem::take(&mut self.doubted_next);
            self.doubts = repairs.senders_in::<Session>(Partitions::ALL).into();
        }

        let is_down = repairs.options.sites.is_down(self.site);
        let site = self.site;
        let partitions = self.doubted;
        let is_doubted = move |account: &BareJid| partitions.has_sender(account);
        call(
            repairs,
            site,
            &mut self.doubts,
            DOUBTS_PER_TICK,
            RepairStep::Doubt(Arc::new(is_doubted)),
        );

        // The other site is asked to refresh only after all sessions have got the step of doubt.
        if let Some(partition) = partitions.first().filter(|_| self.doubts.is_empty()) {
            self.doubted = Partitions::default();
            if !is_down {
                repairs.logs.notify_site(
                    self.site,
                    partition,
                    &Refresh { partitions },
                    DeliveryContext::default(),
                );
            }
        }

        // The end of a cut begins a new repair.
        if is_down {
            self.refreshes.clear();
            self.probes.lock().clear();
        }

        let share = |of_site: usize| of_site.div_ceil(repairs.membership.others().len() + 1);
        call(
            repairs,
            site,
            &mut self.refreshes,
            share(REFRESHES_PER_TICK),
            RepairStep::Refresh,
        );
        call(
            repairs,
            site,
            &mut self.probes.lock(),
            share(PROBES_PER_TICK),
            RepairStep::Probe,
        );
        is_busy
    }
}

/// Sends a step of the repair with that site to the first `count` entities.
fn call(repairs: &Repairs, site: SiteId, visits: &mut Visits, count: usize, step: RepairStep) {
    let repair = Repair { site, step };
    for (kind, address) in visits.drain(..count.min(visits.len())) {
        repairs.router.call_if_running(
            kind,
            &address,
            Call::Input(Input::Repair(repair.clone()), DeliveryContext::default()),
        );
    }
}
