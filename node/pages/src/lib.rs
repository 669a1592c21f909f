//! The pages for browsers: the chat, the account page, invitations, password links, single sign-on,
//! the dashboard and the manual.
//!
//! [`routes`] lists their paths. Their scripts, styles and translations are in `node/web/`.

pub mod account;
pub mod assets;
mod chat;
mod chat_login;
mod dashboard;
mod demo;
mod discovery;
mod home_page;
mod invite;
mod language;
mod manual;
mod page;
mod password;
pub mod sso;
mod static_file;
mod submission;

use actix_web::web::{self, Data, ServiceConfig};
use muster_actors::FairSemaphore;
use muster_config::{Config, Service};
use muster_http::HttpListener;
use muster_identity::logout::Logouts;

use crate::home_page::{at_home, with_lease};

/// The state of one node for its pages.
pub struct Pages {
    /// The permits for downloads of users' own data.
    pub(crate) downloads: FairSemaphore,
    /// The logouts that OpenID providers report.
    pub logouts: Logouts,
}

impl Default for Pages {
    fn default() -> Self {
        Self {
            downloads: account::export::permits(),
            logouts: Logouts::default(),
        }
    }
}

/// The pages that a listener serves.
pub fn routes(app: &mut ServiceConfig, listener: &HttpListener, config: &Config) {
    app.route("/", page::route().to(page::start))
        .route("/theme.css", page::route().to(page::theme))
        .route("/clicks.js", page::route().to(page::clicks))
        .route("/logo.svg", page::route().to(page::logo));
    for (service, path) in [
        (Service::Chat, "/chat"),
        (Service::Dashboard, "/admin"),
        (Service::Manual, "/manual"),
    ] {
        if listener.serves(service) {
            app.service(web::redirect(format!("{path}/"), path));
        }
    }
    // The pages of the dashboard link to the manual.
    if listener.serves(Service::Manual) || listener.serves(Service::Dashboard) {
        app.route("/manual", page::route().to(manual::contents))
            .route("/manual/{page:.+}", page::route().to(manual::page));
    }
    if listener.serves(Service::Chat) {
        app.app_data(Data::new(chat::Settings::new(config, &listener.settings)))
            .route("/chat", page::route().to(chat::page))
            .route("/chat/settings.json", page::route().to(chat::settings))
            .route("/chat/saslprep", web::post().to(chat::prepared_password))
            .route("/chat/demo/{name}", web::post().to(demo::credentials))
            .route(
                "/chat/logout",
                at_home::<chat_login::LoggedOut>(web::post().to(chat_login::log_out)),
            )
            .route("/chat/{file:.*}", page::route().to(chat::file))
            .route("/invite/{token}", page::route().to(invite::page))
            .route(
                "/invite/{token}",
                with_lease(web::post().to(invite::register)),
            )
            .route(
                "/password/{token}",
                at_home::<password::View>(page::route().to(password::page)),
            )
            .route(
                "/password/{token}",
                at_home::<password::View>(web::post().to(password::set)),
            )
            .configure(account::routes);
    }
    if listener.serves(Service::Chat) || listener.serves(Service::Dashboard) {
        app.route("/sso/domains", web::get().to(sso::domains))
            .route("/sso/login", web::get().to(sso::begin))
            .route("/sso/logout/{domain}", web::post().to(sso::log_out))
            .route(sso::CALLBACK_PATH, web::get().to(sso::callback));
    }
    if listener.serves(Service::Dashboard) {
        app.route("/admin", page::route().to(dashboard::page))
            .route("/admin/{file}", page::route().to(dashboard::file));
    }
    if listener.serves(Service::Websocket) || listener.serves(Service::Bosh) {
        app.route("/.well-known/host-meta", page::route().to(discovery::xrd))
            .route(
                "/.well-known/host-meta.json",
                page::route().to(discovery::jrd),
            );
    }
}
