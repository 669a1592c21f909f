//! The servers of HTTP listeners: TLS, requests, and upgrades to WebSockets.

use std::io;
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_http::{HttpService, Protocol};
use actix_service::{Service, ServiceFactory, fn_factory, fn_service, into_service, map_config};
use actix_web::dev::{AppConfig, Server};
use actix_web::{Error, HttpServer};
use tokio::net::TcpStream;

use super::connection::Connection;
use super::site::Site;
use super::{app, websocket};
use crate::config::ListenerTls;
use crate::http::state::Shared;

/// The timeout for the head of a request.
const HEAD_TIME_MAX: Duration = Duration::from_secs(2);
/// The timeout for closing a connection.
const CLOSING_TIME_MAX: Duration = Duration::from_secs(1);

/// Serves a TCP listener. Its threads share one limit of connections.
pub(super) fn tcp(listener: TcpListener, site: Arc<Site>, shared: Arc<Shared>) -> io::Result<Server> {
    let (threads, connections_max) = (site.settings.threads, site.settings.connection_limit());
    let is_encrypted = site.settings.encryption() != ListenerTls::None;
    let server =
        Server::build().workers(threads).max_concurrent_connections(connections_max.div_ceil(threads));
    let server = server.disable_signals().shutdown_timeout(1).listen("http", listener, move || {
        let for_upgrades = (site.clone(), shared.clone());
        let pages = app(site.clone(), shared.clone());
        let http = HttpService::build()
            .client_request_timeout(HEAD_TIME_MAX)
            .client_disconnect_timeout(CLOSING_TIME_MAX)
            // A request ends with its connection, so BOSH notices that a held request can take no answer.
            .h1_allow_half_closed(false)
            .upgrade(fn_service(move |(request, framed)| {
                let (site, shared) = for_upgrades.clone();
                async { Ok::<_, Error>(websocket::upgrade(request, framed, site, shared).await?) }
            }))
            .finish(map_config(pages, |()| AppConfig::default()));
        let (http, site) = (Rc::new(http), site.clone());
        fn_factory(move || {
            let (http, site) = (http.clone(), site.clone());
            async move {
                let http = Rc::new(http.new_service(()).await?);
                Ok::<_, ()>(into_service(move |mut tcp: TcpStream| {
                    let (http, site) = (http.clone(), site.clone());
                    async move {
                        let Some((peer, _permit)) = site.clients.admit(&mut tcp).await else { return Ok(()) };
                        let tls = if is_encrypted { site.listener.context() } else { None };
                        http.call((Connection::open(tcp, tls).await?, Protocol::Http1, Some(peer))).await
                    }
                }))
            }
        })
    })?;
    Ok(server.run())
}

/// Serves a Unix socket.
pub(super) fn unix(listener: UnixListener, site: Arc<Site>, shared: Arc<Shared>) -> io::Result<Server> {
    let connections_max = site.settings.connection_limit();
    let server = HttpServer::new(move || app(site.clone(), shared.clone()));
    let server = server.workers(1).max_connections(connections_max).client_request_timeout(HEAD_TIME_MAX);
    let server = server.disable_signals().shutdown_timeout(1);
    Ok(server.listen_uds(listener)?.run())
}
