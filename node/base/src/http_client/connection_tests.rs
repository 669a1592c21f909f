//! The reuse of connections, HTTP/2, and the proxy of the environment.

use std::pin::Pin;
use std::process::Command;

use http1::Request;
use muster_proto::federation::Rules;
use openssl::pkey::PKey;
use openssl::ssl::{AlpnError, Ssl, SslAcceptor, SslMethod, select_next_proto};
use openssl::x509::X509;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_openssl::SslStream;

use super::*;

const LIMITS: Limits = Limits {
    time_max: Duration::from_secs(25),
    body_bytes_max: 0,
    requests_max: 2,
};
/// The variable with the certificate of the service behind the proxy.
const CA: &str = "TEST_PROXY_CA";

/// Reports `number` for each request. The path `/slow` gets no answer.
async fn serve_http2(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    number: u32,
    seen: mpsc::UnboundedSender<u32>,
) {
    let mut server = h2::server::handshake(stream).await.unwrap();
    let mut unanswered = vec![];
    while let Some(Ok((request, mut respond))) = server.accept().await {
        _ = seen.send(number);
        if request.uri().path() != "/slow" {
            respond.send_response(Response::new(()), true).unwrap();
        }
        unanswered.push((request, respond));
    }
}

#[tokio::test]
async fn only_an_http2_connection_without_progress_is_replaced() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, mut seen) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        for number in 1..=u32::MAX {
            let (tcp, _) = listener.accept().await.unwrap();
            tokio::spawn(serve_http2(tcp, number, sender.clone()));
        }
    });

    // The requests run on the runtime of the test, whose clock can advance.
    let client = HttpClient::local(&url, None, LIMITS).with_http2();
    let mut post = async |path: &str| {
        let call = client.call(Request::post(format!("{url}{path}"))).unwrap();
        let outcome = tokio::spawn(call.fetch(Bytes::new()));
        (seen.recv().await.unwrap(), outcome)
    };
    let mut connections = vec![];
    for paths in [&["/"][..], &["/slow", "/"], &["/slow"], &["/"]] {
        let mut slow = None;
        for path in paths {
            let (connection, outcome) = post(path).await;
            connections.push(connection);
            if *path == "/slow" {
                slow = Some(outcome);
            } else {
                assert_eq!(outcome.await.unwrap().unwrap().status(), 200);
            }
        }

        if let Some(slow) = slow {
            tokio::time::pause();
            tokio::time::advance(LIMITS.time_max).await;
            tokio::time::resume();
            assert_eq!(slow.await.unwrap().unwrap_err().kind(), ErrorKind::TimedOut);
        }
    }
    assert_eq!(connections, [1, 1, 1, 1, 2]);
}

#[tokio::test]
async fn a_connection_is_used_again_after_a_body_that_nobody_needs() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let client = HttpClient::new(&url, None, LIMITS);
    let answer = async |tcp: &mut TcpStream| {
        first_line(tcp).await.unwrap();
        let head = b"HTTP/1.1 200 -\r\ncontent-length: 2\r\n\r\n";
        tcp.write_all(head).await.unwrap();
    };

    // A request can begin before the client has read the last body. It then opens a connection.
    let mut open: Option<TcpStream> = None;
    for _ in 0..100 {
        let serve = async {
            let reused = async {
                match open.take() {
                    Some(tcp) if tcp.peek(&mut [0]).await.is_ok_and(|it| it > 0) => tcp,
                    _ => std::future::pending().await,
                }
            };
            let (mut tcp, is_reused) = tokio::select! {
                tcp = reused => (tcp, true),
                accepted = listener.accept() => (accepted.unwrap().0, false),
            };
            answer(&mut tcp).await;
            (tcp, is_reused)
        };
        let request = client.send_for_head(Request::post(&url), vec![]);
        let (response, (mut tcp, is_reused)) = tokio::join!(request, serve);
        assert_eq!(response.unwrap().status(), 200);
        if is_reused {
            return;
        }

        tokio::time::sleep(Duration::from_millis(10)).await;
        _ = tcp.write_all(b"OK").await;
        tokio::time::sleep(Duration::from_millis(10)).await;
        open = Some(tcp);
    }
    panic!("each request has opened a connection");
}

/// A name that only the proxy knows. Its first label is too long for a query to DNS.
fn remote_name(letter: &str) -> String {
    format!("{}.invalid", letter.repeat(64))
}

/// Reads the head of a request, and returns its first line.
async fn first_line(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await?.into());
    }
    Ok(head.lines().next().unwrap().into())
}

/// A proxy that is also the service at the end of each tunnel. It reports the tunnels, and the
/// requests of HTTP/1.
async fn serve_tunnel(
    mut tcp: TcpStream,
    tls: Ssl,
    seen: mpsc::UnboundedSender<String>,
) -> io::Result<()> {
    _ = seen.send(first_line(&mut tcp).await?);
    tcp.write_all(b"HTTP/1.1 200 -\r\n\r\n").await?;
    let mut stream = SslStream::new(tls, tcp)?;
    let accepted = Pin::new(&mut stream).accept().await;
    accepted.map_err(io::Error::other)?;

    if stream.ssl().selected_alpn_protocol().is_some() {
        serve_http2(stream, 0, mpsc::unbounded_channel().0).await;
        return Ok(());
    }
    _ = seen.send(first_line(&mut stream).await?);
    stream
        .write_all(b"HTTP/1.1 200 -\r\ncontent-length: 0\r\n\r\n")
        .await
}

fn request_through_proxy(ca: &str, proxy: &str) {
    let known = format!("https://{}", remote_name("a"));
    let post = |client: &HttpClient, url: &str| {
        let response = client.fetch(Request::post(url), &[]);
        response.map(|it| it.version()).map_err(|it| it.to_string())
    };
    let apple = HttpClient::trusting(&known, Some(ca.as_bytes()), LIMITS).with_http2();
    assert_eq!(post(&apple, &known), Ok(http1::Version::HTTP_2));

    let rules = Federation::default();
    let client = HttpClient::trusting("", Some(ca.as_bytes()), LIMITS).with_other_hosts(&rules);
    assert_eq!(post(&client, &known), Ok(http1::Version::HTTP_11));

    let own = proxy.replace("http:", "https:");
    for (url, expected) in [
        (own.replace("127.0.0.1", "localhost"), "private_networks"),
        (own.clone(), "private_networks"),
        (proxy.into(), "private_networks"),
        (known.replace("https:", "http:"), "lookup"),
        (known.replace(".invalid", ""), "lookup"),
        (
            format!("https://{}", remote_name("b")),
            "TLS: certificate verify failed (hostname mismatch)",
        ),
    ] {
        let error = post(&client, &url).unwrap_err();
        assert!(error.contains(expected), "{url}: {error}");
    }

    rules.replace(Rules {
        private_networks: vec!["127.0.0.0/8".parse().unwrap()],
        ..Rules::default()
    });
    assert!(post(&client, &own).unwrap_err().contains("mismatch"));
}

/// A test cannot change its environment, so this one runs again in a process with the proxy.
#[test]
fn a_proxy_serves_http2_and_other_hosts_but_no_private_address() {
    if let (Ok(ca), Ok(proxy)) = (std::env::var(CA), std::env::var("ALL_PROXY")) {
        return request_through_proxy(&ca, &proxy);
    }

    let issued = rcgen::generate_simple_self_signed([remote_name("a")]).unwrap();
    let key = PKey::private_key_from_der(&issued.signing_key.serialize_der()).unwrap();
    let mut tls = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls_server()).unwrap();
    tls.set_certificate(&X509::from_der(issued.cert.der()).unwrap())
        .unwrap();
    tls.set_private_key(&key).unwrap();
    tls.set_alpn_select_callback(|_, offered| {
        select_next_proto(b"\x02h2", offered).ok_or(AlpnError::NOACK)
    });
    let tls = tls.build();

    let thread = Thread::Configured;
    let listener = thread.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, mut seen) = mpsc::unbounded_channel();
    thread.handle().unwrap().spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let tls = Ssl::new(tls.context()).unwrap();
            tokio::spawn(serve_tunnel(tcp, tls, sender.clone()));
        }
    });

    let output = Command::new(std::env::current_exe().unwrap())
        .arg("a_proxy_serves_http2_and_other_hosts_but_no_private_address")
        .env_clear()
        .env(CA, issued.cert.pem())
        .env("ALL_PROXY", format!("http://{address}"))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");

    let tunnel = |letter| format!("CONNECT {}:443 HTTP/1.1", remote_name(letter));
    assert_eq!(
        Vec::from_iter(std::iter::from_fn(|| seen.try_recv().ok())),
        [
            tunnel("a"),
            tunnel("a"),
            "POST / HTTP/1.1".into(),
            tunnel("b"),
            format!("CONNECT {address} HTTP/1.1"),
        ]
    );
}
