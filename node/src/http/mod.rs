//! HTTP: the services of each listener, their access rules and their paths.

mod account;
mod acme;
pub(crate) mod api;
pub mod assets;
mod bosh;
pub(crate) mod budget;
mod call_limits;
mod chat;
mod chat_login;
mod clients;
mod connection;
mod dashboard;
mod demo;
mod discovery;
mod exchange;
pub(crate) mod forwarding;
mod headers;
mod health;
mod invite;
mod listener;
mod manual;
mod page;
mod password;
pub(crate) mod probes;
mod reply;
mod server;
mod sso;
pub(crate) mod state;
mod static_file;
pub(crate) mod upload;
mod websocket;

use std::io;
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::sync::Arc;

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServerHandle, ServiceFactory, ServiceRequest, ServiceResponse};
use actix_web::http::Method;
use actix_web::middleware::{Next, from_fn};
use actix_web::web::{self, Data, ServiceConfig};
use actix_web::{App, Error, HttpResponse};

use crate::config::Service;
use crate::runtime::acme::CHALLENGE_PATH;
use forwarding::at_home;
pub(crate) use listener::HttpListener;
use state::Shared;

/// Starts a server for each TCP listener, and the admin API on the Unix socket.
pub(crate) fn serve(
    listeners: Vec<(Arc<HttpListener>, TcpListener)>,
    socket: Option<UnixListener>,
    shared: &Arc<Shared>,
) -> io::Result<Vec<ServerHandle>> {
    let mut servers = Vec::new();
    for (listener, socket) in listeners {
        servers.push(server::tcp(
            socket,
            listener.clients.clone(),
            server::Content::Pages(listener, shared.clone()),
        )?);
    }
    if let Some(socket) = socket {
        servers.push(server::unix(socket, Arc::new(HttpListener::administration()), shared.clone())?);
    }
    let start = |server: actix_web::dev::Server| {
        let handle = server.handle();
        shared.tasks.critical("http-listener", server);
        handle
    };
    Ok(servers.into_iter().map(start).collect())
}

/// The routes and the middleware of a listener.
fn app(
    listener: Arc<HttpListener>,
    shared: Arc<Shared>,
) -> App<
    impl ServiceFactory<ServiceRequest, Config = (), Response = ServiceResponse, Error = Error, InitError = ()>,
> {
    App::new()
        .app_data(Data::from(shared))
        .app_data(Data::from(listener.clone()))
        .configure(|app| acme::routes(app, &listener))
        .configure(|app| upload::routes(app, &listener))
        .configure(|app| routes(app, &listener))
        .wrap(from_fn(refuse_unknown_hosts))
}

fn routes(app: &mut ServiceConfig, listener: &HttpListener) {
    app.route("/", page::route().to(page::start))
        .route("/theme.css", page::route().to(page::theme))
        .route("/logo.svg", page::route().to(page::logo));
    for (service, path) in
        [(Service::Chat, "/chat"), (Service::Dashboard, "/admin"), (Service::Manual, "/manual")]
    {
        if listener.serves(service) {
            app.service(web::redirect(format!("{path}/"), path));
        }
    }
    if listener.serves(Service::Health) {
        app.route("/live", web::get().to(health::live)).route("/ready", web::get().to(health::ready));
    }
    if listener.serves(Service::Metrics) {
        app.route("/metrics", web::get().to(health::metrics));
    }
    // The pages of the dashboard link to the manual.
    if listener.serves(Service::Manual) || listener.serves(Service::Dashboard) {
        app.route("/manual", page::route().to(manual::contents))
            .route("/manual/{page}", page::route().to(manual::page));
    }
    if listener.serves(Service::Chat) {
        app.route("/chat", page::route().to(chat::page))
            .route("/chat/settings.json", page::route().to(chat::settings))
            .route("/chat/demo/{name}", web::post().to(demo::credentials))
            .route("/chat/logout", at_home::<chat_login::LoggedOut>(web::post().to(chat_login::log_out)))
            .route("/chat/{file:.*}", page::route().to(chat::file))
            .route("/invite/{token}", page::route().to(invite::page))
            .route("/invite/{token}", web::post().to(invite::register))
            .route("/password/{token}", at_home::<password::View>(page::route().to(password::page)))
            .route("/password/{token}", at_home::<password::View>(web::post().to(password::set)))
            .configure(account::routes);
    }
    if listener.serves(Service::Chat) || listener.serves(Service::Dashboard) {
        app.route("/sso/domains", web::get().to(sso::domains))
            .route("/sso/login", web::get().to(sso::begin))
            .route(sso::CALLBACK_PATH, web::get().to(sso::callback));
    }
    // Before the files of the dashboard: some routes have the same prefix.
    if listener.serves(Service::Admin) || listener.serves(Service::Dashboard) {
        api::routes(app);
    }
    if listener.serves(Service::Dashboard) {
        app.route("/admin", page::route().to(dashboard::page))
            .route("/admin/{file}", page::route().to(dashboard::file));
    }
    if listener.serves(Service::Bosh) {
        let resource = web::resource(bosh::PATH).route(web::post().to(bosh::request));
        app.service(resource.route(web::method(Method::OPTIONS).to(bosh::options)));
    }
    if listener.serves(Service::Websocket) || listener.serves(Service::Bosh) {
        app.route("/.well-known/host-meta", page::route().to(discovery::xrd))
            .route("/.well-known/host-meta.json", page::route().to(discovery::jrd));
    }
}

/// Answers only requests that name this server in their `Host` header. Probes and challenges may use any name, because their answers
/// are not secret.
async fn refuse_unknown_hosts(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let (listener, head) = (request.app_data::<Data<HttpListener>>(), request.head());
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
