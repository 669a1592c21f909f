//! The `<body/>` element that wraps the payload of a request or a response (XEP-0124 §6).

use muster_proto::options::Limits;
use muster_proto::stream::Profile;
use muster_proto::xml::reader::{Event, Reader};
use muster_proto::{Element, ns, xml};

/// The `<body/>` of a request.
pub(super) struct Body {
    tag: Element,
    /// The child elements, without the white space between them.
    pub(super) payloads: Vec<u8>,
}

impl Body {
    /// Reads a request. Returns `None` if it is invalid. The limits of streams
    /// apply to each element.
    pub(super) fn parse(bytes: &[u8], limits: &Limits) -> Option<Self> {
        Self::read(bytes, limits, false)
    }

    /// Reads only the start tag, from the first bytes of a request.
    pub(super) fn parse_tag(bytes: &[u8], limits: &Limits) -> Option<Self> {
        Self::read(bytes, limits, true)
    }

    fn read(bytes: &[u8], limits: &Limits, only_tag: bool) -> Option<Self> {
        let mut reader = Reader::new(&limits.xml());
        let mut rest = bytes;
        // The stream reads each element again, and answers a stanza that exceeds a limit.
        reader.skip_oversized(Profile::Client);
        let Some(Event::Header(header)) = reader.read(&mut rest).ok()? else {
            return None;
        };
        let mut tag = bytes[..bytes.len() - rest.len()].to_vec();
        // Attribute values cannot contain <, so the last < starts the tag. An XML declaration
        // before it is dropped.
        tag.drain(..tag.iter().rposition(|byte| *byte == b'<')?);
        if !header.is_empty {
            tag.truncate(tag.len() - 1);
            tag.extend_from_slice(b"/>");
        }
        let tag = xml::parse(&tag).filter(|tag| tag.is("body", ns::HTTP_BIND))?;
        let mut payloads = Vec::new();
        let mut is_over = header.is_empty || only_tag;
        while !is_over {
            let before = rest;
            match reader.read(&mut rest).ok()?? {
                Event::End => is_over = true,
                _ => payloads.extend_from_slice(before[..before.len() - rest.len()].trim_ascii()),
            }
        }
        Some(Self { tag, payloads })
    }

    pub(super) fn attribute(&self, name: &'static str) -> Option<&str> {
        self.tag.attr(name)
    }

    pub(super) fn number(&self, name: &'static str) -> Option<u64> {
        self.attribute(name)?.parse().ok()
    }

    /// Whether the client wants a new stream after its login (XEP-0206 §5).
    pub(super) fn restarts(&self) -> bool {
        matches!(self.tag.attr_ns(ns::XBOSH, "restart"), Some("true" | "1"))
    }
}

/// An empty response that terminates the session, with an optional error condition.
pub(super) fn terminate(condition: Option<&str>) -> String {
    let condition = condition
        .map(|condition| format!(" condition='{condition}'"))
        .unwrap_or_default();
    format!(
        "<body xmlns='{}' type='terminate'{condition}/>",
        ns::HTTP_BIND
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<Body> {
        Body::parse(text.as_bytes(), &Limits::default())
    }

    #[test]
    fn elements_are_taken_out_of_their_wrapper() {
        let text = "<?xml version='1.0'?>\n<body rid='7' xmlns='http://jabber.org/protocol/httpbind' xmlns:xmpp='urn:xmpp:xbosh' xmpp:restart='true'>\n\
                    <presence xmlns='jabber:client'/> <message xmlns='jabber:client'><body>&lt;</body></message></body>";
        let body = parse(text).unwrap();
        assert_eq!(
            (body.number("rid"), body.attribute("sid"), body.restarts()),
            (Some(7), None, true)
        );
        let message = b"<message xmlns='jabber:client'><body>&lt;</body></message>";
        assert_eq!(
            body.payloads,
            [&b"<presence xmlns='jabber:client'/>"[..], message].concat()
        );
        let empty =
            parse("<body rid='8' sid='a' xmlns='http://jabber.org/protocol/httpbind'/>").unwrap();
        assert!(
            empty.attribute("sid") == Some("a") && empty.payloads.is_empty() && !empty.restarts()
        );
    }

    #[test]
    fn a_stanza_over_a_limit_is_left_to_the_stream() {
        let deep = format!(
            "<message xmlns='jabber:client'>{}{}</message>",
            "<a>".repeat(99),
            "</a>".repeat(99)
        );
        let body = parse(&format!("<body xmlns='{}'>{deep}</body>", ns::HTTP_BIND)).unwrap();
        assert_eq!(body.payloads, deep.as_bytes());
    }

    #[test]
    fn requests_without_a_body_element_are_refused() {
        for text in [
            "",
            "rid=1",
            "<body rid='1'/>",
            "<body xmlns='http://jabber.org/protocol/httpbind'>",
            "<body xmlns='http://jabber.org/protocol/httpbind'><a></body>",
            "<body xmlns='http://jabber.org/protocol/httpbind'>text</body>",
            "<!DOCTYPE body><body xmlns='http://jabber.org/protocol/httpbind'/>",
        ] {
            assert!(parse(text).is_none(), "{text}");
        }
    }
}
