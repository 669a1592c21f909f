//! Administrative operations and the state of the dashboard: for example users, domains, backups,
//! key rotations and health checks.
//!
//! The HTTP API (`muster_routes`) and the command line (`muster_cli`) both call these operations,
//! so each has one implementation. The crate builds on `muster_runtime` and `muster_actors`.
//!
//! Each module has one subject. Begin with `users`, which is a typical one. `rpc` has the
//! administrative requests between nodes, and `site_calls` has those between sites.

pub mod account_list;
pub mod account_rates;
pub mod account_requests;
pub mod api_requests;
pub mod archives;
pub mod backup;
pub mod cluster_settings;
pub mod delivery_status;
pub mod diagnosis_requests;
pub mod diagnosis_state;
pub mod directories;
pub mod directory_requests;
pub mod doctor;
pub mod domains;
pub mod export;
pub mod exposure;
pub mod findings;
pub mod fleet_requests;
pub mod fleet_state;
pub mod health;
pub mod histories;
pub mod import_requests;
pub mod imports;
pub mod invitations;
pub mod join;
pub mod link;
pub mod logins;
pub mod member_events;
pub mod message_requests;
pub mod names;
mod old_orders;
pub mod own_account;
pub mod password_links;
pub mod queued_messages;
pub mod rotation;
pub mod rpc;
pub mod sessions;
pub mod settings;
pub mod site_calls;
pub mod sites;
pub mod support_bundle;
pub mod tenant_requests;
pub mod top;
pub mod totp;
pub mod traces;
pub mod traffic;
pub mod usage;
pub mod users;
