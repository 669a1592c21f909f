//! The section `[sites]`. The stored table of sites decides whether a cluster is a site.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use muster_proto::site::membership::check_addresses;
use serde::{Deserialize, Serialize};

use super::error::ConfigErrors;

/// The links of this node to other sites.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Sites {
    /// The address at which other sites reach this node. It is bound only while the cluster is a site.
    pub listen: SocketAddr,
    /// Addresses that replace those in the table of sites, by the name of the site.
    pub addresses: BTreeMap<String, Vec<String>>,
}

impl Default for Sites {
    fn default() -> Self {
        Self { listen: SocketAddr::from(([0, 0, 0, 0], 7300)), addresses: BTreeMap::new() }
    }
}

pub(super) fn check(sites: &Sites, errors: &mut ConfigErrors) {
    for (name, addresses) in &sites.addresses {
        if let Err(why) = check_addresses(addresses) {
            errors.at("sites.addresses", format!("{name}: {why}"), "correct the entry, or remove it");
        }
    }
}
