//! Sessions as a kind of entity.

use jid::{BareJid, Jid};
use muster_proto::machine::Out;
use muster_proto::options::Options;
use muster_proto::session::Session;
use muster_proto::stanza::Stanza;

use super::{EntityKind, KindId};

impl EntityKind for Session {
    const ID: KindId = KindId(0);
    const NAME: &'static str = "session";

    fn entity_for(to: &Jid, _: Option<&Stanza>, options: &Options) -> Option<BareJid> {
        let domain = to.domain().as_str();
        if options.domain(domain).is_some() || options.is_server(to) {
            return Some(to.to_bare());
        }
        options.remote(domain).map(|_| to.to_domain())
    }

    fn records(&self) -> usize {
        Self::records(self)
    }

    fn sessions(&self) -> usize {
        // A remote domain has connections, but no clients.
        if self.address.node().is_some() { self.resources.len() } else { 0 }
    }

    fn has_connection(&self, sid: u64) -> bool {
        self.resource(sid).is_some()
    }

    fn count(&mut self, sid: u64, number: u32, out: &mut Out<Self>) {
        Self::count(self, sid, number, out);
    }
}
