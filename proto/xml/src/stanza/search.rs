//! Searches the unparsed children of a stanza. A search costs much less than a tree, and can show
//! that no tree is needed.

use super::Stanza;
use crate::element_parser::{ElementParser, StreamNamespaces, Token};
use crate::limits::Bounds;
use crate::{chars, serialized};

impl Stanza {
    /// The bytes after the name of each start tag with this local name, at any depth and up to the
    /// end of the children.
    ///
    /// No such tag is missed, because XML has no escapes in names. Text that looks like such
    /// a tag is included.
    pub fn tags<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
        serialized::tags(&self.inner, name)
    }

    /// Whether the [child](Self::child) `(name, namespace)` has a child with this local name and
    /// this attribute `(name, value)`. Parses the stanza if that name occurs, but builds no tree.
    pub fn has_grandchild(&self, child: (&str, &str), name: &str, attribute: (&str, &str)) -> bool {
        if self.tags(name).next().is_none() {
            return false;
        }

        let xml = self.to_xml();
        let outer = StreamNamespaces::new();
        let mut parser = ElementParser::default();
        let mut depth = 0;
        let mut is_in_child = false;
        while let Ok(Some(token)) = parser.next(&xml, &outer, &Bounds::LOCAL) {
            let tag = match token {
                Token::Start(tag) => tag,
                Token::End if depth == 2 && is_in_child => break,
                Token::End => {
                    depth -= 1;
                    continue;
                }
                Token::Text(_) | Token::Cdata(_) => continue,
            };

            depth += 1;
            let local = tag.name.local.raw(&xml);
            if depth == 2 && local == child.0.as_bytes() {
                let ns = parser.resolve(&xml, &outer, tag.name.prefix);
                is_in_child = ns.is_some_and(|(ns, _)| ns == child.1);
            } else if depth == 3 && is_in_child && local == name.as_bytes() {
                let is_found = parser.attributes().iter().any(|it| {
                    it.name.whole().raw(&xml) == attribute.0.as_bytes()
                        && chars::value(it.value.text(&xml)).is_ok_and(|it| it == attribute.1)
                });
                if is_found {
                    return true;
                }
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stanza::{Facts, MessageType};

    fn message(children: &str) -> Stanza {
        let mut message = Stanza::message(MessageType::Chat);
        message.splice(children.as_bytes(), Facts::OTHER);
        message
    }

    #[test]
    fn a_grandchild_counts_only_directly_below_the_first_such_child() {
        let has = |xml: &str| message(xml).has_grandchild(("x", "urn:x"), "s", ("code", "110"));
        for xml in [
            "<x xmlns='urn:x'><s code='100'/><s code=\"110\"></s></x>",
            "<x xmlns='urn:y'/>text<p:x xmlns:p='urn:x'><p:s code = '1&#49;0'/></p:x>",
        ] {
            assert!(has(xml), "{xml}");
        }
        for xml in [
            "<x xmlns='urn:y'><s code='110'/></x>",
            "<x xmlns='urn:x'><i><s code='110'/></i><s other='110'/></x>",
            "<y><x xmlns='urn:x'><s code='110'/></x></y>",
            "<x xmlns='urn:x'/><x xmlns='urn:x'><s code='110'/></x>",
            "<x xmlns='urn:x'><![CDATA[<s code='110'/>]]></x>",
        ] {
            assert!(!has(xml), "{xml}");
        }
    }

    #[test]
    fn each_spelling_of_a_start_tag_is_found() {
        for child in [
            "<x/>",
            "<x></x>",
            "<x\ta='1'/>",
            "<x\r\n/>",
            "<p:x xmlns:p='jabber:client'/>",
        ] {
            let message = message(&format!("<body>x</body>{child}"));
            assert_eq!(message.tags("x").count(), 1, "{child}");
            assert!(message.child("x", crate::ns::CLIENT).is_some(), "{child}");
        }
        assert_eq!(
            message("<xx xmlns='jabber:x:data'>x y</xx><ax/>")
                .tags("x")
                .count(),
            0
        );
    }
}
