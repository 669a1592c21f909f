//! The requests to the node that synchronises a domain.

use std::collections::BTreeMap;

use muster_api::rpc::requests;

use crate::runner::Progress;

requests! {
    state: crate::runner::Directories;

    /// The synchronisation of a domain with its directory. An empty name stands for all domains.
    "directories": Directories(domain: String) -> BTreeMap<String, Progress> =
        |node| Ok(node.state.progress(&domain));
    /// Requests a pass of that synchronisation. The responsible node gives the
    /// number of the request.
    "sync": Synchronise(domain: String, is_full: bool) -> Option<u64> =
        |node| Ok(node.state.request_pass(&node.domains, &domain, is_full));
}
