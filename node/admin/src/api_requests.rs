//! The requests that no single subject owns.

use crate::rpc::requests;
use crate::sessions::SessionStore;
use muster_actors::{PageRange, PeerStatus};
use std::collections::BTreeMap;

requests! {
    state: SessionStore;

    /// A session of the dashboard has ended.
    "logout": Logout -> () = |node| {
        node.state.clear_cache();
        Ok(())
    };
    "servers" READ: Servers(range: PageRange) -> BTreeMap<String, PeerStatus> =
        |node| Ok(node.system.servers(&range).await);
}
