//! Writes stored XML in the form of the [writer], without building its tree.

use std::borrow::Cow;

use crate::element_parser::{ElementParser, StreamNamespaces, Token};
use crate::limits::Bounds;
use crate::token::{Attribute, Span, Tag};
use crate::{chars, ns, writer};

/// An element whose end tag is not written yet.
struct Open<'a> {
    name: &'a [u8],
    ns: Cow<'a, str>,
    /// The position of its content in the output.
    content: usize,
}

/// Writes the same bytes as [`writer::element`] for the [tree](crate::parse) of `xml`.
///
/// Returns `false` and writes nothing if the XML is damaged, or needs its tree. That holds for
/// prefixes other than `xml`, CDATA sections, and names of attributes that are not ASCII.
pub fn rewrite(xml: &[u8], inherited: &str, out: &mut Vec<u8>) -> bool {
    let start = out.len();
    let is_written = write(xml, inherited, out).is_some();
    if !is_written {
        out.truncate(start);
    }
    is_written
}

fn write(xml: &[u8], inherited: &str, out: &mut Vec<u8>) -> Option<()> {
    let outer = StreamNamespaces::new();
    let mut parser = ElementParser::default();
    let mut open = Vec::<Open<'_>>::new();
    let mut attributes = Vec::new();

    loop {
        match parser.next(xml, &outer, &Bounds::LOCAL).ok()?? {
            Token::Start(tag) => {
                parser.attributes().clone_into(&mut attributes);
                let element = start_tag(xml, tag, &mut attributes, open.last(), inherited, out)?;
                open.push(element);
            }
            Token::Text(span) => writer::text(&text(xml, span)?, out),
            Token::Cdata(_) => return None,
            Token::End => {
                end_tag(&open.pop()?, out);
                if open.is_empty() {
                    return (!parser.cost.exceeds_stored(xml.len())).then_some(());
                }
            }
        }
    }
}

fn start_tag<'a>(
    xml: &'a [u8],
    tag: Tag,
    attributes: &mut Vec<Attribute>,
    parent: Option<&Open<'a>>,
    inherited: &str,
    out: &mut Vec<u8>,
) -> Option<Open<'a>> {
    let value = |attribute: &Attribute| chars::value(attribute.value.text(xml)).ok();
    let declaration = attributes
        .iter()
        .position(|it| it.name.whole().raw(xml) == b"xmlns");
    let ns = match declaration {
        Some(index) => value(&attributes.swap_remove(index))?,
        None => parent?.ns.clone(),
    };
    if !tag.name.prefix.is_empty() || ns == ns::XML {
        return None;
    }

    let name = tag.name.local.raw(xml);
    out.push(b'<');
    out.extend_from_slice(name);
    if ns != parent.map_or(inherited, |parent| &parent.ns) {
        writer::short_attribute("xmlns", &ns, out);
    }

    // A tree has this order.
    attributes.sort_unstable_by_key(|it| (!it.name.prefix.is_empty(), it.name.local.raw(xml)));
    for attribute in attributes {
        let name = attribute.name.whole().text(xml);
        if !name.is_ascii() || !matches!(attribute.name.prefix.raw(xml), b"" | b"xml") {
            return None;
        }
        writer::short_attribute(name, &value(attribute)?, out);
    }
    out.push(b'>');

    let content = out.len();
    Some(Open { name, ns, content })
}

fn end_tag(element: &Open<'_>, out: &mut Vec<u8>) {
    if out.len() == element.content {
        return out.insert(element.content - 1, b'/');
    }
    out.extend_from_slice(b"</");
    out.extend_from_slice(element.name);
    out.push(b'>');
}

fn text(xml: &[u8], span: Span) -> Option<Cow<'_, str>> {
    let raw = span.text(xml);
    match memchr::memchr2(b'&', b'\r', raw.as_bytes()) {
        Some(_) => chars::text(raw).ok().map(Cow::Owned),
        None => Some(Cow::Borrowed(raw)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::{select, subsequence};

    use super::*;

    const ATTRIBUTES: &[&str] = &[
        " to='a@b'",
        " id=\"it's &lt;\tb\"",
        " B=''",
        " xml:lang='de'",
        " xmlns='urn:&#x61;'",
        " xmlns:p='urn:p' p:c='1'",
        " ä='1'",
    ];
    const TEXTS: &[&str] = &[
        "",
        "a > b",
        "&amp;\r\n&#xD;",
        " ",
        "李",
        "<![CDATA[<]]>",
        "&x;",
    ];

    fn attributes() -> impl Strategy<Value = String> {
        let some = subsequence(ATTRIBUTES, 0..=3).prop_shuffle();
        some.prop_map(|some| some.concat())
    }

    fn content() -> impl Strategy<Value = String> {
        let text = select(TEXTS).prop_map(str::to_owned);
        text.prop_recursive(3, 8, 3, |inner| {
            let name = select(&["a", "body", "ö", "p:a"][..]);
            (name, attributes(), prop::collection::vec(inner, 0..3)).prop_map(
                |(name, attributes, nodes)| {
                    format!("<{name}{attributes}>{}</{name}>", nodes.concat())
                },
            )
        })
    }

    proptest! {
        #[test]
        fn the_output_is_that_of_the_tree(
            attributes in attributes(),
            content in content(),
            inherited in select(&["urn:a", "jabber:client"][..]),
        ) {
            let xml = format!("<m xmlns='jabber:client'{attributes}>{content}<e/></m>");
            let mut expected = vec![];
            let mut written = vec![];

            if rewrite(xml.as_bytes(), inherited, &mut written) {
                writer::element(&crate::parse(xml.as_bytes()).unwrap(), inherited, &mut expected);
            }
            prop_assert_eq!(String::from_utf8(written), String::from_utf8(expected));
        }
    }

    #[test]
    fn a_usual_message_needs_no_tree() {
        let xml = "<message xml:lang='en' to='a@b' xmlns='jabber:client' id='1'>\
                   <body>R &amp; J</body><active xmlns='urn:a'></active></message>";
        let mut out = vec![];

        assert!(rewrite(xml.as_bytes(), "urn:a", &mut out));
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "<message xmlns='jabber:client' id='1' to='a@b' xml:lang='en'>\
             <body>R &amp; J</body><active xmlns='urn:a'/></message>"
        );
    }
}
