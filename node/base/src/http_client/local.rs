//! Plain HTTP to a program on this machine, with one connection for each request.
//!
//! `reqwest` has no client without a TLS connector, and OpenSSL reads all certificate authorities
//! for that. This would take longer than the rest of a command.

use std::io;
use std::path::Path;

use http1::header::{HOST, USER_AGENT};
use http1::request::Parts;
use http1::{HeaderValue, Request, Response};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use reqwest::Body;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use url::{Position, Url};

use super::errors;
use super::pool::{SOFTWARE, headers_of};

/// Sends a request to the socket, or else to the host of the URL. Reads the head of its response.
pub(super) async fn send(
    socket: Option<&Path>,
    head: &Parts,
    url: &Url,
    body: Body,
) -> io::Result<Response<Body>> {
    let host = &url[Position::BeforeHost..Position::AfterHost];
    let port = url.port_or_known_default().unwrap_or_default();
    let mut request = Request::builder()
        .method(head.method.clone())
        .uri(&url[Position::BeforePath..Position::AfterQuery])
        .header(HOST, &url[Position::BeforeHost..Position::AfterPort])
        .header(USER_AGENT, HeaderValue::from_static(SOFTWARE));
    if let Some(headers) = request.headers_mut() {
        headers.extend(headers_of(head, &body));
    }
    let request = request.body(body).map_err(io::Error::other)?;

    match socket {
        Some(path) => exchange(UnixStream::connect(path).await?, request).await,
        None => {
            let tcp = TcpStream::connect(format!("{host}:{port}")).await?;
            tcp.set_nodelay(true)?;
            exchange(tcp, request).await
        }
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Body>,
) -> io::Result<Response<Body>> {
    let failed = |error: hyper::Error| errors::of_causes(&error);
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await.map_err(failed)?;
    // The connection ends when the response is read or dropped.
    tokio::spawn(connection);

    let response = sender.send_request(request).await.map_err(failed)?;
    Ok(response.map(Body::wrap))
}
