//! The names that the certificate of each domain should have.

use std::collections::BTreeMap;

use muster_config::{Config, Kind, Listener, ListenerTls, Service, Store};
use muster_proto::options::Domain;
use url::Url;

/// Names in ASCII. The value says whether the name is required: whether a service fails if the
/// certificate lacks it.
pub type Names = BTreeMap<String, bool>;

fn ascii(name: &str) -> String {
    jid::dns_name(name).to_lowercase()
}

fn encrypted(config: &Config, kind: Kind) -> impl Iterator<Item = &Listener> {
    config
        .listeners(kind)
        .filter(|listener| listener.encryption() != ListenerTls::None)
}

/// The names of a domain, its services and its web host.
pub(super) fn of_domain(config: &Config, domain: &Domain) -> Names {
    // Clients reach the services through their domain. Only other servers connect to these names.
    let mut names: Names = domain
        .hosts()
        .map(|(name, _)| (ascii(name), config.federation.dns))
        .collect();
    names.insert(ascii(&domain.name), true);
    // The node that orders the certificate of a stored domain need not be one
    // with an HTTP listener.
    let is_served = |host: &String| {
        if domain.is_stored {
            domain.web_hosts.contains(host)
        } else {
            encrypted(config, Kind::Http).next().is_some()
        }
    };
    names.extend(
        https_host(&domain.web_url)
            .filter(is_served)
            .map(|host| (host, true)),
    );
    names
}

/// The names for each domain, in the order of the configuration.
pub(super) fn of_domains(config: &Config) -> Vec<Names> {
    let encrypted = |kind| encrypted(config, kind);
    let needs_services = config.federation.dns;
    let mut all: Vec<_> = config
        .options
        .domains
        .configured()
        .map(|domain| of_domain(config, &domain))
        .collect();

    let components = config
        .components
        .iter()
        .map(|component| (ascii(&component.name), needs_services));
    // With certificate files, `hosts` can have internal names that only a proxy uses.
    let hosts = encrypted(Kind::Http).flat_map(|listener| &listener.hosts);
    let hosts = hosts.map(|host| (ascii(host), config.acme.enabled));
    let serves_files = encrypted(Kind::Upload).next().is_some()
        || encrypted(Kind::Http).any(|listener| listener.services().contains(&Service::Upload));
    let upload = config
        .upload
        .url
        .as_deref()
        .filter(|_| serves_files && config.upload.store != Store::Off);
    let upload = upload.and_then(https_host).map(|host| (host, true));
    for (name, is_required) in components.chain(hosts).chain(upload) {
        let index = all.iter().position(|names| names.contains_key(&name));
        let index = index.unwrap_or_else(|| owner(config, &name));
        if let Some(names) = all
            .get_mut(index)
            .filter(|_| name.parse::<std::net::IpAddr>().is_err())
        {
            *names.entry(name).or_default() |= is_required;
        }
    }
    all
}

/// The domain whose certificate gets a further name: its nearest parent, or else the first
/// domain without a file.
fn owner(config: &Config, name: &str) -> usize {
    let domains = config
        .options
        .domains
        .configured()
        .map(|domain| jid::dns_name(&domain.name).into_owned())
        .enumerate();
    let parents = domains.filter(|(_, domain)| name.ends_with(&format!(".{domain}")));
    let parent = parents
        .max_by_key(|(_, domain)| domain.len())
        .map(|(index, _)| index);
    parent
        .or_else(|| config.domain_certificates.iter().position(Option::is_none))
        .unwrap_or(0)
}

fn https_host(url: &str) -> Option<String> {
    Url::parse(url)
        .ok()
        .filter(|url| url.scheme() == "https")?
        .domain()
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_belongs_to_its_nearest_parent_and_services_are_required_only_with_federation() {
        let text = "[acme]\nenabled = true\n[upload]\nstore = 'directory'\nurl = 'https://files.b.a.example'\n\
                    [[domain]]\nname = 'a.example'\nweb_url = 'https://chat.example'\n\
                    [[domain]]\nname = 'b.a.example'\n\
                    [[listener]]\nkind = 'http'\naddress = '0.0.0.0:80'\nserves = ['acme']\n\
                    [[listener]]\nkind = 'http'\naddress = '0.0.0.0:443'\ntls = 'direct'\n\
                    serves = ['chat', 'upload']\nhosts = ['Other.example', '192.0.2.1']\n";
        let required = |more: &str| {
            let config =
                Config::parse("muster.toml".as_ref(), &format!("{text}{more}"), &[]).unwrap();
            let join = |names: Names| {
                names
                    .into_iter()
                    .filter(|name| name.1)
                    .map(|name| name.0)
                    .collect::<Vec<_>>()
                    .join(" ")
            };
            of_domains(&config)
                .into_iter()
                .map(join)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            required(""),
            [
                "a.example chat.example other.example",
                "b.a.example files.b.a.example"
            ]
        );
        assert_eq!(
            required("[federation]\ndns = true\n")[1],
            "b.a.example conference.b.a.example files.b.a.example pubsub.b.a.example upload.b.a.example"
        );
    }
}
