//! The part of the sleep that survives a restart of all nodes.
//!
//! A restart ends every session. So the store has the sleepers, and each client with a registration
//! as the sleeper that it would become. Local rooms store these occupants too.

use std::time::Duration;

use jid::BareJid;
use muster_proto::hooks::{Cx, FEATURES, State};
use muster_proto::machine::{ClusterTime, SessionId};
use muster_proto::ns;
use muster_proto::session::sleeping::index_write;
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

use super::occupancies::Occupancies;
use super::{Schedule, Sleeper, Sleepers, push, sleepers};
use crate::room::occupant_id;

/// The delay of a write. So all joins of a login cause few writes.
const WRITE_DELAY: Duration = Duration::from_secs(5);
/// Written bytes for one point of `limits.work_per_minute_max`.
const BYTES_PER_POINT: usize = 4 * 1024;

/// The time of the next write, while the store is out of date.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NextWrite(Option<ClusterTime>);

impl State for NextWrite {
    type Change = Option<ClusterTime>;
    const NAME: &'static str = "sleepers-next-write";

    fn apply(&mut self, at: Self::Change) {
        self.0 = at;
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.0
    }
}

/// The time of the next write, if one is necessary.
pub(super) fn next_write(cx: &Cx<'_, '_>) -> Option<ClusterTime> {
    cx.session.features.get::<NextWrite>()?.0
}

/// Notes that the store is out of date.
pub(super) fn write_later(cx: &mut Cx<'_, '_>) {
    if next_write(cx).is_none() {
        cx.change::<NextWrite>(&Some(cx.step.now.after(WRITE_DELAY)));
    }
}

/// Writes all sleepers, and the entry by which the hourly check finds the account.
pub(super) fn write(cx: &mut Cx<'_, '_>) {
    if next_write(cx).is_some() {
        cx.change::<NextWrite>(&None);
    }
    let session = &*cx.session;
    let clients = session
        .resources
        .iter()
        .filter_map(|client| Sleeper::of(session, client, cx.step.date));
    let all = sleepers(session).iter().cloned().chain(clients);
    let all = Sleepers(
        all.map(|sleeper| Sleeper {
            schedule: Schedule::default(),
            ..sleeper
        })
        .collect(),
    );
    let account = session.address.clone();
    if all.0.is_empty() {
        return cx.step.persist(vec![
            FEATURES.remove(&account, Sleepers::NAME),
            index_write(&account, false),
        ]);
    }
    let json = serde_json::to_string(&all).expect("a sleeper is plain data");
    cx.session
        .charge_work((json.len() / BYTES_PER_POINT) as u64, cx.step);
    cx.step.persist(vec![
        FEATURES.set(&account, Sleepers::NAME, &json),
        index_write(&account, true),
    ]);
}

/// Asks a room to keep this client through a restart, if the room is local.
pub(super) fn ask_to_keep(cx: &mut Cx<'_, '_>, sid: SessionId, room: BareJid) {
    let is_local = cx.step.options.conference(room.domain().as_str()).is_some();
    let Some(client) = cx.session.resources.get(sid).filter(|_| is_local) else {
        return;
    };
    let keep = el("keep", ns::OCCUPANTS).with("resource", client.jid.resource().as_str());
    let iq = Stanza::iq(
        IqType::Set,
        "sleep-keep",
        Some(&keep.children_of(occupant_id::generation(cx.session))),
    );
    cx.step
        .route(iq.with_from(cx.session.address.clone()).with_to(room));
}

/// A registration was enabled or has ended, so other clients may become sleepers.
pub(super) fn update_clients(cx: &mut Cx<'_, '_>) {
    let session = &*cx.session;
    let clients = session
        .resources
        .iter()
        .filter_map(|it| Some((it, it.features.get::<Occupancies>()?)));
    if clients.clone().next().is_none() {
        return;
    }
    let registered = clients.filter(|(client, _)| push::registration_of(session, client).is_some());
    let rooms: Vec<_> = registered
        .flat_map(|(client, all)| all.rooms().map(|room| (client.sid, room.clone())))
        .collect();
    cx.session.charge_work(rooms.len() as u64, cx.step);
    for (sid, room) in rooms {
        ask_to_keep(cx, sid, room);
    }
    write(cx);
}
