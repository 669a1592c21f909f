//! Looks up the names of the server as clients and other servers do, and lists the endpoints that
//! the records publish.

use std::net::IpAddr;

use futures_util::future::join;
use futures_util::{StreamExt, stream};
use muster_actors::NameServers;
use muster_config::{Config, Kind, ListenerTls, Role, Service, Store, is_public_name};
use url::Url;

use super::network::{in_time, local_address};
use super::ports::{Endpoint, Protocol};
use super::{Check, Run, Severity};

/// The number of SRV records of one name, and of addresses of one host, that are probed.
const RECORDS_MAX: usize = 8;
/// The number of names that are looked up at the same time.
const CONCURRENCY: usize = 32;

/// The endpoints at which the server should answer.
pub(super) async fn endpoints(run: &Run<'_>) -> Vec<Endpoint> {
    if run.is_local {
        run.add(
            Check::Dns,
            Severity::Skipped,
            "A server for development needs no DNS records.",
            "",
        );
        return [Kind::Client, Kind::Server, Kind::Http]
            .into_iter()
            .flat_map(|kind| listeners(run.config, kind))
            .collect();
    }
    let lookups = stream::iter(public_names(run)).map(|endpoint| look_up(run, endpoint));
    let mut endpoints = lookups.buffer_unordered(CONCURRENCY).concat().await;
    // Configured peers know the address of this server without DNS.
    if run.config.federates() && !run.config.federation.dns {
        endpoints.extend(listeners(run.config, Kind::Server));
    }
    endpoints
}

/// The encrypted listeners of a kind, for each domain.
fn listeners(config: &Config, kind: Kind) -> Vec<Endpoint> {
    let protocol = match kind {
        Kind::Client => Protocol::Client,
        Kind::Server => Protocol::Server,
        _ => Protocol::Https,
    };
    let mut endpoints = Vec::new();
    for listener in config
        .listeners(kind)
        .filter(|listener| listener.encryption() != ListenerTls::None)
    {
        let address = local_address(listener);
        endpoints.extend(config.options.domains.configured().map(|domain| Endpoint {
            is_direct: listener.encryption() == ListenerTls::Direct,
            host: address.ip().to_string(),
            addresses: vec![address.ip()],
            listener: Some(listener.clone()),
            ..Endpoint::new(protocol, &domain.name, address.port())
        }));
    }
    endpoints
}

/// Each name that must be in DNS, with its protocol and the port that applies without SRV records.
fn public_names(run: &Run<'_>) -> Vec<Endpoint> {
    let config = run.config;
    let mut all = Vec::new();
    // Other nodes serve the clients of a core node.
    let has_clients =
        config.listeners(Kind::Client).next().is_some() || !config.node.roles.contains(&Role::Edge);
    let mut urls: Vec<_> = config
        .upload
        .url
        .iter()
        .filter(|_| config.upload.store != Store::Off)
        .cloned()
        .collect();
    for domain in config.options.domains.configured() {
        all.extend(has_clients.then(|| Endpoint::new(Protocol::Client, &domain.name, 5222)));
        let names = [
            &domain.name,
            &domain.conference,
            &domain.pubsub,
            &domain.upload,
        ];
        all.extend(
            names
                .into_iter()
                .filter(|_| config.federation.dns)
                .map(|name| Endpoint::new(Protocol::Server, name, 5269)),
        );
        urls.push(domain.web_url.clone());
    }
    let components = config.components.iter().filter(|_| config.federation.dns);
    all.extend(components.map(|component| Endpoint::new(Protocol::Server, &component.name, 5269)));
    for url in urls
        .iter()
        .filter_map(|url| Url::parse(url).ok())
        .filter(|url| url.scheme() == "https")
    {
        all.extend(
            url.domain()
                .map(|host| Endpoint::new(Protocol::Https, host, url.port().unwrap_or(443))),
        );
    }
    for domain in run
        .certificates
        .domains
        .iter()
        .filter(|domain| domain.is_acme)
    {
        let names = domain.names.load_full();
        let required = names.iter().filter(|(_, is_required)| **is_required);
        all.extend(
            required
                .map(|(name, _)| Endpoint::new(Protocol::Challenge, name, challenge_port(config))),
        );
    }
    all.retain(|endpoint| is_public_name(&endpoint.name));
    all
}

/// Authorities connect to port 80. One on this machine is for tests, and connects to the listener.
fn challenge_port(config: &Config) -> u16 {
    let directory = Url::parse(&config.acme.directory_url).ok();
    let is_test = directory
        .is_some_and(|url| matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]")));
    let listener = config
        .listeners(Kind::Http)
        .find(|listener| listener.services().contains(&Service::Acme));
    listener
        .filter(|_| is_test)
        .map_or(80, |listener| listener.address.port())
}

/// Follows the SRV records of a name (RFC 6120 §3.2, XEP-0368), and finds the
/// addresses of the hosts.
async fn look_up(run: &Run<'_>, endpoint: Endpoint) -> Vec<Endpoint> {
    let targets = match endpoint.protocol {
        Protocol::Client => services(run, endpoint, "client").await,
        Protocol::Server => services(run, endpoint, "server").await,
        Protocol::Https | Protocol::Challenge => vec![endpoint],
    };
    let resolved = stream::iter(targets).map(|target| async move {
        let addresses = addresses(run, &target).await;
        Endpoint {
            addresses,
            ..target
        }
    });
    resolved.buffer_unordered(RECORDS_MAX).collect().await
}

async fn services(run: &Run<'_>, endpoint: Endpoint, role: &str) -> Vec<Endpoint> {
    let records =
        ["xmpp", "xmpps"].map(|service| format!("_{service}-{role}._tcp.{}", endpoint.host));
    let lookup = |record| {
        query(
            run,
            &endpoint.host,
            run.network.name_servers.services(record),
        )
    };
    let (Some(starttls), Some(direct)) = join(lookup(&records[0]), lookup(&records[1])).await
    else {
        return vec![];
    };
    // Without this record, peers that do not know direct TLS connect to the name itself.
    let mut targets = if starttls.is_empty() {
        vec![endpoint.clone()]
    } else {
        vec![]
    };
    for (record, found, is_direct) in [(&records[0], starttls, false), (&records[1], direct, true)]
    {
        for (host, port) in found
            .into_iter()
            .filter(|(host, _)| !host.is_empty())
            .take(RECORDS_MAX)
        {
            run.pass(
                Check::Dns,
                format!("{record} points to {host}, port {port}."),
            );
            targets.push(Endpoint {
                host,
                port,
                is_direct,
                ..endpoint.clone()
            });
        }
    }
    if targets.is_empty() {
        let what = format!("{} says that the service does not exist.", records[0]);
        run.add(
            Check::Dns,
            Severity::Error,
            what,
            "Point the SRV record to this server, or remove it.",
        );
    }
    targets
}

async fn addresses(run: &Run<'_>, endpoint: &Endpoint) -> Vec<IpAddr> {
    let host = &endpoint.host;
    let known = NameServers::static_addresses(host);
    let lookup = run.network.name_servers.published_addresses(host);
    let Some(mut addresses) = query(run, host, lookup).await else {
        return known;
    };
    addresses.truncate(RECORDS_MAX);
    let list = addresses
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ");
    let rules = run.config.options.federation.rules();
    let create =
        "Create an A record, and for IPv6 an AAAA record, with the public address of this server.";
    if addresses.is_empty() && !known.is_empty() {
        run.add(
            Check::Dns,
            Severity::Warning,
            format!("{host} is in /etc/hosts, but not in DNS."),
            create,
        );
        return known;
    } else if addresses.is_empty() {
        // Users of this server do not need the records of its services.
        let domains = run.config.options.domains.configured();
        let mut services = domains.flat_map(|it| [it.conference.clone(), it.pubsub.clone()]);
        let (level, effect) = if services.any(|service| jid::dns_name(&service) == *host) {
            (
                Severity::Warning,
                " Users of other servers cannot reach this service.",
            )
        } else {
            (Severity::Error, "")
        };
        run.add(
            Check::Dns,
            level,
            format!("{host} has no A or AAAA record.{effect}"),
            create,
        );
    } else if run.config.federation.dns && !addresses.iter().any(|ip| rules.allows_address(*ip)) {
        let fix = "Other servers cannot connect to it. Publish the public address. If name servers outside your network answer \
                   with another address, add this network to federation.private_networks.";
        run.add(
            Check::Dns,
            Severity::Warning,
            format!("{host} has no public address: {list}."),
            fix,
        );
    } else {
        run.pass(Check::Dns, format!("{host} resolves to {list}."));
    }
    addresses
}

/// The result of a lookup. A failure becomes a finding.
async fn query<T>(run: &Run<'_>, name: &str, lookup: impl Future<Output = Option<T>>) -> Option<T> {
    let answer = in_time(async { Ok(lookup.await) }).await.ok().flatten();
    if answer.is_none() {
        let fix = "Check the name servers in /etc/resolv.conf or federation.name_server, and those of the domain.";
        run.add(
            Check::Dns,
            Severity::Error,
            format!("No name server answers for {name}."),
            fix,
        );
    }
    answer
}
