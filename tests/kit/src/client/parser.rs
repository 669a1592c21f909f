//! Parses the server's output: the header of the stream, its elements and its end.

use muster_xml::Element;
use muster_xml::framer::{Frame, Framer};

use super::LocalpartSuffix;

/// A received stanza, header or end of the stream.
#[derive(Clone, Debug, PartialEq)]
pub enum StreamEvent {
    /// The opening tag of the server's stream.
    Header(Element),
    /// A child of the stream.
    Element(Element),
    /// `</stream:stream>`.
    End,
    /// The connection is gone.
    Closed,
}

/// Bytes in, [`StreamEvent`] out.
#[derive(Default)]
pub struct StreamParser {
    mask: LocalpartSuffix,
    framer: Framer,
    /// The opening tag of the stream, which declares namespaces.
    header: String,
}

impl StreamParser {
    /// A new stream of a scene that wears this mask.
    pub fn new(mask: LocalpartSuffix) -> Self {
        Self {
            mask,
            ..Self::default()
        }
    }

    /// Returns the elements that these bytes complete.
    ///
    /// # Panics
    /// The server sent invalid XML.
    pub fn feed(&mut self, bytes: &[u8]) -> Vec<StreamEvent> {
        let mask = &self.mask;
        let header = &mut self.header;
        let mut heard = vec![];
        self.framer.feed(bytes, |frame| {
            heard.push(match frame {
                Frame::Header(tag) => {
                    *header = text(mask, tag);
                    StreamEvent::Header(parse(&format!("{}/>", header.trim_end_matches('>'))))
                }
                Frame::Stanza(element) => {
                    let element = text(mask, element);
                    let stream = parse(&format!("{header}{element}</stream:stream>"));
                    let child = stream.children().next();
                    StreamEvent::Element(
                        child
                            .unwrap_or_else(|| panic!("not an element: {element}"))
                            .clone(),
                    )
                }
                Frame::End => StreamEvent::End,
            });
        });
        heard
    }
}

fn text(mask: &LocalpartSuffix, bytes: &[u8]) -> String {
    let text = std::str::from_utf8(bytes).expect("the server sends UTF-8");
    // XML 1.0 §2.11. The parser does not normalise the ends of lines.
    mask.show(text.replace("\r\n", "\n").replace('\r', "\n"))
}

fn parse(text: &str) -> Element {
    text.parse()
        .unwrap_or_else(|error| panic!("the server sent invalid XML ({error}): {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "<?xml version='1.0'?><stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' id='1'>";

    #[test]
    fn a_stream_is_cut_wherever_its_bytes_are() {
        let text = format!("{HEADER} <a b='/>'><c/>&lt;<![CDATA[<b>]]></a>\n<d/></stream:stream>");
        for size in 1..text.len() {
            let mut wire = StreamParser::default();
            let heard: Vec<_> = text
                .as_bytes()
                .chunks(size)
                .flat_map(|chunk| wire.feed(chunk))
                .collect();
            assert_eq!(heard.len(), 4, "in pieces of {size}");
            let StreamEvent::Element(element) = &heard[1] else {
                panic!("{heard:?}")
            };
            assert_eq!(
                (element.name(), element.attr("b"), element.text().as_str()),
                ("a", Some("/>"), "<<b>")
            );
            assert_eq!(heard[3], StreamEvent::End);
        }
    }
}
