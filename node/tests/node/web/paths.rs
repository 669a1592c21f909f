//! The further paths of WebSocket and BOSH, which apps for another server use.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::*;
use crate::http_client;

const PATHS: &str = "websocket_paths = ['/ws', '/']\nbosh_paths = ['/bosh', '/http-bind', '/']";
const XMPP: &str = "Sec-WebSocket-Protocol: xmpp\r\n";
const PASSWORD: &str = "wherefore art thou";

/// The settings of a node with one HTTP listener, which has these further keys.
fn config(folder: &std::path::Path, keys: &str) -> Result<Config, muster_config::ConfigError> {
    let text = format!(
        "[node]\ndata = 'data'\n[storage]\npath = 'db'\n[[domain]]\nname = 'capulet.lit'\n\
         [[listener]]\nkind = 'http'\naddress = '{}'\n{keys}\n",
        free_address()
    );
    Config::parse(&folder.join("muster.toml"), &text, &[])
}

/// Starts such a node, and creates the account of Juliet.
fn node_with_juliet(folder: &std::path::Path, keys: &str) -> (Running, SocketAddr) {
    let config = config(folder, keys).unwrap();
    let running = start_node(config.clone());
    let address = running.addresses(Kind::Http)[0];

    let token = std::fs::read_to_string(config.admin_token_file()).unwrap();
    let account = serde_json::json!({"jid": "juliet@capulet.lit", "password": PASSWORD});
    let created = http_client()
        .post(format!("http://{address}/api/v1/accounts"))
        .header("authorization", format!("Bearer {}", token.trim()))
        .header("content-type", "application/json")
        .send(account.to_string())
        .unwrap();
    assert!(created.status().is_success(), "{created:?}");
    (running, address)
}

/// Juliet's login with PLAIN.
fn auth() -> String {
    let message = STANDARD.encode(format!("\0juliet\0{PASSWORD}"));
    format!("<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{message}</auth>")
}

/// The status of the response to a request for a WebSocket.
fn upgrade(address: SocketAddr, path: &str, more: &str) -> String {
    shake_hands(&mut dial(address), path, "localhost", more)[9..12].to_owned()
}

/// The whole response to a request. `target` is its method and its path.
fn request(address: SocketAddr, target: &str, more: &str, body: &str) -> String {
    let mut stream = dial(address);
    let request = format!(
        "{target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{more}Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();

    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// The status of the response to a request without a body.
fn status(address: SocketAddr, target: &str, more: &str) -> String {
    request(address, target, more, "")[9..12].to_owned()
}

#[test]
fn an_app_logs_in_by_websocket_at_a_further_path() {
    let folder = tempfile::tempdir().unwrap();
    let (running, address) = node_with_juliet(folder.path(), PATHS);

    for (path, protocol) in [
        ("/ws", XMPP),
        ("/ws/?app=1.2", XMPP),
        ("//ws/v2", XMPP),
        ("/", XMPP),
        ("/ws", ""),
        ("/xmpp-websocket", XMPP),
    ] {
        let mut stream = dial(address);
        let head = shake_hands(&mut stream, path, "localhost", protocol);
        assert!(head.starts_with("HTTP/1.1 101 "), "{path}: {head}");
        // A client closes the connection if the server names a subprotocol that it has not offered.
        assert_eq!(
            head.contains("sec-websocket-protocol"),
            protocol == XMPP,
            "{head}"
        );

        say(&mut stream, OPEN);
        until(&mut stream, "</stream:features>");
        say(&mut stream, &auth());
        until(&mut stream, "<success");
    }

    let foreign = format!("{XMPP}Origin: https://tybalt.example\r\n");
    for (path, more, expected) in [
        ("/wss", XMPP, "404"),
        ("/bosh", XMPP, "404"),
        ("/live", XMPP, "404"),
        ("/ws", "Sec-WebSocket-Protocol: mqtt\r\n", "400"),
        ("/xmpp-websocket", "", "400"),
        ("/ws", foreign.as_str(), "403"),
    ] {
        assert_eq!(upgrade(address, path, more), expected, "{path} {more}");
    }
    let misdirected = shake_hands(&mut dial(address), "/ws", "tybalt.example", XMPP);
    assert!(misdirected.starts_with("HTTP/1.1 421 "), "{misdirected}");
    running.stop().unwrap();
}

#[test]
fn an_app_logs_in_by_bosh_at_a_further_path() {
    let folder = tempfile::tempdir().unwrap();
    let (running, address) = node_with_juliet(folder.path(), PATHS);
    let send = |path: &str, rest: &str| {
        let body = format!("<body xmlns='http://jabber.org/protocol/httpbind' {rest}</body>");
        request(address, &format!("POST {path}"), "", &body)
    };

    // All paths share the sessions of their listener.
    for (first, second) in [
        ("/bosh", "/bosh"),
        ("/bosh/?app=1.2", "//bosh"),
        ("/http-bind/", "/http-bind"),
        ("/", "/bosh/"),
    ] {
        let opened = send(first, "to='capulet.lit' rid='1' wait='10'>");
        let (_, rest) = opened.split_once("sid='").expect(&opened);
        let (sid, _) = rest.split_once('\'').unwrap();
        let answer = send(second, &format!("sid='{sid}' rid='2'>{}", auth()));
        assert!(answer.contains("<success"), "{second}: {answer}");
    }

    let own = "Origin: https://capulet.lit\r\n";
    let preflight = request(address, "OPTIONS /bosh/", own, "");
    for part in [
        "HTTP/1.1 200 ",
        "access-control-allow-origin: https://capulet.lit\r\n",
        "access-control-allow-headers: content-type\r\n",
        "access-control-max-age: ",
    ] {
        assert!(preflight.contains(part), "{preflight}");
    }

    let foreign = "Origin: https://tybalt.example\r\n";
    for (target, more, expected) in [
        ("OPTIONS /bosh", foreign, "403"),
        ("POST /bosh", foreign, "403"),
        ("GET /bosh", "", "405"),
        ("POST /boshy", "", "404"),
        ("POST /ws", "", "404"),
        ("GET /", "", "200"),
        ("GET /live", "", "200"),
    ] {
        assert_eq!(status(address, target, more), expected, "{target}");
    }
    running.stop().unwrap();
}

#[test]
fn a_listener_has_no_further_paths_by_default() {
    let folder = tempfile::tempdir().unwrap();
    let running = start_node(config(folder.path(), "").unwrap());
    let address = running.addresses(Kind::Http)[0];

    for path in ["/ws", "/"] {
        assert_eq!(upgrade(address, path, XMPP), "404", "{path}");
    }
    assert_eq!(status(address, "POST /bosh", ""), "404");
    running.stop().unwrap();
}

#[test]
fn further_paths_need_tls_at_a_proxy() {
    let folder = tempfile::tempdir().unwrap();
    let keys = format!("{PATHS}\nproxies = ['127.0.0.0/8']");
    let running = start_node(config(folder.path(), &keys).unwrap());
    let address = running.addresses(Kind::Http)[0];

    for (scheme, websocket, bosh) in [("https", "101", "200"), ("http", "403", "403")] {
        let more = format!("X-Forwarded-For: 192.0.2.1\r\nX-Forwarded-Proto: {scheme}\r\n");
        assert_eq!(upgrade(address, "/ws", &format!("{XMPP}{more}")), websocket);
        assert_eq!(status(address, "OPTIONS /bosh", &more), bosh);
    }
    running.stop().unwrap();
}

#[test]
fn an_unusable_path_is_refused_with_its_cause() {
    let folder = tempfile::tempdir().unwrap();
    for (keys, cause) in [
        (
            "websocket_paths = ['/chat/ws']",
            "listener.0.websocket_paths: \"/chat/ws\" overlaps /chat, which belongs to the service \"chat\"",
        ),
        (
            "websocket_paths = ['/http-bind/']",
            "overlaps /http-bind, which belongs to the service \"bosh\"",
        ),
        (
            "bosh_paths = ['/api']",
            "listener.0.bosh_paths: \"/api\" overlaps /api/v1, which each listener reserves for the API",
        ),
        (
            "serves = ['bosh']\nbosh_paths = ['//live']",
            "overlaps /live, which each listener reserves for health checks",
        ),
        (
            "serves = ['bosh']\nwebsocket_paths = ['/ws']",
            "the listener does not serve \"websocket\"",
        ),
        ("bosh_paths = ['bosh']", "is not a plain path"),
        ("bosh_paths = ['']", "is not a plain path"),
        ("bosh_paths = ['/bosh?app=1']", "is not a plain path"),
        ("bosh_paths = ['/bosh/../live']", "is not a plain path"),
    ] {
        let error = config(folder.path(), keys).unwrap_err();
        assert_eq!(error.issues.len(), 1, "{error}");
        assert!(error.to_string().contains(cause), "{error}");
    }

    for keys in [
        "serves = ['websocket']\nwebsocket_paths = ['/chat/ws']",
        "websocket_paths = ['/api/ws', '/chatter']",
        "websocket_paths = ['/xmpp/ws']\nbosh_paths = ['/xmpp']",
    ] {
        config(folder.path(), keys).unwrap();
    }
}
