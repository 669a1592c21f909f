//! Removes the clients of this site from the rooms of another site, after that site has lost their
//! traffic or their occupants.
//!
//! No later check finds a gap in the traffic of a room. So the step is repeated until all
//! [active](muster_cluster::Member::is_active) members have confirmed it in one view. A member
//! confirms when the step is safe in all its sessions, and only if no session can have moved
//! meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jid::BareJid;
use muster_actors::extension::{Call, DeliveryContext, until_safe};
use muster_actors::requests::Request;
use muster_actors::sabotage;
use muster_cluster::{Epoch, Slot};
use muster_proto::machine::Input;
use muster_proto::session::Session;
use muster_proto::site::SiteId;
use muster_proto::site::repair::{Repair, RepairStep};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::Repairs;
use crate::error::HomeError;

/// The pause before each attempt to leave the rooms of a recovered site.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);

/// Selects rooms of another site.
#[derive(Serialize, Deserialize)]
pub(super) enum LostRooms {
    /// The rooms in these slots have lost traffic.
    InSlots(BTreeSet<Slot>),
    /// The site was recovered with this generation, so all its rooms have lost their occupants.
    Recovered(u64),
}

/// Asks a node of this site to remove its clients from these rooms of that site.
#[derive(Serialize, Deserialize)]
pub(crate) struct LeaveRooms {
    site: SiteId,
    rooms: LostRooms,
    /// The view in which all members must confirm.
    epoch: Epoch,
}

impl Request for LeaveRooms {
    const NAME: &'static str = "leave-rooms";
    type State = Repairs;
    type Response = ();

    async fn answer(self, repairs: Arc<Repairs>, _: SiteId) -> Result<(), String> {
        repairs.check_sessions_stay(self.epoch)?;
        match self.rooms {
            LostRooms::InSlots(slots) => repairs.leave_rooms_in_slots(self.site, slots).await?,
            LostRooms::Recovered(generation) => {
                repairs
                    .leave_recovered_rooms(self.site, generation, self.epoch)
                    .await?
            }
        }
        // A session that has moved during the visit may have missed it, so the check is repeated.
        repairs.check_sessions_stay(self.epoch)
    }
}

/// The state that merges the [`LeaveRooms`] requests of one node.
#[derive(Default)]
pub(super) struct LeaveState {
    /// The slots that no finished visit of the sessions has covered.
    slots: Mutex<BTreeMap<SiteId, BTreeSet<Slot>>>,
    /// For each recovered site: its generation and the view at the last finished visit. Each
    /// visit holds this lock.
    visits: tokio::sync::Mutex<BTreeMap<SiteId, (u64, Epoch)>>,
}

impl Repairs {
    /// Returns when all clients of this site have safely left these rooms. The caller repeats the
    /// call after an error.
    pub(super) async fn leave_rooms_everywhere(
        &self,
        site: SiteId,
        rooms: LostRooms,
    ) -> Result<(), HomeError> {
        let table = self.membership.table();
        let active = table
            .view()
            .members
            .iter()
            .filter(|member| member.is_active());
        let nodes = active.map(|member| member.incarnation).collect();

        let request = LeaveRooms {
            site,
            rooms,
            epoch: table.epoch(),
        };
        let answers = self.requests.ask_each(nodes, &request).await;

        if answers.is_empty() || answers.iter().any(Result::is_err) {
            return Err(HomeError::Busy(
                "A node has not removed its clients from lost rooms yet.".into(),
            ));
        }
        Ok(())
    }

    /// Removes the clients of this site from the rooms of a recovered site. Each node does this,
    /// because any node can die.
    pub(super) fn leave_rooms_after_recovery(self: &Arc<Self>, site: SiteId, generation: u64) {
        if sabotage::is_on(sabotage::SITE_NO_REPAIR) {
            return;
        }

        let repairs = Arc::downgrade(self);
        let tasks = self.tasks.clone();
        self.executors[0].run(move || {
            tasks.serve("site-recovery", async move || {
                leave_until_confirmed(repairs.clone(), site, generation).await
            })
        });
    }

    /// Fails unless this node has applied exactly that view, and has all the sessions that
    /// the view gives it.
    fn check_sessions_stay(&self, epoch: Epoch) -> Result<(), String> {
        let table = self.membership.table();
        let stores_sessions =
            self.lifecycle.is_draining() && table.view().is_last_owner(self.membership.me());
        let is_settled = self.handovers.applied_epoch() == epoch
            && self.handovers.arriving_count() == 0
            && table.epoch() == epoch;

        if is_settled && !stores_sessions && !self.cluster.is_fenced() {
            Ok(())
        } else {
            Err("sessions are moving".into())
        }
    }

    /// Removes the clients of this node from that site's rooms in these slots. Concurrent requests
    /// share one visit of the sessions.
    async fn leave_rooms_in_slots(
        self: &Arc<Self>,
        site: SiteId,
        slots: BTreeSet<Slot>,
    ) -> Result<(), String> {
        let add = |slots| {
            self.leaving
                .slots
                .lock()
                .entry(site)
                .or_default()
                .extend(slots)
        };
        add(slots);

        let _guard = self.leaving.visits.lock().await;
        // The visit for another request can have covered these slots.
        let Some(slots) = self.leaving.slots.lock().remove(&site) else {
            return Ok(());
        };

        let node = self.clone();
        let lost = slots.clone();
        let is_lost = move |room: &BareJid| {
            lost.contains(&Slot::of(room.as_str().as_bytes()))
                && node.options.load().is_at(room, site)
        };

        self.visit_sessions(site, RepairStep::LeaveRooms(Arc::new(is_lost)))
            .await
            .inspect_err(|_| add(slots))
    }

    /// Removes the clients of this node from all rooms of a recovered site, once for each
    /// generation and view.
    async fn leave_recovered_rooms(
        &self,
        site: SiteId,
        generation: u64,
        epoch: Epoch,
    ) -> Result<(), String> {
        if self.generation_of(site) != Some(generation) {
            return Err("this node knows another generation of the site".into());
        }

        // Each node sends this request. A second visit would remove the clients that
        // have entered again.
        let mut visits = self.leaving.visits.lock().await;
        if visits.get(&site) != Some(&(generation, epoch)) {
            self.visit_sessions(site, RepairStep::Recovered).await?;
            visits.insert(site, (generation, epoch));
        }
        Ok(())
    }

    /// Sends a step to all sessions of this node, and waits until its effects are safe.
    async fn visit_sessions(&self, site: SiteId, step: RepairStep) -> Result<(), String> {
        let repair = Repair { site, step };
        let safe = until_safe(|completion| {
            self.kinds.of::<Session>().call_each(|_| {
                let delivery = DeliveryContext::new(completion.clone(), None);
                Some(Call::Input(Input::Repair(repair.clone()), delivery))
            });
            completion.settle();
        });
        safe.await.map_err(|error| error.to_string())
    }

    /// `None`: the site was removed.
    fn generation_of(&self, site: SiteId) -> Option<u64> {
        self.state.lock().generations.get(&site).copied()
    }
}

/// Repeats the removal of clients from the rooms of a recovered site until all nodes have confirmed
/// it. It also ends when the site is removed, or recovered again.
async fn leave_until_confirmed(repairs: Weak<Repairs>, site: SiteId, generation: u64) {
    loop {
        sleep(ATTEMPT_INTERVAL).await;
        let Some(repairs) = repairs.upgrade() else {
            return;
        };
        if repairs.generation_of(site) != Some(generation)
            || repairs
                .leave_rooms_everywhere(site, LostRooms::Recovered(generation))
                .await
                .is_ok()
        {
            return;
        }
    }
}
