//! The HTTP server of a listener for files.

use std::io;
use std::net::TcpListener;
use std::rc::Rc;
use std::time::Duration;

use actix_http::{HttpService, Protocol};
use actix_service::{Service, ServiceFactory, fn_factory, into_service, map_config};
use actix_web::App;
use actix_web::dev::{AppConfig, Server};
use actix_web::web::Data;
use muster_actors::{KeyedSemaphore, network};
use tokio::net::TcpStream;

use super::{Files, requests};
use crate::config::Listener;
use crate::http::{Connection, security_headers};
use crate::runtime::tls::CurrentContext;

/// The timeout for the head of a request.
const HEAD_TIME_MAX: Duration = Duration::from_secs(5);
/// The timeout for closing a connection.
const CLOSING_TIME_MAX: Duration = Duration::from_secs(1);

/// Serves a listener. Its threads share one limit of connections.
pub(super) fn start(
    listener: TcpListener,
    settings: &Listener,
    files: Data<Files>,
    tls: Option<CurrentContext>,
) -> io::Result<Server> {
    let (threads, connections_max) = (settings.threads, settings.connection_limit());
    let permits = KeyedSemaphore::fair(connections_max);
    let server =
        Server::build().workers(threads).max_concurrent_connections(connections_max.div_ceil(threads));
    let server = server.disable_signals().shutdown_timeout(1).listen("upload", listener, move || {
        let (files, tls, permits) = (files.clone(), tls.clone(), permits.clone());
        fn_factory(move || {
            let app = App::new().app_data(files.clone()).configure(requests::routes).wrap(security_headers());
            let http = HttpService::build()
                .client_request_timeout(HEAD_TIME_MAX)
                .client_disconnect_timeout(CLOSING_TIME_MAX)
                .finish(map_config(app, |()| AppConfig::default()));
            let (permits, tls) = (permits.clone(), tls.clone());
            async move {
                let http = Rc::new(http.new_service(()).await?);
                Ok::<_, ()>(into_service(move |tcp: TcpStream| {
                    let (http, tls) = (http.clone(), tls.as_ref().map(|context| context.load_full()));
                    let peer = tcp.peer_addr().ok();
                    let permit = peer.and_then(|peer| permits.try_acquire(network(peer.ip())));
                    async move {
                        let Some(_permit) = permit else { return Ok(()) };
                        http.call((Connection::open(tcp, tls).await?, Protocol::Http1, peer)).await
                    }
                }))
            }
        })
    })?;
    Ok(server.run())
}
