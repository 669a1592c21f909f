//! Extensions, one file each.

mod admin;
mod archive;
mod blocking;
mod caps;
mod carbons;
mod client_state;
mod conversion;
mod disco;
mod info;
mod pep;
mod private;
mod pubsub;
mod push;
mod register;
mod rooms;
mod sasl2;
mod sleep;
mod stream_management;
mod vcard;
