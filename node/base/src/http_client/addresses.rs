//! Keeps the requests for other hosts away from private addresses.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hyper_util::client::proxy::matcher::Matcher;
use muster_proto::federation::Federation;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use url::{Host, Url};

use super::pool::{Pool, Settings};

/// The connections of a client to other hosts.
pub(super) struct OtherHosts {
    rules: Federation,
    /// The proxies that the environment names. `reqwest` reads the same.
    proxies: Matcher,
    direct: Arc<Pool>,
    /// The proxy itself can have any address.
    proxied: Arc<Pool>,
}

impl OtherHosts {
    pub(super) fn new(settings: &Settings, rules: &Federation) -> Self {
        Self {
            rules: rules.clone(),
            proxies: Matcher::from_env(),
            direct: Pool::new(Settings {
                uses_proxy: false,
                resolver: Resolver(Some(rules.clone())),
                ..settings.clone()
            }),
            proxied: Pool::new(settings.clone()),
        }
    }

    /// Checks the host of a URL, and chooses its connections.
    ///
    /// A proxy resolves the name again, and can get a private address. So only HTTPS uses the
    /// proxy: a private service has no certificate for that name, and thus gets no request.
    pub(super) async fn pool_for(&self, url: &Url) -> io::Result<&Pool> {
        let uri = url.as_str().parse().map_err(io::Error::other)?;
        let is_proxied = self.proxied.settings.uses_proxy
            && url.scheme() == "https"
            && self.proxies.intercept(&uri).is_some();

        let addresses: Vec<IpAddr> = match url.host().ok_or_else(forbidden)? {
            Host::Ipv4(address) => vec![address.into()],
            Host::Ipv6(address) => vec![address.into()],
            // The resolver of the direct connections checks the name.
            Host::Domain(_) if !is_proxied => vec![],
            Host::Domain(name) => match lookup(name).await {
                Ok(found) => found.iter().map(SocketAddr::ip).collect(),
                // In many such networks, only the proxy resolves public names. They have a dot.
                Err(_) if name.trim_end_matches('.').contains('.') => vec![],
                Err(error) => return Err(error),
            },
        };
        let rules = self.rules.rules();
        if !addresses.into_iter().all(|it| rules.allows_address(it)) {
            return Err(forbidden());
        }
        Ok(if is_proxied {
            &self.proxied
        } else {
            &self.direct
        })
    }
}

/// With rules, it returns only allowed addresses. The client connects to exactly these, so a second
/// lookup cannot change them.
#[derive(Clone, Default)]
pub(super) struct Resolver(Option<Federation>);

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let rules = self.0.clone();
        Box::pin(async move {
            let mut found = lookup(name.as_str()).await?;
            if let Some(rules) = rules {
                found.retain(|it| rules.rules().allows_address(it.ip()));
            }
            if found.is_empty() {
                return Err(forbidden().into());
            }
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}

async fn lookup(name: &str) -> io::Result<Vec<SocketAddr>> {
    match tokio::net::lookup_host((name, 0)).await {
        Ok(found) => Ok(found.collect()),
        Err(error) => Err(io::Error::new(ErrorKind::HostUnreachable, error)),
    }
}

fn forbidden() -> io::Error {
    io::Error::other("its address is not public, and not in federation.private_networks")
}
