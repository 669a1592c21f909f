//! The manual: the documentation of this version, built into the program.

use actix_web::HttpResponse;
use actix_web::web::Path;
use pulldown_cmark::{CowStr, Event, Options, Parser, Tag, TagEnd};

use super::page::html;
use crate::http::assets::{Assets, Page};

/// The list of all pages.
pub(super) async fn contents() -> HttpResponse {
    let link = |page: &Page| format!("<a href=\"/manual/{}\"><b>{}</b></a>\n", page.name, page.title);
    let links: String = Assets::installed().manual.iter().map(link).collect();
    let body = format!(
        "<nav><a href=\"/\">Muster</a></nav>\n<h1>Manual</h1>\n<div class=\"cards\">\n{links}</div>\n"
    );
    html("Muster manual", &body)
}

/// A page of the manual.
pub(super) async fn page(name: Path<String>) -> HttpResponse {
    let Some(page) = Assets::installed().manual.iter().find(|page| page.name == name.as_str()) else {
        return HttpResponse::NotFound().body("the manual has no such page; /manual lists all\n");
    };
    let mut body = "<nav><a href=\"/\">Muster</a> / <a href=\"/manual\">Manual</a></nav>\n".to_owned();
    match page.name {
        "settings" => {
            let text = page.text.replace('&', "&amp;").replace('<', "&lt;");
            body.push_str(&format!("<h1>{}</h1>\n<pre><code>{text}</code></pre>\n", page.title));
        }
        _ => pulldown_cmark::html::push_html(
            &mut body,
            events(page.text, Assets::installed().manual).into_iter(),
        ),
    }
    html(&format!("{} – Muster manual", page.title), &body)
}

/// Parses Markdown, and rewrites links to source files into links to pages of the manual.
fn events<'a>(text: &'a str, pages: &[Page]) -> Vec<Event<'a>> {
    let mut in_dead_link = false;
    let mut events = Vec::new();
    for event in Parser::new_ext(text, Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::Link { link_type, dest_url, title, id }) => match address(&dest_url, pages) {
                Some(dest_url) => events.push(Event::Start(Tag::Link { link_type, dest_url, title, id })),
                None => in_dead_link = true,
            },
            Event::End(TagEnd::Link) if std::mem::take(&mut in_dead_link) => {}
            // Pictures are not built in; their descriptions stay.
            Event::Start(Tag::Image { .. }) | Event::End(TagEnd::Image) => {}
            other => events.push(other),
        }
    }
    events
}

/// The URL of a link within the manual. `None`: the manual has no page for the target.
fn address<'a>(target: &str, pages: &[Page]) -> Option<CowStr<'a>> {
    if target.contains("://") || target.starts_with('#') {
        return Some(target.to_owned().into());
    }
    let file = target.split('#').next()?.rsplit('/').next()?;
    let name =
        if file == "muster.toml" { "settings".to_owned() } else { file.strip_suffix(".md")?.to_lowercase() };
    pages.iter().any(|page| page.name == name).then(|| format!("/manual/{name}").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_lead_to_pages_that_exist() {
        let mut html = String::new();
        let text =
            "[a](docs/operations.md#health) [b](muster.toml) [c](LICENSE) [d](https://xmpp.org) ![e](e.svg)";
        let pages = ["operations", "settings"].map(|name| Page { name, title: "", text: "" });
        pulldown_cmark::html::push_html(&mut html, events(text, &pages).into_iter());
        assert_eq!(
            html,
            "<p><a href=\"/manual/operations\">a</a> <a href=\"/manual/settings\">b</a> c \
             <a href=\"https://xmpp.org\">d</a> e</p>\n"
        );
    }
}
