//! XMPP addresses (RFC 7622). An address is prepared when it is read, so two texts that name
//! the same entity become equal values. Everything that reads an address uses this crate,
//! under the name `jid`.
//!
//! Other servers and gateways follow older or looser rules, so [`Jid::new`] also accepts their
//! addresses. An address that this server issues must pass [`Jid::check_strict`]. Both kinds have
//! the same normal form.
//!
//! Begin with the module `address`. The modules `localpart`, `domainpart` and `resourcepart`
//! prepare the three parts of an address.

mod address;
mod domainpart;
mod error;
mod localpart;
pub mod nickname;
mod resourcepart;
mod unicode;
mod untrusted;

pub use address::{BareJid, FullJid, Jid, Part};
pub use domainpart::dns_name;
pub use error::{Error, JidPart};
pub use resourcepart::opaque;
pub use unicode::fold_text;
pub use untrusted::{is_untrusted, untrusted};

#[cfg(test)]
mod tests;
