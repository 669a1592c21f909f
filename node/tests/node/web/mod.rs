//! HTTP listeners: WebSockets and their access rules, BOSH, and request bodies.

mod budget;
mod paths;
mod proxies;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use muster_actors::AddressLimit;
use muster_config::{Config, Kind};
use muster_kit::free_address;
use muster_server::node::Running;
use openssl::ssl::{SslConnector, SslMethod, SslStream, SslVerifyMode};

use crate::{make_private, start_node};

const OPEN: &str =
    "<open xmlns='urn:ietf:params:xml:ns:xmpp-framing' to='capulet.lit' version='1.0'/>";

fn write_certificate(folder: &std::path::Path) {
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::new(vec!["capulet.lit".to_owned()]).unwrap();
    std::fs::write(
        folder.join("tls.crt"),
        certificate.self_signed(&key).unwrap().pem(),
    )
    .unwrap();
    std::fs::write(folder.join("tls.key"), key.serialize_pem()).unwrap();
    make_private(folder.join("tls.key"));
}

/// A node with an HTTP listener in the clear, and one with TLS.
fn node(folder: &std::path::Path) -> (Running, SocketAddr, SocketAddr) {
    node_with_threads(folder, 2)
}

/// The same, with this number of threads for the first listener.
fn node_with_threads(
    folder: &std::path::Path,
    threads: usize,
) -> (Running, SocketAddr, SocketAddr) {
    write_certificate(folder);
    let text = format!(
        "[node]\ndata = \"data\"\n[storage]\npath = \"db\"\n[[domain]]\nname = \"capulet.lit\"\nanonymous = true\n\
         [[listener]]\nkind = \"http\"\naddress = \"{}\"\nthreads = {threads}\norigins = [\"https://friar.example\"]\n\
         websockets = [\"wss://b.example/xmpp-websocket\"]\n\
         [[listener]]\nkind = \"http\"\naddress = \"{}\"\ntls = \"direct\"\nserves = [\"websocket\"]\n\
         [[listener]]\nkind = \"http\"\naddress = \"{}\"\nserves = [\"dashboard\"]\n\
         [[listener]]\nkind = \"upload\"\naddress = \"{}\"\nconnections_max = 64\ntls = \"direct\"\n\
         [upload]\nstore = \"directory\"\ndirectory = \"files\"\nurl = \"https://capulet.lit\"\n\
         [tls]\ncertificate = \"tls.crt\"\nkey = \"tls.key\"\n",
        free_address(),
        free_address(),
        free_address(),
        free_address()
    );
    let running = start_node(Config::parse(&folder.join("muster.toml"), &text, &[]).unwrap());
    let addresses = running.addresses(Kind::Http);
    (running, addresses[0], addresses[1])
}

fn dial(address: SocketAddr) -> TcpStream {
    let tcp = TcpStream::connect(address).unwrap();
    tcp.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    tcp
}

fn until(stream: &mut impl Read, end: &str) -> String {
    let mut heard = Vec::new();
    while !heard
        .windows(end.len())
        .any(|bytes| bytes == end.as_bytes())
    {
        let mut bytes = [0; 4096];
        let count = stream.read(&mut bytes).unwrap();
        assert!(
            count > 0,
            "{end} should have come, but: {}",
            String::from_utf8_lossy(&heard)
        );
        heard.extend_from_slice(&bytes[..count]);
    }
    String::from_utf8_lossy(&heard).into_owned()
}

fn encrypt(address: SocketAddr, protocols: &[u8]) -> SslStream<TcpStream> {
    let mut connector = SslConnector::builder(SslMethod::tls_client()).unwrap();
    connector.set_verify(SslVerifyMode::NONE);
    connector.set_alpn_protos(protocols).unwrap();
    connector
        .build()
        .connect("capulet.lit", dial(address))
        .unwrap()
}

/// Asks for a WebSocket, and yields the head of the answer.
fn shake_hands(stream: &mut (impl Read + Write), path: &str, host: &str, more: &str) -> String {
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{more}\r\n"
    );
    stream.write_all(request.as_bytes()).unwrap();
    until(stream, "\r\n\r\n")
}

/// Sends a message with a mask that changes nothing.
fn say(stream: &mut impl Write, text: &str) {
    let len = u8::try_from(text.len()).unwrap();
    let header = if len < 126 {
        vec![0x81, 0x80 | len]
    } else {
        vec![0x81, 0xfe, 0, len]
    };
    stream
        .write_all(&[&header, &[0; 4][..], text.as_bytes()].concat())
        .unwrap();
}

fn log_in(mut stream: impl Read + Write) {
    let answer = shake_hands(
        &mut stream,
        "/xmpp-websocket",
        "capulet.lit",
        "Sec-WebSocket-Protocol: chat, xmpp\r\n",
    );
    assert!(answer.starts_with("HTTP/1.1 101 "), "{answer}");
    assert!(
        answer.contains("sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"),
        "{answer}"
    );
    assert!(
        answer.contains("sec-websocket-protocol: xmpp\r\n"),
        "{answer}"
    );
    say(&mut stream, OPEN);
    let features = until(&mut stream, "</stream:features>");
    assert!(features.contains("<mechanism>ANONYMOUS</mechanism>"));
    assert!(
        !["-PLUS", "-EXPR", "-ENDP", "channel-binding"]
            .iter()
            .any(|it| features.contains(it)),
        "{features}"
    );
    say(
        &mut stream,
        "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='ANONYMOUS'/>",
    );
    until(&mut stream, "<success");
    say(&mut stream, OPEN);
    until(&mut stream, "</stream:features>");
    say(
        &mut stream,
        "<iq xmlns='jabber:client' type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>",
    );
    until(&mut stream, "</iq>");
}

#[test]
#[ignore = "slow: make test-all"]
fn browsers_log_in_by_websocket_if_their_page_may() {
    let folder = tempfile::tempdir().unwrap();
    let (running, clear, encrypted) = node(folder.path());
    log_in(dial(clear));
    // Browsers offer nothing else for a WebSocket.
    log_in(encrypt(encrypted, b"\x08http/1.1"));

    let status = |path: &str, host: &str, more: &str| {
        let protocol = "Sec-WebSocket-Protocol: xmpp\r\n";
        let answer = shake_hands(&mut dial(clear), path, host, &format!("{protocol}{more}"));
        answer[9..12].parse::<u16>().unwrap()
    };
    for (origin, expected) in [
        ("http://localhost:5280", 101),
        ("https://capulet.lit", 101),
        ("https://friar.example", 101),
        ("https://b.example", 101),
        ("https://tybalt.example", 403),
        ("null", 403),
    ] {
        let origin = format!("Origin: {origin}\r\n");
        assert_eq!(
            status("/xmpp-websocket", "localhost:5280", &origin),
            expected,
            "{origin}"
        );
    }
    assert_eq!(
        status(
            "/xmpp-websocket",
            "tybalt.example",
            "Origin: http://tybalt.example\r\n"
        ),
        421
    );
    assert_eq!(status("/metrics", "localhost", ""), 404);
    let without = shake_hands(&mut dial(clear), "/xmpp-websocket", "localhost", "");
    assert!(without.starts_with("HTTP/1.1 400 "), "{without}");
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn http_2_is_not_served() {
    let folder = tempfile::tempdir().unwrap();
    let (running, _, encrypted) = node(folder.path());
    assert_eq!(
        encrypt(encrypted, b"\x02h2").ssl().selected_alpn_protocol(),
        None
    );
    let mut stream = encrypt(encrypted, b"\x02h2\x08http/1.1");
    assert_eq!(
        stream.ssl().selected_alpn_protocol(),
        Some(&b"http/1.1"[..])
    );
    stream
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        .unwrap();
    assert!(until(&mut stream, "\r\n").starts_with("HTTP/1.1 400 "));
    running.stop().unwrap();
}

/// Sends a BOSH request.
fn start_post(address: SocketAddr, body: &str) -> TcpStream {
    start_post_with(address, "close", body)
}

/// The same with this value of the header `Connection`.
fn start_post_with(address: SocketAddr, connection: &str, body: &str) -> TcpStream {
    let mut stream = dial(address);
    let body = format!("<body xmlns='http://jabber.org/protocol/httpbind' {body}</body>");
    let length = body.len();
    write!(
        stream,
        "POST /http-bind HTTP/1.1\r\nHost: localhost\r\nConnection: {connection}\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .unwrap();
    stream
}

/// Sends a BOSH request and yields the body of the answer.
fn post(address: SocketAddr, body: &str) -> String {
    let mut answer = String::new();
    start_post(address, body)
        .read_to_string(&mut answer)
        .unwrap();
    answer.split_once("\r\n\r\n").unwrap().1.to_owned()
}

/// A client of BOSH with an anonymous account.
struct BoshClient {
    address: SocketAddr,
    sid: String,
    rid: u64,
    jid: String,
}

impl BoshClient {
    fn login(address: SocketAddr) -> Self {
        let opened = post(address, "to='capulet.lit' rid='1' wait='10'>");
        assert!(
            opened.contains("ANONYMOUS") && !opened.contains("<open"),
            "{opened}"
        );
        let sid = opened
            .split_once("sid='")
            .and_then(|(_, rest)| rest.split_once('\''))
            .unwrap()
            .0;
        let mut client = Self {
            address,
            sid: sid.into(),
            rid: 1,
            jid: String::new(),
        };
        let auth = "><auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='ANONYMOUS'>=</auth>";
        client.exchange(auth, "<success");
        client.exchange(" xmlns:xmpp='urn:xmpp:xbosh' xmpp:restart='true'>", "<bind");
        let bind = "><iq xmlns='jabber:client' type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>";
        let bound = client.exchange(bind, "</jid>");
        client.jid = bound
            .split_once("<jid>")
            .and_then(|(_, rest)| rest.split_once('<'))
            .unwrap()
            .0
            .into();
        client
    }

    /// Sends a request, and polls until the answers contain the expected text.
    fn exchange(&mut self, mut request: &str, expected: &str) -> String {
        let mut answers = String::new();
        let last = self.rid + 4;
        while !answers.contains(expected) {
            assert!(
                self.rid < last,
                "{expected} should have come, but: {answers}"
            );
            self.rid += 1;
            answers += &post(
                self.address,
                &format!("sid='{}' rid='{}'{request}", self.sid, self.rid),
            );
            request = ">";
        }
        assert!(!answers.contains('\0'), "{answers}");
        answers
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn bosh_loses_nothing_when_a_held_request_is_closed() {
    let folder = tempfile::tempdir().unwrap();
    // A thread closes the socket just before it drops the request. A second thread could answer
    // that request in between.
    let (running, clear, _) = node_with_threads(folder.path(), 1);
    let mut sender = BoshClient::login(clear);
    for (is_managed, repeats) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut client = BoshClient::login(clear);
        if is_managed {
            client.exchange("><enable xmlns='urn:xmpp:sm:3'/>", "<enabled");
        }
        let mut held = start_post(
            clear,
            &format!("sid='{}' rid='{}'>", client.sid, client.rid + 1),
        );
        held.shutdown(std::net::Shutdown::Write).unwrap();
        // The node closes its side when it has noticed.
        let mut answer = String::new();
        held.read_to_string(&mut answer).unwrap();
        assert_eq!(answer, "");
        // The error comes after the receiver's session has handled the message.
        let to = &client.jid;
        let account = client.jid.split('/').next().unwrap();
        let message =
            format!("<message xmlns='jabber:client' to='{to}'><body>meanwhile</body></message>");
        let fence = format!(
            "<iq xmlns='jabber:client' type='get' id='fence' to='{account}'><a xmlns='b'/></iq>"
        );
        sender.exchange(&format!(">{message}{fence}"), "fence");
        client.rid += u64::from(!repeats);
        assert_eq!(
            client
                .exchange(">", "meanwhile")
                .matches("meanwhile")
                .count(),
            1
        );
    }
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn large_bosh_requests_of_a_stranger_wait_in_the_admission_queue() {
    let folder = tempfile::tempdir().unwrap();
    let (running, address, _) = node(folder.path());
    let system = running.system().unwrap();
    let body = " ".repeat(60_000);
    let request = format!(
        "POST /http-bind HTTP/1.1\r\nHost: localhost\r\nContent-Length: 60000\r\n\r\n{body}"
    );

    // The only connection has had its own turn, so only its requests can wait.
    let mut stream = dial(address);
    let mut exchange = move || {
        stream.write_all(request.as_bytes()).unwrap();
        until(&mut stream, "bad-request");
    };
    exchange();

    let (is_running, has_ended) = std::sync::mpsc::channel::<()>();
    let stranger = std::thread::spawn(move || {
        while has_ended.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
            exchange();
        }
    });
    muster_kit::wait_until(|| system.admission_queue().waiting() > 0);

    drop(is_running);
    stranger.join().unwrap();
    running.stop().unwrap();
}

/// Whether the node lists an address at this limit.
fn lists_limit(running: &Running, limit: AddressLimit) -> bool {
    running
        .system()
        .unwrap()
        .limited_addresses()
        .iter()
        .any(|entry| entry.limit == limit)
}

#[test]
#[ignore = "slow: make test-all"]
fn the_xml_of_bosh_costs_more_than_its_size() {
    let folder = tempfile::tempdir().unwrap();
    let (running, address, _) = node(folder.path());
    let client = BoshClient::login(address);
    let malformed = format!(
        "sid='{}' rid='{}'><<{}",
        client.sid,
        client.rid + 1,
        " ".repeat(250_000)
    );

    // By their size alone, all these requests would fit into the burst of one address.
    let is_limited = (0..40).any(|_| {
        assert!(post(address, &malformed).contains("bad-request"));
        lists_limit(&running, AddressLimit::HttpInput)
    });

    assert!(is_limited);
    running.stop().unwrap();
}

/// Begins a request whose body never arrives. Returns when the node has read its head.
fn start_slow_request(mut stream: TcpStream) -> TcpStream {
    let head = "POST /http-bind HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 99\r\n\r\n";
    stream.write_all(head.as_bytes()).unwrap();
    until(&mut stream, "100 Continue");
    stream
}

#[test]
#[ignore = "slow: make test-all"]
fn silent_or_slow_connections_keep_no_user_of_their_address_out() {
    let address_max = muster_config::Listener {
        kind: Kind::Http,
        ..Default::default()
    }
    .connection_limit()
        / 2;

    for begin in [std::convert::identity, start_slow_request] {
        let folder = tempfile::tempdir().unwrap();
        let (running, address, _) = node(folder.path());
        let receiver = BoshClient::login(address);
        let request = format!("sid='{}' rid='{}'>", receiver.sid, receiver.rid + 1);
        let mut poll = start_post_with(address, "keep-alive", &request);

        let _strangers = Vec::from_iter((0..address_max).map(|_| begin(dial(address))));

        let to = &receiver.jid;
        let message =
            format!("><message xmlns='jabber:client' to='{to}'><body>meanwhile</body></message>");
        let mut sender = BoshClient::login(address);
        sender.exchange(
            &format!(
                "{message}<iq xmlns='jabber:client' type='get' id='fence'><a xmlns='b'/></iq>"
            ),
            "fence",
        );

        // A replaced connection can still get its response, but that response closes it.
        let head = until(&mut poll, "\r\n\r\n");
        assert!(
            head.starts_with("HTTP/1.1 200") && !head.contains("connection: close"),
            "{head}"
        );
        assert!(lists_limit(&running, AddressLimit::HttpConnections));
        running.stop().unwrap();
    }
}

#[test]
#[ignore = "slow: make test-all"]
fn a_bosh_session_ends_with_a_wrong_request_id() {
    let folder = tempfile::tempdir().unwrap();
    let (running, clear, _) = node(folder.path());
    let too_high = post(clear, &format!("to='capulet.lit' rid='{}'>", u64::MAX));
    assert!(too_high.contains("condition='bad-request'"), "{too_high}");
    let unknown = post(clear, "sid='0' rid='1'>");
    assert!(unknown.contains("condition='item-not-found'"), "{unknown}");

    let opened = post(clear, "to='capulet.lit' rid='7' wait='1'>");
    let sid = opened
        .split_once("sid='")
        .and_then(|(_, rest)| rest.split_once('\''))
        .unwrap()
        .0;
    let ahead = post(clear, &format!("sid='{sid}' rid='70'>"));
    assert!(ahead.contains("condition='item-not-found'"), "{ahead}");
    let over = post(clear, &format!("sid='{sid}' rid='8'>"));
    assert!(over.contains("condition='item-not-found'"), "{over}");
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn a_bosh_session_carries_a_conversation_and_ends_with_a_stream_error() {
    let folder = tempfile::tempdir().unwrap();
    let (running, clear, _) = node(folder.path());
    let mut client = BoshClient::login(clear);
    let jid = client.jid.clone();
    // The first message is larger than the pipe between the session and its stream.
    let long = "a".repeat(40_000);
    let message =
        |body| format!("<message xmlns='jabber:client' to='{jid}'><body>{body}</body></message>");
    let received = client.exchange(
        &format!(">{}{}", message(long.as_str()), message("last")),
        "last",
    );
    assert!(received.contains(&format!("<body>{long}</body>")));
    let ended = client.exchange("><unknown xmlns='urn:example'/>", "<stream:error");
    assert!(
        ended.contains("type='terminate' condition='remote-stream-error'"),
        "{ended}"
    );
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn a_body_without_end_ends_the_connection() {
    let folder = tempfile::tempdir().unwrap();
    let (running, clear, _) = node(folder.path());
    let mut stream = dial(clear);
    let head = "POST /http-bind HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n";
    stream.write_all(head.as_bytes()).unwrap();
    let chunk = [&b"10000\r\n"[..], &[b'a'; 0x10000][..], &b"\r\n"[..]].concat();
    let taken = (0..1_000_000)
        .take_while(|_| stream.write_all(&chunk).is_ok())
        .count();
    assert!(taken < 1_000_000, "the node has read all chunks");
    running.stop().unwrap();
}

/// Sends a request without a body, and returns the head of the answer.
fn head(mut stream: impl Read + Write, request: &str, headers: &str) -> String {
    stream
        .write_all(
            format!("{request} HTTP/1.1\r\n{headers}\r\nContent-Length: 0\r\n\r\n").as_bytes(),
        )
        .unwrap();
    until(&mut stream, "\r\n\r\n")
}

#[test]
#[ignore = "slow: make test-all"]
fn only_built_in_pages_run_scripts() {
    let folder = tempfile::tempdir().unwrap();
    let (running, clear, _) = node(folder.path());
    for request in [
        "POST /http-bind",
        "GET /.well-known/host-meta",
        "GET /metrics",
        "GET /api/v1/accounts",
        "GET /none",
    ] {
        let answer = head(dial(clear), request, "Host: localhost");
        assert!(
            answer.contains("; sandbox") && answer.contains("nosniff"),
            "{request}: {answer}"
        );
    }
    for host in [
        "Host: localhost:\"/><script/>",
        "Host: localhost:x@remote.example",
        "Host: a&b.localhost",
    ] {
        assert!(
            head(dial(clear), "GET /.well-known/host-meta", host).starts_with("HTTP/1.1 4"),
            "{host}"
        );
    }
    let dashboard = running.addresses(Kind::Http)[2];
    let page = head(dial(dashboard), "GET /admin", "Host: localhost");
    let tag = page
        .lines()
        .find_map(|line| line.strip_prefix("etag: "))
        .unwrap();
    let cached = head(
        dial(dashboard),
        "GET /admin",
        &format!("Host: localhost\r\nIf-None-Match: {tag}"),
    );
    assert!(
        cached.starts_with("HTTP/1.1 304") && cached.contains("script-src 'self'"),
        "{cached}"
    );
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn only_a_development_cluster_offers_logins_without_a_password() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(
        folder.path().join("accounts"),
        "romeo@capulet.lit rosaline\n",
    )
    .unwrap();
    let (running, clear, _) = node(folder.path());
    let answer = head(
        dial(clear),
        "POST /chat/demo/romeo",
        "Host: localhost\r\nOrigin: http://localhost",
    );
    assert!(answer.starts_with("HTTP/1.1 404"), "{answer}");
    let mut stream = dial(clear);
    stream
        .write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .unwrap();
    assert!(!until(&mut stream, "</main>").contains("romeo"));
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn one_address_has_only_a_share_of_the_listener_for_files() {
    let folder = tempfile::tempdir().unwrap();
    let (running, ..) = node(folder.path());
    let address = running.addresses(Kind::Upload)[0];
    let hostile = || {
        use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
        let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        bind(&socket, &SocketAddr::from(([127, 0, 0, 2], 0))).unwrap();
        connect(&socket, &address).unwrap();
        TcpStream::from(socket)
    };
    let mut held: Vec<_> = (0..33).map(|_| hostile()).collect();
    assert_eq!(held[0].read(&mut [0]).unwrap(), 0);
    assert!(
        lists_limit(&running, AddressLimit::HttpConnections),
        "the address has used its share"
    );
    let answer = head(
        encrypt(address, b"\x02h2\x08http/1.1"),
        "GET /1/x/y",
        "Host: capulet.lit",
    );
    assert!(
        answer.starts_with("HTTP/1.1 404") && answer.contains("; sandbox"),
        "{answer}"
    );
    let without_tls = head(dial(address), "GET /1/x/y", "Host: localhost");
    assert!(
        without_tls.starts_with("HTTP/1.1 404"),
        "a loopback listener needs no TLS: {without_tls}"
    );
    drop(held);
    running.stop().unwrap();
}
