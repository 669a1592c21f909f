//! Percent-encoding of the parts of a URI (RFC 3986 §2.1).

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// All ASCII characters but the unreserved ones (RFC 3986 §2.3).
pub const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Encodes a path segment or a query value.
pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Decodes a path segment or a query value. `None`: the result is not UTF-8.
pub fn decode(text: &str) -> Option<String> {
    percent_decode_str(text).decode_utf8().ok().map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_carries_any_address() {
        assert_eq!(encode("a+b@c.d/e f~é"), "a%2Bb%40c.d%2Fe%20f~%C3%A9");
        assert_eq!(decode("a+b%40%c3%A9").as_deref(), Some("a+b@é"));
        assert_eq!(decode("%ff"), None);
    }
}
