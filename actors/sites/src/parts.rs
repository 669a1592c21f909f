//! Handles to the parts of a node. A type of this crate lists its handles in `part!`, and reaches
//! nothing else of the node.

use std::borrow::Borrow;
use std::sync::Arc;

use jid::{BareJid, Jid};
use muster_actors::extension::{self, Call, DeliveryContext, NodeContext};
use muster_actors::other_sites::{SiteConnection, SiteHandle};
use muster_actors::{AccountProviders, AccountService, EntityKind, KindId};
use muster_cluster::{Role, Slot};
use muster_proto::groups::GroupId;
use muster_proto::invitations::Token;
use muster_proto::machine::{Order, SocketId, ToSocket};
use muster_proto::runtime_settings::{NodeBroadcast, OnlineUsers};
use muster_proto::site::{Location, SiteId};
use muster_proto::stanza::{Stanza, StanzaError};

/// Declares a struct and its `new`. The fields are the arguments of `new`, the handles after
/// `uses`, and state with default values.
macro_rules! part {
    ($(#[$meta:meta])* pub struct $name:ident($($(#[$arg_meta:meta])* $arg_vis:vis $arg:ident: $arg_type:ty),*)
     $handle_vis:vis uses $($handle:ident),* { $($(#[$field_meta:meta])* $vis:vis $field:ident: $type:ty,)* }) => {
        $(#[$meta])*
        pub struct $name {
            $($handle_vis $handle: crate::parts::$handle::Handle,)*
            $($(#[$arg_meta])* $arg_vis $arg: $arg_type,)*
            $($(#[$field_meta])* $vis $field: $type,)*
        }

        impl $name {
            pub(crate) fn new(node: &Arc<muster_actors::extension::NodeContext>, $($arg: $arg_type),*) -> Self {
                Self { $($handle: node.into(),)* $($arg,)* $($field: Default::default(),)* }
            }
        }
    };
}
pub(crate) use part;

/// Declares `name::Handle` for each name. A handle with a type dereferences to the node's
/// field of that name.
macro_rules! handles {
    ($($name:ident $(: $type:ty)?,)*) => {$(
        pub(crate) mod $name {
            pub(crate) struct Handle(pub(super) std::sync::Arc<muster_actors::extension::NodeContext>);
        }

        impl From<&Arc<NodeContext>> for $name::Handle {
            fn from(node: &Arc<NodeContext>) -> Self { Self(node.clone()) }
        }

        $(impl std::ops::Deref for $name::Handle {
            type Target = $type;
            fn deref(&self) -> &Self::Target { self.0.$name.borrow() }
        })?
    )*};
}

/// Gives a handle these methods of [`NodeContext`].
macro_rules! forward {
    ($(fn $name:ident($($arg:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(pub(crate) fn $name(&self, $($arg: $type),*) $(-> $result)? { self.0.$name($($arg),*) })*
    };
}

handles! {
    accounts, cluster, router,
    diagnostics: muster_actors::diagnostics::Diagnostics,
    executors: [extension::Executor],
    handovers: extension::Handovers,
    kinds: extension::Kinds,
    lifecycle: extension::Lifecycle,
    membership: extension::Membership,
    options: extension::LiveOptions,
    overload: extension::Overload,
    providers: Arc<AccountProviders>,
    requests: Arc<muster_actors::requests::Requests>,
    settings_outdated: muster_actors::tasks::Refresher<String>,
    sites: SiteHandle,
    storage: dyn muster_actors::storage::Storage,
    store_outage: extension::StoreOutage,
    tasks: muster_actors::tasks::Tasks,
}

impl accounts::Handle {
    forward! {
        fn check_reservation(account: &BareJid, token: Option<&Token>) -> impl Future<Output = Result<(), StanzaError>>;
        fn finish_registration(from: SiteId, account: &BareJid, invitation: Option<(bool, Token)>);
    }

    pub(crate) fn service(&self) -> AccountService {
        self.0.accounts()
    }

    pub(crate) fn redacted<'a>(&'a self, jid: &'a Jid) -> impl std::fmt::Display {
        self.0.redacted(jid)
    }
}

impl cluster::Handle {
    forward! {
        fn is_fenced() -> bool;
        fn is_congested() -> bool;
        fn broadcast(what: NodeBroadcast) -> impl Future<Output = usize>;
        fn announce_group(id: GroupId) -> impl Future<Output = bool>;
        fn online_users(domain: &str) -> impl Future<Output = OnlineUsers>;
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.0.cluster().is_none_or(|cluster| cluster.is_ready())
    }
}

impl router::Handle {
    forward! {
        fn route(stanza: Stanza, delivery: DeliveryContext);
        fn route_again(stanza: Stanza, delivery: DeliveryContext);
        fn route_here(stanza: Stanza, delivery: DeliveryContext);
        fn route_to(location: Location, stanza: Stanza, delivery: DeliveryContext);
        fn route_error(stanza: &Stanza, error: impl Into<StanzaError>, delivery: &DeliveryContext);
        fn fanout(stanza: Stanza, to: Vec<Jid>, delivery: DeliveryContext);
        fn order(address: &BareJid, order: Order, delivery: DeliveryContext);
        fn order_here(address: &BareJid, order: Order, delivery: DeliveryContext);
        fn call(kind: KindId, address: &BareJid, call: Call);
        fn call_if_running(kind: KindId, address: &BareJid, call: Call);
        fn send_to_socket(socket: SocketId, message: ToSocket);
        fn slot_of(address: &BareJid) -> (Role, Slot);
    }

    pub(crate) fn inspect_all<M: EntityKind>(&self, inspect: impl Fn(&M) + Send + Sync + 'static) {
        self.0.inspect(|_| true, inspect);
    }

    pub(crate) fn accept_relay(&self, connection: SiteConnection) {
        extension::accept_relay(&self.0, connection);
    }
}
