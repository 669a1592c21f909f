//! The work of a node beside its entities: accounts, groups, block lists, and messages to all nodes.

pub mod accounts;
pub mod block_lists;
pub mod broadcasts;
pub mod groups;
pub mod registration;
