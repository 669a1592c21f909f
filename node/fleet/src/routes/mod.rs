//! The routes of the API for nodes, their credentials and sites.

mod credentials;
pub mod moves;
mod network;
mod nodes;
mod processes;
mod sites;

use muster_api::permission::{ALL, NODES, READ};
use muster_api::{Operation, operations};

/// The routes, each with its summary and its permission.
pub static OPERATIONS: &[Operation] = operations! {
    /// Drains this node, and answers when it is empty. The node keeps running, not ready,
    /// until it is stopped.
    post "/drain" NODES => nodes::drain as cluster::drain;
    /// Creates a single-use token for `muster join`. It needs an API token.
    post "/cluster/join-tokens" ALL => credentials::invite;
    /// Replaces the cluster key, and optionally all link certificates or the server secret, on all
    /// nodes. 409: the rotation is not complete.
    post "/cluster/rotation" NODES => credentials::rotate;
    /// Replaces the certificate authority of the sites and all their keys. 409: the
    /// rotation is not complete.
    post "/sites/rotation" NODES => credentials::rotate_sites;
    /// Removes a node that is down from the cluster permanently. 409: the node is not down.
    delete "/nodes/{node}" NODES => nodes::remove as cluster::remove;
    /// `drain` hands everything over; `return` ends a drain; `kill` and `start` need a
    /// cluster of `muster up`.
    post "/nodes/{node}/{action}" NODES => nodes::act as cluster::act;
    /// The sites with their links, backlogs and numbers of addresses.
    get "/sites" READ => sites::show;
    /// Makes this cluster the primary site, or changes its addresses. It needs an API token.
    post "/sites/init" ALL => sites::init;
    /// Creates a single-use token for a site, and changes the addresses of an existing one. It
    /// needs an API token.
    post "/sites/tokens" ALL => sites::add;
    /// Makes this cluster a site, with a token of the primary site. It needs an API token.
    post "/sites/join" ALL => sites::join;
    /// Removes a site permanently. 409: it is the home of addresses. It needs an API token.
    delete "/sites/members/{name}" ALL => sites::remove;
    /// The home of an account or a room, and the progress of its move.
    get "/sites/moves/{address}" READ => moves::show;
    /// Begins to move an account or a room to another site. 409: a site is unreachable, or another
    /// move is in progress.
    post "/sites/moves/{address}" NODES => moves::start;
    /// Cancels a move, unless the new home has taken over.
    delete "/sites/moves/{address}" NODES => moves::cancel;
    /// The links that are cut in a cluster of `muster up --sites`.
    get "/network" READ => network::show;
    /// `cut` stops all bytes between two sites, and `heal` ends the cut. Both need a cluster of
    /// `muster up --sites`.
    post "/network/{site}/{other}/{action}" NODES => network::act;
};
