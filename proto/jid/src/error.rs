//! Why a text is not an address. Clients and the command line show these texts to people.

use std::fmt;

/// Why a text is not an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The part is empty, or has only invisible characters.
    #[error("{0} is empty")]
    Empty(JidPart),
    /// RFC 7622 §3.1 allows 1023 bytes.
    #[error("{0} is longer than 1023 bytes")]
    Long(JidPart),
    /// A character that is not allowed there.
    #[error("{0} cannot contain {named}", named = DisplayedChar(*.1))]
    Character(JidPart, char),
    /// The localpart breaks the Bidi Rule (RFC 5893 §2).
    #[error("the name before the @ mixes left-to-right and right-to-left writing")]
    Direction,
    /// The domain is not a domain name or IP address.
    #[error("the domain is not a domain name")]
    Domain,
    /// Another site has sent an address that preparation changes.
    #[error("the address is not in its normal form")]
    Unprepared,
    /// A bare JID was expected.
    #[error("a name after a / is not allowed here")]
    ResourceInBareJid,
    /// A full JID was expected.
    #[error("the name after the / is missing")]
    ResourceMissingInFullJid,
}

/// The three parts of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JidPart {
    /// The part before the `@`.
    Local,
    /// The only part that every address has.
    Domain,
    /// The part after the `/`.
    Resource,
}

impl fmt::Display for JidPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Local => "the name before the @",
            Self::Domain => "the domain",
            Self::Resource => "the name after the /",
        })
    }
}

struct DisplayedChar(char);

impl fmt::Display for DisplayedChar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            ' ' => f.write_str("spaces"),
            c if crate::unicode::is_visible(c) => write!(f, "{c}"),
            c => write!(f, "the character U+{:04X}", u32::from(c)),
        }
    }
}
