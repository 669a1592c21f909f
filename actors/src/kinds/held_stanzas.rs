//! The stanzas that wait for the end of a move, as a kind of entity.

use jid::{BareJid, Jid};
use muster_proto::options::Options;
use muster_proto::site::held::HeldStanzas;
use muster_proto::stanza::Stanza;

use super::{EntityKind, KindId};

impl EntityKind for HeldStanzas {
    const ID: KindId = KindId(7);
    const NAME: &'static str = "held_stanzas";

    /// The entity has the address of the account or room. Only the router calls it.
    fn entity_for(_: &Jid, _: Option<&Stanza>, _: &Options) -> Option<BareJid> {
        None
    }
}
