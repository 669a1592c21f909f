//! The data of the server: settings, records, rights and orders, with the decisions that need only
//! this data. Nothing here knows a state machine.
//!
//! The data that `Options` holds comes before `options`, and the decisions that read `Options` come
//! after it. So `rules` precedes `rule_evaluation`, and `topology` precedes `site`.

pub(crate) mod accounts;
pub(crate) mod address_kind;
pub(crate) mod archive;
pub(crate) mod archive_preference;
pub mod audit;
pub mod author;
pub mod authorization;
pub mod choices;
pub mod classify;
pub mod domains;
pub(crate) mod events;
pub(crate) mod feature_table;
pub mod federation;
pub(crate) mod foreign_authors;
mod group_limits;
pub(crate) mod groups;
pub(crate) mod ids;
pub mod imported;
pub mod invitations;
pub mod lists;
pub mod maintenance;
pub mod mucsub;
pub(crate) mod names;
pub(crate) mod node_memberships;
pub mod options;
pub(crate) mod order;
pub(crate) mod outsiders;
pub(crate) mod partition;
pub mod profile;
pub mod push;
pub(crate) mod push_provider;
pub(crate) mod receivers;
pub mod registries;
pub(crate) mod retention_clock;
pub(crate) mod revision_record;
pub mod revisions;
pub(crate) mod room_defaults;
pub(crate) mod roster;
pub(crate) mod rule_evaluation;
pub(crate) mod rules;
pub mod runtime_settings;
pub mod sasl;
pub mod share;
pub(crate) mod site;
pub mod stun_turn;
pub(crate) mod suspension;
pub(crate) mod topology;
pub mod upload;
pub mod versions;
