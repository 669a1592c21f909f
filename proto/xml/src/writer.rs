//! Writes elements and escaped text. The output declares each prefix where it uses it, so it is
//! valid inside any element.

use minidom::rxml::Namespace;
use minidom::{Element, Node};

/// Escaping may always add this number of bytes to a text or a value.
const GROWTH_BYTES_FREE: usize = 32;
/// Beyond that, escaping may double the size, and add at most this number of bytes. Otherwise the
/// shortest form is written.
const GROWTH_BYTES_MAX: usize = 4 * 1024;
/// Addresses and ids are shorter than this, in bytes.
const HEAD_VALUE_BYTES_MAX: usize = 3 * 1024;

/// Writes `element` as a child of an element with the default namespace `inherited`.
pub fn element(element: &Element, inherited: &str, out: &mut Vec<u8>) {
    enclosing(element, inherited, out, |ns, out| {
        for node in element.nodes() {
            match node {
                Node::Element(child) => self::element(child, ns, out),
                Node::Text(text) => self::text(text, out),
            }
        }
    });
}

/// Writes the tags of `parent` around these children. Only one child at a time needs
/// to exist as a tree.
pub fn list(
    parent: &Element,
    inherited: &str,
    children: impl Iterator<Item = Element>,
    out: &mut Vec<u8>,
) {
    enclosing(parent, inherited, out, |ns, out| {
        for child in children {
            element(&child, ns, out);
        }
    });
}

/// Writes the tags of `element` around the output of `content`, which gets the default namespace.
pub fn enclosing(
    element: &Element,
    inherited: &str,
    out: &mut Vec<u8>,
    content: impl FnOnce(&str, &mut Vec<u8>),
) {
    let ns = element.ns();
    // This namespace must not be the default (Namespaces in XML 1.0 §3).
    let (prefix, ns) = if ns == crate::ns::XML {
        ("xml:", inherited)
    } else {
        ("", &*ns)
    };
    out.push(b'<');
    out.extend_from_slice(prefix.as_bytes());
    out.extend_from_slice(element.name().as_bytes());
    if ns != inherited {
        short_attribute("xmlns", ns, out);
    }
    for (count, ((attr_ns, name), value)) in element.attrs().iter().enumerate() {
        if *attr_ns == Namespace::NONE {
            short_attribute(name.as_str(), value, out);
        } else if attr_ns.as_str() == crate::ns::XML {
            short_attribute(&format!("xml:{name}"), value, out);
        } else {
            short_attribute(&format!("xmlns:a{count}"), attr_ns.as_str(), out);
            short_attribute(&format!("a{count}:{name}"), value, out);
        }
    }
    out.push(b'>');
    let start = out.len();
    content(ns, out);
    if out.len() == start {
        return out.insert(start - 1, b'/');
    }
    out.extend_from_slice(b"</");
    out.extend_from_slice(prefix.as_bytes());
    out.extend_from_slice(element.name().as_bytes());
    out.push(b'>');
}

/// Writes ` name='value'`, the value escaped. Searches in archives rely on this form for
/// addresses and ids.
pub fn attribute(name: &str, value: &str, out: &mut Vec<u8>) {
    match value.len() {
        ..=HEAD_VALUE_BYTES_MAX => quoted(name, value, b'\'', in_attribute, out),
        _ => short_attribute(name, value, out),
    }
}

/// Writes an attribute. A value with many special characters gets the rarer quote, and only the
/// necessary escapes.
pub(super) fn short_attribute(name: &str, value: &str, out: &mut Vec<u8>) {
    if !grows_much(value, in_attribute) {
        return quoted(name, value, b'\'', in_attribute, out);
    }
    let has_more_apostrophes = value.matches('\'').count() > value.matches('"').count();
    let (quote, other) = if has_more_apostrophes {
        (b'"', b'\'')
    } else {
        (b'\'', b'"')
    };
    quoted(
        name,
        value,
        quote,
        |byte| in_attribute(byte).filter(|_| byte != other && byte != b'>'),
        out,
    );
}

fn quoted(
    name: &str,
    value: &str,
    quote: u8,
    escape: impl Fn(u8) -> Option<&'static str>,
    out: &mut Vec<u8>,
) {
    out.push(b' ');
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(&[b'=', quote]);
    escaped(value, escape, out);
    out.push(quote);
}

/// Writes text, escaped so that it is safe between tags. Text with many special characters
/// gets CDATA sections.
pub fn text(text: &str, out: &mut Vec<u8>) {
    if !grows_much(text, in_text) {
        return escaped(text, in_text, out);
    }
    let mut start = 0;
    for (at, special) in text.match_indices(['\r', '>']) {
        // A carriage return and the end of `]]>` always need a reference. The previous text may
        // have ended with `]]`.
        if special == "\r" || at < 2 || text[..at].ends_with("]]") {
            section(&text[start..at], out);
            escaped(special, in_text, out);
            start = at + 1;
        }
    }
    section(&text[start..], out);
}

/// Writes text without carriage returns and `]]>` in the shorter of two forms.
fn section(text: &str, out: &mut Vec<u8>) {
    let necessary = |byte| in_text(byte).filter(|_| byte != b'>');
    if growth(text, necessary) <= "<![CDATA[]]>".len() {
        return escaped(text, necessary, out);
    }
    out.extend_from_slice(b"<![CDATA[");
    escaped(text, |byte| in_text(byte).filter(|_| byte < 0x20), out);
    out.extend_from_slice(b"]]>");
}

fn grows_much(text: &str, escape: impl Fn(u8) -> Option<&'static str>) -> bool {
    has_special(text)
        && growth(text, escape) > text.len().clamp(GROWTH_BYTES_FREE, GROWTH_BYTES_MAX)
}

/// The number of bytes that escaping adds.
fn growth(text: &str, escape: impl Fn(u8) -> Option<&'static str>) -> usize {
    text.bytes()
        .filter_map(escape)
        .map(|escape| escape.len() - 1)
        .sum()
}

/// Most text needs no escaping, which one pass confirms.
fn has_special(text: &str) -> bool {
    // One table access replaces seven comparisons for each byte.
    static SPECIAL: [bool; 256] = {
        let mut table = [false; 256];
        let mut byte = 0;
        while byte < table.len() {
            table[byte] = is_special(byte as u8);
            byte += 1;
        }
        table
    };

    text.bytes()
        .fold(false, |special, byte| special | SPECIAL[usize::from(byte)])
}

/// U+FFFD replaces characters that XML cannot contain (XML 1.0 §2.2).
const REPLACEMENT_CHARACTER: &str = "\u{fffd}";

fn escaped(text: &str, escape: impl Fn(u8) -> Option<&'static str>, out: &mut Vec<u8>) {
    let bytes = text.as_bytes();
    if !has_special(text) {
        return out.extend_from_slice(bytes);
    }
    let mut written = 0;
    for (at, byte) in bytes.iter().enumerate() {
        let (escape, len) = match escape(*byte) {
            Some(escape) => (escape, 1),
            // U+FFFE and U+FFFF.
            None if *byte == 0xef && matches!(bytes[at + 1..], [0xbf, 0xbe | 0xbf, ..]) => {
                (REPLACEMENT_CHARACTER, 3)
            }
            None => continue,
        };
        out.extend_from_slice(&bytes[written..at]);
        out.extend_from_slice(escape.as_bytes());
        written = at + len;
    }
    out.extend_from_slice(&bytes[written..]);
}

/// Whether a byte may need escaping.
pub(super) const fn is_special(byte: u8) -> bool {
    byte < 0x20 || matches!(byte, b'<' | b'>' | b'&' | b'\'' | b'"' | 0xef)
}

fn in_text(byte: u8) -> Option<&'static str> {
    Some(match byte {
        b'<' => "&lt;",
        b'>' => "&gt;",
        b'&' => "&amp;",
        // Unescaped, it would be read as a line feed (XML 1.0 §2.11).
        b'\r' => "&#xD;",
        b'\t' | b'\n' => return None,
        0..0x20 => REPLACEMENT_CHARACTER,
        _ => return None,
    })
}

fn in_attribute(byte: u8) -> Option<&'static str> {
    Some(match byte {
        b'\'' => "&apos;",
        b'"' => "&quot;",
        // Unescaped white space in an attribute would be read as a space (XML 1.0 §3.3.3).
        b'\n' => "&#xA;",
        b'\t' => "&#x9;",
        _ => return in_text(byte),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Build, el};

    fn texts() -> impl Strategy<Value = String> {
        prop_oneof![any::<String>(), "([<>&'\"\r\n\u{1}é]|\\]\\]|<<<<<<){0,60}"]
    }

    proptest! {
        #[test]
        fn written_values_can_be_read(text in texts(), value in texts()) {
            let legal = |c: &char| crate::chars::is_char(*c);
            let kept = |text: &str| text.chars().map(|c| if legal(&c) { c } else { '\u{fffd}' }).collect::<String>();
            let element = el("body", "jabber:client").with("id", value.as_str()).text_of(text.as_str());
            let mut bytes = Vec::new();
            super::element(&element, "", &mut bytes);
            let back = Element::from_reader(bytes.as_slice()).unwrap();
            prop_assert_eq!(back.text(), kept(&text));
            prop_assert_eq!(back.attr("id").unwrap(), kept(&value));
        }
    }
}
