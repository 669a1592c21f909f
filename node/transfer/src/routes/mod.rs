//! The routes of the API for imports, restores and backups.

mod backups;
pub mod imports;

use muster_api::permission::{ALL, NODES, READ, by_handler};
use muster_api::{Operation, operations};
use muster_proto::authorization::Scope;

/// The routes, each with its summary and its permission.
pub static OPERATIONS: &[Operation] = operations! {
    /// The imports and restores that are running or were interrupted, one for each domain.
    get "/imports" by_handler(Scope::Read).or(Scope::Domains).or(Scope::Support) => imports::list;
    /// Requests the import of another server's data. A node runs it in the background. 409: another
    /// request is unfinished, or there is no import directory.
    post "/imports" ALL => imports::start;
    /// Requests that the unfinished import or restore of a domain is given up: its new accounts and
    /// rooms are erased. A request that works on it is stopped.
    delete "/imports/{domain}" ALL => imports::cancel;
    /// Requests the restore of accounts, rooms or domains from a backup. A node runs it in the
    /// background. 409: another request is unfinished, or there is no import directory.
    post "/restores" ALL => imports::restore;
    /// The backups and other sources in `admin.import_directory`. 409: this node has
    /// no such directory.
    get "/import-sources" ALL => imports::list_sources;
    /// The latest request for an import, a restore or a cancellation, with its
    /// state and its report.
    get "/import-request" ALL => imports::show_request;
    /// Stops the latest request, or dismisses its result if it has ended. The addresses of a
    /// stopped request stay out of service.
    delete "/import-request" ALL => imports::stop_request;
    /// The last 50 runs of `muster backup`, newest first.
    get "/backups" READ => backups::list as history::backups;
    /// Ends the reports of all failed backups, for example if their destination is no longer used.
    delete "/backups/failures" NODES => backups::dismiss_failures as history::dismiss_backup_failures;
};
