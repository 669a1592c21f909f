//! The language of the pages for users: its choice by `Accept-Language`
//! (RFC 9110 §12.5.4), and its texts.
//!
//! The code has the English texts. Each other language has a gettext catalogue in
//! `node/web/locales`, with three kinds of entries: texts of pages, sentences of errors, and texts
//! of the chat. `tests/tidy/translations.rs` compares the catalogues with the code.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::LazyLock;

use actix_web::http::header::{
    AcceptLanguage, CONTENT_LANGUAGE, Header, HeaderValue, Quality, VARY,
};
use actix_web::{HttpRequest, HttpResponse};
use maud::{Html, ToHtml, html};

/// The tag (BCP 47) and the catalogue of each language except English.
const TRANSLATIONS: &[(&str, &str)] = &[
    ("de", include_str!("../../web/locales/de.po")),
    ("es", include_str!("../../web/locales/es.po")),
    ("fr", include_str!("../../web/locales/fr.po")),
];
/// The number of language ranges of a request that count, beginning with the most preferred.
const RANGES_MAX: usize = 32;
/// The number of sentences of an error that are translated. Another site can send an
/// error of any length.
const SENTENCES_MAX: usize = 8;

/// All languages. The first is English, whose catalogue is empty.
static CATALOGUES: LazyLock<Vec<Catalogue>> = LazyLock::new(|| {
    let english = Catalogue {
        tag: "en",
        ..Catalogue::default()
    };
    let others = TRANSLATIONS
        .iter()
        .map(|&(tag, file)| Catalogue::parse(tag, file));
    [english].into_iter().chain(others).collect()
});

/// Translations by their English texts. Both can contain placeholders such as `{name}`.
type Texts = BTreeMap<String, String>;

#[derive(Default)]
struct Catalogue {
    tag: &'static str,
    pages: Texts,
    errors: Texts,
    chat: Texts,
}

impl Catalogue {
    fn parse(tag: &'static str, file: &str) -> Self {
        let parsed = polib::po_file::parse_from_reader(file.as_bytes())
            .expect("a test parses each catalogue");
        let mut catalogue = Self {
            tag,
            ..Self::default()
        };
        for message in parsed.messages() {
            let texts = match message.msgctxt() {
                Some("error") => &mut catalogue.errors,
                Some("chat" | "converse" | "form") => &mut catalogue.chat,
                _ => &mut catalogue.pages,
            };
            texts.extend(
                message
                    .msgstr()
                    .ok()
                    .map(|text| (message.msgid().to_owned(), text.to_owned())),
            );
        }
        catalogue
    }

    /// The catalogue for a language range, by the lookup of RFC 4647 §3.4: `de-CH` finds `de`.
    fn find(range: &str) -> Option<&'static Self> {
        let mut prefixes =
            std::iter::successors(Some(range), |range| Some(range.rsplit_once('-')?.0));
        prefixes.find_map(|prefix| {
            CATALOGUES
                .iter()
                .find(|it| it.tag.eq_ignore_ascii_case(prefix))
        })
    }
}

/// The language of one response.
#[derive(Clone, Copy)]
pub(crate) struct Language(&'static Catalogue);

impl Language {
    /// The language that the browser prefers among those of the pages. It is English if the browser
    /// accepts none of them.
    pub(crate) fn of(request: &HttpRequest) -> Self {
        let mut ranges = AcceptLanguage::parse(request)
            .map(|header| header.0)
            .unwrap_or_default();
        ranges.sort_by_key(|range| Reverse(range.quality));
        ranges.truncate(RANGES_MAX);

        // The weight that the header gives to exactly this language. Zero means "not acceptable"
        // (RFC 9110 §12.4.2).
        let weight = |catalogue: &Catalogue| {
            let mut named = ranges
                .iter()
                .filter_map(|range| Some((range.item.item()?, range.quality)));
            named
                .find(|(tag, _)| tag.as_str().eq_ignore_ascii_case(catalogue.tag))
                .map(|(_, weight)| weight)
        };
        let mut accepted = ranges.iter().filter(|range| range.quality > Quality::ZERO);
        let chosen = accepted.find_map(|range| match range.item.item() {
            Some(tag) => {
                Catalogue::find(tag.as_str()).filter(|it| weight(it) != Some(Quality::ZERO))
            }
            // `*` stands for the languages that the header does not name.
            None => CATALOGUES.iter().find(|it| weight(it).is_none()),
        });
        Self(chosen.unwrap_or(&CATALOGUES[0]))
    }

    /// The tag of the language (BCP 47), such as `de`.
    pub(crate) fn tag(self) -> &'static str {
        self.0.tag
    }

    /// Names the language of a response, and tells caches that it depends on the request.
    pub(crate) fn declare(self, mut response: HttpResponse) -> HttpResponse {
        response
            .headers_mut()
            .insert(CONTENT_LANGUAGE, HeaderValue::from_static(self.tag()));
        response
            .headers_mut()
            .append(VARY, HeaderValue::from_static("accept-language"));
        response
    }

    /// A text of a page.
    pub(crate) fn text(self, english: &'static str) -> &'static str {
        self.0.pages.get(english).map_or(english, String::as_str)
    }

    /// A text with placeholders. Each value has the name of its placeholder. The result fits an
    /// attribute only if no value has tags.
    pub(crate) fn format(self, english: &'static str, values: &[(&str, &dyn ToHtml)]) -> Html {
        fill(self.text(english), values)
    }

    /// The English text of an error in this language.
    ///
    /// Errors arrive as text from the other crates and from other sites, so they are translated
    /// here, sentence by sentence. A sentence that the catalogue lacks, such as the report of a
    /// database, stays in English.
    pub(crate) fn error(self, error: &(impl Display + ?Sized)) -> Html {
        let text = as_sentence(error);
        if self.0.errors.is_empty() {
            return text.to_html();
        }
        // The reason of a suspension is the administrator's own text.
        if let Some((state, reason)) = text.split_once(" Reason: ") {
            let reason = self.format("Reason: {reason}", &[("reason", &reason)]);
            return html! { (self.error(state)) " " (reason) };
        }

        let mut parts = Vec::new();
        let mut is_known = false;
        for sentence in text.splitn(SENTENCES_MAX, ". ") {
            let sentence = format!("{}.", sentence.strip_suffix('.').unwrap_or(sentence));
            let translated = self.error_sentence(&sentence);
            is_known |= translated.is_some();
            parts.push(translated.unwrap_or_else(|| html! { span lang="en" { (sentence) } }));
        }
        if !is_known {
            parts.insert(0, self.text("The request has failed.").to_html());
        }
        html! {
            @for (at, part) in parts.iter().enumerate() {
                @if at > 0 { " " }
                (part)
            }
        }
    }

    fn error_sentence(self, sentence: &str) -> Option<Html> {
        self.0
            .errors
            .iter()
            .find_map(|(english, text)| Some(fill(text, &values_in(sentence, english)?)))
    }

    /// The translations for the scripts of the chat, by their English texts. They are not HTML.
    pub(crate) fn chat_texts(self) -> Texts {
        self.0.chat.clone()
    }

    /// The translations of the sentences of errors, by their English texts. They are not HTML.
    pub(crate) fn error_texts(self) -> Texts {
        self.0.errors.clone()
    }
}

/// The text of an error as a sentence. The errors of the API begin in lower case, and
/// have no full stop.
pub(crate) fn as_sentence(error: &(impl Display + ?Sized)) -> String {
    let text = error.to_string();
    if text.ends_with('.') {
        return text;
    }
    let mut chars = text.chars();
    chars
        .next()
        .into_iter()
        .flat_map(char::to_uppercase)
        .chain(chars)
        .chain(['.'])
        .collect()
}

/// Replaces the placeholders of a text. Braces within a value have no meaning.
fn fill(text: &str, values: &[(&str, impl ToHtml)]) -> Html {
    // Fixed parts and the names of placeholders alternate.
    let parts = text
        .split(['{', '}'])
        .zip([false, true].into_iter().cycle());
    html! {
        @for (part, is_name) in parts {
            @match values.iter().find(|(name, _)| is_name && *name == part) {
                Some((_, value)) => { (value) }
                None => { (part) }
            }
        }
    }
}

/// The values that make this sentence out of a text with placeholders. A value is one word, such as
/// an address or a number.
fn values_in<'a>(sentence: &'a str, text: &'a str) -> Option<Vec<(&'a str, &'a str)>> {
    let mut words = sentence.split(' ');
    let mut values = Vec::new();
    for expected in text.split(' ') {
        let word = words.next()?;
        match expected
            .split_once('{')
            .and_then(|(before, rest)| Some((before, rest.split_once('}')?)))
        {
            Some((before, (name, after))) => {
                values.push((name, word.strip_prefix(before)?.strip_suffix(after)?))
            }
            None if word == expected => {}
            None => return None,
        }
    }
    words.next().is_none().then_some(values)
}
