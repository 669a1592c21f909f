//! The start page, and the layout and the theme of all pages.

use std::path::Path;

use actix_web::http::StatusCode;
use actix_web::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY};
use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, Route, guard, web};
use muster_dev::network::Network;
use muster_dev::processes::DEMO_USERS;

use super::{HttpListener, demo, static_file};
use crate::config::Service;
use crate::http::state::Shared;

const LAYOUT: &str = include_str!("page.html");
/// The content security policy of pages with this layout.
pub(super) const POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; \
                                 form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

/// A link of the start page.
struct Card {
    service: Service,
    path: &'static str,
    title: &'static str,
    text: &'static str,
}

const CARDS: &[Card] = &[
    Card { service: Service::Chat, path: "/chat", title: "Chat", text: "Log in and talk, in this browser" },
    Card {
        service: Service::Chat,
        path: "/account",
        title: "Your account",
        text: "Create and revoke passwords for your devices",
    },
    Card {
        service: Service::Dashboard,
        path: "/admin",
        title: "Dashboard",
        text: "Manage the cluster, users and rooms, as an administrator",
    },
    Card {
        service: Service::Manual,
        path: "/manual",
        title: "Manual",
        text: "Connect a client, configure and operate the server",
    },
    Card {
        service: Service::Health,
        path: "/ready",
        title: "/ready",
        text: "Whether clients may be sent to this node, or why not",
    },
    Card {
        service: Service::Metrics,
        path: "/metrics",
        title: "/metrics",
        text: "All metrics, for Prometheus",
    },
];

/// A route for GET and HEAD.
pub(super) fn route() -> Route {
    web::route().guard(guard::Any(guard::Get()).or(guard::Head()))
}

/// A page with this title and content. Text from clients must be [`escaped`].
pub(super) fn html(title: &str, body: &str) -> HttpResponse {
    HttpResponse::Ok()
        .content_type("text/html; charset=utf-8")
        .insert_header(("content-security-policy", POLICY))
        .body(LAYOUT.replace("{title}", title).replace("{body}", body))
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

/// Escapes text for use in a page.
pub(super) fn escaped(text: &str) -> String {
    let escape = |c: char| match c {
        '&' => "&amp;".to_owned(),
        '<' => "&lt;".to_owned(),
        '>' => "&gt;".to_owned(),
        '"' => "&quot;".to_owned(),
        '\'' => "&#39;".to_owned(),
        _ => c.to_string(),
    };
    text.chars().map(escape).collect()
}

/// The start page: the state of this node, and links to the services of this listener.
pub(super) async fn start(
    request: HttpRequest,
    shared: Data<Shared>,
    listener: Data<HttpListener>,
) -> HttpResponse {
    let (class, state) = match shared.is_ready() {
        Ok(()) => ("state ready", "ready for clients"),
        Err(why) => ("state", why),
    };
    let cards = CARDS.iter().filter(|card| listener.serves(card.service));
    let cards =
        cards.map(|Card { path, title, text, .. }| format!("<a href=\"{path}\"><b>{title}</b>{text}</a>\n"));
    let demo = demo::directory(&request, &listener, &shared).filter(|_| listener.serves(Service::Chat));
    let demo = demo.map(demo_cards).unwrap_or_default();
    let body = format!(
        "<h1 class=\"brand\">Muster</h1>\n\
         <p class=\"lead\">An XMPP chat server in which many nodes serve one domain.</p>\n\
         <p class=\"{class}\">This node is {state}.</p>\n\
         {demo}<div class=\"cards\">\n{}</div>\n",
        cards.collect::<String>()
    );
    html("Muster", &body)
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
