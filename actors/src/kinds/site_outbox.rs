//! The outboxes of the logs to other sites as a kind of entity.

use jid::{BareJid, Jid};
use muster_proto::machine::Input;
use muster_proto::options::Options;
use muster_proto::site::outbox::{self, Outbox};
use muster_proto::stanza::Stanza;

use super::{EntityInput, EntityKind, KindId};
use crate::other_sites::{NodeEvent, SiteHandle};

impl EntityKind for Outbox {
    const ID: KindId = KindId(6);
    const NAME: &'static str = "site_outbox";
    /// The store has all entries. A loaded outbox begins a new producer, so an older copy of the
    /// store repeats no numbers.
    const SURVIVES_STOP: bool = false;

    /// No stanza can name an outbox.
    fn entity_for(_: &Jid, _: Option<&Stanza>, _: &Options) -> Option<BareJid> {
        None
    }

    fn publish(&mut self, sites: &SiteHandle) {
        sites.notify(NodeEvent::OutboxChanged(self));
    }
}

impl EntityInput for outbox::Input {
    fn from_input(input: Input) -> Option<Self> {
        if let Input::Outbox(input) = input {
            Some(*input)
        } else {
            None
        }
    }
}
