//! Full-text search in archives (XEP-0431): an entry matches if its body contains all
//! words of the query.

use crate::ns;
use crate::stanza::{Condition, Facts, Stanza, StanzaError};
use crate::store::Search;

/// The most words in a search. Each word is compared with the whole text of each candidate.
const WORDS_MAX: usize = 16;
/// The most characters in a search.
const CHARS_MAX: usize = 500;

/// The words of a search in lower case. White space separates them.
///
/// # Errors
/// `not-acceptable`: the search has more than 16 words or 500 characters.
pub fn search_words(query: &str) -> Result<Vec<String>, StanzaError> {
    if query.chars().nth(CHARS_MAX).is_some() || query.split_whitespace().nth(WORDS_MAX).is_some() {
        let text = format!("A search can have {WORDS_MAX} words and {CHARS_MAX} characters.");
        return Err(Condition::NotAcceptable.text(text));
    }
    Ok(query.split_whitespace().map(str::to_lowercase).collect())
}

/// The search for the words of a query.
pub(super) fn search(query: &str) -> Result<Search, StanzaError> {
    Ok(Search {
        terms: search_words(query)?,
        text_of,
    })
}

/// The bodies of an archived message in lower case. An encrypted message has no text: its body is
/// only a note for other clients.
///
/// Stores keep an index of these texts, so a message must never get more text than before.
fn text_of(xml: &[u8]) -> String {
    match Stanza::bodies(xml).or_else(|| bodies_in_tree(xml)) {
        Some((facts, bodies)) if !facts.contains(Facts::ENCRYPTED) => {
            bodies.join("\n").to_lowercase()
        }
        _ => String::new(),
    }
}

/// As [`Stanza::bodies`], for an unusual message.
fn bodies_in_tree(xml: &[u8]) -> Option<(Facts, Vec<String>)> {
    let message = crate::xml::parse(xml)?;
    let facts = Stanza::from_element(&message).map_or(Facts::empty(), |it| it.facts);
    let bodies = message.children().filter(|it| it.is("body", ns::CLIENT));
    Some((facts, bodies.map(|body| body.text()).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_words_must_be_in_the_body() {
        let message = "<message xmlns='jabber:client' from='garden@verona.lit'>\
                       <body>Wherefore art thou, Romeo &amp; Ärger?</body></message>";
        for (query, matches) in [
            ("wherefore", true),
            ("ROMEO where", true),
            ("ärger &", true),
            ("romeo garden", false),
            ("body", false),
        ] {
            assert_eq!(
                search(query).unwrap().matches(message.as_bytes()),
                matches,
                "{query}"
            );
        }
    }

    #[test]
    fn the_size_of_a_search_is_limited() {
        for (text, most) in [("b ", WORDS_MAX), ("ä", CHARS_MAX)] {
            assert!(search(&text.repeat(most)).is_ok());
            assert!(search(&text.repeat(most + 1)).is_err());
        }
    }

    #[test]
    fn an_encrypted_message_has_no_words() {
        let message = "<message xmlns='jabber:client'><body>This message is encrypted.</body>\
                       <encrypted xmlns='urn:xmpp:omemo:2'><payload>AAAA</payload></encrypted></message>";
        assert_eq!(text_of(message.as_bytes()), "");
    }
}
