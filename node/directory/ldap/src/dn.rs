//! Distinguished names in a form that can be compared (RFC 4514).

use std::fmt::{self, Write};

/// A distinguished name in lower case, without optional spaces, and with one way to
/// escape characters.
///
/// Groups name their members in the spelling of the administrator, which can differ from
/// that of the entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Dn(Box<str>);

impl Dn {
    /// Normalises a name. Any text is accepted.
    pub fn new(text: &str) -> Self {
        let mut normal = String::with_capacity(text.len());
        let mut part = Vec::new();
        let mut rest = text.as_bytes();
        let mut is_value = false;
        while let [byte, after @ ..] = rest {
            rest = after;
            match byte {
                b'\\' => {
                    let (escaped, length) = unescape(rest);
                    part.extend(escaped);
                    rest = &rest[length..];
                }
                b'=' if is_value => part.push(b'='),
                b',' | b'+' | b'=' => {
                    append(&mut normal, &part);
                    normal.push(char::from(*byte));
                    part.clear();
                    is_value = *byte == b'=';
                }
                _ => part.push(*byte),
            }
        }
        append(&mut normal, &part);
        Self(normal.into())
    }

    /// The normalised text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Dn {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// The byte that the text after a backslash stands for, and the length of that text.
fn unescape(text: &[u8]) -> (Option<u8>, usize) {
    let digit = |at: usize| char::from(*text.get(at)?).to_digit(16);
    match (digit(0), digit(1)) {
        (Some(high), Some(low)) => (Some((high * 16 + low) as u8), 2),
        _ => (text.first().copied(), text.len().min(1)),
    }
}

/// Appends an attribute type or a value.
fn append(normal: &mut String, part: &[u8]) {
    let text = String::from_utf8_lossy(part);
    for (index, word) in text.split(' ').filter(|word| !word.is_empty()).enumerate() {
        if index > 0 {
            normal.push(' ');
        }
        for character in word.chars() {
            match character {
                ',' | '+' | '=' | '\\' | '"' | ';' | '<' | '>' | '#' | '\0' => {
                    let _ = write!(normal, "\\{:02x}", u32::from(character));
                }
                _ if character.is_ascii() => normal.push(character.to_ascii_lowercase()),
                _ => normal.extend(character.to_lowercase()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_name_are_equal() {
        assert_eq!(
            Dn::new(r"CN=Doe\, Jo , OU=Staff,DC=a"),
            Dn::new(r"cn = doe\2C  jo,ou=staff,dc=A")
        );
        assert_eq!(Dn::new(r"cn=Zo\C3\8B"), Dn::new("cn=zoë"));
        assert_ne!(Dn::new(r"cn=a\,ou=b"), Dn::new("cn=a,ou=b"));
        assert_eq!(Dn::new("cn=a\\").as_str(), "cn=a");
    }
}
