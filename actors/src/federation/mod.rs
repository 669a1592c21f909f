//! Finds other servers and opens TCP connections to them: DNS, SRV records and DANE.

pub(crate) mod dane;
pub(crate) mod dial;
pub(crate) mod name_servers;
pub(crate) mod peer_metrics;
pub(crate) mod resolver;
pub(crate) mod srv;
