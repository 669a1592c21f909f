//! The nodes of publish-subscribe services as a kind of entity.

use jid::{BareJid, Jid};
use muster_proto::machine::{Env, SessionId, Step};
use muster_proto::options::Options;
use muster_proto::pubsub::{NodeContainer, PubsubNode};
use muster_proto::rules::ask::Question;
use muster_proto::stanza::Stanza;

use super::{EntityKind, KindId};

impl EntityKind for PubsubNode {
    const ID: KindId = KindId(5);
    const NAME: &'static str = "pubsub_node";
    const FANS_OUT: bool = true;

    fn entity_for(to: &Jid, stanza: Option<&Stanza>, options: &Options) -> Option<BareJid> {
        Self::entity_for(to, stanza, options)
    }

    fn question(
        &self,
        stanza: &Stanza,
        _: Option<SessionId>,
        asked: &[String],
        env: &Env<'_>,
    ) -> Option<Question> {
        Question::at_service(stanza, asked, env)
    }

    fn record_input(&mut self, step: &mut Step<'_, Self>) {
        Self::record_input(self, step);
    }

    fn records(&self) -> usize {
        let nodes = self.nodes().into_iter().flat_map(|nodes| nodes.iter());
        nodes
            .map(|(_, node)| node.items.len() + node.members.len() + node.subscribers.len())
            .sum()
    }
}
