//! The clients of an HTTP listener: their addresses behind proxies, and the share of the
//! connections that each address gets.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use actix_web::dev::RequestHead;
use actix_web::http::StatusCode;
use actix_web::http::header::{X_FORWARDED_FOR, X_FORWARDED_PROTO};
use muster_actors::{
    AddressLimit, AdmissionQueue, LoginTurn, NetworkLimit, NetworkPermit, PeerClass, PermitHolder,
    Priority, closed_by_peer,
};
use muster_base::proxy_protocol;
use muster_config::{Kind, Listener, Service};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::budget::{Budget, CONNECTION_BYTES, count_excess};
use super::listener::is_proxied;

// queue: HTTPS connections in the admission queue | half of the listener's `connections_max`, and an eighth for BOSH users | that of the admission queue | – | The connection closes.

/// The time in which the request of an evicted connection can still get its response. Then
/// it gets [`EVICTED`].
const GRACE_PERIOD: Duration = Duration::from_secs(2);
/// The time in which a new connection must send its first byte.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// An HTTP status and an error message.
pub(super) type Refusal = (StatusCode, &'static str);

const INVALID_ADDRESS: Refusal = (
    StatusCode::BAD_REQUEST,
    "X-Forwarded-For does not end with an IP address: the proxy must append that of the client",
);
const NOT_ENCRYPTED: Refusal = (
    StatusCode::FORBIDDEN,
    "passwords would travel in the clear: use HTTPS through one of the proxies of this listener, which must set X-Forwarded-Proto",
);
const NOT_LOCAL: Refusal = (
    StatusCode::FORBIDDEN,
    "this listener is only for programs on its machine: point the proxy to a listener that names it in proxies",
);
/// The refusal of an address that is at its limit.
pub(super) const TOO_MANY: Refusal = (
    StatusCode::TOO_MANY_REQUESTS,
    "too many connections from this address",
);

/// The response to a request that has given way to one of another client.
pub(super) const EVICTED: Refusal = (
    StatusCode::SERVICE_UNAVAILABLE,
    "this network has too many requests in progress; a change may still take effect",
);

/// Admits the connections and requests of one listener. Its threads share the limit.
pub(crate) struct Clients {
    pub(super) settings: Listener,
    pub(super) budget: Budget,
    needs_proxy_tls: bool,
    /// Only its loopback address keeps strangers from the API or the metrics.
    is_private: bool,
    permits: NetworkLimit,
    /// The connections in the admission queue. They get half of the listener's connections at most.
    waiting: NetworkLimit,
    /// The same for further connections of BOSH sessions. They get an eighth.
    waiting_known: NetworkLimit,
}

impl Clients {
    pub(crate) fn new(settings: &Listener) -> Self {
        let permits = NetworkLimit::of_connections(GRACE_PERIOD, || count_excess("connections"));
        let [waiting, waiting_known] = [(); 2].map(|()| {
            NetworkLimit::of_connections(Duration::ZERO, || count_excess("waiting_connections"))
        });
        let budget = Budget::new(settings.rate_limited);
        let needs_proxy_tls = settings.needs_proxy_tls();
        let is_for_operators = |it: &Service| [Service::Admin, Service::Metrics].contains(it);
        let is_private = settings.kind == Kind::Http
            && settings.is_local()
            && settings.services().iter().any(is_for_operators);
        Self {
            settings: settings.clone(),
            budget,
            needs_proxy_tls,
            is_private,
            permits,
            waiting,
            waiting_known,
        }
    }

    /// A permit of a limit that is the listener's limit, divided by `divisor`. One address gets
    /// half of it at most. An address that reaches a limit is listed for the operator.
    fn acquire(
        &self,
        limit: &NetworkLimit,
        divisor: usize,
        client: (IpAddr, &PermitHolder),
    ) -> Option<NetworkPermit> {
        let total_max = self.settings.connection_limit().div_ceil(divisor);
        let address_max = total_max.div_ceil(2);

        let (address, holder) = client;
        let permit = limit.try_acquire(address, holder, address_max, total_max);
        if permit.as_ref().is_none_or(NetworkPermit::has_replaced_own) {
            self.budget
                .note_limited(address, AddressLimit::HttpConnections);
        }
        permit
    }

    /// The permit for a connection, or for a request behind a proxy. A refusal is counted.
    fn acquire_connection(&self, client: (IpAddr, &PermitHolder)) -> Option<NetworkPermit> {
        let permit = self.acquire(&self.permits, 1, client);
        if permit.is_none() {
            count_excess("connections");
        }
        permit
    }

    /// The peer of a new connection, and its permit. `None`: the caller must close the connection.
    /// An HTTP proxy needs no permit, because its connections carry the requests of many clients.
    pub(crate) async fn admit(
        &self,
        tcp: &mut TcpStream,
        holder: &PermitHolder,
    ) -> Option<(SocketAddr, Option<NetworkPermit>)> {
        let mut peer = tcp.peer_addr().ok()?;
        if self.is_http_proxy(peer) {
            return Some((peer, None));
        }
        if self.settings.is_proxy(peer.ip()) {
            peer = proxy_protocol::client(tcp, peer).await?;
        }
        let permit = self.acquire_connection((peer.ip(), holder))?;

        // A silent connection must not use the rate of its address, which other users may share.
        timeout(SILENCE_MAX, tcp.peek(&mut [0])).await.ok()?.ok()?;
        self.budget.charge(peer.ip(), CONNECTION_BYTES).await.ok()?;
        Some((peer, Some(permit)))
    }

    /// Waits for the turn of a connection in the admission queue. `None`: the caller must
    /// close the connection.
    pub(super) async fn wait_for_turn(
        &self,
        queue: &Arc<AdmissionQueue>,
        tcp: &std::net::TcpStream,
        class: PeerClass,
        client: (IpAddr, &PermitHolder),
    ) -> Option<LoginTurn> {
        let leaves = async {
            if class == PeerClass::Administrator {
                return closed_by_peer(tcp).await;
            }
            let (places, divisor) = if class == PeerClass::Known {
                (&self.waiting_known, 8)
            } else {
                (&self.waiting, 2)
            };
            match self.acquire(places, divisor, client) {
                Some(_place) => closed_by_peer(tcp).await,
                None => count_excess("waiting_connections"),
            }
        };
        // The budget of the listener limits the rate of HTTP connections.
        let turn = queue.acquire(class, client.0, false, leaves).await.ok()?;

        client.1.set_priority(Priority::Anonymous);
        Some(turn)
    }

    /// Replaces the peer of a request from an HTTP proxy with its client. Returns the
    /// permit of that client.
    pub(super) fn identify(
        &self,
        head: &mut RequestHead,
        holder: &PermitHolder,
    ) -> Result<Option<NetworkPermit>, Refusal> {
        if self.is_private && is_proxied(head) && !is_public(head.uri.path()) {
            return Err(NOT_LOCAL);
        }

        let proxy = head.peer_addr.filter(|peer| self.is_http_proxy(*peer));
        let is_encrypted = || proxy.is_some() && is_forwarded_from_https(head);
        if self.needs_proxy_tls && !is_encrypted() && !has_no_secrets(head.uri.path()) {
            proxy
                .inspect(|proxy| proxy_protocol::report(*proxy, &"X-Forwarded-Proto is not https"));
            return Err(NOT_ENCRYPTED);
        }
        let Some(proxy) = proxy else { return Ok(None) };
        let client = self.forwarded_for(head, proxy.ip()).ok_or(INVALID_ADDRESS);
        let client = client.inspect_err(|(_, why)| proxy_protocol::report(proxy, why))?;
        head.peer_addr = Some(SocketAddr::new(client, 0));
        self.acquire_connection((client, holder))
            .map(Some)
            .ok_or(TOO_MANY)
    }

    /// Whether the connections of this peer carry the requests of many clients.
    pub(super) fn is_http_proxy(&self, peer: SocketAddr) -> bool {
        self.settings.has_http_proxies() && self.settings.is_proxy(peer.ip())
    }

    /// The rightmost entry that is not a proxy. The client can forge the entries before it. `None`:
    /// that entry is invalid.
    fn forwarded_for(&self, head: &RequestHead, proxy: IpAddr) -> Option<IpAddr> {
        let lines = head.headers().get_all(X_FORWARDED_FOR);
        let entries: Vec<_> = lines
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
            .collect();
        let mut client = proxy;
        for entry in entries.into_iter().rev() {
            client = parse_address(std::str::from_utf8(entry).ok()?.trim())?;
            if !self.settings.is_proxy(client) {
                break;
            }
        }
        Some(client)
    }
}

/// Parses an IP address. Some proxies add brackets or a port.
fn parse_address(text: &str) -> Option<IpAddr> {
    let bare = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .unwrap_or(text);
    let address = bare
        .parse()
        .or_else(|_| text.parse::<SocketAddr>().map(|address| address.ip()));
    address.ok().map(|address| address.to_canonical())
}

/// Whether the proxy says that the client has used TLS. Traefik writes `wss` for a WebSocket.
fn is_forwarded_from_https(head: &RequestHead) -> bool {
    let last = head
        .headers()
        .get_all(X_FORWARDED_PROTO)
        .last()
        .and_then(|line| line.to_str().ok());
    let scheme = last
        .and_then(|line| line.rsplit(',').next())
        .unwrap_or_default()
        .trim();
    scheme.eq_ignore_ascii_case("https") || scheme.eq_ignore_ascii_case("wss")
}

/// Whether a path is for probes, Prometheus or a certificate authority, which send no secrets.
fn has_no_secrets(path: &str) -> bool {
    path == "/metrics" || is_public(path)
}

/// Whether a path is for probes or a certificate authority, and reveals nothing.
fn is_public(path: &str) -> bool {
    matches!(path, "/live" | "/ready") || path.starts_with("/.well-known/acme-challenge/")
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::HeaderValue;

    use super::*;
    use muster_config::ListenerTls;

    fn clients(tls: ListenerTls, proxy_protocol: bool) -> Clients {
        let proxies = vec!["10.0.0.0/24".parse().unwrap(), "fd00::/64".parse().unwrap()];
        let listener = Listener {
            kind: Kind::Http,
            tls: Some(tls),
            proxies,
            proxy_protocol,
            ..Listener::default()
        };
        Clients::new(&Listener {
            connections_max: Some(4),
            ..listener
        })
    }

    fn request(peer: &str, lines: &[&str]) -> RequestHead {
        let mut head = RequestHead::default();
        head.peer_addr = Some(SocketAddr::new(peer.parse().unwrap(), 1));
        for line in lines {
            head.headers.append(
                X_FORWARDED_FOR,
                HeaderValue::from_bytes(line.as_bytes()).unwrap(),
            );
        }
        head
    }

    #[test]
    fn the_client_is_the_rightmost_entry_that_is_no_proxy() {
        for (peer, lines, expected) in [
            ("10.0.0.1", &["192.0.2.7"][..], Some("192.0.2.7")),
            (
                "::ffff:10.0.0.1",
                &["127.0.0.1, 192.0.2.7,10.0.0.2"],
                Some("192.0.2.7"),
            ),
            (
                "10.0.0.1",
                &["198.51.100.1", "192.0.2.7", "10.0.0.2"],
                Some("192.0.2.7"),
            ),
            ("10.0.0.1", &["ünknown, 192.0.2.7:4711"], Some("192.0.2.7")),
            ("fd00::1", &["2001:db8::7"], Some("2001:db8::7")),
            (
                "fd00::1",
                &["[2001:db8::7]:4711, [fd00::2]"],
                Some("2001:db8::7"),
            ),
            ("10.0.0.1", &["10.0.0.3, 10.0.0.2"], Some("10.0.0.3")),
            ("10.0.0.1", &[], Some("10.0.0.1")),
            ("10.0.0.1", &["192.0.2.7, unknown"], None),
            ("10.0.0.1", &["192.0.2.7,"], None),
            ("198.51.100.1", &["192.0.2.7"], Some("198.51.100.1")),
        ] {
            let mut head = request(peer, lines);
            let found = clients(ListenerTls::Direct, false)
                .identify(&mut head, &PermitHolder::default())
                .ok()
                .and(head.peer_addr);
            assert_eq!(
                found.map(|client| client.ip().to_string()).as_deref(),
                expected,
                "{peer} {lines:?}"
            );
        }
    }

    #[test]
    fn behind_the_proxy_protocol_the_client_writes_the_header_and_is_not_believed() {
        let mut head = request("10.0.0.1", &["192.0.2.7"]);
        assert!(
            clients(ListenerTls::Direct, true)
                .identify(&mut head, &PermitHolder::default())
                .is_ok()
        );
        assert_eq!(head.peer_addr, "10.0.0.1:1".parse().ok());
    }

    #[test]
    fn one_client_of_a_proxy_gets_half_of_the_requests_in_progress() {
        let clients = clients(ListenerTls::Direct, false);
        let holder = PermitHolder::default();
        holder.set_priority(Priority::Protected);
        let from = |client| clients.identify(&mut request("10.0.0.1", &[client]), &holder);
        let held = [
            from("192.0.2.7"),
            from("192.0.2.7"),
            from("192.0.2.7"),
            from("192.0.2.8"),
        ];
        assert_eq!(
            held.each_ref().map(Result::is_ok),
            [true, true, false, true]
        );
    }

    #[test]
    fn a_listener_without_tls_takes_only_requests_that_a_proxy_has_decrypted() {
        for (peer, scheme, path, expected) in [
            ("10.0.0.1", "https", "/http-bind", true),
            ("10.0.0.1", "https, http", "/http-bind", false),
            ("10.0.0.1", "", "/http-bind", false),
            ("127.0.0.1", "https", "/http-bind", false),
            ("192.0.2.7", "", "/ready", true),
        ] {
            let mut head = request(peer, &[]);
            head.uri = path.parse().unwrap();
            head.headers
                .insert(X_FORWARDED_PROTO, HeaderValue::from_static(scheme));
            let outcome =
                clients(ListenerTls::None, false).identify(&mut head, &PermitHolder::default());
            assert_eq!(outcome.is_ok(), expected, "{peer} {scheme} {path}");
        }
    }
}
