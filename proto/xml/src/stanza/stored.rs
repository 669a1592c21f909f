//! Reads stored messages without a tree, for readers of whole archives.

use bytes::Bytes;
use jid::Jid;

use super::{Facts, Kind, MessageType, Parts, Stanza};
use crate::element_parser::{ElementParser, StreamNamespaces, Token};
use crate::limits::Bounds;
use crate::{chars, ns};

impl Stanza {
    /// As [`Stanza::parse`], for a stored message that is only examined. The children usually keep
    /// their spelling, so internal elements can be unrecognisable: never send the result.
    pub fn examine(xml: &[u8]) -> Option<Self> {
        usual_message(xml).or_else(|| Self::parse(xml).ok())
    }

    /// The facts about a stored message, and the text of each `<body/>`. `None`: the message is
    /// damaged or unusual, so only a tree can tell.
    pub fn bodies(xml: &[u8]) -> Option<(Facts, Vec<String>)> {
        let outer = StreamNamespaces::new();
        let mut parser = ElementParser::default();
        let mut bodies = Vec::new();
        let mut body = None;
        let mut depth = 0;
        loop {
            let token = parser.next(xml, &outer, &Bounds::LOCAL).ok()??;
            match token {
                Token::Start(_) => depth += 1,
                Token::End => depth -= 1,
                Token::Text(_) | Token::Cdata(_) => {}
            }

            match (token, depth, &mut body) {
                (Token::Start(tag), 2, _) if tag.name.local.raw(xml) == b"body" => {
                    let (uri, _) = parser.resolve(xml, &outer, tag.name.prefix)?;
                    body = (uri == ns::CLIENT).then(String::new);
                }
                (Token::Text(span), 2, Some(text)) => *text += &chars::text(span.text(xml)).ok()?,
                (Token::Cdata(span), 2, Some(text)) => {
                    *text += &chars::normalize_line_ends(span.text(xml));
                }
                (Token::End, 1, _) => bodies.extend(body.take()),
                (Token::End, 0, _) => {
                    return is_usual(&parser, xml).then_some((parser.facts, bodies));
                }
                _ => {}
            }
        }
    }
}

/// Whether the parser has read a message whose tree would have all its elements.
fn is_usual(parser: &ElementParser, xml: &[u8]) -> bool {
    parser.root.name.whole().raw(xml) == b"message"
        && parser.root.is_client
        && !parser.cost.exceeds_stored(xml.len())
}

/// A message that has only the attributes of RFC 6120 §8.1.
fn usual_message(xml: &[u8]) -> Option<Stanza> {
    let mut parser = ElementParser::default();
    let end = parser.read(xml, &StreamNamespaces::new(), &Bounds::LOCAL);
    end.ok()?.filter(|_| is_usual(&parser, xml))?;

    let mut message = Parts::new(Kind::Message(MessageType::Normal));
    for attribute in &parser.root.attributes {
        let value = chars::value(attribute.value.text(xml)).ok()?;
        match attribute.name.whole().raw(xml) {
            b"to" => message.to = Some(Jid::stored(&value).ok()?),
            b"from" => message.from = Some(Jid::stored(&value).ok()?),
            b"id" => message.id = Some(value.into()),
            b"type" => message.kind = Kind::parse("message", Some(&value))?,
            b"xml:lang" => message.lang = Some(value.into()),
            b"xmlns" => {}
            _ => return None,
        }
    }

    message.facts = parser.facts;
    message.inner = Bytes::copy_from_slice(xml.get(parser.root.content..parser.content_end)?);
    Some(message.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHILDREN: [&str; 9] = [
        "",
        "<body>a &amp; &#228;\r\n</body><thread>t</thread>",
        "<body/><body xml:lang='de'>b<![CDATA[<c>]]><![CDATA[]]>d</body>",
        "<body>a<b>hidden</b>c</body> text ",
        "<p:body xmlns:p='jabber:client'>a</p:body><body xmlns='urn:x'>b</body>",
        "<x xmlns='urn:x'><body xmlns='jabber:client'>a</body></x>",
        "<encrypted xmlns=\"urn:xmpp:omemo:2\"><payload>A</payload></encrypted><body>a</body>",
        "<x xmlns='http://jabber.org/protocol/muc#user'><invite/></x>",
        "<displayed xmlns='urn:xmpp:chat-markers:0' id='a'/>",
    ];

    #[test]
    fn a_message_without_a_tree_has_the_content_of_its_tree() {
        let heads = [
            "",
            " to='a@b' from=\"c@d/e&apos;\" id='&lt;' type='chat' xml:lang='en'",
            " type='odd' xmlns:q='urn:q' q:a='1'",
        ];
        for (head, children) in heads.iter().flat_map(|it| CHILDREN.map(|all| (it, all))) {
            let xml = format!("<message xmlns='jabber:client'{head}>{children}</message>");
            let expected = Stanza::parse(xml.as_bytes()).unwrap();

            let mut message = Stanza::examine(xml.as_bytes()).unwrap();
            assert_eq!(message.facts, expected.facts, "{xml}");
            message.set_children(&message.children());
            assert_eq!(message, expected, "{xml}");

            let all = expected.children().into_iter();
            let bodies = all.filter(|it| it.is("body", ns::CLIENT));
            assert_eq!(
                Stanza::bodies(xml.as_bytes()),
                Some((expected.facts, bodies.map(|it| it.text()).collect())),
                "{xml}"
            );
        }
    }

    #[test]
    fn a_damaged_message_has_no_content() {
        for xml in [
            "",
            "text",
            "</message>",
            "<message xmlns='jabber:client'><body>",
        ] {
            assert_eq!(Stanza::examine(xml.as_bytes()), None, "{xml}");
            assert_eq!(Stanza::bodies(xml.as_bytes()), None, "{xml}");
        }
    }
}
