//! The stored forms of XML values.

use std::fmt::Display;

use minidom::Element;

use crate::stanza::Stanza;
use crate::store::Codec;
use crate::store::catalogue::Table;
use crate::xml::{Serialized, parse, writer};

/// A whole stanza with its namespace.
pub const STANZA: Codec<Stanza> = Codec {
    encode: Stanza::to_xml,
    decode: |bytes| Stanza::parse(&bytes).ok(),
};

/// An element with its namespace.
pub const ELEMENT: Codec<Element> = Codec {
    encode: to_xml,
    decode: |bytes| parse(&bytes),
};

/// As [`ELEMENT`]. `None` has no bytes.
pub const OPTIONAL_ELEMENT: Codec<Option<Element>> = Codec {
    encode: |element| element.as_ref().map(to_xml).unwrap_or_default(),
    decode: |bytes| {
        if bytes.is_empty() {
            Some(None)
        } else {
            parse(&bytes).map(Some)
        }
    },
};

/// The bytes that [`ELEMENT`] stores.
pub fn to_xml(element: &Element) -> Vec<u8> {
    let mut bytes = vec![];
    writer::element(element, "", &mut bytes);
    bytes
}

/// Parses an element that was read as bytes. `None`: it is damaged, which is reported.
///
/// A reader of many values parses them one by one, because a tree takes many times the
/// memory of its XML.
pub fn element(
    table: &Table,
    owner: impl AsRef<str>,
    field: impl Display,
    xml: &[u8],
) -> Option<Element> {
    parse(xml)
        .ok_or_else(|| table.report_damage(owner.as_ref(), &field.to_string()))
        .ok()
}

/// Writes an element that was read as bytes, usually without a tree. `inherited` is the default
/// namespace in `out`. `None`: the element is damaged, which is reported.
pub fn write_element(
    table: &Table,
    owner: impl AsRef<str>,
    field: impl Display,
    xml: &[u8],
    inherited: &str,
    out: &mut Vec<u8>,
) -> Option<()> {
    match Serialized::check(xml) {
        Some(serialized) => out.extend_from_slice(serialized.as_bytes()),
        None => writer::element(&element(table, owner, field, xml)?, inherited, out),
    }
    Some(())
}

/// As [`element`], for a message that is only examined: see [`Stanza::examine`].
pub fn examined(table: &Table, owner: impl AsRef<str>, id: u64, xml: &[u8]) -> Option<Stanza> {
    Stanza::examine(xml).or_else(|| stanza(table, owner, id, xml))
}

/// As [`element`], for a stanza.
pub fn stanza(
    table: &Table,
    owner: impl AsRef<str>,
    field: impl Display,
    xml: &[u8],
) -> Option<Stanza> {
    Stanza::parse(xml)
        .map_err(|_| table.report_damage(owner.as_ref(), &field.to_string()))
        .ok()
}
