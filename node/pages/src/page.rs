//! The start page, and the layout and the theme of all pages.

use std::fmt::Display;
use std::path::Path;

use actix_web::http::StatusCode;
use actix_web::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY,
};
use actix_web::web::{self, Data};
use actix_web::{HttpRequest, HttpResponse, ResponseError, Route, guard};
use maud::{DOCTYPE, Html, html};
use muster_api::ApiError;
use muster_api::state::Shared;
use muster_config::Service;
use muster_demo::network::Network;
use muster_demo::processes::DEMO_USERS;
use muster_http::HttpListener;
use muster_proto::options::Domain;

use super::invite::apps;
use super::language::Language;
use super::{demo, static_file};

const STYLE: Html = Html::from_already_escaped_const(include_str!("page.css"));
/// The content security policy of pages with this layout.
pub(super) const POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; \
                                 form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

/// A route for GET and HEAD.
pub(super) fn route() -> Route {
    web::route().guard(guard::Any(guard::Get()).or(guard::Head()))
}

/// An English page with this title and content.
pub(super) fn english(title: &str, body: &Html) -> HttpResponse {
    in_layout("en", title, body)
}

/// As [`english`], for a page in the language of the browser.
pub(super) fn translated(language: Language, title: &str, body: &Html) -> HttpResponse {
    language.declare(in_layout(language.tag(), title, body))
}

fn in_layout(language_tag: &str, title: &str, body: &Html) -> HttpResponse {
    let page = html! {
        (DOCTYPE)
        html lang=(language_tag) {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                link rel="icon" href="/logo.svg";
                link rel="stylesheet" href="/theme.css";
                style { (STYLE) }
            }
            body { main { (body) } }
        }
    };
    HttpResponse::Ok()
        .content_type("text/html; charset=utf-8")
        .insert_header(("content-security-policy", POLICY))
        .body(page.into_string())
}

/// A page whose content or URL is a secret. Browsers must neither store it nor tell
/// other sites about it. The page may run the scripts of this listener.
pub(super) fn private(
    language: Language,
    title: &str,
    status: StatusCode,
    body: &Html,
) -> HttpResponse {
    let body = html! {
        script src="/clicks.js" {}
        (body)
    };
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
pub(super) fn alert(language: Language, error: &(impl Display + ?Sized)) -> Html {
    html! { p class="problem" role="alert" { (language.error(error)) } }
}

/// A text in bold type.
pub(super) fn bold(text: &str) -> Html {
    html! { b { (text) } }
}

/// The page that takes the place of one that cannot be shown.
pub(super) fn unavailable(request: &HttpRequest, error: &ApiError) -> HttpResponse {
    let language = Language::of(request);
    let title = language.text("This page is unavailable");
    let body = html! {
        h1 { (title) }
        (alert(language, error))
    };
    private(language, title, error.status_code(), &body)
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

/// The name of the organisation that has a domain.
pub(super) fn organisation(domain: &Domain) -> &str {
    if domain.title.is_empty() {
        &domain.name
    } else {
        &domain.title
    }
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
    let example = bold(&format!("{}@{}", language.text("name"), domain.name));
    let mut links = vec![
        (Service::Dashboard, "/admin", language.text("Dashboard")),
        (Service::Manual, "/manual", language.text("Manual")),
    ];
    links.retain(|(service, ..)| listener.serves(*service));

    let body = html! {
        h1 { (title) }
        p class="lead" {
            (language.text("Messages and group chats, on your phone and your computer."))
        }
        @if let Some(text) = domain.unavailability() { (alert(language, &text)) }

        @if listener.serves(Service::Chat) {
            @if let Some(directory) = demo::directory(&request, &listener, &shared) {
                (demo_cards(language, directory))
            }
            div class="cards" {
                a href="/chat" {
                    b { (language.text("Chat in this browser")) }
                    (language.text("Log in and write, with nothing to install"))
                }
                a href="/account" {
                    b { (language.text("Your account")) }
                    (language.text("Manage your passwords, and download your data"))
                }
            }
        }

        h2 { (language.text("Get an app")) }
        p {
            (language.format(
                "Install an app, and log in with your address and your password. \
                 Your address looks like {address}.",
                &[("address", &example)],
            ))
        }
        (apps())
        @if domain.registration {
            p { (language.text("No account yet? Create one in the app.")) }
        } @else {
            p { (language.text("No account yet? Ask your administrator.")) }
        }

        @if !links.is_empty() {
            footer {
                (language.text("For administrators:"))
                @for (_, path, label) in &links { " " a href=(path) { (label) } }
            }
        }
    };
    translated(language, title, &body)
}

/// A link for each user of the demonstration. A second click reuses the tab, because two tabs must
/// not share one OMEMO device.
fn demo_cards(language: Language, cluster_directory: &Path) -> Html {
    let layout = Network::of_site(cluster_directory).and_then(|network| network.layout().ok());
    html! {
        div class="cards demo" {
            @for (number, name) in DEMO_USERS.into_iter().enumerate() {
                @let site = layout.as_ref().and_then(|layout| layout.sites.get(number));
                a href={
                    @if let Some((_, port)) = site { "http://localhost:" (port) }
                    "/chat?as=" (name)
                } target=(name) {
                    b { (language.format("Chat as {name}", &[("name", &name)])) }
                    @if let Some((site, _)) = site {
                        (language.format(
                            "Opens in a new tab, logged in at {site}",
                            &[("site", site)],
                        ))
                    } @else {
                        (language.text("Opens in a new tab, logged in"))
                    }
                }
            }
        }
    }
}
