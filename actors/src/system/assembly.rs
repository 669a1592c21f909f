//! Assembles a node. It gives each registry the function that starts its actors, so the router
//! does not import them.

use std::sync::{Arc, Weak};

use jid::BareJid;
use muster_cluster::Slot;
use muster_proto::component::Component;
use muster_proto::host::Host;
use muster_proto::pubsub::PubsubNode;
use muster_proto::remote_domain::RemoteDomain;
use muster_proto::room::Room;
use muster_proto::session::Session;
use muster_proto::site::held::HeldStanzas;
use muster_proto::site::outbox::Outbox;

use crate::context::{ContextParts, NodeContext};
use crate::entity::EntityActor;
use crate::kinds::EntityKind;
use crate::message::call::Call;
use crate::runtime::executor::Executor;
use crate::runtime::mailbox::Recipient;
use crate::state::registry::{EntityRegistry, InitialState, KindInfo, Kinds};

/// The kinds that every node has. The router asks them in this order.
fn built_in() -> Vec<KindSpec> {
    vec![
        KindSpec::of::<Session>(),
        KindSpec::of::<Room>(),
        // A host would take all stanzas to the address of a service.
        KindSpec::of::<PubsubNode>(),
        KindSpec::of::<Host>(),
        KindSpec::of::<Component>(),
        KindSpec::of::<RemoteDomain>(),
    ]
}

/// The kinds that sites add. As a static of this crate, their actors are compiled here, and share
/// generic code with the other kinds.
pub static SITE_KINDS: [KindSpec; 2] = [KindSpec::of::<HeldStanzas>(), KindSpec::of::<Outbox>()];

type Start = fn(&Executor, Arc<NodeContext>, BareJid, Slot, InitialState) -> Recipient<Call>;

/// An [`EntityKind`] without its type, and the function that starts its actors.
#[derive(Clone, Copy, Debug)]
pub struct KindSpec {
    info: KindInfo,
    start: Start,
}

impl KindSpec {
    /// The entry for this kind.
    pub const fn of<M: EntityKind>() -> Self {
        Self {
            info: KindInfo::of::<M>(),
            start: EntityActor::<M>::start,
        }
    }

    /// Creates the registry of this kind. The context owns the registry, so the registry refers
    /// to it only weakly.
    fn registry(self, context: Weak<NodeContext>, executors: &[Executor]) -> EntityRegistry {
        let start = move |executor: &Executor, address, slot, initial| {
            let context = context
                .upgrade()
                .expect("a caller reaches a registry through its context");
            (self.start)(executor, context, address, slot, initial)
        };
        EntityRegistry::new(self.info, Box::new(start), executors)
    }
}

/// A node with the built-in kinds, those of sites, and `more`. The router asks `more` first.
pub fn assemble(
    parts: ContextParts,
    more: Vec<KindSpec>,
    of_sites: &[KindSpec],
) -> Arc<NodeContext> {
    let kinds = more
        .into_iter()
        .chain(built_in())
        .chain(of_sites.iter().copied());

    let context = NodeContext::new(parts, |context, executors| {
        Kinds::new(kinds.map(|kind| kind.registry(context.clone(), executors)))
    });

    context
        .requests
        .register::<crate::handover::old_owners::HandoverEnd>(&context);
    context
        .requests
        .register::<super::stop::StopProgress>(&context);
    context
        .requests
        .register::<crate::services::broadcasts::Broadcast>(&context);
    context
        .requests
        .register::<crate::services::broadcasts::CountSessions>(&context);
    context
        .requests
        .register::<crate::services::broadcasts::ReloadGroup>(&context);
    context
        .requests
        .register::<crate::services::accounts::api_tokens::SiteHasToken>(&context);
    context
        .requests
        .register::<crate::services::accounts::locks::HasLockMessages>(&context);
    context
        .requests
        .register::<crate::services::accounts::operate::Operate>(&context);
    context
        .requests
        .register::<crate::services::accounts::sweep::SweepPages>(&context);

    context
}
