//! The XMPP protocol as pure functions: stanzas go in; changes and effects come out.
//!
//! This crate contains no socket, clock, task or actor. Time, random numbers and ids are arguments.
//! So the owner of an address, its replica and the tests all run the same code. `muster_actors`
//! does the I/O, and `muster_features` adds the extensions of XMPP through `hooks`.
//!
//! Begin with `machine`, which defines a state machine and its steps. Then read `stream` for one
//! connection, `session` for the sessions of one account, and `room` for a group chat. Stanzas come
//! from `muster_xml`, and the interface of the store from `muster_store`.

pub mod accounts;
mod address_kind;
pub mod archive;
pub mod audit;
pub mod author;
pub mod authorization;
pub mod choices;
pub mod classify;
pub mod codecs;
pub mod component;
pub mod datetime;
mod defaults;
pub mod disco;
pub mod domains;
pub mod doubt;
pub mod ended_rights;
pub mod events;
pub mod export;
pub mod external;
mod feature_table;
pub mod federation;
mod foreign_authors;
pub mod groups;
mod hash;
pub mod hooks;
pub mod host;
mod ids;
pub mod imported;
pub mod invitations;
pub mod lists;
mod lock;
pub mod machine;
pub mod maintenance;
pub mod names;
pub mod networks;
#[cfg(feature = "next-version")]
pub mod next;
pub mod options;
mod order;
mod outsiders;
mod partition;
pub mod profile;
pub mod pubsub;
pub mod push;
mod push_provider;
mod receivers;
pub mod registries;
pub mod remote_domain;
mod revision_record;
pub mod revisions;
pub mod room;
mod room_defaults;
mod roster;
pub mod rules;
pub mod runtime_settings;
pub mod sasl;
pub mod secret;
pub mod session;
pub mod share;
pub mod site;
pub mod sm_queue;
pub mod sorted_map;
mod store_errors;
pub mod stream;
pub mod stun_turn;
mod suspension;
#[doc(hidden)]
pub mod testing;
mod time;
pub mod token_bucket;
pub mod upload;
pub mod uri;
pub mod write_queue;

pub use jid::{BareJid, FullJid, Jid};
pub use minidom::Element;
pub use muster_store as store;
pub use muster_wire as wire;
pub use muster_xml::{self as xml, form, ns, stanza};
pub use stanza::Stanza;
