//! Connects to the endpoints of this server as clients, browsers, other servers and
//! certificate authorities do.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};

use futures_util::{StreamExt, stream};
use jid::BareJid;
use muster_acme::{CHALLENGE_PATH, PROBE_ANSWER, PROBE_TOKEN};
use muster_actors::System;
use muster_config::{Kind, Listener, Role};
use muster_proto::ns;
use muster_proto::stanza::{IqType, Stanza};
use muster_proto::xml::el;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use url::Url;

use super::network::{ALPN_HTTP, Presented, Stream, connect_locally, exchange, http, in_time};
use super::{Check, Finding, Run, Severity};

/// The number of probes that run at the same time.
const CONCURRENCY: usize = 32;
/// The length of the longest text of another server that is shown, in characters.
const QUOTE_CHARS_MAX: usize = 200;

/// The protocol of an endpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Client,
    Server,
    Https,
    /// The HTTP challenge of ACME.
    Challenge,
}

/// A host and a port at which a name should be served.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) protocol: Protocol,
    /// The domain or the host name that the peer asks for.
    pub(super) name: String,
    pub(super) host: String,
    pub(super) port: u16,
    /// Whether XMPP connections begin with TLS.
    pub(super) is_direct: bool,
    pub(super) addresses: Vec<IpAddr>,
    /// The listener of this node, if the probe goes there and not to a published address.
    pub(super) listener: Option<Listener>,
}

impl Endpoint {
    pub(super) fn new(protocol: Protocol, name: &str, port: u16) -> Self {
        let host = jid::dns_name(name).into_owned();
        Self {
            protocol,
            name: name.to_owned(),
            host,
            port,
            is_direct: false,
            addresses: vec![],
            listener: None,
        }
    }

    fn check(&self) -> Check {
        if self.protocol == Protocol::Server {
            Check::Federation
        } else {
            Check::Ports
        }
    }

    fn purpose(&self) -> &'static str {
        match (self.protocol, self.is_direct) {
            (Protocol::Client, false) => "clients (STARTTLS)",
            (Protocol::Client, true) => "clients (direct TLS)",
            (Protocol::Server, false) => "other servers (STARTTLS)",
            (Protocol::Server, true) => "other servers (direct TLS)",
            (Protocol::Https, _) => "HTTPS",
            (Protocol::Challenge, _) => "ACME challenges",
        }
    }
}

pub(super) async fn check(run: &Run<'_>, endpoints: Vec<Endpoint>) {
    let config = run.config;
    if !config.federates() {
        let fix = "To reach other servers and push services, set federation.dns = true: see docs/federation.md.";
        run.add(
            Check::Federation,
            Severity::Skipped,
            "Federation is off.",
            fix,
        );
    } else if config.node.roles.contains(&Role::Edge)
        && config.listeners(Kind::Server).next().is_none()
    {
        let fix = "Add a [[listener]] with kind = \"server\" at port 5269.";
        run.add(
            Check::Federation,
            Severity::Warning,
            "This node accepts no connections of other servers.",
            fix,
        );
    }
    if run.system.is_none() {
        return check_binding(run);
    }
    if !run.is_local {
        let what = "The probes start on this machine. A firewall can still block connections from the Internet.";
        run.add(
            Check::Ports,
            Severity::Skipped,
            what,
            "Connect a client from another network to be sure.",
        );
    }
    let targets = endpoints
        .iter()
        .flat_map(|endpoint| endpoint.addresses.iter().map(move |ip| (endpoint, *ip)));
    let probes =
        stream::iter(targets).for_each_concurrent(CONCURRENCY, |(endpoint, ip)| async move {
            let address = SocketAddr::new(ip, endpoint.port);
            let connect = async {
                match &endpoint.listener {
                    Some(listener) => connect_locally(listener).await,
                    None => Ok(Box::new(TcpStream::connect(address).await?) as Stream),
                }
            };
            match in_time(connect).await {
                Ok(stream) => report_answer(
                    run,
                    endpoint,
                    address,
                    in_time(probe(run, endpoint, stream)).await,
                ),
                Err(error) => report_unreachable(run, endpoint, address, &error),
            }
        });
    probes.await;
}

/// Checks that the addresses of a node that does not run are free.
fn check_binding(run: &Run<'_>) {
    run.add(
        Check::Ports,
        Severity::Skipped,
        "No connections were tried, because the node does not run.",
        "",
    );
    // The nodes of one machine can share the address of uploads.
    for listener in run
        .config
        .listeners
        .iter()
        .filter(|it| ![Kind::Gossip, Kind::Upload].contains(&it.kind))
    {
        let address = listener.address;
        let port = listener.address.port();
        let Err(error) = std::net::TcpListener::bind(address) else {
            continue;
        };
        let fix = match error.kind() {
            ErrorKind::AddrInUse => {
                format!(
                    "Unless it is this node, stop the program that `ss -lntp sport = :{port}` shows."
                )
            }
            ErrorKind::AddrNotAvailable => {
                "Give the listener an address of this machine.".to_owned()
            }
            // The service can have a capability that this command lacks.
            _ => continue,
        };
        run.add(
            Check::Ports,
            Severity::Warning,
            format!("A listener cannot use {address}: {error}."),
            fix,
        );
    }
}

fn report_unreachable(run: &Run<'_>, endpoint: &Endpoint, address: SocketAddr, error: &io::Error) {
    let port = endpoint.port;
    let purpose = endpoint.purpose();
    let (level, fix) = match error.kind() {
        ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable if address.is_ipv6() => (
            Severity::Warning,
            "This machine has no IPv6 route. Remove the AAAA record, unless a load balancer has this address.".to_owned(),
        ),
        ErrorKind::TimedOut => (
            Severity::Warning,
            format!(
                "Open TCP port {port} in the firewall. Some routers do not forward connections from inside to their public \
                 address; then try it from another network."
            ),
        ),
        _ => (
            Severity::Error,
            format!("Check that the DNS record has the address of this server, and that a listener or a proxy has port {port} there."),
        ),
    };
    run.add(
        endpoint.check(),
        level,
        format!("{address} cannot be reached for {purpose}: {error}."),
        fix,
    );
}

fn report_answer(
    run: &Run<'_>,
    endpoint: &Endpoint,
    address: SocketAddr,
    answer: io::Result<Option<Presented>>,
) {
    let name = &endpoint.name;
    let purpose = endpoint.purpose();
    let presented = match answer {
        Ok(presented) => presented,
        Err(error) => {
            let what = format!("{address} does not serve {name} for {purpose}: {error}.");
            let fix = "Check that the DNS records lead to this server, and that the port has a listener of this kind. A proxy \
                       and its listener must agree on proxy_protocol.";
            return run.add(endpoint.check(), Severity::Error, what, fix);
        }
    };
    let own = run.certificates.select(Some(&jid::dns_name(name)));
    // The problems of this node's own certificate are reported once, and not for each port.
    let other = presented
        .filter(|presented| own.is_none_or(|own| presented.leaf.as_ref() != Some(&own.leaf)));
    if let Some(why) = other.as_ref().and_then(|other| other.error) {
        let what = format!(
            "{address} presents an invalid certificate for {name}, which is not that of this node: {why}."
        );
        let fix = "Replace the certificate of the proxy or the node at that address, or correct the DNS record.";
        run.add(Check::Certificates, Severity::Error, what, fix);
    }
    let note = if other.is_some() {
        " Its certificate is not that of this node."
    } else {
        ""
    };
    run.pass(
        endpoint.check(),
        format!("{address} serves {name} for {purpose}.{note}"),
    );
}

/// Speaks the protocol of an endpoint. Returns the certificate, if the protocol has TLS.
async fn probe(
    run: &Run<'_>,
    endpoint: &Endpoint,
    mut stream: Stream,
) -> io::Result<Option<Presented>> {
    let host = jid::dns_name(&endpoint.name);
    let url = |base: String| Url::parse(&base).map_err(io::Error::other);
    let (namespace, alpn): (_, &[u8]) = match endpoint.protocol {
        Protocol::Client => ("jabber:client", b"\x0bxmpp-client"),
        Protocol::Server => ("jabber:server", b"\x0bxmpp-server"),
        Protocol::Https => {
            let (stream, presented) = run.network.encrypt(stream, &host, ALPN_HTTP).await?;
            return match http(
                stream,
                "GET",
                &url(format!("https://{host}:{}/", endpoint.port))?,
                "",
            )
            .await?
            .status
            {
                421 => Err(io::Error::other(
                    "the name is not in the hosts of the listener",
                )),
                status @ 500.. => Err(io::Error::other(format!("the answer has status {status}"))),
                _ => Ok(Some(presented)),
            };
        }
        Protocol::Challenge => {
            let url = url(format!(
                "http://{host}:{}{CHALLENGE_PATH}{PROBE_TOKEN}",
                endpoint.port
            ))?;
            let response = http(stream, "GET", &url, "").await?;
            return if response.body.contains(PROBE_ANSWER) {
                Ok(None)
            } else {
                Err(io::Error::other(format!(
                    "no listener with serves = [\"acme\"] answers (status {})",
                    response.status
                )))
            };
        }
    };
    if !endpoint.is_direct {
        open_stream(&mut stream, namespace, &endpoint.name).await?;
        let answer = exchange(
            &mut stream,
            &format!("<starttls xmlns='{}'/>", ns::TLS),
            |it| it.ends_with('>'),
        )
        .await?;
        if !answer.contains("<proceed") {
            return Err(io::Error::other("STARTTLS is refused"));
        }
    }
    let (mut stream, presented) = run
        .network
        .encrypt(stream, &host, if endpoint.is_direct { alpn } else { b"" })
        .await?;
    open_stream(&mut stream, namespace, &endpoint.name).await?;
    stream.write_all(b"</stream:stream>").await?;
    Ok(Some(presented))
}

/// Sends a stream header, and waits for the features.
async fn open_stream(stream: &mut Stream, namespace: &str, to: &str) -> io::Result<()> {
    let header = format!(
        "<stream:stream xmlns='{namespace}' xmlns:stream='{}' to='{to}' version='1.0'>",
        ns::STREAM
    );
    let has_features = |answer: &str| answer.contains("</stream:features>");
    match exchange(stream, &header, |answer| {
        has_features(answer) || answer.contains("</stream:error>")
    })
    .await?
    {
        answer if has_features(&answer) => Ok(()),
        answer if answer.contains("host-unknown") => Err(io::Error::other(
            "the server there does not have this domain",
        )),
        _ => Err(io::Error::other("no XMPP stream of this kind was opened")),
    }
}

/// Pings another domain by federation (XEP-0199). The rules of federation decide where
/// the node may connect.
pub async fn ping(system: &System, domain: BareJid) -> Finding {
    let options = &*system.options();
    let failed = |why: &str, fix| {
        Check::Federation.finding(
            Severity::Error,
            format!("{domain} does not answer a ping: {why}"),
            fix,
        )
    };
    if options.host(domain.as_str()).is_some()
        || !options.federation.rules().reaches(domain.as_str())
    {
        let fix = "Name the domain of another server. Check dns, allow and deny in [federation].";
        return failed("it is local, or the rules of federation exclude it.", fix);
    }
    let fix = "Check outgoing connections to port 5269. The other server must also reach this one, or trust its certificate. \
               The log has the reason.";
    let request = Stanza::iq(IqType::Get, "", Some(&el("ping", ns::PING))).with_to(domain.clone());
    let Ok(answer) = system.request(request).await else {
        return failed("no answer came in time.", fix);
    };
    let error = answer.child("error", ns::CLIENT);
    let details = || error.iter().flat_map(|error| error.children());
    // These errors come from a server that has received the ping, and does not support it.
    match details()
        .map(|child| child.name())
        .find(|name| *name != "text")
    {
        None | Some("service-unavailable" | "feature-not-implemented") => Check::Federation
            .finding(
                Severity::Ok,
                format!("{domain} answers a ping, so stanzas pass in both directions."),
                "",
            ),
        Some(condition) => {
            let text = details()
                .find(|child| child.name() == "text")
                .map(|text| text.text())
                .unwrap_or_default();
            let text: String = text
                .chars()
                .filter(|c| !c.is_control())
                .take(QUOTE_CHARS_MAX)
                .collect();
            let fix = if text.contains("no valid certificate") {
                "Ask its operator for a valid certificate, or name its authority in federation.ca. To send without that \
                 check, set peer.DOMAIN.certificates=wanted: see docs/federation.md."
            } else {
                fix
            };
            failed(format!("{condition}. {text}").trim_end(), fix)
        }
    }
}
