//! The routes of the API for certificates.

pub mod certificates;

use muster_api::permission::{NODES, READ};
use muster_api::{Operation, operations};

/// The routes, each with its summary and its permission.
pub static OPERATIONS: &[Operation] = operations! {
    /// The certificate of each domain on this node, with the last errors of ACME.
    get "/certificates" READ => certificates::list;
    /// Orders missing, incomplete and due certificates now (ACME).
    /// `GET /certificates` shows the result.
    post "/certificates/renew" NODES => certificates::renew;
};
