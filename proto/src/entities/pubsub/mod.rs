//! Publish-subscribe (XEP-0060): a service at `pubsub.<domain>`, and one at each account for
//! personal events (XEP-0163).
//!
//! Both use the same rules, through [`NodeContainer`]. The session of an account holds the nodes of
//! its user. Each node of a service is a [`PubsubNode`]. They differ in permissions (`rights.rs`)
//! and in receivers of notifications (`notify.rs`): clients and contacts of a user get the events
//! that their capabilities request, and all others must subscribe.

pub mod approval;
pub mod caps;
mod config;
mod container;
mod discovery;
mod edit;
pub mod import;
pub(crate) mod index;
mod items;
pub mod last;
mod machine;
pub mod managed;
mod nodes;
pub mod notify;
mod options;
mod origins;
pub mod owner;
mod ownership;
mod private;
pub mod quota;
pub mod remote;
mod removal;
pub mod requests;
pub mod restore;
mod rights;
pub mod service;
mod subscribe;
pub mod watch;

use jid::Jid;

use crate::entities::hooks::Cx;

pub use self::config::{Access, Config, SendLast};
pub use self::container::NodeContainer;
pub use self::discovery::{info, items_of, visible};
pub use self::edit::{Edit, edit};
pub use self::index::{PUBSUB_MEMBERSHIPS, PUBSUB_NODES, PUBSUB_USAGE};
pub use self::machine::PubsubNode;
pub use self::nodes::{ITEMS_MAX, Node, Nodes, PUBSUB, Subscription, content_field, parse_payload};
pub use self::notify::notify_own_clients;
pub(crate) use self::removal::{forget, unindex};

/// Whether an address may read a node of this account.
pub fn is_readable(cx: &Cx<'_, '_>, node: &str, user: &Jid) -> bool {
    let node = cx
        .session
        .features
        .get::<Nodes>()
        .and_then(|nodes| nodes.get(node));
    node.is_some_and(|node| rights::may_read(cx.session, cx.step, node, user).is_ok())
}
