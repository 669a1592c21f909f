//! Streams, login, resources and stanzas (RFC 6120).

mod addresses;
mod binding;
mod keepalive;
mod sasl;
mod stanzas;
mod streams;
#[cfg(feature = "real-nodes")]
mod tls;
mod xml;
