//! Full-text search in archives (XEP-0431): an entry matches if its body contains all words of the query.

use crate::ns;
use crate::stanza::{Facts, Stanza};
use crate::store::Search;

/// The search for the words of a query. White space separates them, and their case is ignored.
pub(super) fn search(query: &str) -> Search {
    Search { terms: query.split_whitespace().map(str::to_lowercase).collect(), text_of }
}

/// The bodies of an archived message in lower case. An encrypted message has no text: its body is only a note for other clients.
///
/// Stores keep an index of these texts, so a message must never get more text than before.
fn text_of(xml: &[u8]) -> String {
    let is_encrypted = Stanza::parse(xml).is_ok_and(|message| message.facts.contains(Facts::ENCRYPTED));
    let Some(message) = (!is_encrypted).then(|| crate::xml::parse(xml)).flatten() else {
        return String::new();
    };
    let bodies = message.children().filter(|child| child.is("body", ns::CLIENT));
    bodies.map(|body| body.text().to_lowercase()).collect::<Vec<_>>().join("\n")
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
            assert_eq!(search(query).matches(message.as_bytes()), matches, "{query}");
        }
    }

    #[test]
    fn an_encrypted_message_has_no_words() {
        let message = "<message xmlns='jabber:client'><body>This message is encrypted.</body>\
                       <encrypted xmlns='urn:xmpp:omemo:2'><payload>AAAA</payload></encrypted></message>";
        assert_eq!(text_of(message.as_bytes()), "");
    }
}
