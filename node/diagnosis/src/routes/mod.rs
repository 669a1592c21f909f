//! The routes of the API for the state of the cluster.

pub mod checks;
pub mod cluster;
mod connections;
pub mod diagnostics;
mod history;
mod limited_addresses;
mod support_bundle;
pub mod top;

use muster_api::permission::{NODES, READ, by_handler, by_path};
use muster_api::{Operation, operations};
use muster_proto::authorization::Scope;

/// The routes, each with its summary and its permission.
pub static OPERATIONS: &[Operation] = operations! {
    /// The status of the cluster as this node sees it.
    get "/status" READ => cluster::status;
    /// The slot of an address and its owner.
    get "/ring" READ => cluster::ring;
    /// All nodes and a part of the ring.
    get "/cluster" READ => cluster::show;
    /// Nodes that recently joined, left or failed, newest first.
    get "/cluster/events" READ => cluster::events;
    /// The metrics of the last hour of each node.
    get "/cluster/traffic" READ => cluster::traffic;
    /// The accounts, rooms, domains and IP addresses that have caused the most stanzas
    /// in the last minutes.
    get "/cluster/top" by_handler(Scope::Read) => top::show;
    /// Warnings with their fixes, and certificates.
    get "/cluster/health" READ => cluster::health;
    /// The findings of `muster doctor`. The probes run only if the last report is some minutes old.
    get "/cluster/checks" READ => checks::show;
    /// Runs the probes of `muster doctor` now. They take 12 seconds at most.
    post "/cluster/checks" NODES => checks::run;
    /// An archive with the state of all nodes, without secrets and messages. It needs no store.
    /// 429: the node is collecting another one.
    get "/cluster/support-bundle" READ => support_bundle::collect;
    /// The keys that belong to single nodes, with the source of each. Secrets are not shown.
    get "/cluster/settings" READ => cluster::settings;
    /// The 100 sessions with the most unacknowledged messages. Their clients are
    /// disconnected, or do not read.
    get "/cluster/waiting" by_handler(Scope::Read) => cluster::waiting;
    /// A page of the other servers with a connection or a recent error, sorted by domain.
    get "/servers" READ => connections::servers;
    /// A page of the configured components, sorted by domain.
    get "/components" READ => connections::components;
    /// The IP addresses that a limit has delayed or refused in the last minute, on any node.
    get "/limited-addresses" READ => limited_addresses::list;
    /// Resets the counters of an IP address on all nodes. Its open connections still count. 503: a
    /// node has not answered.
    delete "/limited-addresses/{address}" NODES => limited_addresses::release;
    /// A page of the accounts that have a session on any node, sorted by address.
    get "/online" by_handler(Scope::Read) => connections::online;
    /// The recent logins and failures that named an account, from all nodes. Works while the
    /// store is unavailable.
    get "/accounts/{jid}/logins" by_path(Scope::Read).or(Scope::Support) => diagnostics::logins;
    /// A page of the audit log of all nodes, newest first.
    get "/audit" READ => history::audit;
    /// The running traces. A trace shows who writes to whom, so the scope is `accounts`.
    get "/traces" by_handler(Scope::Accounts) => diagnostics::traces;
    /// Starts to trace the stanzas of an address on all nodes. 409: too many traces run.
    post "/traces" by_handler(Scope::Accounts) => diagnostics::start;
    /// The next events of a trace that the caller has started. They never contain the
    /// content of a stanza.
    get "/traces/{id}" by_handler(Scope::Accounts) => diagnostics::events;
    /// Stops a trace. Its events stay readable for five minutes.
    delete "/traces/{id}" by_handler(Scope::Accounts) => diagnostics::stop;
};
