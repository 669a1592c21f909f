//! Full-text search in archives (XEP-0431): an entry matches if its body contains all words of the query.

use crate::ns;

/// The words of a query in lower case.
pub(super) struct SearchTerms(Vec<String>);

impl SearchTerms {
    /// Splits a query at white space.
    pub(super) fn new(query: &str) -> Self {
        Self(query.split_whitespace().map(str::to_lowercase).collect())
    }

    /// Whether the body of an archived message contains all words, also as parts of longer words.
    pub(super) fn are_in(&self, xml: &[u8]) -> bool {
        let Some(message) = crate::xml::parse(xml) else { return false };
        let bodies = message.children().filter(|child| child.is("body", ns::CLIENT));
        let text = bodies.map(|body| body.text().to_lowercase()).collect::<Vec<_>>().join("\n");
        self.0.iter().all(|word| text.contains(word))
    }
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
            assert_eq!(SearchTerms::new(query).are_in(message.as_bytes()), matches, "{query}");
        }
    }
}
