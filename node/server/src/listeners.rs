//! Starts the HTTP listeners, and gives each the routes of the services that it has.

use std::io;
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::Duration;

use actix_service::{boxed, map_config};
use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{
    AppConfig, Server, ServerHandle, ServiceFactory, ServiceRequest, ServiceResponse,
};
use actix_web::middleware::{Next, from_fn};
use actix_web::web::{self, Data, ServiceConfig};
use actix_web::{App, Error, HttpResponse, HttpServer};
use futures_util::future::LocalBoxFuture;
use muster_acme::CHALLENGE_PATH;
use muster_actors::System;
use muster_config::Service;
use muster_http::{Backend, HttpListener, Routes, bosh, upload};
use muster_proto::options::Options;

use crate::state::NodeState;

/// The timeout for the head of a request on a Unix socket. It must outlast a stall of the thread.
const UNIX_HEAD_TIME_MAX: Duration = Duration::from_secs(60);

/// Starts a server for each TCP listener, and the admin API on the Unix socket.
///
/// # Errors
/// A server cannot be started on its socket.
pub fn serve(
    listeners: Vec<(Arc<HttpListener>, TcpListener)>,
    socket: Option<UnixListener>,
    node: &Arc<NodeState>,
) -> io::Result<Vec<ServerHandle>> {
    let mut servers = Vec::new();
    for (listener, socket) in listeners {
        servers.push(muster_http::serve(socket, listener, node.clone())?);
    }
    if let Some(socket) = socket {
        servers.push(serve_unix(
            socket,
            Arc::new(HttpListener::administration()),
            node.clone(),
        )?);
    }
    let start = |server: Server| {
        let handle = server.handle();
        node.shared.tasks.critical("http-listener", server);
        handle
    };
    Ok(servers.into_iter().map(start).collect())
}

/// Serves a Unix socket. It has no budget, because only the user of the node can connect.
fn serve_unix(
    socket: UnixListener,
    listener: Arc<HttpListener>,
    node: Arc<NodeState>,
) -> io::Result<Server> {
    let connections_max = listener.settings.connection_limit();
    let server = HttpServer::new(move || app(listener.clone(), node.clone()));
    let server = server
        .workers(1)
        .max_connections(connections_max)
        .client_request_timeout(UNIX_HEAD_TIME_MAX);
    let server = server.disable_signals().shutdown_timeout(1);
    Ok(server.listen_uds(socket)?.run())
}

impl Backend for NodeState {
    fn system(&self) -> Option<System> {
        self.shared.system()
    }

    fn options(&self) -> Arc<Options> {
        self.shared.options()
    }

    fn routes(
        self: Arc<Self>,
        listener: Arc<HttpListener>,
    ) -> LocalBoxFuture<'static, Result<Routes, ()>> {
        let routes = map_config(app(listener, self), |()| AppConfig::default()).new_service(());
        Box::pin(async { routes.await.map(boxed::rc_service) })
    }
}

/// The routes and the middleware of a listener.
fn app(
    listener: Arc<HttpListener>,
    node: Arc<NodeState>,
) -> App<
    impl ServiceFactory<
        ServiceRequest,
        Config = (),
        Response = ServiceResponse,
        Error = Error,
        InitError = (),
    >,
> {
    App::new()
        .app_data(Data::from(listener.clone()))
        .configure(|app| muster_acme::challenges::routes(app, &listener))
        .configure(|app| upload::routes(app, &listener))
        .configure(|app| routes(app, &listener, &node))
        .wrap(from_fn(refuse_unknown_hosts))
}

/// The routes that also serve the requests of other sites.
///
/// [`muster_config::paths`] lists the paths of all services, so that no further path of BOSH hides
/// a page.
pub fn routes(app: &mut ServiceConfig, listener: &HttpListener, node: &Arc<NodeState>) {
    node.provide(app);

    if listener.serves(Service::Health) {
        app.route("/live", web::get().to(crate::health::live))
            .route("/ready", web::get().to(crate::health::ready));
    }
    if listener.serves(Service::Metrics) {
        app.route("/metrics", web::get().to(crate::health::metrics));
    }
    if listener.serves(Service::Admin) || listener.serves(Service::Dashboard) {
        muster_api::routes(app, crate::api::all());
    }
    if listener.serves(Service::Bosh) {
        bosh::routes(app, listener, node.clone());
    }
    muster_pages::routes(app, listener, &node.shared.stored_domains.config);
}

/// Answers only requests that name this server in their `Host` header. Probes and challenges may
/// use any name, because their answers are not secret.
async fn refuse_unknown_hosts(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let listener = request.app_data::<Data<HttpListener>>();
    let head = request.head();
    let is_for_us = listener.is_some_and(|listener| {
        listener.allows_host(head) || listener.is_for_files(head) || listener.only_redirects()
    });
    let path = request.path();
    if is_for_us || matches!(path, "/live" | "/ready") || path.starts_with(CHALLENGE_PATH) {
        return Ok(next.call(request).await?.map_into_boxed_body());
    }
    let message = "This server does not have this name. If it should, add the name to hosts in its [[listener]] (muster.toml).\n";
    Ok(request.into_response(HttpResponse::MisdirectedRequest().body(message)))
}
