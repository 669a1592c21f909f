//! An HTTP listener: its services, its host names, and the origins of web pages that may use it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use actix_web::dev::RequestHead;
use actix_web::http::StatusCode;
use actix_web::http::header::{HOST, HeaderMap, HeaderName, ORIGIN};
use actix_web::web::Data;
use muster_actors::{Admission, ClientListener, System};
use muster_base::listen;
use muster_config::{Config, Kind, Listener, ListenerTls, Service};
use muster_proto::domains::{DomainRef, Domains};
use muster_proto::stream::Profile;
use url::{Position, Url};

use super::bosh;
use super::clients::{Clients, Refusal, TOO_MANY};
use super::server::Backend;
use super::upload::Files;

/// The state of an HTTP listener that its handlers share.
pub struct HttpListener {
    services: Vec<Service>,
    /// The accepted host names, in lower case.
    hosts: Vec<String>,
    /// The hosted domains, if the listener serves their users.
    domains: Domains,
    /// The host name of uploaded files and their store, if this listener serves them.
    pub(super) files: Option<(String, Data<Files>)>,
    /// Other origins whose pages may connect.
    origins: Vec<String>,
    /// Whether its clients use TLS, which ends here or at a proxy.
    pub is_secure: bool,
    /// The public port of HTTPS, for redirects.
    pub https_port: u16,
    /// The port of the HTTPS listener that serves the dashboard.
    pub dashboard_port: Option<u16>,
    /// The settings of the listener.
    pub settings: Listener,
    /// The addresses of its clients, and their limits.
    pub(super) clients: Arc<Clients>,
    /// The BOSH sessions of this listener.
    pub(super) sessions: bosh::Sessions,
    /// The origins of other nodes, to which the dashboard fails over.
    pub peer_origins: Vec<String>,
    /// The listener and its certificate, for the connections.
    pub sockets: Arc<ClientListener>,
}

impl HttpListener {
    /// The state for a listener of the configuration.
    pub fn new(
        config: &Config,
        listener: &Listener,
        sockets: Arc<ClientListener>,
        files: Option<Data<Files>>,
    ) -> Self {
        let domains = config
            .options
            .domains
            .configured()
            .map(|domain| jid::dns_name(&domain.name).into_owned());
        let names = domains.chain(listener.hosts.iter().map(|host| host.to_lowercase()));
        let peer_origins: Vec<_> = listener
            .websockets
            .iter()
            .filter_map(|address| origin(address))
            .collect();
        // The chat of another node connects here when its node dies.
        let origins = listener
            .origins
            .iter()
            .chain(&peer_origins)
            .map(|origin| origin.to_lowercase());
        // A customer controls the DNS records of an added domain. So its name must not reach a
        // listener for operators.
        let for_users = [
            Service::Chat,
            Service::Websocket,
            Service::Bosh,
            Service::Dashboard,
        ];
        let serves_users = listener
            .services()
            .iter()
            .any(|service| for_users.contains(service));
        let has_dashboard = |it: &&Listener| {
            it.encryption() != ListenerTls::None && it.services().contains(&Service::Dashboard)
        };
        Self {
            services: listener.services(),
            hosts: names.collect(),
            domains: if serves_users {
                config.options.domains.clone()
            } else {
                Domains::default()
            },
            files: config
                .upload
                .host()
                .zip(files)
                .filter(|_| listener.services().contains(&Service::Upload)),
            origins: origins.collect(),
            is_secure: listener.encryption() != ListenerTls::None || listener.needs_proxy_tls(),
            https_port: https_port(config),
            dashboard_port: config
                .listeners
                .iter()
                .find(has_dashboard)
                .map(|it| it.address.port()),
            settings: listener.clone(),
            clients: Arc::new(Clients::new(listener)),
            sessions: bosh::Sessions::default(),
            peer_origins,
            sockets,
        }
    }

    /// The state for the Unix socket of the admin API.
    pub fn administration() -> Self {
        Self {
            services: vec![Service::Admin, Service::Metrics, Service::Health],
            hosts: vec![],
            domains: Domains::default(),
            files: None,
            origins: vec![],
            is_secure: false,
            https_port: 0,
            dashboard_port: None,
            settings: Listener::default(),
            clients: Arc::new(Clients::new(&Listener::default())),
            sessions: bosh::Sessions::default(),
            peer_origins: vec![],
            sockets: Arc::new(ClientListener::new(
                muster_actors::ListenerTls::WebSocket,
                false,
                None,
            )),
        }
    }

    /// The listener for the requests that other sites pass on. `is_secure`: the
    /// client uses TLS there.
    pub fn forwarded(is_secure: bool) -> Self {
        Self {
            services: vec![Service::Chat, Service::Dashboard],
            is_secure,
            ..Self::administration()
        }
    }

    /// Whether the listener has this service.
    pub fn serves(&self, service: Service) -> bool {
        self.services.contains(&service)
    }

    /// Whether users connect to the listener, and not only operators.
    pub(super) fn is_for_users(&self) -> bool {
        [
            Service::Websocket,
            Service::Bosh,
            Service::Chat,
            Service::Upload,
        ]
        .into_iter()
        .any(|it| self.serves(it))
    }

    /// Admits the XMPP stream of a WebSocket or a BOSH session.
    pub(super) fn admit_stream(
        &self,
        backend: &dyn Backend,
        peer: Option<SocketAddr>,
    ) -> Result<(System, Admission), Refusal> {
        let system = backend
            .system()
            .filter(|it| it.takes_connections(Profile::Client));
        let free = system
            .as_ref()
            .map_or(0, |it| it.free_connections(listen::connections_max()));
        let (Some(system), Some(peer), 1..) = (system, peer, free) else {
            return Err((
                StatusCode::SERVICE_UNAVAILABLE,
                "this node accepts no clients now",
            ));
        };
        let admission = system.admit(peer, &self.sockets, free).ok_or(TOO_MANY)?;
        Ok((system, admission))
    }

    fn has_host(&self, name: &str) -> bool {
        self.hosts.iter().any(|host| host == name)
            || self
                .domains
                .at_web_host(name)
                .is_some_and(|it| it.is_stored)
    }

    /// The domain whose web host the request names.
    pub fn domain_of(&self, head: &RequestHead) -> Option<DomainRef> {
        self.domains.at_web_host(&host_name(host(head))?)
    }

    /// Whether the listener has no pages, and redirects to HTTPS. Its answers are not secret, so
    /// any host name is allowed.
    pub fn only_redirects(&self) -> bool {
        let has_pages = self
            .services
            .iter()
            .any(|service| ![Service::Acme, Service::Health].contains(service));
        self.serves(Service::Acme) && !self.is_secure && !has_pages
    }

    /// Whether the request names the host of uploaded files. Links that Prosody and ejabberd made
    /// may name any host.
    pub fn is_for_files(&self, head: &RequestHead) -> bool {
        let is_old_link = || {
            ["/file_share/", "/upload/"]
                .iter()
                .any(|start| head.uri.path().starts_with(start))
        };
        self.files
            .as_ref()
            .is_some_and(|(name, _)| host_name(host(head)).as_ref() == Some(name) || is_old_link())
    }

    /// Whether the request names the host of pages. A foreign web page can make its own name
    /// resolve to this address (DNS rebinding). Then the browser sends that name, and the page
    /// could read the answer.
    pub fn allows_host(&self, head: &RequestHead) -> bool {
        match host_name(host(head)) {
            Some(name) => (is_local(&name) || self.has_host(&name)) && !self.is_for_files(head),
            // HTTP/1.0 needs no `Host` header, and no browser uses that version.
            None => head.headers().get(HOST).is_none() && head.uri.authority().is_none(),
        }
    }

    /// Whether the `Origin` of the request is allowed: this server, one of its domains, or a
    /// configured origin. A request without `Origin` is allowed.
    pub fn allows_origin(&self, head: &RequestHead) -> bool {
        let Some(origin) = head.headers().get(ORIGIN) else {
            return true;
        };
        let origin = origin.to_str().unwrap_or_default().to_lowercase();
        self.origins
            .iter()
            .any(|admitted| admitted == "*" || *admitted == origin)
            || Url::parse(&origin).is_ok_and(|url| {
                // The nodes of one machine have different ports.
                let page = host_name(Some(&url[Position::BeforeUsername..Position::AfterPort]));
                page.is_some() && page == host_name(host(head))
                    || page.is_some_and(|page| self.has_host(&page))
            })
    }
}

/// The public port of HTTPS: that of a `web_url`, or else that of a listener.
fn https_port(config: &Config) -> u16 {
    let urls = config
        .options
        .domains
        .configured()
        .filter_map(|domain| Url::parse(&domain.web_url).ok());
    let published = urls
        .filter(|url| url.scheme() == "https")
        .filter_map(|url| url.port_or_known_default());
    let listeners = config
        .listeners(Kind::Http)
        .filter(|listener| listener.encryption() != ListenerTls::None);
    published
        .chain(listeners.map(|listener| listener.address.port()))
        .next()
        .unwrap_or(443)
}

/// Whether a page of another origin has caused the request. Browsers also send cookies for pages on
/// other ports of this host.
pub fn is_cross_origin(head: &RequestHead) -> bool {
    let is_own = |origin: &str| {
        origin
            .split_once("://")
            .is_some_and(|(_, name)| Some(name) == host(head))
    };
    match head.headers().get("sec-fetch-site") {
        Some(relation) => relation != "same-origin" && relation != "none",
        None => head
            .headers()
            .get(ORIGIN)
            .is_some_and(|origin| !origin.to_str().is_ok_and(is_own)),
    }
}

/// The web site that a WebSocket belongs to: `https://b.example.org` for
/// `wss://b.example.org/xmpp-websocket`.
fn origin(websocket: &str) -> Option<String> {
    let mut url = Url::parse(websocket).ok()?;
    url.set_scheme(if url.scheme() == "wss" {
        "https"
    } else {
        "http"
    })
    .ok()?;
    Some(url.origin().ascii_serialization())
}

/// The host of a request: a name or an address, perhaps with a port.
pub fn host(head: &RequestHead) -> Option<&str> {
    header_text(head.headers(), HOST)
        .or_else(|| head.uri.authority().map(|authority| authority.as_str()))
}

/// Whether a request has a header that proxies add.
pub fn is_proxied(head: &RequestHead) -> bool {
    let mut names = head.headers().keys().map(HeaderName::as_str);

    names.any(|name| name == "via" || name.contains("forwarded") || name.ends_with("-ip"))
}

/// A header's value, if it is text.
pub fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Whether a name is `localhost` or an IP address. An attacker cannot use such a name
/// for DNS rebinding.
pub fn is_local(name: &str) -> bool {
    name == "localhost" || name.ends_with(".localhost") || name.parse::<IpAddr>().is_ok()
}

/// The name or address in `host` or `host:port`, in lower case, without the brackets of IPv6.
/// `None` if the text has other characters than a host and a port can have.
pub fn host_name(host: Option<&str>) -> Option<String> {
    let host = host.filter(|host| {
        host.chars()
            .all(|c| c.is_ascii_alphanumeric() || "-._:[]".contains(c))
    })?;
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?.0,
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    };
    let name = name.strip_suffix('.').unwrap_or(name);
    (!name.is_empty()).then(|| name.to_lowercase())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_websocket_belongs_to_the_site_of_its_host_and_port() {
        let origin = |websocket| super::origin(websocket).unwrap();
        assert_eq!(
            origin("wss://b.example.org/xmpp-websocket"),
            "https://b.example.org"
        );
        assert_eq!(
            origin("ws://[::1]:5280/xmpp-websocket"),
            "http://[::1]:5280"
        );
    }
}
