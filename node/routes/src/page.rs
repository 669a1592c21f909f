//! The start page, and the layout and the theme of all pages.

pub(super) use muster_runtime::escape::html as escaped;
use std::path::Path;

use actix_web::http::StatusCode;
use actix_web::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY};
use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, Route, guard, web};
use muster_dev::network::Network;
use muster_dev::processes::DEMO_USERS;
use muster_proto::options::Domain;

use super::invite::{APPS, starting};
use super::{demo, static_file};
use crate::state::Shared;
use muster_config::Service;
use muster_http::HttpListener;

const LAYOUT: &str = include_str!("page.html");
/// The content security policy of pages with this layout.
pub(super) const POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; \
                                 form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

/// The links for users on the start page.
const CARDS: &str = "<div class=\"cards\">\n\
    <a href=\"/chat\"><b>Chat in this browser</b>Log in and write, with nothing to install</a>\n\
    <a href=\"/account\"><b>Your account</b>Create and revoke passwords for your devices</a>\n</div>\n";
/// The links for administrators on the start page: service, path and title.
const ADMIN_LINKS: [(Service, &str, &str); 2] =
    [(Service::Dashboard, "/admin", "Dashboard"), (Service::Manual, "/manual", "Manual")];

/// A route for GET and HEAD.
pub(super) fn route() -> Route {
    web::route().guard(guard::Any(guard::Get()).or(guard::Head()))
}

/// A page with this title and content. Text from clients must be [`escaped`].
pub(super) fn html(title: &str, body: &str) -> HttpResponse {
    HttpResponse::Ok()
        .content_type("text/html; charset=utf-8")
        .insert_header(("content-security-policy", POLICY))
        .body(LAYOUT.replace("{body}", body).replacen("{title}", title, 1))
}

/// A page whose content or URL is a secret. Browsers must neither store it nor tell other sites about it.
pub(super) fn private(title: &str, status: StatusCode, body: &str) -> HttpResponse {
    let mut response = html(title, body);
    *response.status_mut() = status;
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // With `no-referrer`, the forms of the page would send `Origin: null`.
    response.headers_mut().insert(REFERRER_POLICY, HeaderValue::from_static("strict-origin"));
    response
}

/// Lets a page run the scripts of this listener.
pub(super) fn with_scripts(mut response: HttpResponse) -> HttpResponse {
    if let Ok(policy) = HeaderValue::from_str(&format!("{POLICY}; script-src 'self'")) {
        response.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    }
    response
}

/// `/theme.css`: the colours and fonts of all pages.
pub(super) async fn theme(request: HttpRequest) -> HttpResponse {
    static_file::respond(&request, "theme.css", include_bytes!("../../web/theme.css"), false, POLICY)
}

/// `/logo.svg`.
pub(super) async fn logo(request: HttpRequest) -> HttpResponse {
    static_file::respond(&request, "logo.svg", include_bytes!("../../web/logo.svg"), false, POLICY)
}

/// The name of the organisation that has a domain, as HTML.
pub(super) fn organisation(domain: &Domain) -> String {
    escaped(if domain.title.is_empty() { &domain.name } else { &domain.title })
}

/// The start page: the name of the organisation, and the ways to chat.
pub(super) async fn start(
    request: HttpRequest,
    shared: Data<Shared>,
    listener: Data<HttpListener>,
) -> HttpResponse {
    let Some(domain) = listener.domain_of(request.head()).or_else(|| shared.options().domains.first()) else {
        return starting();
    };
    let (title, name) = (organisation(&domain), escaped(&domain.name));
    let mut body = format!(
        "<h1>{title}</h1>\n<p class=\"lead\">Messages and group chats, on your phone and your computer.</p>\n"
    );
    if let Some(text) = domain.unavailability() {
        body += &format!("<p class=\"problem\">{}</p>\n", escaped(&text));
    }
    if listener.serves(Service::Chat) {
        body.extend(demo::directory(&request, &listener, &shared).map(demo_cards));
        body += CARDS;
    }
    let advice = if domain.registration { "Create one in the app." } else { "Ask your administrator." };
    body += &format!(
        "<h2>Get an app</h2>\n<p>Install an app, and log in with your address and your password. \
         Your address looks like <b>name@{name}</b>.</p>\n{APPS}<p>No account yet? {advice}</p>\n"
    );
    let links = ADMIN_LINKS.into_iter().filter(|(service, ..)| listener.serves(*service));
    let links: String = links.map(|(_, path, title)| format!(" <a href=\"{path}\">{title}</a>")).collect();
    if !links.is_empty() {
        body += &format!("<footer>For administrators:{links}</footer>\n");
    }
    html(&title, &body)
}

/// A link for each user of the demonstration. A second click reuses the tab, because two tabs must not share one OMEMO device.
fn demo_cards(cluster_directory: &Path) -> String {
    let layout = Network::of_site(cluster_directory).and_then(|network| network.layout().ok());
    let card = |(number, name): (usize, &str)| {
        let (origin, place) = match layout.as_ref().and_then(|layout| layout.sites.get(number)) {
            Some((site, port)) => (format!("http://localhost:{port}"), format!(" at {}", escaped(site))),
            None => Default::default(),
        };
        format!(
            "<a href=\"{origin}/chat?as={name}\" target=\"{name}\"><b>Chat as {name}</b>Opens in a new tab, logged in{place}</a>\n"
        )
    };
    format!(
        "<div class=\"cards demo\">\n{}</div>\n",
        DEMO_USERS.into_iter().enumerate().map(card).collect::<String>()
    )
}
