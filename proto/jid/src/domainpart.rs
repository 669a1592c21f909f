//! The domain (RFC 7622 §3.2): a domain name in lower case and in its own script, or an IP address.

use std::borrow::Cow;
use std::net::Ipv6Addr;

use idna::uts46::{AsciiDenyList, DnsLength, Hyphens, Uts46};

use crate::error::{Error, JidPart};

/// RFC 1035 §2.3.4.
const LABEL_BYTES_MAX: usize = 63;
/// RFC 1035 §2.3.4, without the length bytes of the first label and the root.
const NAME_BYTES_MAX: usize = 253;
/// Characters that IDNA maps to dots (RFC 3490 §3.1).
const DOTS: [char; 4] = ['.', '\u{3002}', '\u{FF0E}', '\u{FF61}'];

/// Prepares a domainpart.
pub(crate) fn prepare(text: &str) -> Result<Cow<'_, str>, Error> {
    if is_normalized_ascii(text) {
        return Ok(text.into());
    }
    let text = text.strip_suffix(DOTS).unwrap_or(text);
    if text.is_empty() {
        return Err(Error::Empty(JidPart::Domain));
    }
    if let Some(address) = text
        .strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'))
    {
        let address: Ipv6Addr = address.parse().map_err(|_| Error::Domain)?;
        return Ok(format!("[{address}]").into());
    }
    if text.is_ascii()
        && !text
            .as_bytes()
            .windows(4)
            .any(|bytes| bytes.eq_ignore_ascii_case(b"xn--"))
    {
        if text.len() > NAME_BYTES_MAX || !text.split('.').all(is_label) {
            return Err(Error::Domain);
        }
        let is_lower = !text.bytes().any(|byte| byte.is_ascii_uppercase());
        return Ok(if is_lower {
            text.into()
        } else {
            text.to_ascii_lowercase().into()
        });
    }
    international(text)
}

/// A prepared domain as DNS and certificates write it: only in ASCII.
pub fn dns_name(domain: &str) -> Cow<'_, str> {
    let ascii = Uts46::new().to_ascii(
        domain.as_bytes(),
        AsciiDenyList::URL,
        Hyphens::Check,
        DnsLength::Verify,
    );
    ascii.unwrap_or(Cow::Borrowed(domain))
}

/// A fast path: whether a short name is normalised already, as most names are.
fn is_normalized_ascii(text: &str) -> bool {
    let mut previous = b'.';
    let is_plain = text.bytes().all(|byte| {
        let before = std::mem::replace(&mut previous, byte);
        match byte {
            b'a'..=b'z' | b'0'..=b'9' => true,
            b'-' | b'.' => !matches!(before, b'-' | b'.'),
            _ => false,
        }
    });
    is_plain && text.len() <= LABEL_BYTES_MAX && !matches!(previous, b'-' | b'.')
}

/// The letters, digits and hyphens of RFC 1123 §2.1, and the underscore, which many
/// private networks use.
fn is_label(label: &str) -> bool {
    let bytes = label.as_bytes();
    (1..=LABEL_BYTES_MAX).contains(&bytes.len())
        && bytes
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
        && !label.starts_with('-')
        && !label.ends_with('-')
        && bytes.get(2..4) != Some(b"--")
}

/// A name with characters beyond ASCII, or with labels that encode such characters
/// (RFC 5890 §2.3.2.1).
fn international(text: &str) -> Result<Cow<'_, str>, Error> {
    let (name, valid) =
        Uts46::new().to_unicode(text.as_bytes(), AsciiDenyList::URL, Hyphens::Check);
    valid.map_err(|_| Error::Domain)?;
    let ascii = Uts46::new()
        .to_ascii(
            name.as_bytes(),
            AsciiDenyList::URL,
            Hyphens::Check,
            DnsLength::Verify,
        )
        .map_err(|_| Error::Domain)?;
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    if ascii.bytes().all(allowed) {
        Ok(name)
    } else {
        Err(Error::Domain)
    }
}
