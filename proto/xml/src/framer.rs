//! Cuts the server's output into elements, for test clients and load generators. It counts tags and
//! parses nothing. The server has a reader of its own, so the two do not share mistakes.

use memchr::memmem;
use memchr::{memchr, memchr3};

/// A part of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// The opening tag of the stream.
    Header(&'a [u8]),
    /// A child of the stream, whole.
    Stanza(&'a [u8]),
    /// The closing tag of the stream.
    End,
}

/// The beginning of text in which `<` is an ordinary character.
const CDATA: &[u8] = b"<![CDATA[";

/// Cuts a stream of well-formed XML into frames. The server's output is trusted to be well-formed.
#[derive(Debug, Default)]
pub struct Framer {
    /// The bytes of an incomplete frame.
    incomplete: Vec<u8>,
    /// How many bytes of `rest` were scanned, in whole tags.
    scanned: usize,
    depth: u32,
}

impl Framer {
    /// Takes bytes, and calls `each` for each frame that is whole now.
    pub fn feed(&mut self, bytes: &[u8], mut each: impl FnMut(Frame<'_>)) {
        if self.incomplete.is_empty() {
            let (used, seen) = self.scan(bytes, 0, &mut each);
            self.incomplete
                .extend_from_slice(bytes.get(used..).unwrap_or_default());
            self.scanned = seen - used;
        } else {
            let mut rest = std::mem::take(&mut self.incomplete);
            rest.extend_from_slice(bytes);
            let (used, seen) = self.scan(&rest, self.scanned, &mut each);
            rest.drain(..used);
            self.scanned = seen - used;
            if !rest.is_empty() {
                self.incomplete = rest;
            }
        }
    }

    /// Returns the number of finished bytes, and the position up to which tags were counted.
    fn scan(
        &mut self,
        bytes: &[u8],
        mut at: usize,
        each: &mut impl FnMut(Frame<'_>),
    ) -> (usize, usize) {
        let mut begin = 0;
        while let Some(open) = memchr(b'<', &bytes[at..]).map(|found| at + found) {
            if self.depth <= 1 {
                begin = open;
            }
            let Some(close) = tag_end(bytes, open) else {
                return (begin, open);
            };
            at = close + 1;
            match bytes[open + 1] {
                b'/' => {
                    self.depth = self.depth.saturating_sub(1);
                    match self.depth {
                        0 => each(Frame::End),
                        1 => each(Frame::Stanza(&bytes[begin..at])),
                        _ => {}
                    }
                }
                b'?' | b'!' => {}
                // A new stream replaces the old one (RFC 6120 §4.3.3), perhaps in the same read.
                _ if bytes[open..].starts_with(b"<stream:stream") => {
                    self.depth = 1;
                    each(Frame::Header(&bytes[open..at]));
                }
                _ if bytes[close - 1] == b'/' => {
                    if self.depth == 1 {
                        each(Frame::Stanza(&bytes[begin..at]));
                    }
                }
                _ => {
                    self.depth += 1;
                    if self.depth == 1 {
                        each(Frame::Header(&bytes[begin..at]));
                    }
                }
            }
        }
        // Bytes between stanzas are ignored.
        if self.depth <= 1 {
            (bytes.len(), bytes.len())
        } else {
            (begin, bytes.len())
        }
    }
}

/// The value of an attribute in the first tag of an element, as it is written.
pub fn attribute<'a>(element: &'a [u8], name: &str) -> Option<&'a str> {
    let tag = std::str::from_utf8(&element[..tag_end(element, 0)?]).ok()?;
    let is_name = |at: &usize| {
        tag[..*at].ends_with([' ', '\t', '\n']) && tag[at + name.len()..].starts_with('=')
    };
    let value = &tag[tag.match_indices(name).map(|(at, _)| at).find(is_name)? + name.len() + 1..];
    value.get(1..)?.split(value.chars().next()?).next()
}

/// The position of the `>` that ends the tag or CDATA section at `open`, if it is there.
fn tag_end(bytes: &[u8], open: usize) -> Option<usize> {
    let mut at = open + 1;
    match *bytes.get(at)? {
        b'/' => return memchr(b'>', &bytes[at..]).map(|found| at + found),
        b'!' if bytes[open..].starts_with(CDATA) => {
            return memmem::find(&bytes[at..], b"]]>").map(|found| at + found + 2);
        }
        b'!' if CDATA.starts_with(&bytes[open..]) => return None,
        _ => {}
    }
    loop {
        at += memchr3(b'>', b'"', b'\'', &bytes[at..])?;
        let found = bytes[at];
        if found == b'>' {
            return Some(at);
        }
        // An attribute value may contain `>`.
        at += 1;
        at += memchr(found, &bytes[at..])? + 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: &str = "<?xml version='1.0'?><stream:stream id='1>2' to=\"a\"> <message to='x' id=\"'>\"><body>a'b</body>\
        <a/><![CDATA[</b>]]></message>\n<r xmlns='urn:xmpp:sm:3'/><iq><query><item n='/'/></query></iq></stream:stream>";
    const FRAMES: [&str; 5] = [
        "<stream:stream id='1>2' to=\"a\">",
        "<message to='x' id=\"'>\"><body>a'b</body><a/><![CDATA[</b>]]></message>",
        "<r xmlns='urn:xmpp:sm:3'/>",
        "<iq><query><item n='/'/></query></iq>",
        "end",
    ];

    fn frames(pieces: &[&[u8]]) -> Vec<String> {
        let mut framer = Framer::default();
        let mut found = Vec::new();
        for piece in pieces {
            framer.feed(piece, |frame| match frame {
                Frame::Header(bytes) | Frame::Stanza(bytes) => {
                    found.push(String::from_utf8(bytes.to_vec()).unwrap())
                }
                Frame::End => found.push("end".to_owned()),
            });
        }
        found
    }

    #[test]
    fn a_stream_is_cut_into_its_stanzas() {
        assert_eq!(frames(&[STREAM.as_bytes()]), FRAMES);
    }

    #[test]
    fn attributes_are_found_in_the_first_tag_only() {
        let found = ["to", "id", "o", "n"]
            .map(|name| attribute(b"<a to='x'\nid=\"'>\"><b n='1'/></a>", name));
        assert_eq!(found, [Some("x"), Some("'>"), None, None]);
    }

    #[test]
    fn a_stream_may_begin_anew_in_one_read() {
        let anew = format!("<?xml version='1.0'?><stream:stream><success/>{STREAM}");
        let found = frames(&[anew.as_bytes()]);
        assert_eq!(found[..2], ["<stream:stream>", "<success/>"]);
        assert_eq!(found[2..], FRAMES);
    }

    #[test]
    fn the_result_does_not_depend_on_how_the_bytes_arrive() {
        for first in 0..STREAM.len() {
            let (head, tail) = STREAM.as_bytes().split_at(first);
            assert_eq!(frames(&[head, tail]), FRAMES, "split at {first}");
        }
        let single: Vec<&[u8]> = STREAM.as_bytes().chunks(1).collect();
        assert_eq!(frames(&single), FRAMES);
    }
}
