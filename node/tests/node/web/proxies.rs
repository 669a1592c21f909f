//! Listeners behind proxies: each kind reads the address of the client, limits it, and
//! trusts only its proxies.

use super::*;
use crate::start_node;

const ROMEO: &str = "192.0.2.1";
const TYBALT: &str = "2001:db8::2";
const HTTPS: &str = "X-Forwarded-Proto: https\r\n";

/// A node with these listeners. An address can have one connection without a session.
fn node_with(folder: &std::path::Path, listeners: &[(&str, &str)]) -> Running {
    write_certificate(folder);
    let mut text = "[node]\ndata = \"data\"\n[storage]\npath = \"db\"\n[[domain]]\nname = \"capulet.lit\"\n\
         [tls]\ncertificate = \"tls.crt\"\nkey = \"tls.key\"\n[limits]\nconnections_per_address_max = 1\n"
        .to_owned();
    if listeners.iter().any(|(kind, _)| *kind == "upload") {
        text += "[upload]\nstore = \"directory\"\ndirectory = \"files\"\nurl = \"https://capulet.lit\"\n";
    }
    for (kind, more) in listeners {
        let free = free_address();
        text += &format!("[[listener]]\nkind = \"{kind}\"\naddress = \"{free}\"\n{more}\n");
    }
    start_node(Config::parse(&folder.join("muster.toml"), &text, &[]).unwrap())
}

fn proxied(address: SocketAddr, client: &str) -> TcpStream {
    let (family, own) = if client.contains(':') {
        ("TCP6", "::1")
    } else {
        ("TCP4", "127.0.0.1")
    };
    let mut tcp = dial(address);
    tcp.write_all(format!("PROXY {family} {client} {own} 4711 5222\r\n").as_bytes())
        .unwrap();
    tcp
}

fn with_tls(tcp: TcpStream) -> Option<SslStream<TcpStream>> {
    let mut connector = SslConnector::builder(SslMethod::tls_client()).unwrap();
    connector.set_verify(SslVerifyMode::NONE);
    connector.build().connect("capulet.lit", tcp).ok()
}

/// Whether the node answers a stream header.
fn opens(stream: &mut (impl Read + Write), namespace: &str) -> bool {
    let header = format!(
        "<stream:stream xmlns='{namespace}' xmlns:stream='http://etherx.jabber.org/streams' to='capulet.lit' version='1.0'>"
    );
    stream.write_all(header.as_bytes()).is_ok() && matches!(stream.read(&mut [0]), Ok(1))
}

fn status(stream: &mut (impl Read + Write), path: &str, more: &str) -> String {
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{more}\r\n").as_bytes())
        .unwrap();
    until(stream, "\r\n\r\n")[9..12].to_owned()
}

#[test]
#[ignore = "slow: make test-all"]
fn the_proxy_protocol_names_the_clients_of_all_listeners() {
    let folder = tempfile::tempdir().unwrap();
    let trusting = "proxies = [\"127.0.0.1\"]\nproxy_protocol = true";
    let direct = format!("{trusting}\ntls = \"direct\"");
    let small = format!("{direct}\nconnections_max = 4");
    let other = "proxies = [\"10.0.0.0/8\"]\nproxy_protocol = true\nrate_limited = false";
    let listeners = [
        ("client", trusting),
        ("client", &direct),
        ("client", other),
        ("server", trusting),
    ];
    let more = [
        ("component", trusting),
        ("http", &small),
        ("upload", &small),
    ];
    let running = node_with(folder.path(), &[&listeners[..], &more].concat());
    let clients = running.addresses(Kind::Client);

    let _silent = dial(clients[0]);
    let mut held = [proxied(clients[0], ROMEO), proxied(clients[0], TYBALT)];
    assert!(
        held.iter_mut().all(|tcp| opens(tcp, "jabber:client")),
        "the proxy is not one client"
    );
    for (kind, namespace, free) in [
        (Kind::Client, "jabber:client", "192.0.2.3"),
        (Kind::Server, "jabber:server", "192.0.2.4"),
        (Kind::Component, "jabber:component:accept", "192.0.2.5"),
    ] {
        let address = running.addresses(kind)[0];
        assert!(opens(&mut proxied(address, free), namespace), "{kind:?}");
        assert!(
            !opens(&mut proxied(address, ROMEO), namespace),
            "{kind:?}: the client is at its limit"
        );
        assert!(
            !opens(&mut dial(address), namespace),
            "{kind:?}: a proxy must send a header"
        );
    }
    let tls = |address, client| with_tls(proxied(address, client));
    assert!(opens(
        &mut tls(clients[1], "192.0.2.6").unwrap(),
        "jabber:client"
    ));
    assert!(tls(clients[1], TYBALT).is_none());

    assert!(
        opens(&mut dial(clients[2]), "jabber:client"),
        "another source needs no header"
    );
    until(&mut proxied(clients[2], "192.0.2.7"), "<stream:error");

    let web = running.addresses(Kind::Http)[0];
    let upgrade = "Sec-WebSocket-Protocol: xmpp\r\nX-Forwarded-For: 192.0.2.99\r\n";
    let answer = shake_hands(
        &mut tls(web, ROMEO).unwrap(),
        "/xmpp-websocket",
        "localhost",
        upgrade,
    );
    assert!(answer.starts_with("HTTP/1.1 429 "), "{answer}");
    let upload = running.addresses(Kind::Upload)[0];
    let mut oldest = tls(upload, ROMEO).unwrap();
    let _second = tls(upload, ROMEO).unwrap();
    assert!(!lists_limit(&running, AddressLimit::HttpConnections));
    assert_eq!(
        status(&mut tls(upload, ROMEO).unwrap(), "/nothing", ""),
        "404"
    );
    assert!(
        lists_limit(&running, AddressLimit::HttpConnections),
        "a client gets half of the connections"
    );
    assert!(
        !matches!(oldest.read(&mut [0]), Ok(1)),
        "the third connection has replaced the first"
    );
    assert_eq!(
        status(&mut tls(upload, TYBALT).unwrap(), "/nothing", ""),
        "404"
    );
    assert_eq!(
        status(&mut tls(web, "127.0.0.1").unwrap(), "/metrics", ""),
        "404",
        "no client is local"
    );
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn a_network_with_slow_requests_cannot_take_all_connections_of_a_listener() {
    let folder = tempfile::tempdir().unwrap();
    let listener =
        "proxies = [\"127.0.0.1\"]\nproxy_protocol = true\ntls = \"direct\"\nconnections_max = 16";
    let running = node_with(folder.path(), &[("http", listener)]);
    let web = running.addresses(Kind::Http)[0];
    let slow = |host: u8| {
        let mut tls = with_tls(proxied(web, &format!("198.51.100.{host}"))).unwrap();
        let head = "POST /http-bind HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n";
        tls.write_all(head.as_bytes()).unwrap();
        until(&mut tls, "100 Continue\r\n\r\n");
        tls
    };
    let mut flood = [1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 2, 3, 3, 3].map(slow);
    let mut user = with_tls(proxied(web, ROMEO)).unwrap();
    assert_eq!(status(&mut user, "/nothing", ""), "404");
    assert!(
        until(&mut flood[7], "\r\n").starts_with("HTTP/1.1 503"),
        "the newest request of the largest address"
    );
    drop(flood);
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn unfinished_bodies_of_many_networks_leave_memory_for_another_one() {
    let folder = tempfile::tempdir().unwrap();
    let running = node_with(folder.path(), &[("http", "proxies = [\"127.0.0.0/8\"]")]);
    // The body has less than BOSH accepts before a login, and needs three permits.
    let body = format!(
        "<body xmlns='http://jabber.org/protocol/httpbind' sid='0'>{}</body>",
        " ".repeat(60_000)
    );
    let post = |client: &str, sent: &str| {
        let mut tcp = dial(running.addresses(Kind::Http)[0]);
        let head = format!(
            "POST /http-bind HTTP/1.1\r\nHost: localhost\r\nX-Forwarded-For: {client}\r\n{HTTPS}"
        );
        tcp.write_all(format!("{head}Content-Length: {}\r\n\r\n{sent}", body.len()).as_bytes())
            .unwrap();
        tcp
    };
    let flood =
        Vec::from_iter((0..660).map(|it| post(&format!("198.51.{}.1", it / 55), &body[..60_000])));
    muster_kit::wait_until(|| {
        flood.iter().any(|mut tcp| {
            let mut status = [0; 12];
            tcp.set_nonblocking(true).unwrap();
            tcp.read(&mut status).is_ok() && &status == b"HTTP/1.1 503"
        })
    });
    assert!(until(&mut post(ROMEO, &body), "\r\n").starts_with("HTTP/1.1 200"));
    drop(flood);
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn tls_on_a_listener_for_files_waits_in_the_admission_queue() {
    let folder = tempfile::tempdir().unwrap();
    let listener = "proxies = [\"127.0.0.1\"]\nproxy_protocol = true\ntls = \"direct\"\nconnections_max = 9999";
    let running = node_with(folder.path(), &[("upload", listener)]);
    let system = running.system().unwrap();
    let mut stalled = Vec::new();
    muster_kit::wait_until(|| {
        for host in 0..100 {
            stalled.push(proxied(
                running.addresses(Kind::Upload)[0],
                &format!("198.51.100.{host}"),
            ));
            // The first byte of a TLS handshake.
            stalled.last().unwrap().write_all(&[22]).unwrap();
        }
        system.admission_queue().waiting() > 0
    });
    drop(stalled);
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn an_http_proxy_names_the_clients_of_websockets_and_bosh() {
    let folder = tempfile::tempdir().unwrap();
    let running = node_with(folder.path(), &[("http", "proxies = [\"127.0.0.0/8\"]")]);
    let web = running.addresses(Kind::Http)[0];
    let websocket = |client: &str, scheme: &str| {
        let more = format!(
            "Sec-WebSocket-Protocol: xmpp\r\nX-Forwarded-For: 198.51.100.1, {client}\r\n{scheme}"
        );
        let mut tcp = dial(web);
        (
            shake_hands(&mut tcp, "/xmpp-websocket", "localhost", &more)[9..12].to_owned(),
            tcp,
        )
    };
    let mut held = [websocket(ROMEO, HTTPS), websocket(TYBALT, HTTPS)];
    for (status, tcp) in &mut held {
        assert_eq!(status, "101");
        say(tcp, OPEN);
        until(tcp, "</stream:features>");
    }
    assert_eq!(websocket(ROMEO, HTTPS).0, "429");
    assert_eq!(
        websocket("192.0.2.3", "").0,
        "403",
        "the client has not used TLS"
    );
    assert_eq!(websocket("unknown", HTTPS).0, "400");

    for (client, expected) in [(ROMEO, "policy-violation"), ("192.0.2.4", " sid=")] {
        let body = "<body xmlns='http://jabber.org/protocol/httpbind' xmlns:xmpp='urn:xmpp:xbosh' rid='1' \
                    to='capulet.lit' hold='1' wait='5' ver='1.6' xmpp:version='1.0'/>";
        let head = format!(
            "POST /http-bind HTTP/1.1\r\nHost: localhost\r\nX-Forwarded-For: {client}\r\n{HTTPS}"
        );
        let mut tcp = dial(web);
        tcp.write_all(format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes())
            .unwrap();
        until(&mut tcp, expected);
    }
    assert_eq!(status(&mut dial(web), "/ready", ""), "200");
    assert_eq!(
        status(&mut dial(web), "/api/v1/status", HTTPS),
        "404",
        "the admin API is not a default here"
    );
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn settings_that_would_trust_outside_clients_are_refused() {
    for (listener, expected) in [
        (
            "kind = \"client\"\ntls = \"none\"\nproxies = [\"::1\"]\nproxy_protocol = true",
            "in the clear",
        ),
        (
            "kind = \"http\"\nserves = [\"bosh\"]\nproxies = [\"::1\"]\nproxy_protocol = true",
            "in the clear",
        ),
        (
            "kind = \"component\"\nproxy_protocol = true",
            "needs proxies",
        ),
        ("kind = \"component\"\nproxies = [\"::1\"]", "has no effect"),
        (
            "kind = \"health\"\nproxies = [\"::1\"]",
            "not for a listener of this kind",
        ),
        (
            "kind = \"http\"\nproxies = [\"lb.example.org\"]",
            "neither an IP address",
        ),
    ] {
        let text = format!(
            "[[domain]]\nname = \"capulet.lit\"\n[[listener]]\naddress = \"127.0.0.1:1\"\n{listener}"
        );
        let error = Config::parse("muster.toml".as_ref(), &text, &[])
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{listener}: {error}");
    }
}
