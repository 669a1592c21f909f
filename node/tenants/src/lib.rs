//! Administration of the cluster's settings, API tokens, hosted domains and delivery rules, with
//! their common history. `usage` counts what each domain has used, for invoices.
//!
//! `muster_tenant_state` stores the settings and the domains.

pub mod cluster_settings;
pub mod domains;
pub mod names;
pub mod requests;
pub mod routes;
pub mod usage;
