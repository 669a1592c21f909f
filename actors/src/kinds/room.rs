//! Rooms as a kind of entity.

use std::time::Duration;

use jid::{BareJid, Jid};
use muster_cluster::Role;
use muster_proto::machine::{ClusterTime, Env, Input, Machine, Order, SessionId, Step};
use muster_proto::options::Options;
use muster_proto::room::{self, Room};
use muster_proto::rules::ask::Question;
use muster_proto::stanza::Stanza;

use super::{EntityInput, EntityKind, KindId, RestoreTransient};

impl EntityKind for Room {
    const ID: KindId = KindId(1);
    const NAME: &'static str = "room";
    const ROLE: Role = Role::Rooms;
    const FANS_OUT: bool = true;
    const HAS_HOME: bool = true;
    const CLAIMS_NAME: bool = true;

    fn entity_for(to: &Jid, _: Option<&Stanza>, options: &Options) -> Option<BareJid> {
        (to.node().is_some() && options.conference(to.domain().as_str()).is_some())
            .then(|| to.to_bare())
    }

    fn exists(&self) -> bool {
        Self::exists(self)
    }

    fn has_state_to_move(&self) -> bool {
        self.occupant_count() > 0
    }

    fn question(
        &self,
        stanza: &Stanza,
        _: Option<SessionId>,
        asked: &[String],
        env: &Env<'_>,
    ) -> Option<Question> {
        Question::at_room(self, stanza, asked, env)
    }

    fn records(&self) -> usize {
        Self::records(self)
    }

    fn is_compressible(&self) -> bool {
        true
    }

    fn take_transient(&mut self, now: ClusterTime) -> Option<RestoreTransient<Self>> {
        Some(Box::new(Self::take_transient(self, now)?))
    }

    fn record_input(&mut self, step: &mut Step<'_, Self>) {
        self.commit(room::Change::InputRecorded, step);
    }

    fn backlog_pause(&mut self, env: &Env<'_>) -> Duration {
        Self::backlog_pause(self, env)
    }
}

impl EntityInput for room::Input {
    fn from_input(input: Input) -> Option<Self> {
        match input {
            Input::Stanza(stanza) => Some(Self::Stanza(stanza)),
            Input::AddressesLost(lost) => Some(Self::AddressesLost(lost)),
            Input::Shutdown => Some(Self::Shutdown),
            Input::GroupsChanged => Some(Self::GroupsChanged),
            Input::Repair(repair) => Some(Self::Repair(repair)),
            Input::Order(Order::CheckArchive) => Some(Self::CheckArchive),
            // This order ends an account's sessions before a move to another site or a reload. For
            // a room it means a reload.
            Input::Order(Order::Relocate) => Some(Self::Reload),
            _ => None,
        }
    }
}
