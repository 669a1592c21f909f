//! Readers for the data of other XMPP servers.
