//! The requests that no single subject owns.

use std::collections::BTreeMap;

use muster_actors::{PageRange, PeerStatus};

use crate::rpc::requests;
use crate::sessions::SessionStore;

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
