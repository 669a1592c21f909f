//! Fixtures for the tests of this crate and of `muster-sites`.
#![allow(clippy::unwrap_used)] // a fixture fails its test

#[cfg(test)]
mod golden;

use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use actix_rt::Arbiter;
use muster_cluster::{Epoch, Incarnation, Member, NodeId, Roles, RoutingTable, State, View};
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::hooks::Features;
use muster_proto::machine::SocketId;
use muster_proto::options::{Domain, Limits, Options};
use muster_proto::registries::Registries;
use muster_proto::sasl::Credentials;

use crate::connection::listener::{ClientListener, ListenerTls};
use crate::connection::registry::SocketRegistry;
use crate::connection::{AcceptedStream, Connection};
use crate::context::{ContextParts, NodeContext};
use crate::runtime::executor::Executor;
use crate::storage::{Batch, Memory, Storage};
use crate::system::assembly::assemble;

/// A table with these members: name, incarnation and state of each.
pub fn table(epoch: u64, members: &[(&str, u64, State)]) -> RoutingTable {
    let member = |(name, incarnation, state): &(&str, u64, State)| Member {
        node: NodeId::new(name).unwrap(),
        incarnation: Incarnation(*incarnation),
        zone: String::new(),
        weight: 100,
        roles: Roles::all(),
        state: *state,
        share_percent: Member::SHARE_FULL,
        voter: true,
        started: None,
        link: None,
        gossip: None,
        messages: 1,
    };
    RoutingTable::new(View {
        epoch: Epoch(epoch),
        members: members.iter().map(member).collect(),
        ..View::default()
    })
}

/// A single node on this thread, with two accounts.
pub async fn context(features: Features, limits: Limits) -> Arc<NodeContext> {
    context_with_store(Arc::new(Memory::default()), features, limits).await
}

/// The same with another store.
pub async fn context_with_store(
    storage: Arc<dyn Storage>,
    features: Features,
    limits: Limits,
) -> Arc<NodeContext> {
    context_with_kinds(storage, features, limits, &[]).await
}

/// The same with the kinds of entities that sites need.
pub async fn context_with_kinds(
    storage: Arc<dyn Storage>,
    features: Features,
    limits: Limits,
    site_kinds: &'static [crate::KindSpec],
) -> Arc<NodeContext> {
    let credentials = Credentials::derive("r0m30", [1; 32], 16).unwrap();
    let account = |name: &str| CREDENTIALS.put(name, &credentials);
    let writes = vec![account("romeo@capulet.lit"), account("juliet@capulet.lit")];
    storage.write(Batch::unfenced(writes)).await.unwrap();
    let domain = Domain {
        name: "capulet.lit".into(),
        conference: "conference.capulet.lit".into(),
        pubsub: "pubsub.capulet.lit".into(),
        ..Domain::default()
    };
    let executors = vec![Executor::Arbiter(Arbiter::current())];
    let parts = ContextParts {
        tasks: Default::default(),
        sockets: Box::new(SocketRegistry::new(&executors, &limits)),
        options: Options {
            registries: Registries::new(vec![domain].into()),
            limits,
            ..Options::default()
        },
        features,
        providers: crate::AccountProviders::of_store(storage.clone()),
        storage,
        executors,
        link_executors: Vec::new(),
        copies_min: 1,
        log_jids: true,
    };
    let context = assemble(parts, vec![], site_kinds);
    context.membership.set_me(Incarnation(7));
    context
        .membership
        .set_table(Arc::new(table(1, &[("alone", 7, State::Up)])));
    context
}

/// A connection of the node, and the client's end of it.
pub fn connection(context: &Arc<NodeContext>) -> (SocketId, TcpStream) {
    connection_to(context, ClientListener::new(ListenerTls::None, false, None))
}

/// The same at a listener with other settings.
pub fn connection_to(
    context: &Arc<NodeContext>,
    listener: ClientListener,
) -> (SocketId, TcpStream) {
    let port = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = TcpStream::connect(port.local_addr().unwrap()).unwrap();
    let (tcp, address) = port.accept().unwrap();
    let admission = crate::Admission::unlimited(address.ip());
    let listener = Arc::new(listener);
    SocketRegistry::open(
        context,
        Connection {
            transport: AcceptedStream::Tcp(tcp),
            listener,
            admission,
            attempt: None,
        },
    );
    (
        SocketId {
            node: Incarnation(7),
            number: 1,
        },
        client,
    )
}
