//! The elements of a stream, with the part of XML that the simulated clients need.

use std::collections::VecDeque;

use muster_proto::xml::framer::{Frame, Framer, attribute};

/// A child of the stream, or the start tag of the stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Element {
    /// The name, with its prefix if there is one.
    pub name: String,
    /// The whole element as text.
    pub xml: String,
}

impl Element {
    fn new(xml: &str) -> Self {
        let name = xml[1..]
            .split([' ', '>', '/', '\n'])
            .next()
            .unwrap_or_default()
            .to_owned();
        Self {
            name,
            xml: xml.to_owned(),
        }
    }

    /// The value of an attribute.
    pub fn attr(&self, name: &str) -> Option<&str> {
        attribute(self.xml.as_bytes(), name)
    }

    /// Whether the element is a stanza, and thus counted (XEP-0198 §4).
    pub fn is_stanza(&self) -> bool {
        matches!(self.name.as_str(), "message" | "presence" | "iq")
    }

    /// Whether the element contains this text.
    pub fn has(&self, text: &str) -> bool {
        self.xml.contains(text)
    }
}

/// A parser of one stream.
#[derive(Default)]
pub struct Parser {
    framer: Framer,
    elements: VecDeque<Element>,
}

impl Parser {
    /// Reads received bytes.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.framer.feed(bytes, |frame| {
            let xml = match frame {
                Frame::Header(bytes) | Frame::Stanza(bytes) => bytes,
                Frame::End => b"</stream:stream>",
            };
            self.elements.push_back(Element::new(
                std::str::from_utf8(xml).expect("the server sends UTF-8"),
            ));
        });
    }

    /// The next complete element.
    pub fn next(&mut self) -> Option<Element> {
        self.elements.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_cut_into_its_elements() {
        let text = "<?xml version='1.0'?><stream:stream id='1'><message from='a@b/c' id=\"c-1\"><body>7</body></message><a h='3'/></stream:stream>";
        let mut parser = Parser::default();
        let received: Vec<Element> = text
            .as_bytes()
            .chunks(3)
            .flat_map(|part| {
                parser.feed(part);
                std::iter::from_fn(|| parser.next()).collect::<Vec<_>>()
            })
            .collect();
        let names: Vec<&str> = received
            .iter()
            .map(|received| received.name.as_str())
            .collect();
        assert_eq!(names, ["stream:stream", "message", "a", ""]);
        assert_eq!(
            (received[1].attr("from"), received[1].attr("id")),
            (Some("a@b/c"), Some("c-1"))
        );
        assert!(received[1].is_stanza() && received[1].has("<body>7</body>"));
        assert_eq!(
            (received[2].attr("h"), received[2].attr("id")),
            (Some("3"), None)
        );
    }
}
