//! Divides the daily pass by slot: each node examines its own accounts and rooms.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jid::BareJid;
use muster_proto::archive::sweep;
use muster_proto::machine::Read;
use muster_proto::options::HostKind;
use muster_proto::site::SiteId;
use muster_proto::store::StoreError;
use serde::{Deserialize, Serialize};

use super::{AccountService, Process};
use crate::context::NodeContext;
use crate::requests::Request;

/// The addresses of one node in one step of a pass.
#[derive(Serialize, Deserialize)]
pub(crate) struct SweepAddresses {
    addresses: Vec<BareJid>,
    are_rooms: bool,
}

impl Request for SweepAddresses {
    const NAME: &'static str = "sweep-addresses";
    const TIME_MAX: Duration = Duration::from_secs(300);
    type State = NodeContext;
    type Response = ();

    async fn answer(self, context: Arc<NodeContext>, _: SiteId) -> Result<(), String> {
        let kind = if self.are_rooms { HostKind::Rooms } else { HostKind::Users };
        sweep::visit(&context.accounts(), &self.addresses, kind).await.map_err(|error| error.to_string())
    }
}

impl AccountService {
    /// Runs one [`sweep::step`] for a host. Returns whether more addresses follow.
    ///
    /// # Errors
    /// The store, the provider or a node has failed. The next call repeats the step.
    pub async fn sweep_step(&self, (name, kind): (&str, HostKind)) -> Result<bool, StoreError> {
        let node = if let Process::Node(context) = &self.process { Some(context) } else { None };
        let nodes = 1 + node.map_or(0, |context| context.membership.others().len());
        let read = async |read: Read| self.providers.read(read).await;
        let share = async |addresses: Vec<BareJid>| match node {
            Some(context) => ask_owners(context, addresses, kind == HostKind::Rooms).await,
            None => sweep::visit(self, &addresses, kind).await,
        };
        sweep::step(self, (name, kind), read, nodes, share).await
    }
}

async fn ask_owners(
    context: &NodeContext,
    addresses: Vec<BareJid>,
    are_rooms: bool,
) -> Result<(), StoreError> {
    let (table, mut shares) = (context.membership.table(), BTreeMap::<u64, Vec<BareJid>>::new());
    for address in addresses {
        let (role, slot) = context.slot_of(&address);
        let owner = table.owner(role, slot).map_or(context.membership.me(), |owner| owner.incarnation.0);
        shares.entry(owner).or_default().push(address);
    }
    let asked = shares
        .into_iter()
        .map(|(node, addresses)| context.requests.ask(node, &SweepAddresses { addresses, are_rooms }));
    let failure = join_all(asked).await.into_iter().find_map(Result::err);
    failure.map_or(Ok(()), |error| Err(StoreError::Unavailable(error.to_string())))
}
