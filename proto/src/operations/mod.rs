//! Work of many steps that runs outside the entities, such as the removal of an account. A node or
//! a command runs it against the store.

pub(crate) mod accounts;
pub(crate) mod archive;
pub mod export;
pub(crate) mod group_removal;
pub(crate) mod groups;
pub(crate) mod lock;
pub(crate) mod names;
pub(crate) mod rules;
pub(crate) mod site;
