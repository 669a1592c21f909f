//! Turns a file of the repository into HTML for the manual, and into sections of plain
//! text for the search.

use std::borrow::Cow;

use maud::Html;
use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag, TagEnd};

use crate::assets::Page;

/// A page as HTML and as plain text.
pub(super) struct Rendered {
    pub(super) page: &'static Page,
    pub(super) html: Html,
    pub(super) sections: Vec<Section>,
}

/// A heading, and the text up to the next heading.
#[derive(Default)]
pub(super) struct Section {
    pub(super) title: String,
    /// The id of the heading. GitHub derives the same one, so a link works in both places.
    pub(super) anchor: String,
    /// Whether the heading has the second level.
    pub(super) is_main: bool,
    pub(super) text: String,
    /// Further words for the search, from a comment `<!-- search: … -->`.
    pub(super) keywords: String,
}

impl Rendered {
    /// Renders a page. Its links can lead to `pages`.
    pub(super) fn new(page: &'static Page, pages: &[Page]) -> Self {
        let markdown = markdown(page);
        let events: Vec<_> = Parser::new_ext(&markdown, Options::ENABLE_TABLES).collect();
        let sections = sections(&events);
        let mut anchors = sections.iter().map(|section| &section.anchor);
        let mut in_plain_link = false;
        let mut in_picture = false;
        let events = events.into_iter().filter_map(|event| match event {
            Event::Start(Tag::Heading { level, .. }) => {
                let anchor = anchors.next()?;
                Some(Event::Html(format!("<{level} id=\"{anchor}\">").into()))
            }
            Event::Start(Tag::Link {
                link_type,
                dest_url,
                title,
                id,
            }) => {
                let address = address(page, &dest_url, pages);
                in_plain_link = address.is_none();
                Some(Event::Start(Tag::Link {
                    link_type,
                    dest_url: address?.into(),
                    title,
                    id,
                }))
            }
            Event::End(TagEnd::Link) if in_plain_link => None,
            // A picture that is not built in becomes its description.
            Event::Start(Tag::Image {
                link_type,
                dest_url,
                title,
                id,
            }) => {
                let name = dest_url.trim_start_matches("docs/");
                in_picture = super::picture(name).is_some();
                let dest_url = format!("/manual/{name}").into();
                in_picture.then_some(Event::Start(Tag::Image {
                    link_type,
                    dest_url,
                    title,
                    id,
                }))
            }
            Event::End(TagEnd::Image) if !in_picture => None,
            other => Some(other),
        });
        let mut html = String::new();
        pulldown_cmark::html::push_html(&mut html, events);
        // Wide code and tables scroll, so the keyboard must reach them.
        let html = html
            .replace("<pre>", "<pre tabindex=\"0\">")
            .replace("<table>", "<table tabindex=\"0\">");
        Self {
            page,
            html: Html::from_already_escaped(html),
            sections,
        }
    }
}

/// The Markdown of a page. The reference of settings is generated, and other files become code.
fn markdown(page: &Page) -> Cow<'static, str> {
    if page.file.ends_with(".md") {
        return page.text.into();
    }
    if page.file == "muster.toml" {
        return muster_config::reference::markdown().into();
    }
    format!(
        "# {}\n\nThis is the file `{}`.\n\n~~~~\n{}\n~~~~\n",
        page.title,
        page.file,
        page.text.trim_end()
    )
    .into()
}

/// One section for each heading.
fn sections(events: &[Event<'_>]) -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    let mut in_heading = false;
    for event in events {
        if let Event::Start(Tag::Heading { level, .. }) = event {
            sections.push(Section {
                is_main: *level == HeadingLevel::H2,
                ..Section::default()
            });
            in_heading = true;
        }
        let Some(section) = sections.last_mut() else {
            continue;
        };
        match event {
            Event::End(TagEnd::Heading(_)) => in_heading = false,
            Event::Text(text) | Event::Code(text) if in_heading => section.title.push_str(text),
            Event::Text(text) | Event::Code(text) => section.text.push_str(text),
            Event::Html(html) => section.keywords.extend(html.strip_prefix("<!-- search:")),
            Event::End(TagEnd::TableCell) => section.text.push_str(" · "),
            Event::SoftBreak | Event::End(TagEnd::Paragraph | TagEnd::Item) => {
                section.text.push(' ')
            }
            _ => {}
        }
    }
    let mut slugs = Vec::new();
    for section in &mut sections {
        let is_kept = |char: &char| char.is_alphanumeric() || " -_".contains(*char);
        let slug = section
            .title
            .to_lowercase()
            .chars()
            .filter(is_kept)
            .collect::<String>()
            .replace(' ', "-");
        section.anchor = match slugs.iter().filter(|earlier| **earlier == slug).count() {
            0 => slug.clone(),
            repeated => format!("{slug}-{repeated}"),
        };
        section.text = section
            .text
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        slugs.push(slug);
    }
    sections
}

/// The URL for a link of a page. `None`: the target is a file of the repository that the
/// manual does not contain.
fn address(page: &Page, target: &str, pages: &[Page]) -> Option<String> {
    if target.contains(':') || target.starts_with('#') {
        return Some(target.to_owned());
    }
    let (relative, anchor) = target.split_at(target.find('#').unwrap_or(target.len()));
    let mut path: Vec<_> = page.file.split('/').collect();
    path.pop();
    for name in relative.split('/') {
        match name {
            ".." => drop(path.pop()),
            "." => {}
            name => path.push(name),
        }
    }
    let file = path.join("/");
    pages
        .iter()
        .find(|page| page.file == file)
        .map(|page| format!("/manual/{}{anchor}", page.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assets::Part;

    const fn page(name: &'static str, file: &'static str, text: &'static str) -> Page {
        Page {
            part: Part::Start,
            name,
            title: "Title",
            file,
            text,
        }
    }

    #[test]
    fn links_lead_to_pages_that_exist() {
        const TEXT: &str = "[a](b.md#health) [b](../muster.toml) [c](../node/b.md) [d](https://xmpp.org) ![e](e.svg)";
        static PAGES: [Page; 3] = [
            page("a", "docs/a.md", TEXT),
            page("b", "docs/b.md", ""),
            page("settings", "muster.toml", ""),
        ];
        assert_eq!(
            Rendered::new(&PAGES[0], &PAGES).html.into_string(),
            "<p><a href=\"/manual/b#health\">a</a> <a href=\"/manual/settings\">b</a> c \
             <a href=\"https://xmpp.org\">d</a> e</p>\n"
        );
    }

    #[test]
    fn each_table_of_the_settings_is_a_section_with_its_own_anchor() {
        static PAGE: Page = page("settings", "muster.toml", "");
        let Rendered { html, sections, .. } = Rendered::new(&PAGE, &[]);
        let html = html.into_string();
        assert!(
            sections
                .iter()
                .any(|it| it.anchor == "limits" && it.text.contains("resources_max = 32"))
        );
        assert!(
            html.contains("<h2 id=\"listener\">") && html.contains("conference.&lt;name&gt;"),
            "{html}"
        );
    }
}
