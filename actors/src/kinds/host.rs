//! Hosted domains and their services as a kind of entity.

use jid::{BareJid, Jid};
use muster_proto::host::{Change, Host};
use muster_proto::machine::{Env, Machine, SessionId, Step};
use muster_proto::options::Options;
use muster_proto::rules::ask::Question;
use muster_proto::stanza::Stanza;

use super::{EntityKind, KindId};

impl EntityKind for Host {
    const ID: KindId = KindId(4);
    const NAME: &'static str = "host";

    fn entity_for(to: &Jid, _: Option<&Stanza>, options: &Options) -> Option<BareJid> {
        options.is_host_address(to).then(|| to.to_bare())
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
        self.commit(Change::InputRecorded, step);
    }
}
