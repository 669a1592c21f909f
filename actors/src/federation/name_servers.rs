//! DNS lookups for diagnosis. They use the name servers of federation, and no
//! cache of earlier calls.

use std::net::IpAddr;

use futures_util::future::try_join;
use hickory_resolver::proto::rr::{RData, RecordType};
use muster_proto::federation::Rules;

use super::resolver::{self, Resolver};

/// The name servers of this node.
pub struct NameServers(Resolver);

impl NameServers {
    /// Uses the name server of the rules, or those of this machine.
    pub fn new(rules: &Rules) -> Self {
        Self(Resolver::new(rules, resolver::cache()))
    }

    /// The A and AAAA records of a host, sorted. `None`: no name server answers.
    pub async fn published_addresses(&self, host: &str) -> Option<Vec<IpAddr>> {
        let lookup = |kind| self.0.lookup(host, kind);
        let (four, six) = try_join(lookup(RecordType::A), lookup(RecordType::AAAA))
            .await
            .ok()?;

        let records = four.records.into_iter().chain(six.records);
        let mut addresses: Vec<_> = records.filter_map(|data| data.ip_addr()).collect();
        addresses.sort_unstable();
        Some(addresses)
    }

    /// The addresses of a host that need no query: literals, `localhost` and /etc/hosts.
    pub fn static_addresses(host: &str) -> Vec<IpAddr> {
        resolver::static_addresses(host)
    }

    /// The hosts and ports of SRV records. An empty host means that there is no such service.
    /// `None`: no name server answers.
    pub async fn services(&self, name: &str) -> Option<Vec<(String, u16)>> {
        let answer = self.0.lookup(name, RecordType::SRV).await.ok()?;
        let records = answer.records.into_iter();
        let target = |data| match data {
            RData::SRV(srv) => Some((
                srv.target.to_ascii().trim_end_matches('.').to_owned(),
                srv.port,
            )),
            _ => None,
        };
        Some(records.filter_map(target).collect())
    }
}
