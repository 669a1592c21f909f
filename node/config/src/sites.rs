//! The section `[sites]`. The stored table of sites decides whether a cluster is a site.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use muster_proto::site::LinkLimits;
use muster_proto::site::membership::check_addresses;
use serde::{Deserialize, Serialize};

use super::error::ConfigErrors;
use super::{Kind, Listener};

muster_proto::with_defaults! {
    /// The links of this node to other sites.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Sites {
        /// The address at which other sites reach this node. It is bound only while the
        /// cluster is a site.
        pub listen: SocketAddr = SocketAddr::from(([0, 0, 0, 0], 7300)),
        /// Addresses that replace those in the table of sites, by the name of the site.
        pub addresses: BTreeMap<String, Vec<String>>,
        /// The bytes that may wait for each other site.
        pub link_bytes_max: u64 = LinkLimits::default().link_bytes_max,
        /// The bytes of one sender that may wait for each other site.
        pub sender_bytes_max: u64 = LinkLimits::default().sender_bytes_max,
        /// The seconds after which a waiting message returns as an error.
        pub backlog_seconds_max: u64 = LinkLimits::default().backlog_seconds_max,
        /// The seconds for which confirmed entries are kept, for a site that
        /// recovers from a standby.
        pub replay_seconds: u64 = LinkLimits::default().replay_seconds,
    }
}

impl Sites {
    /// The limits of the logs to other sites.
    pub(super) fn link_limits(&self) -> LinkLimits {
        let Self {
            link_bytes_max,
            sender_bytes_max,
            backlog_seconds_max,
            replay_seconds,
            ..
        } = *self;
        LinkLimits {
            link_bytes_max,
            sender_bytes_max,
            backlog_seconds_max,
            replay_seconds,
        }
    }
}

/// Only a node whose listeners for clients all have `rate_limited = false` lets another site
/// turn off its limits.
pub(super) fn limits_relayed_logins(listeners: &[Listener]) -> bool {
    let of_clients = listeners
        .iter()
        .filter(|listener| listener.kind == Kind::Client);
    of_clients
        .map(|listener| listener.rate_limited)
        .max()
        .unwrap_or(true)
}

pub(super) fn check(sites: &Sites, errors: &mut ConfigErrors) {
    let minimums = [
        ("sites.link_bytes_max", sites.link_bytes_max, 65_536),
        ("sites.sender_bytes_max", sites.sender_bytes_max, 4_096),
        ("sites.backlog_seconds_max", sites.backlog_seconds_max, 1),
    ];
    for (key, value, min) in minimums.into_iter().filter(|(_, value, min)| value < min) {
        errors.at(
            key,
            format!("{value} is too small for any message"),
            format!("set it to {min} or more"),
        );
    }
    for (name, addresses) in &sites.addresses {
        if let Err(why) = check_addresses(addresses) {
            errors.at(
                "sites.addresses",
                format!("{name}: {why}"),
                "correct the entry, or remove it",
            );
        }
    }
}
