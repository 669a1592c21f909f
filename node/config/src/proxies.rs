//! The proxies of a listener: the sources that may name the address of a client.

use std::net::IpAddr;

use super::error::ConfigErrors;
use super::sections::{Kind, Listener, ListenerTls};
use super::service::Service;

impl Listener {
    /// Whether an address belongs to a configured proxy.
    pub fn is_proxy(&self, address: IpAddr) -> bool {
        self.proxies
            .iter()
            .any(|network| network.contains(&address.to_canonical()))
    }

    /// Whether only programs of this machine are clients. A proxy on a loopback address relays
    /// clients from anywhere.
    pub fn is_local(&self) -> bool {
        self.address.ip().is_loopback() && self.proxies.is_empty()
    }

    /// Whether the proxies forward HTTP requests, and name the client in `X-Forwarded-For`.
    pub fn has_http_proxies(&self) -> bool {
        !self.proxies.is_empty() && !self.proxy_protocol
    }

    /// Whether requests to this HTTP listener can contain passwords or tokens.
    pub fn takes_secrets(&self) -> bool {
        let takes = |service: &Service| {
            service.is_for_users() || [Service::Admin, Service::Dashboard].contains(service)
        };
        self.kind == Kind::Http && self.services().iter().any(takes)
    }

    /// Whether the proxies must terminate TLS, because this HTTP listener takes secrets and has
    /// no TLS of its own.
    pub fn needs_proxy_tls(&self) -> bool {
        self.has_http_proxies() && self.encryption() == ListenerTls::None && self.takes_secrets()
    }
}

/// Checks that `proxies` and `proxy_protocol` fit together.
pub(super) fn check(listener: &Listener, path: &str, errors: &mut ConfigErrors) {
    if listener.proxy_protocol && listener.proxies.is_empty() {
        let fix = "name the addresses of the load balancers, such as proxies = [\"10.0.0.0/24\"]";
        errors.at(
            &format!("{path}.proxy_protocol"),
            "needs proxies, because only they may send the header",
            fix,
        );
    }
    if listener.has_http_proxies()
        && [Kind::Client, Kind::Server, Kind::Component].contains(&listener.kind)
    {
        let fix = "set proxy_protocol = true, and turn the PROXY protocol on in the load balancers";
        errors.at(
            &format!("{path}.proxies"),
            "has no effect on XMPP without the PROXY protocol",
            fix,
        );
    }
}
