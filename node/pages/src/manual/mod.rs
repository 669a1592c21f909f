//! The manual: the documentation of this version, built into the program. Its pages need no script
//! and no other host.

mod render;
mod search;

use std::sync::OnceLock;

use actix_web::http::StatusCode;
use actix_web::web::{Path, Query};
use actix_web::{HttpRequest, HttpResponse};
use maud::{Html, html};
use serde::Deserialize;

use super::page::{POLICY, english};
use super::static_file;
use crate::assets::{Assets, Part};
use render::Rendered;
use search::Index;

const STYLE: Html = Html::from_already_escaped_const(include_str!("manual.css"));

/// The query of `/manual`.
#[derive(Deserialize)]
pub(super) struct SearchQuery {
    /// The words to search for.
    #[serde(default)]
    q: String,
}

/// All pages. They are rendered at the first request.
fn pages() -> &'static [Rendered] {
    static PAGES: OnceLock<Vec<Rendered>> = OnceLock::new();
    let pages = Assets::installed().manual;
    if pages.is_empty() {
        return &[];
    }
    PAGES.get_or_init(|| {
        pages
            .iter()
            .map(|page| Rendered::new(page, pages))
            .collect()
    })
}

/// The results of a search. The first search builds the index.
fn results(query: &str) -> Html {
    static INDEX: OnceLock<Index<'static>> = OnceLock::new();
    match pages() {
        [] => Index::new(&[]).results(query),
        pages => INDEX.get_or_init(|| Index::new(pages)).results(query),
    }
}

/// The table of contents, or the results of a search.
pub(super) async fn contents(query: Query<SearchQuery>) -> HttpResponse {
    let query: String = query
        .q
        .trim()
        .chars()
        .take(search::QUERY_CHARS_MAX)
        .collect();
    if query.is_empty() {
        let body = html! {
            h1 { "Manual" }
            div class="parts" { (links(None)) }
        };
        return layout("Contents", None, "", &body);
    }
    layout("Search", None, &query, &results(&query))
}

/// The content of a picture that is built in.
fn picture(name: &str) -> Option<&'static [u8]> {
    Assets::installed()
        .pictures
        .iter()
        .find(|(file, _)| *file == name)
        .map(|(_, bytes)| *bytes)
}

/// A page or a picture of the manual.
pub(super) async fn page(request: HttpRequest, name: Path<String>) -> HttpResponse {
    if let Some(bytes) = picture(&name) {
        return static_file::respond(&request, &name, bytes, false, POLICY);
    }
    let Some(found) = pages()
        .iter()
        .find(|rendered| rendered.page.name == name.as_str())
    else {
        let body = html! {
            h1 { "Not found" }
            p { "The manual has no such page. Use the search or the contents." }
        };
        let mut response = layout("Not found", None, "", &body);
        *response.status_mut() = StatusCode::NOT_FOUND;
        return response;
    };
    layout(found.page.title, Some(found), "", &found.html)
}

/// Puts the search and the sidebar around the content. A narrow window shows a menu in
/// place of the sidebar.
fn layout(title: &str, current: Option<&Rendered>, query: &str, content: &Html) -> HttpResponse {
    let links = links(current);
    let body = html! {
        style { (STYLE) }
        header {
            a class="brand" href="/" { "Muster" } " " a href="/manual" { "Manual" }
            form role="search" action="/manual" {
                input type="search" name="q" value=(query) maxlength=(search::QUERY_CHARS_MAX)
                    placeholder="Search the manual" aria-label="Search the manual";
            }
        }
        details class="menu" { summary { "Contents" } (links) }
        nav class="sidebar" aria-label="Contents" { (links) }
        article { (content) }
    };
    english(&format!("{title} – Muster manual"), &body)
}

/// The links to all pages, by part, and to the main sections of the current page.
fn links(current: Option<&Rendered>) -> Html {
    let parts = [
        Part::Start,
        Part::Deploy,
        Part::Operate,
        Part::Develop,
        Part::Reference,
    ];
    html! {
        @for part in parts {
            section {
                b { (format!("{part:?}")) }
                ul {
                    @for rendered in pages().iter().filter(|it| it.page.part == part) {
                        li { (link(rendered, current)) }
                    }
                }
            }
        }
    }
}

fn link(rendered: &Rendered, current: Option<&Rendered>) -> Html {
    let page = rendered.page;
    let is_current = current.is_some_and(|current| current.page.name == page.name);
    html! {
        a href={ "/manual/" (page.name) } aria-current=[is_current.then_some("page")] {
            (page.title)
        }
        @if is_current {
            ul {
                @for section in rendered.sections.iter().filter(|section| section.is_main) {
                    li { a href={ "#" (section.anchor) } { (section.title) } }
                }
            }
        }
    }
}
