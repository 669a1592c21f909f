//! `/xmpp-websocket`: the handshake of a WebSocket (RFC 6455 §4.2). Afterwards the actors handle it
//! as a client connection.

use std::io;
use std::time::Duration;

use actix_codec::Framed;
use actix_http::Request;
use actix_http::h1::Codec;
use actix_web::dev::RequestHead;
use actix_web::http::header::{SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION};
use actix_web::http::{Method, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::clients::Refusal;
use super::connection::Connection;
use super::listener::{HttpListener, header_text};
use super::server::Content;
use muster_config::{Service, paths};

/// The standard path of the endpoint.
pub const PATH: &str = paths::WEBSOCKET;
/// The subprotocol (RFC 7395 §3.1).
const XMPP: &str = "xmpp";
/// The constant that is appended to the key of a handshake before hashing (RFC 6455 §1.3).
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// How long a client may take to read the answer.
const WRITE_TIME_MAX: Duration = Duration::from_secs(5);
const NOT_HERE: Refusal = (StatusCode::NOT_FOUND, "there is no WebSocket here");

/// Answers a request for a WebSocket and gives the connection to the thread of an arbiter.
pub(super) async fn upgrade(
    mut request: Request,
    framed: Framed<Connection, Codec>,
    content: Content,
) -> io::Result<()> {
    let mut connection = framed.into_parts().io;
    let Content::Pages(listener, backend) = content else {
        return refuse(connection, NOT_HERE).await;
    };
    let accepted = listener
        .clients
        .identify(request.head_mut(), &connection.demand.holder)
        .and_then(|_permit| {
            let answer = accept(request.head(), &listener)?;
            // Nothing may follow the request before it is answered (RFC 6455 §4.1).
            if connection.has_input() {
                return Err((
                    StatusCode::BAD_REQUEST,
                    "the client did not wait for the answer",
                ));
            }
            Ok((
                answer,
                listener.admit_stream(&*backend, request.peer_addr())?,
            ))
        });
    match accepted {
        Ok((answer, (system, mut admission))) => {
            admission.login = connection.demand.turn.take();
            timeout(WRITE_TIME_MAX, connection.write_all(answer.as_bytes())).await??;
            system.accept(connection.into_stream()?, admission, &listener.sockets);
            Ok(())
        }
        Err(refusal) => refuse(connection, refusal).await,
    }
}

async fn refuse(mut connection: Connection, (status, why): Refusal) -> io::Result<()> {
    let answer = format!(
        "HTTP/1.1 {status}\r\nsec-websocket-version: 13\r\ncontent-type: text/plain\r\n\
         content-length: {}\r\nconnection: close\r\n\r\n{why}\n",
        why.len() + 1
    );
    timeout(WRITE_TIME_MAX, connection.write_all(answer.as_bytes())).await??;
    connection.shutdown().await
}

/// The response that completes the handshake, or the reason to refuse it.
fn accept(head: &RequestHead, listener: &HttpListener) -> Result<String, Refusal> {
    let headers = head.headers();
    let is_further_path = paths::covers(&listener.settings.websocket_paths, head.uri.path());
    let is_endpoint = is_further_path || head.uri.path() == PATH;
    if !is_endpoint || !listener.serves(Service::Websocket) {
        return Err(NOT_HERE);
    }
    if !listener.allows_host(head) {
        return Err((
            StatusCode::MISDIRECTED_REQUEST,
            "this server does not have this name",
        ));
    }
    if !listener.allows_origin(head) {
        return Err((
            StatusCode::FORBIDDEN,
            "this web site may not connect: see origins in muster.toml",
        ));
    }
    if head.method != Method::GET || header_text(headers, SEC_WEBSOCKET_VERSION) != Some("13") {
        return Err((
            StatusCode::UPGRADE_REQUIRED,
            "only version 13 of WebSocket is supported",
        ));
    }
    let mut offered = headers
        .get_all(SEC_WEBSOCKET_PROTOCOL)
        .filter_map(|value| value.to_str().ok());
    let protocol = if offered.any(|value| value.split(',').any(|name| name.trim() == XMPP)) {
        format!("sec-websocket-protocol: {XMPP}\r\n")
    } else if is_further_path && !headers.contains_key(SEC_WEBSOCKET_PROTOCOL) {
        // ejabberd accepts an app that offers no subprotocol. The response must then name none
        // (RFC 6455 §4.1).
        String::new()
    } else {
        return Err((
            StatusCode::BAD_REQUEST,
            "the WebSocket must offer the subprotocol xmpp",
        ));
    };
    let key = header_text(headers, SEC_WEBSOCKET_KEY)
        .filter(|key| STANDARD.decode(key).is_ok_and(|key| key.len() == 16));
    let Some(key) = key else {
        return Err((StatusCode::BAD_REQUEST, "sec-websocket-key is not valid"));
    };
    let hash = openssl::sha::sha1(format!("{key}{GUID}").as_bytes());
    Ok(format!(
        "HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: Upgrade\r\n\
         sec-websocket-accept: {}\r\n{protocol}\r\n",
        STANDARD.encode(hash)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_answered_as_in_the_rfc() {
        let hash = openssl::sha::sha1(format!("dGhlIHNhbXBsZSBub25jZQ=={GUID}").as_bytes());
        assert_eq!(STANDARD.encode(hash), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }
}
