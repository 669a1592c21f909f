//! The search of the manual. It ranks sections by BM25 over the stems of their words, and
//! tolerates typing errors.
//!
//! Readers often use other words than the manual. A comment `<!-- search: vhost, tenant -->` adds
//! such words to its section.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Html, html};
use rust_stemmers::{Algorithm, Stemmer};

use super::render::{Rendered, Section};
use crate::assets::Part;

/// The length of a query, in characters.
pub(super) const QUERY_CHARS_MAX: usize = 120;
/// The number of words of a query that count.
const WORDS_MAX: usize = 12;
/// The number of results that are shown.
const RESULTS_MAX: usize = 20;
/// The bytes of an excerpt before its first match, and after the start of that match.
const EXCERPT_BYTES: (usize, usize) = (80, 200);

/// The weight of a word in a heading or a comment. A word in the text has at most the weight 1.
const HEADING_WEIGHT: f64 = 1.2;
/// The weight of a word in the first heading or comment of the page, for all its sections.
const PAGE_WEIGHT: f64 = 0.4;
/// The factor for references. They name everything, but a guide explains it.
const REFERENCE_FACTOR: f64 = 0.6;
/// The factor for a section that has the exact query, such as a line of the log.
const PHRASE_FACTOR: f64 = 1.5;
/// The length of a typical section, in words.
const SECTION_WORDS: f64 = 100.0;
/// The share of the best score that a result needs.
const SCORE_SHARE_MIN: f64 = 0.15;

/// Words that say nothing about the subject of a query.
const STOP_WORDS: &str = "a already an and any are at be been by can could did do does doesn don for from get getting \
                          happen happens has have having how i if in is it like me much must my need of on or our s \
                          should somebody someone something support t that the their them there they this to use \
                          want was we what when where which while why will with work would you";
/// Verbs of two words in a query, and the manual's word for each.
const PHRASAL_VERBS: [(&str, &str); 6] = [
    (" back up ", " backup "),
    (" log in ", " login "),
    (" sign in ", " login "),
    (" shut down ", " shutdown "),
    (" turn off ", " disable "),
    (" turn on ", " enable "),
];
/// Stems that mean the same on all pages. The first replaces the others.
const SYNONYMS: [&[&str]; 8] = [
    &["add", "creat"],
    &["user", "peopl", "employe"],
    &["larg", "big"],
    &["remov", "delet", "eras"],
    &["administr", "admin"],
    &["configur", "config"],
    &["certif", "cert"],
    &["postgresql", "postgr"],
];

/// The sections of all pages, by the terms that they contain.
pub(super) struct Index<'a> {
    sections: Vec<(&'a Rendered, &'a Section)>,
    /// For each term, its weight in each section, by the position in `sections`.
    weights: BTreeMap<String, BTreeMap<usize, f64>>,
}

impl<'a> Index<'a> {
    pub(super) fn new(pages: &'a [Rendered]) -> Self {
        let sections: Vec<_> = pages
            .iter()
            .flat_map(|page| page.sections.iter().map(move |section| (page, section)))
            .collect();
        let mut weights: BTreeMap<String, BTreeMap<usize, f64>> = BTreeMap::new();
        for (at, (page, section)) in sections.iter().enumerate() {
            let mut add = |term, weight: f64| {
                *weights.entry(term).or_default().entry(at).or_default() += weight
            };
            for (it, weight) in [(*section, HEADING_WEIGHT), (&page.sections[0], PAGE_WEIGHT)] {
                for term in terms(&it.title)
                    .chain(terms(&it.keywords))
                    .collect::<BTreeSet<_>>()
                {
                    add(term, weight);
                }
            }
            let mut counts: BTreeMap<String, f64> = BTreeMap::new();
            for term in terms(&section.text) {
                *counts.entry(term).or_default() += 1.0;
            }
            // The usual parameters of BM25.
            let saturation = 1.2 * (0.25 + 0.75 * counts.values().sum::<f64>() / SECTION_WORDS);
            for (term, count) in counts {
                add(term, count / (count + saturation));
            }
        }
        Self { sections, weights }
    }

    /// The results of a search. The best result is the first.
    pub(super) fn results(&self, query: &str) -> Html {
        let phrase = query.to_ascii_lowercase();
        let mut terms = BTreeSet::new();
        let mut unknown = Vec::new();
        let spaced = format!(" {} ", words(&phrase).collect::<Vec<_>>().join(" "));
        let joined = PHRASAL_VERBS
            .iter()
            .fold(spaced, |text, (verb, word)| text.replace(verb, word));
        for word in words(&joined)
            .filter(|word| !STOP_WORDS.split(' ').any(|it| it == *word))
            .take(WORDS_MAX)
        {
            // A typing error can look like an ending, so the whole word is tried too.
            // It can also keep the stemmer from turning a final y into i.
            let forms = [term(word), word.to_owned(), word.replace('y', "i")];
            match forms.iter().find_map(|form| self.nearest(form)) {
                Some(term) => terms.extend([term]),
                None => unknown.push(word),
            }
        }
        let found = self.ranked(&terms, &phrase);

        html! {
            h1 { "Search" }
            p class="lead" {
                @if found.is_empty() {
                    "Nothing was found. Try other words, or the contents."
                } @else if unknown.is_empty() {
                    "The best matches come first."
                } @else {
                    "The manual does not mention: " (unknown.join(", ")) "."
                }
            }
            ol class="results" {
                @for (rendered, section) in found.iter().map(|at| self.sections[*at]) {
                    li {
                        a href={ "/manual/" (rendered.page.name) "#" (section.anchor) } {
                            (rendered.page.title)
                            @if section.anchor != rendered.sections[0].anchor {
                                " › " (section.title)
                            }
                        }
                        p { (marked(&excerpt(&section.text, &phrase, &terms), &terms)) }
                    }
                }
            }
        }
    }

    /// The term itself if it is known. Otherwise the most common term that completes it, or differs
    /// by one typing error.
    fn nearest(&self, term: &str) -> Option<&str> {
        if let Some((known, _)) = self.weights.get_key_value(term) {
            return Some(known.as_str());
        }
        // Short words resemble too many others.
        let is_near = |known: &str| {
            let is_similar = term.len() >= 5
                && known.len().abs_diff(term.len()) <= 1
                && known.chars().next() == term.chars().next();
            term.len() >= 3 && known.starts_with(term)
                || is_similar && strsim::osa_distance(known, term) == 1
        };
        let near = self.weights.iter().filter(|(known, _)| is_near(known));
        near.max_by_key(|(_, sections)| sections.len())
            .map(|(known, _)| known.as_str())
    }

    /// The positions of the best sections for known terms. A missing term lowers the
    /// score by its rarity.
    fn ranked(&self, terms: &BTreeSet<&str>, phrase: &str) -> Vec<usize> {
        let mut sums: BTreeMap<usize, (f64, f64, usize)> = BTreeMap::new();
        for weights in terms.iter().map(|term| &self.weights[*term]) {
            let rarity = (self.sections.len() as f64 / weights.len() as f64).ln_1p();
            for (at, weight) in weights {
                let (score, covered, count) = sums.entry(*at).or_default();
                *score += rarity * weight;
                *covered += rarity;
                *count += 1;
            }
        }
        let scored = sums.into_iter().map(|(at, (mut score, covered, count))| {
            let (rendered, section) = self.sections[at];
            let mut texts = [&section.title, &section.keywords, &section.text].into_iter();
            let may_quote = count == terms.len() && phrase.contains(' ');
            if may_quote && texts.any(|text| text.to_ascii_lowercase().contains(phrase)) {
                score *= PHRASE_FACTOR;
            }
            if rendered.page.part == Part::Reference {
                score *= REFERENCE_FACTOR;
            }
            (at, score * covered)
        });
        let mut scored: Vec<_> = scored.collect();
        scored.sort_by(|a, b| b.1.total_cmp(&a.1));
        let good = scored
            .iter()
            .take(RESULTS_MAX)
            .filter(|(_, score)| *score >= scored[0].1 * SCORE_SHARE_MIN);
        good.map(|(at, _)| *at).collect()
    }
}

fn is_separator(char: char) -> bool {
    !char.is_alphanumeric() && char != '_'
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(is_separator).filter(|word| !word.is_empty())
}

/// The form of a word in the index.
fn term(word: &str) -> String {
    let stem = Stemmer::create(Algorithm::English)
        .stem(&word.to_lowercase())
        .into_owned();
    let synonyms = SYNONYMS.iter().find(|stems| stems.contains(&stem.as_str()));
    synonyms.map_or(stem, |stems| stems[0].to_owned())
}

/// The terms of a text. A name such as `days_max` gives itself and its parts.
fn terms(text: &str) -> impl Iterator<Item = String> {
    words(text)
        .flat_map(|word| {
            word.split('_')
                .filter(move |part| *part != word)
                .chain([word])
        })
        .map(term)
}

fn has_term(text: &str, wanted: &BTreeSet<&str>) -> bool {
    terms(text).any(|term| wanted.contains(term.as_str()))
}

/// The whole words around the phrase, or else around an early word with one of the terms.
fn excerpt(text: &str, phrase: &str, terms: &BTreeSet<&str>) -> String {
    // The limit keeps a search cheap, although some sections are long lists.
    let word = || text.find(words(text).take(200).find(|word| has_term(word, terms))?);
    let first = text
        .to_ascii_lowercase()
        .find(phrase)
        .or_else(word)
        .unwrap_or(0);
    let spaces = || text.match_indices(' ').map(|(at, _)| at);
    let start = spaces()
        .take_while(|at| at + EXCERPT_BYTES.0 < first)
        .last()
        .map_or(0, |at| at + 1);
    let end = spaces()
        .find(|at| *at > first + EXCERPT_BYTES.1)
        .unwrap_or(text.len());
    let before = if start > 0 { "… " } else { "" };
    let after = if end < text.len() { " …" } else { "" };
    format!("{before}{}{after}", &text[start..end])
}

/// Marks the words of a text that have one of the terms.
fn marked(text: &str, terms: &BTreeSet<&str>) -> Html {
    html! {
        @for piece in text.split_inclusive(is_separator) {
            @let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
            @if has_term(word, terms) { mark { (word) } } @else { (word) }
            (separator)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assets::Page;

    fn search(query: &str) -> String {
        const TEXT: &str = "# Nodes\nA full disk: `<b>` é.\n## Memory\n<!-- search: RAM -->\n\nRemove `bytes_max`.\n\
                            ## The disk\nIt is FULL.";
        static PAGE: Page = Page {
            part: Part::Start,
            name: "n",
            title: "Nodes",
            file: "n.md",
            text: TEXT,
        };
        Index::new(&[Rendered::new(&PAGE, &[])])
            .results(query)
            .into_string()
    }

    #[test]
    fn headings_rank_first_and_excerpts_are_escaped() {
        let html = search("Why are my disks full?");
        let (_, list) = html.split_once("<ol class=\"results\">").unwrap();
        let items = Vec::from_iter(list.trim_end_matches("</ol>").split_inclusive("</li>"));
        assert_eq!(
            items,
            [
                "<li><a href=\"/manual/n#the-disk\">Nodes › The disk</a><p>It is <mark>FULL</mark>.</p></li>",
                "<li><a href=\"/manual/n#nodes\">Nodes</a><p>A <mark>full</mark> <mark>disk</mark>: &lt;b&gt; é.</p></li>"
            ]
        );
        assert!(search("<b> É").contains("&lt;<mark>b</mark>&gt; <mark>é</mark>"));
    }

    #[test]
    fn a_query_need_not_have_the_words_of_the_text() {
        for query in [
            "ram",
            "deleting",
            "memroy",
            "mem",
            "byte",
            "bytes_max",
            "memory zebra",
        ] {
            let html = search(query);
            assert!(
                html.contains("n#memory") && html.matches("<li>").count() == 1,
                "{query}: {html}"
            );
        }
        assert!(search("memory zebra").contains("does not mention: zebra."));
        assert!(
            ["zebra", "the", "?"]
                .iter()
                .all(|query| search(query).contains("Nothing was found"))
        );
    }

    #[test]
    fn an_excerpt_is_a_short_part_around_the_match() {
        let text = format!("{0}needle {0}", "héy ".repeat(150));
        let excerpt = excerpt(&text, "needles", &BTreeSet::from(["needl"]));
        assert!(
            excerpt.starts_with("… héy")
                && excerpt.contains("needle")
                && excerpt.ends_with("héy …")
        );
        assert!(excerpt.len() < 320);
    }
}
