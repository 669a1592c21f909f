//! A list of IP networks in a setting, for `#[serde(deserialize_with = "…")]`.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

/// Reads a list of networks. An address without a prefix length is a network of one address.
///
/// # Errors
/// An entry is neither an address nor a network. The error names that entry.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<IpNet>, D::Error> {
    let parse = |text: &String| {
        text.parse()
            .or_else(|_| text.parse::<IpAddr>().map(IpNet::from))
            .map_err(|_| {
                D::Error::custom(format!(
                    "{text:?} is neither an IP address nor a network such as 10.0.0.0/24"
                ))
            })
    };
    Vec::<String>::deserialize(deserializer)?
        .iter()
        .map(parse)
        .collect()
}
