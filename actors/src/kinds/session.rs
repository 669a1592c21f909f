//! Sessions as a kind of entity.

use std::time::Duration;

use jid::{BareJid, Jid};
use muster_proto::hooks::Features;
use muster_proto::machine::{
    Clocks, ClusterTime, Env, Machine, Out, SessionId, SocketCopy, Step, Then, UnreplicatedOutput,
};
use muster_proto::options::Options;
use muster_proto::rules::ask::Question;
use muster_proto::session::unreplicated::Client;
use muster_proto::session::{Change, Session};
use muster_proto::sm_queue::SmQueue;
use muster_proto::stanza::Stanza;

use super::{EntityKind, KindId, RestoreTransient};
use crate::diagnostics::Peer;

impl EntityKind for Session {
    const ID: KindId = KindId(0);
    const NAME: &'static str = "session";
    const IS_ACCOUNT: bool = true;
    const HAS_HOME: bool = true;

    fn entity_for(to: &Jid, _: Option<&Stanza>, options: &Options) -> Option<BareJid> {
        (to.node().is_some() && options.domain(to.domain().as_str()).is_some())
            .then(|| to.to_bare())
    }

    fn is_new_attempt(&self, stanza: &Stanza) -> bool {
        Self::is_new_attempt(self, stanza)
    }

    fn expects_new_attempts(&self) -> bool {
        Self::expects_new_attempts(self)
    }

    fn question(
        &self,
        stanza: &Stanza,
        client: Option<SessionId>,
        asked: &[String],
        env: &Env<'_>,
    ) -> Option<Question> {
        Question::at_account(self, stanza, client, asked, env)
    }

    fn records(&self) -> usize {
        Self::records(self)
    }

    /// The lists of shared groups do not count, because all sessions share one copy.
    fn bytes(&self) -> usize {
        self.roster.bytes()
            + muster_cluster::encoded_len(&(&self.resources, &self.requests, &self.features))
    }

    fn batch_bytes(change: &Change) -> Option<usize> {
        let content = match change {
            Change::Sent(_, queued) => queued.stanza.content_bytes(),
            Change::Acked(..) | Change::InboundHandled(..) => 0,
            _ => muster_cluster::encoded_len(change),
        };
        Some(size_of::<Change>() + content)
    }

    fn managed_clients(&self) -> impl Iterator<Item = Client> {
        self.resources.managed_clients()
    }

    fn unreplicated_outputs(
        &self,
        out: &Out<Self>,
        clients: &[Client],
    ) -> Option<Vec<(Client, UnreplicatedOutput)>> {
        self.resources.unreplicated_outputs(out, clients)
    }

    fn defer_change(&self, deferred: &mut Vec<Change>, change: Change) -> usize {
        self.resources.defer_change(deferred, change)
    }

    fn recover(
        &mut self,
        copies: Vec<(SessionId, Option<SocketCopy>)>,
        features: &Features,
    ) -> Then<Self, ()> {
        Self::recover(self, copies, features)
    }

    fn prepare_stop(&mut self, clocks: Clocks) -> Vec<Stanza> {
        self.remove_verifiers();
        self.undelivered(clocks)
    }

    fn sessions(&self) -> usize {
        self.resources.len()
    }

    fn sleeping_devices(&self, features: &Features) -> usize {
        features.sleeping_devices(self)
    }

    fn is_compressible(&self) -> bool {
        self.resources.is_empty()
    }

    fn take_transient(&mut self, _: ClusterTime) -> Option<RestoreTransient<Self>> {
        Some(Box::new(Self::take_transient(self)?))
    }

    fn peers(&self) -> Vec<Peer<'_>> {
        self.resources.iter().map(Peer::client).collect()
    }

    fn blocks(&self, stanza: &Stanza, env: &Env<'_>) -> bool {
        env.features.withholds(self, stanza, env)
    }

    fn is_unknown_account(&self) -> bool {
        !self.exists
    }

    fn session_ids(&self) -> impl Iterator<Item = SessionId> {
        self.resources.iter().map(|client| client.sid)
    }

    fn has_connection(&self, sid: SessionId) -> bool {
        self.resources.get(sid).is_some()
    }

    fn queue(&self, sid: SessionId) -> Option<&SmQueue> {
        self.resources.get(sid)?.managed.as_deref()
    }

    fn record_input(&mut self, step: &mut Step<'_, Self>) {
        self.commit(Change::InputRecorded, step);
    }

    fn backlog_pause(&mut self, env: &Env<'_>) -> Duration {
        Self::backlog_pause(self, env)
    }

    fn count(&mut self, sid: SessionId, number: u32, step: &mut Step<'_, Self>) {
        Self::mark_handled(self, sid, number, step);
    }
}
