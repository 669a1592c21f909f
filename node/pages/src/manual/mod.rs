//! The manual: the documentation of this version, built into the program. Its pages need no script
//! and no other host.

mod render;
mod search;

use std::sync::OnceLock;

use actix_web::http::StatusCode;
use actix_web::web::{Path, Query};
use actix_web::{HttpRequest, HttpResponse};
use serde::Deserialize;

use super::page::{POLICY, escaped, html};
use super::static_file;
use crate::assets::{Assets, Part};
use render::Rendered;
use search::Index;

const STYLE: &str = include_str!("manual.css");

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
fn results(query: &str) -> String {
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
        let body = format!(
            "<h1>Manual</h1>\n<div class=\"parts\">\n{}</div>\n",
            links(None)
        );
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
        let body = "<h1>Not found</h1>\n<p>The manual has no such page. Use the search or the contents.</p>\n";
        let mut response = layout("Not found", None, "", body);
        *response.status_mut() = StatusCode::NOT_FOUND;
        return response;
    };
    layout(found.page.title, Some(found), "", &found.html)
}

/// Puts the search and the sidebar around the content. A narrow window shows a menu in
/// place of the sidebar.
fn layout(title: &str, current: Option<&Rendered>, query: &str, content: &str) -> HttpResponse {
    let links = links(current);
    let query = escaped(query);
    let length = search::QUERY_CHARS_MAX;
    let body = format!(
        "<style>\n{STYLE}</style>\n<header><a class=\"brand\" href=\"/\">Muster</a> <a href=\"/manual\">Manual</a>\n\
         <form role=\"search\" action=\"/manual\"><input type=\"search\" name=\"q\" value=\"{query}\" \
         maxlength=\"{length}\" placeholder=\"Search the manual\" aria-label=\"Search the manual\"></form></header>\n\
         <details class=\"menu\"><summary>Contents</summary>\n{links}</details>\n\
         <nav class=\"sidebar\" aria-label=\"Contents\">\n{links}</nav>\n<article>\n{content}</article>\n"
    );
    html(&format!("{title} – Muster manual"), &body)
}

/// The links to all pages, by part, and to the main sections of the current page.
fn links(current: Option<&Rendered>) -> String {
    let link = |rendered: &Rendered| {
        let name = rendered.page.name;
        let title = rendered.page.title;
        if current.is_none_or(|current| current.page.name != name) {
            return format!("<li><a href=\"/manual/{name}\">{title}</a></li>\n");
        }
        let main = rendered.sections.iter().filter(|section| section.is_main);
        let sections: String = main
            .map(|it| {
                format!(
                    "<li><a href=\"#{}\">{}</a></li>",
                    it.anchor,
                    escaped(&it.title)
                )
            })
            .collect();
        format!(
            "<li><a href=\"/manual/{name}\" aria-current=\"page\">{title}</a><ul>{sections}</ul></li>\n"
        )
    };
    let part = |part: Part| {
        let links: String = pages()
            .iter()
            .filter(|rendered| rendered.page.part == part)
            .map(link)
            .collect();
        format!("<section><b>{part:?}</b><ul>\n{links}</ul></section>\n")
    };
    [
        Part::Start,
        Part::Deploy,
        Part::Operate,
        Part::Develop,
        Part::Reference,
    ]
    .map(part)
    .concat()
}
