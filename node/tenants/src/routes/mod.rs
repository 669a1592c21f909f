//! The routes of the API for settings, domains, rules and usage.

mod billing;
pub mod domains;
pub mod lockout;
pub mod revisions;
pub mod rules;
pub mod settings;
pub mod usage;

use muster_api::permission::{ALL, DOMAINS, READ, by_handler};
use muster_api::{Operation, operations};
use muster_proto::authorization::Scope;

/// The routes, each with its summary and its permission.
pub static OPERATIONS: &[Operation] = operations! {
    /// The settings of the cluster, with their defaults and descriptions. Secrets are not shown.
    get "/settings" READ => settings::list;
    /// Changes settings on all nodes, as one revision.
    patch "/settings" ALL => settings::change;
    /// The last revisions of keys, delivery rules, hosted domains and the settings of ad-hoc
    /// commands, newest first.
    get "/settings/revisions" by_handler(Scope::Read) => revisions::revisions as settings::revisions;
    /// Reverts a revision. 409: a later revision has changed one of its keys.
    post "/settings/undo" by_handler(Scope::Accounts).token_needs_all() => revisions::undo as settings::undo;
    /// The API tokens of the cluster, without their secrets.
    get "/tokens" READ => settings::tokens;
    /// Creates an API token for all nodes, and shows its secret once.
    post "/tokens" ALL => settings::create_token;
    /// Revokes an API token permanently.
    delete "/tokens/{name}" ALL => settings::revoke_token;
    /// A page of the hosted domains, sorted by name.
    get "/domains" by_handler(Scope::Read).or(Scope::Domains) => domains::list;
    /// Adds a domain, and answers when all nodes serve it. The scope `domains` sets only its
    /// name, title and quota.
    post "/domains" DOMAINS => domains::add;
    /// One domain with its settings, its usage and its certificate.
    get "/domains/{name}" by_handler(Scope::Read).or(Scope::Domains) => domains::show;
    /// Changes settings of a domain. The administrators of an added domain can change some of them;
    /// the scope `domains` changes its title and quota.
    patch "/domains/{name}" by_handler(Scope::Accounts).token_needs(Scope::Domains) => domains::change;
    /// Closes an added domain, and erases all its data in the background.
    delete "/domains/{name}" ALL => domains::remove;
    /// `suspend` ends all sessions of an added domain and keeps its data; `resume` ends that.
    post "/domains/{name}/{action}" DOMAINS => domains::act;
    /// The usage of each domain in a month, for invoices: active accounts, messages, and bytes of
    /// archives and files.
    get "/usage" by_handler(Scope::Read).or(Scope::Domains) => usage::list;
    /// The delivery rules of the cluster or of a domain.
    get "/rules" by_handler(Scope::Read) => rules::list;
    /// Replaces the delivery rules of the cluster or of a domain. Answers when
    /// the nodes apply them.
    put "/rules" by_handler(Scope::Accounts).token_needs_all() => rules::replace;
    /// How often each rule of a list has matched at this site.
    get "/rules/counters" by_handler(Scope::Read) => rules::counters;
    /// The rules that decide on a stanza. No stanza is sent or counted.
    get "/rules/explain" by_handler(Scope::Read) => rules::explain;
};
