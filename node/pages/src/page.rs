//! The start page, and the layout and the theme of all pages.

use std::fmt::Display;
use std::path::Path;

use actix_web::http::StatusCode;
use actix_web::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY,
};
use actix_web::web::{self, Data};
use actix_web::{HttpRequest, HttpResponse, ResponseError, Route, guard};
use muster_api::ApiError;
use muster_api::state::Shared;
pub(super) use muster_base::escape::html as escaped;
use muster_config::Service;
use muster_demo::network::Network;
use muster_demo::processes::DEMO_USERS;
use muster_http::HttpListener;
use muster_proto::options::Domain;

use super::invite::APPS;
use super::language::Language;
use super::{demo, static_file};

const LAYOUT: &str = include_str!("page.html");
/// The content security policy of pages with this layout.
pub(super) const POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; \
                                 form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

/// A route for GET and HEAD.
pub(super) fn route() -> Route {
    web::route().guard(guard::Any(guard::Get()).or(guard::Head()))
}

/// An English page with this title and content. Text from clients must be [`escaped`].
pub(super) fn html(title: &str, body: &str) -> HttpResponse {
    in_layout("en", title, body)
}

/// As [`html`], for a page in the language of the browser.
pub(super) fn translated(language: Language, title: &str, body: &str) -> HttpResponse {
    language.declare(in_layout(language.tag(), title, body))
}

fn in_layout(language_tag: &str, title: &str, body: &str) -> HttpResponse {
    let layout = LAYOUT.replace("{language}", language_tag);
    HttpResponse::Ok()
        .content_type("text/html; charset=utf-8")
        .insert_header(("content-security-policy", POLICY))
        .body(layout.replace("{body}", body).replacen("{title}", title, 1))
}

/// A page whose content or URL is a secret. Browsers must neither store it nor tell
/// other sites about it. The page may run the scripts of this listener.
pub(super) fn private(
    language: Language,
    title: &str,
    status: StatusCode,
    body: &str,
) -> HttpResponse {
    let body = format!("<script src=\"/clicks.js\"></script>\n{body}");
    let mut response = with_scripts(translated(language, title, &body));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // With `no-referrer`, the forms of the page would send `Origin: null`.
    response
        .headers_mut()
        .insert(REFERRER_POLICY, HeaderValue::from_static("strict-origin"));
    response
}

/// The paragraph with an error, whose text is English.
pub(super) fn alert(language: Language, error: &(impl Display + ?Sized)) -> String {
    format!(
        "<p class=\"problem\" role=\"alert\">{}</p>\n",
        language.error(error)
    )
}

/// A text in bold type, as HTML.
pub(super) fn bold(text: &str) -> String {
    format!("<b>{}</b>", escaped(text))
}

/// The page that takes the place of one that cannot be shown.
pub(super) fn unavailable(request: &HttpRequest, error: &ApiError) -> HttpResponse {
    let language = Language::of(request);
    let title = language.text("This page is unavailable");
    private(
        language,
        &title,
        error.status_code(),
        &format!("<h1>{title}</h1>\n{}", alert(language, error)),
    )
}

/// The page of a node whose actors have not started.
pub(super) fn starting(request: &HttpRequest) -> HttpResponse {
    unavailable(
        request,
        &ApiError::unavailable("The server is starting. Please try again in a moment."),
    )
}

/// Lets a page run the scripts of this listener.
fn with_scripts(mut response: HttpResponse) -> HttpResponse {
    if let Ok(policy) = HeaderValue::from_str(&format!("{POLICY}; script-src 'self'")) {
        response
            .headers_mut()
            .insert(CONTENT_SECURITY_POLICY, policy);
    }
    response
}

/// `/theme.css`: the colours and fonts of all pages.
pub(super) async fn theme(request: HttpRequest) -> HttpResponse {
    static_file::respond(
        &request,
        "theme.css",
        include_bytes!("../../web/theme.css"),
        false,
        POLICY,
    )
}

/// `/clicks.js`: the script that ignores the second half of a double click.
pub(super) async fn clicks(request: HttpRequest) -> HttpResponse {
    let script = include_bytes!("../../web/clicks.js");
    static_file::respond(&request, "clicks.js", script, false, POLICY)
}

/// `/logo.svg`.
pub(super) async fn logo(request: HttpRequest) -> HttpResponse {
    static_file::respond(
        &request,
        "logo.svg",
        include_bytes!("../../web/logo.svg"),
        false,
        POLICY,
    )
}

/// The name of the organisation that has a domain, as HTML.
pub(super) fn organisation(domain: &Domain) -> String {
    escaped(if domain.title.is_empty() {
        &domain.name
    } else {
        &domain.title
    })
}

/// The start page: the name of the organisation, and the ways to chat.
pub(super) async fn start(
    request: HttpRequest,
    shared: Data<Shared>,
    listener: Data<HttpListener>,
) -> HttpResponse {
    let Some(domain) = listener
        .domain_of(request.head())
        .or_else(|| shared.options().domains.first())
    else {
        return starting(&request);
    };
    let language = Language::of(&request);
    let title = organisation(&domain);
    let lead = language.text("Messages and group chats, on your phone and your computer.");
    let mut body = format!("<h1>{title}</h1>\n<p class=\"lead\">{lead}</p>\n");
    body.extend(domain.unavailability().map(|text| alert(language, &text)));

    if listener.serves(Service::Chat) {
        body.extend(
            demo::directory(&request, &listener, &shared).map(|it| demo_cards(language, it)),
        );
        body += &format!(
            "<div class=\"cards\">\n<a href=\"/chat\"><b>{}</b>{}</a>\n<a href=\"/account\"><b>{}</b>{}</a>\n</div>\n",
            language.text("Chat in this browser"),
            language.text("Log in and write, with nothing to install"),
            language.text("Your account"),
            language.text("Manage your passwords, and download your data"),
        );
    }

    let example = bold(&format!("{}@{}", language.text("name"), domain.name));
    body += &format!(
        "<h2>{}</h2>\n<p>{}</p>\n{APPS}<p>{}</p>\n",
        language.text("Get an app"),
        language.format(
            "Install an app, and log in with your address and your password. Your address looks like {address}.",
            &[("address", &example)]
        ),
        if domain.registration {
            language.text("No account yet? Create one in the app.")
        } else {
            language.text("No account yet? Ask your administrator.")
        },
    );

    let links = [
        (Service::Dashboard, "/admin", language.text("Dashboard")),
        (Service::Manual, "/manual", language.text("Manual")),
    ];
    let links = links
        .into_iter()
        .filter(|(service, ..)| listener.serves(*service));
    let links: String = links
        .map(|(_, path, title)| format!(" <a href=\"{path}\">{title}</a>"))
        .collect();
    if !links.is_empty() {
        body += &format!(
            "<footer>{}{links}</footer>\n",
            language.text("For administrators:")
        );
    }
    translated(language, &title, &body)
}

/// A link for each user of the demonstration. A second click reuses the tab, because two tabs must
/// not share one OMEMO device.
fn demo_cards(language: Language, cluster_directory: &Path) -> String {
    let layout = Network::of_site(cluster_directory).and_then(|network| network.layout().ok());
    let card = |(number, name): (usize, &str)| {
        let (origin, text) = match layout.as_ref().and_then(|layout| layout.sites.get(number)) {
            Some((site, port)) => (
                format!("http://localhost:{port}"),
                language.format(
                    "Opens in a new tab, logged in at {site}",
                    &[("site", &escaped(site))],
                ),
            ),
            None => (
                String::new(),
                language.text("Opens in a new tab, logged in"),
            ),
        };
        let title = language.format("Chat as {name}", &[("name", name)]);
        format!("<a href=\"{origin}/chat?as={name}\" target=\"{name}\"><b>{title}</b>{text}</a>\n")
    };
    format!(
        "<div class=\"cards demo\">\n{}</div>\n",
        DEMO_USERS
            .into_iter()
            .enumerate()
            .map(card)
            .collect::<String>()
    )
}
