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
use tokio::net::TcpStream;

use super::{Files, requests};
use crate::http::{Connection, Places, security_headers};
use crate::runtime::tls::CurrentContext;

/// Simultaneous connections to each listener. Each takes a file descriptor. One address has half of them at most.
const CONNECTIONS_MAX: usize = 512;
/// The timeout for the head of a request.
const HEAD_TIME_MAX: Duration = Duration::from_secs(5);
/// The timeout for closing a connection.
const CLOSING_TIME_MAX: Duration = Duration::from_secs(1);

/// Serves a listener on one thread, which is sufficient and leaves the cores to XMPP.
pub(super) fn start(
    listener: TcpListener,
    files: Data<Files>,
    tls: Option<CurrentContext>,
) -> io::Result<Server> {
    let server = Server::build().workers(1).max_concurrent_connections(CONNECTIONS_MAX).disable_signals();
    let server = server.shutdown_timeout(1).listen("upload", listener, move || {
        let (files, tls) = (files.clone(), tls.clone());
        fn_factory(move || {
            let app = App::new().app_data(files.clone()).configure(requests::routes).wrap(security_headers());
            let http = HttpService::build()
                .client_request_timeout(HEAD_TIME_MAX)
                .client_disconnect_timeout(CLOSING_TIME_MAX)
                .finish(map_config(app, |()| AppConfig::default()));
            let (places, tls) = (Places::new(CONNECTIONS_MAX), tls.clone());
            async move {
                let http = Rc::new(http.new_service(()).await?);
                Ok::<_, ()>(into_service(move |tcp: TcpStream| {
                    let (http, tls) = (http.clone(), tls.as_ref().map(|context| context.load_full()));
                    let peer = tcp.peer_addr().ok();
                    let place = peer.and_then(|peer| places.take(peer.ip()));
                    async move {
                        let Some(_place) = place else { return Ok(()) };
                        http.call((Connection::open(tcp, tls).await?, Protocol::Http1, peer)).await
                    }
                }))
            }
        })
    })?;
    Ok(server.run())
}
