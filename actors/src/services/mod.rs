//! The work of a node beside its entities: accounts, groups, block lists, limits for logins, and
//! messages to all nodes.

pub mod accounts;
pub mod block_lists;
pub mod broadcasts;
pub mod groups;
pub mod login_limits;
pub mod registration;
