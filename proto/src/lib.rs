//! The XMPP protocol as pure functions: stanzas go in; changes and effects come out.
//!
//! This crate contains no socket, clock, task or actor. Time, random numbers and ids are arguments.
//! So the owner of an address, its replica and the tests all run the same code. `muster_actors`
//! does the I/O, and `muster_features` adds the extensions of XMPP through `hooks`.
//!
//! Begin with `machine`, which defines a state machine and its steps. Then read `stream` for one
//! connection, `session` for the sessions of one account, and `room` for a group chat. Stanzas come
//! from `muster_xml`, and the interface of the store from `muster_store`.
//!
//! # Groups
//!
//! Each folder is a group of modules, and imports only from the groups before it:
//!
//! | group | what belongs there |
//! |---|---|
//! | `base` | tools that know no setting and no account: time, hashes, text formats, containers |
//! | `model` | settings, records, rights and orders, with the decisions that need only this data |
//! | `entities` | the state machines, and the code that runs in their steps |
//! | `operations` | asynchronous work on the store, such as the removal of an account |
//! | `stream` | the protocol of one connection |
//!
//! `tests/tidy/proto_layers.rs` also orders the modules within each group.
//!
//! Other crates do not see the groups: this file gives each module one public name, such as
//! `muster_proto::session`. A subject with parts in several groups, such as `rules`, has the same
//! name in each, and this file joins the parts. Inside the crate, an import names its group.

mod base;
mod entities;
mod model;
mod operations;
pub mod stream;
#[doc(hidden)]
pub mod testing;

pub use base::{
    codecs, datetime, disco, doubt, networks, secret, sorted_map, token_bucket, uri, write_queue,
};
#[cfg(feature = "next-version")]
pub use entities::next;
pub use entities::{
    component, ended_rights, external, hooks, host, machine, pubsub, remote_domain, room, session,
    sm_queue,
};
pub use model::{
    audit, author, authorization, choices, classify, domains, federation, imported, invitations,
    lists, maintenance, mucsub, options, profile, push, registries, revisions, runtime_settings,
    sasl, share, stun_turn, upload, versions,
};
pub use operations::export;

pub use jid::{BareJid, FullJid, Jid};
pub use minidom::Element;
pub use muster_store as store;
pub use muster_wire as wire;
pub use muster_xml::{self as xml, form, ns, stanza};
pub use stanza::Stanza;

/// Accounts: their records, and the operations that create, change and remove them.
pub mod accounts {
    pub use crate::model::accounts::*;
    pub use crate::operations::accounts::*;
}

/// Archives of accounts and rooms (XEP-0313).
pub mod archive {
    pub use crate::entities::archive::*;
    pub use crate::model::archive::*;
    pub use crate::operations::archive::*;
}

/// Events for external programs.
pub mod events {
    pub use crate::entities::events::*;
    pub use crate::model::events::*;
}

/// Shared groups.
pub mod groups {
    pub use crate::model::groups::*;
    pub use crate::operations::group_removal::*;
    pub use crate::operations::groups::*;
}

/// Names that can get another holder.
pub mod names {
    pub use crate::model::names::*;
    pub use crate::operations::names::*;
}

/// Delivery rules.
pub mod rules {
    pub use crate::entities::rules::*;
    pub use crate::model::rule_evaluation::*;
    pub use crate::model::rules::*;
    pub use crate::operations::rules::*;
}

/// Sites: several clusters that serve the same domains.
pub mod site {
    pub use crate::entities::site::*;
    pub use crate::model::site::*;
    pub use crate::operations::site::*;
}
