//! The HTTP server of a listener for files.

use std::io;
use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_http::{HttpService, Protocol};
use actix_service::{Service, ServiceFactory, fn_factory, into_service, map_config};
use actix_web::App;
use actix_web::dev::{AppConfig, Server};
use actix_web::middleware::from_fn;
use actix_web::web::Data;
use openssl::ssl::SslContext;
use tokio::net::TcpStream;

use super::{Files, requests};
use crate::config::Listener;
use crate::http::clients::{self, Clients};
use crate::http::{Connection, security_headers};

/// The timeout for the head of a request.
const HEAD_TIME_MAX: Duration = Duration::from_secs(5);
/// The timeout for closing a connection.
const CLOSING_TIME_MAX: Duration = Duration::from_secs(1);
/// The first byte of a TLS handshake (RFC 8446 §5.1).
const TLS_HANDSHAKE: u8 = 22;

/// Serves a listener. Its threads share one limit of connections.
pub(super) fn start(
    listener: TcpListener,
    settings: &Listener,
    files: Data<Files>,
    tls: Option<Arc<SslContext>>,
) -> io::Result<Server> {
    let (threads, connections_max) = (settings.threads, settings.connection_limit());
    let is_local = settings.is_local();
    let clients = Data::new(Clients::new(settings));
    let server =
        Server::build().workers(threads).max_concurrent_connections(connections_max.div_ceil(threads));
    let server = server.disable_signals().shutdown_timeout(1).listen("upload", listener, move || {
        let (files, tls, clients) = (files.clone(), tls.clone(), clients.clone());
        fn_factory(move || {
            let app =
                App::new().app_data(files.clone()).app_data(clients.clone()).configure(requests::routes);
            let app = app.wrap(from_fn(clients::identify)).wrap(security_headers());
            let http = HttpService::build()
                .client_request_timeout(HEAD_TIME_MAX)
                .client_disconnect_timeout(CLOSING_TIME_MAX)
                .finish(map_config(app, |()| AppConfig::default()));
            let (clients, tls) = (clients.clone(), tls.clone());
            async move {
                let http = Rc::new(http.new_service(()).await?);
                Ok::<_, ()>(into_service(move |mut tcp: TcpStream| {
                    let (http, tls) = (http.clone(), tls.clone());
                    let clients = clients.clone();
                    async move {
                        let Some((peer, _permit)) = clients.admit(&mut tcp).await else { return Ok(()) };
                        let is_clear = is_local && tls.is_some() && !begins_with_tls(&tcp).await?;
                        let tls = tls.filter(|_| !is_clear);
                        http.call((Connection::open(tcp, tls).await?, Protocol::Http1, Some(peer))).await
                    }
                }))
            }
        })
    })?;
    Ok(server.run())
}

/// A listener on a loopback address also takes requests without TLS, because they do not leave the machine. So the web chat of
/// `muster up` needs no trusted certificate, and apps get the `https` URLs that XEP-0363 §4 requires.
async fn begins_with_tls(tcp: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    tokio::time::timeout(HEAD_TIME_MAX, tcp.peek(&mut first)).await??;
    Ok(first == [TLS_HANDSHAKE])
}
