//! The search of the manual. It finds the sections that contain all words of a query, ignoring the case of ASCII letters.

use std::cmp::Reverse;

use super::render::{Rendered, Section};
use crate::http::page::escaped;

/// The length of a query, in characters.
pub(super) const QUERY_CHARS_MAX: usize = 120;
/// The number of words of a query that count.
const WORDS_MAX: usize = 12;
/// The number of results that are shown.
const RESULTS_MAX: usize = 30;
/// The bytes of an excerpt before its first match, and after the start of that match.
const EXCERPT_BYTES: (usize, usize) = (80, 200);

/// The results of a search, as HTML. The best result is the first.
pub(super) fn results(pages: &[Rendered], query: &str) -> String {
    let phrase = query.to_ascii_lowercase();
    let words: Vec<_> = phrase.split_whitespace().take(WORDS_MAX).collect();
    let sections = pages.iter().flat_map(|page| page.sections.iter().map(move |section| (page, section)));
    let mut found: Vec<_> = sections
        .filter_map(|(page, section)| Some((score(section, &phrase, &words)?, page, section)))
        .collect();
    found.sort_by_key(|(score, ..)| Reverse(*score));
    let summary = match found.len() {
        0 => "No section contains all these words. Try fewer or shorter words.".to_owned(),
        1 => "1 section".to_owned(),
        count if count > RESULTS_MAX => format!("The best {RESULTS_MAX} of {count} sections"),
        count => format!("{count} sections"),
    };
    let item = |(_, rendered, section): &(usize, &Rendered, &Section)| {
        let Section { anchor, title, text, .. } = section;
        let (name, page) = (rendered.page.name, rendered.page.title);
        let title = if title == page { escaped(title) } else { format!("{page} › {}", escaped(title)) };
        let excerpt = marked(&excerpt(text, &phrase, &words), &words);
        format!("<li><a href=\"/manual/{name}#{anchor}\">{title}</a><p>{excerpt}</p></li>\n")
    };
    let items: String = found.iter().take(RESULTS_MAX).map(item).collect();
    format!("<h1>Search</h1>\n<p class=\"lead\">{summary}</p>\n<ol class=\"results\">\n{items}</ol>\n")
}

/// How well a section matches. A word in the heading counts most, then the whole phrase. `None`: a word is missing.
fn score(section: &Section, phrase: &str, words: &[&str]) -> Option<usize> {
    let (title, text) = (section.title.to_ascii_lowercase(), section.text.to_ascii_lowercase());
    let of_word = |word: &&str| {
        let score = 20 * usize::from(title.contains(word)) + text.matches(word).take(5).count();
        (score > 0).then_some(score)
    };
    Some(
        words.iter().map(of_word).sum::<Option<usize>>()?
            + 10 * words.len() * usize::from(text.contains(phrase)),
    )
}

/// The whole words around the phrase, or around the first word of the query that the text contains.
fn excerpt(text: &str, phrase: &str, words: &[&str]) -> String {
    let lower = text.to_ascii_lowercase();
    let first = lower.find(phrase).or_else(|| words.iter().find_map(|word| lower.find(word))).unwrap_or(0);
    let spaces = || text.match_indices(' ').map(|(at, _)| at);
    let start = spaces().take_while(|at| at + EXCERPT_BYTES.0 < first).last().map_or(0, |at| at + 1);
    let end = spaces().find(|at| *at > first + EXCERPT_BYTES.1).unwrap_or(text.len());
    let (before, after) = (if start > 0 { "… " } else { "" }, if end < text.len() { " …" } else { "" });
    format!("{before}{}{after}", &text[start..end])
}

/// Escapes a text, and marks the words of the query in it.
fn marked(text: &str, words: &[&str]) -> String {
    let lower = text.to_ascii_lowercase();
    let (mut html, mut done) = (String::new(), 0);
    let next = |from: usize| {
        let matches = words.iter().filter_map(|word| Some((from + lower[from..].find(word)?, word.len())));
        matches.min_by_key(|(at, length)| (*at, Reverse(*length)))
    };
    while let Some((at, length)) = next(done) {
        html.push_str(&format!(
            "{}<mark>{}</mark>",
            escaped(&text[done..at]),
            escaped(&text[at..at + length])
        ));
        done = at + length;
    }
    html + &escaped(&text[done..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::assets::{Page, Part};

    #[test]
    fn sections_with_all_words_are_found_and_headings_rank_first() {
        const TEXT: &str = "# Nodes\nA full disk: `<b>` é.\n## Memory\nIt is full.\n## The disk\nIt is FULL.";
        static PAGE: Page = Page { part: Part::Start, name: "n", title: "Nodes", file: "n.md", text: TEXT };
        let pages = [Rendered::new(&PAGE, &[])];
        let html = results(&pages, "Disk full");
        let items: Vec<_> = html.lines().filter(|line| line.starts_with("<li>")).collect();
        assert_eq!(
            items,
            [
                "<li><a href=\"/manual/n#the-disk\">Nodes › The disk</a><p>It is <mark>FULL</mark>.</p></li>",
                "<li><a href=\"/manual/n#nodes\">Nodes</a><p>A <mark>full</mark> <mark>disk</mark>: &lt;b&gt; é.</p></li>"
            ]
        );
        assert!(results(&pages, "<b> é").contains("<mark>&lt;b&gt;</mark> <mark>é</mark>"));
        assert!(results(&pages, "disk zebra").contains("No section"));
    }

    #[test]
    fn an_excerpt_is_a_short_part_around_the_match() {
        let text = format!("{0}needle {0}", "héy ".repeat(200));
        let excerpt = excerpt(&text, "needle", &["needle"]);
        assert!(excerpt.starts_with("… héy") && excerpt.contains("needle") && excerpt.ends_with("héy …"));
        assert!(excerpt.len() < 320);
    }
}
