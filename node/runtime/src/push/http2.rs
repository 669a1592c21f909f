//! A client with one lasting HTTP/2 connection over TLS. APNs takes no other protocol.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::client::SendRequest;
use h2::{Ping, PingPong};
use http1::{Request, Response, Uri};
use openssl::ssl::{Ssl, SslConnector, SslMethod};
use openssl::x509::X509;
use openssl::x509::store::X509StoreBuilder;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tokio_openssl::SslStream;

use super::{FAILURE_PAUSE, LIMITS};

/// The time limit for connecting, and for the answer to a ping.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);
/// The interval of pings. They keep firewalls from forgetting an idle connection.
const PING_INTERVAL: Duration = Duration::from_secs(60);
/// The time limit for a response. It is shorter than the time limit of an attempt.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(8);
/// The size of the headers of a response.
const HEAD_BYTES_MAX: u32 = 16 * 1024;

#[derive(Default)]
enum State {
    #[default]
    New,
    Open(Connection),
    Failed(Instant, String),
}

#[derive(Clone)]
struct Connection {
    requests: SendRequest<Bytes>,
    /// A message closes the connection.
    close: mpsc::Sender<()>,
    /// The number of responses so far.
    responses: Arc<AtomicU64>,
}

impl Connection {
    /// A timeout closes the connection only if no response has come meanwhile. Closing it makes all
    /// open requests fail and repeat.
    async fn exchange(self, request: Request<String>) -> io::Result<Response<Vec<u8>>> {
        let before = self.responses.load(Ordering::Relaxed);
        let response = timeout(RESPONSE_TIME_MAX, send(self.requests, request)).await;
        if response.is_ok() {
            self.responses.fetch_add(1, Ordering::Relaxed);
        } else if self.responses.load(Ordering::Relaxed) == before {
            _ = self.close.try_send(());
        }
        response?.map_err(io::Error::other)
    }
}

/// The client of one host.
#[derive(Default)]
pub(super) struct Http2Client(Mutex<State>);

impl Http2Client {
    /// Sends a request, and reads its response. `ca` replaces the certificate
    /// authorities of the system.
    pub(super) async fn exchange(
        &self,
        request: Request<String>,
        ca: Option<&[u8]>,
    ) -> io::Result<Response<Vec<u8>>> {
        self.connection(request.uri(), ca)
            .await?
            .exchange(request)
            .await
    }

    async fn connection(&self, uri: &Uri, ca: Option<&[u8]>) -> io::Result<Connection> {
        let mut state = self.0.lock().await;
        match &*state {
            State::Open(open) if open.requests.clone().ready().await.is_ok() => {
                return Ok(open.clone());
            }
            State::Failed(at, why) if at.elapsed() < FAILURE_PAUSE => {
                return Err(io::Error::other(why.clone()));
            }
            _ => {}
        }
        let new = timeout(ANSWER_TIME_MAX, Box::pin(connect(uri, ca)))
            .await
            .unwrap_or_else(|late| Err(late.into()));
        *state = match &new {
            Ok(open) => State::Open(open.clone()),
            Err(error) => State::Failed(Instant::now(), error.to_string()),
        };
        new
    }
}

/// A body that is too long is cut.
async fn send(
    requests: SendRequest<Bytes>,
    request: Request<String>,
) -> Result<Response<Vec<u8>>, h2::Error> {
    let (head, body) = request.into_parts();
    let (response, mut stream) = requests
        .ready()
        .await?
        .send_request(Request::from_parts(head, ()), false)?;
    stream.send_data(body.into(), true)?;
    let (head, mut chunks) = response.await?.into_parts();
    let mut body = Vec::new();
    while body.len() < LIMITS.body_bytes_max
        && let Some(chunk) = chunks.data().await.transpose()?
    {
        chunks.flow_control().release_capacity(chunk.len())?;
        body.extend_from_slice(&chunk);
    }
    Ok(Response::from_parts(head, body))
}

async fn connect(uri: &Uri, ca: Option<&[u8]>) -> io::Result<Connection> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let socket = TcpStream::connect((host, uri.port_u16().unwrap_or(443))).await?;
    socket.set_nodelay(true)?;
    let host = host.to_owned();
    let ca = ca.map(<[u8]>::to_vec);
    let tls = tokio::task::spawn_blocking(move || tls(&host, ca.as_deref())).await??;
    let mut stream = SslStream::new(tls, socket)?;
    Pin::new(&mut stream)
        .connect()
        .await
        .map_err(io::Error::other)?;
    // APNs allows one stream until it has seen a valid token, and then raises its limit.
    let mut settings = h2::client::Builder::new();
    settings
        .initial_max_send_streams(1)
        .enable_push(false)
        .max_header_list_size(HEAD_BYTES_MAX);
    let (requests, mut connection) = settings.handshake(stream).await.map_err(io::Error::other)?;
    let pings = connection.ping_pong();
    let (close, mut closed) = mpsc::channel(1);
    tokio::spawn(async move {
        tokio::select! {
            _ = connection => {}
            _ = closed.recv() => {}
            _ = until_silent(pings) => {}
        }
    });
    Ok(Connection {
        requests,
        close,
        responses: Arc::default(),
    })
}

/// It blocks while it reads the certificate authorities of the system.
fn tls(host: &str, ca: Option<&[u8]>) -> io::Result<Ssl> {
    let mut tls = SslConnector::builder(SslMethod::tls_client())?;
    tls.set_alpn_protos(b"\x02h2")?;
    if let Some(pem) = ca {
        let mut store = X509StoreBuilder::new()?;
        X509::stack_from_pem(pem)?
            .into_iter()
            .try_for_each(|authority| store.add_cert(authority))?;
        tls.set_cert_store(store.build());
    }
    Ok(tls.build().configure()?.into_ssl(host)?)
}

/// Ends when a ping gets no answer.
async fn until_silent(mut pings: Option<PingPong>) -> Option<()> {
    loop {
        tokio::time::sleep(PING_INTERVAL).await;
        timeout(ANSWER_TIME_MAX, pings.as_mut()?.ping(Ping::opaque()))
            .await
            .ok()?
            .ok()?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_connection_without_progress_is_closed() {
        let (near, far) = tokio::io::duplex(65_536);
        tokio::spawn(async move {
            let mut server = h2::server::handshake(far).await.unwrap();
            let mut unanswered = vec![];
            while let Some(Ok((request, mut respond))) = server.accept().await {
                if request.uri().path() == "/quick" {
                    respond.send_response(Response::new(()), true).unwrap();
                }
                unanswered.push((request, respond));
            }
        });
        let (requests, driver) = h2::client::handshake(near).await.unwrap();
        let (close, mut closed) = mpsc::channel(1);
        tokio::spawn(driver);
        let connection = Connection {
            requests,
            close,
            responses: Arc::default(),
        };
        let post = |path| {
            connection.clone().exchange(
                Request::post(format!("https://a/{path}"))
                    .body(String::new())
                    .unwrap(),
            )
        };
        let (slow, quick) = tokio::join!(post("slow"), post("quick"));
        assert!(slow.is_err() && quick.is_ok() && closed.try_recv().is_err());
        assert!(post("slow").await.is_err() && closed.try_recv().is_ok());
    }
}
