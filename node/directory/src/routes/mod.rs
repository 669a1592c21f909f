//! The routes of the API for LDAP directories.

pub mod directories;

use muster_api::permission::by_handler;
use muster_api::{Operation, operations};
use muster_proto::authorization::Scope;

/// The routes, each with its summary and its permission.
pub static OPERATIONS: &[Operation] = operations! {
    /// The domains that have an LDAP directory, with the state of their synchronisation.
    get "/directories" by_handler(Scope::Read) => directories::list;
    /// The synchronisation of one domain, with the skipped entries.
    get "/directories/{domain}" by_handler(Scope::Read) => directories::show;
    /// Runs a pass of the synchronisation now.
    post "/directories/{domain}/sync" by_handler(Scope::Accounts) => directories::synchronise;
    /// Confirms the mass removal that waits. 409: it has grown or ended.
    post "/directories/{domain}/confirm" by_handler(Scope::Accounts) => directories::confirm;
};
