//! The framing of a stream: one XML document (RFC 6120 §4), one WebSocket message for each element
//! (RFC 7395), or a sequence of elements for a BOSH session (XEP-0206).

use std::ops::Deref;

use minidom::Element;
use serde::{Deserialize, Serialize};

use super::{Effect, websocket};
use crate::entities::machine::Env;
use crate::ns;
use crate::stanza::{Stanza, StanzaError};
use crate::xml::writer;

/// The framing of a stream's elements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Framing {
    /// An XML document with the root `<stream:stream/>` (RFC 6120 §4).
    #[default]
    Document,
    /// WebSocket messages. Each holds one element, which is a document of its own (RFC 7395 §3.3).
    WebSocket,
    /// The elements of [`Framing::WebSocket`] without frames, for a BOSH session in this process.
    /// The stream reads whole elements one after another. It writes [`Framing::ELEMENT_END`]
    /// after each of its own.
    Elements,
}

impl Framing {
    /// The byte after each element that a stream writes with [`Framing::Elements`]. XML
    /// cannot contain it.
    pub const ELEMENT_END: u8 = 0;

    /// Writes a stanza without its internal elements.
    pub fn stanza(self, stanza: &Stanza, out: &mut Vec<u8>) {
        let stanza = stanza.without_internal();
        match self {
            Self::Document => stanza.write(out),
            Self::WebSocket | Self::Elements => self.enclose(out, |step| stanza.write_whole(step)),
        }
    }

    /// Writes an element that is no stanza.
    pub fn element(self, element: &Element, out: &mut Vec<u8>) {
        self.enclose(out, |step| {
            let inherited = if self == Self::Document {
                ns::CLIENT
            } else {
                ""
            };
            writer::element(element, inherited, step);
        });
    }

    /// Frames the output of `write`: one element, which declares its namespace.
    pub(super) fn enclose(self, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        match self {
            Self::Document => write(out),
            Self::WebSocket => websocket::write_text(out, write),
            Self::Elements => {
                write(out);
                out.push(Self::ELEMENT_END);
            }
        }
    }

    /// Writes `<stream:features/>` or `<stream:error/>`. `write` writes the children.
    pub(super) fn stream_element(
        self,
        name: &str,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        self.enclose(out, |step| {
            step.extend_from_slice(b"<stream:");
            step.extend_from_slice(name.as_bytes());
            if self != Self::Document {
                writer::attribute("xmlns:stream", ns::STREAM, step);
            }
            step.push(b'>');
            write(step);
            step.extend_from_slice(b"</stream:");
            step.extend_from_slice(name.as_bytes());
            step.push(b'>');
        });
    }

    /// Writes the server's header. `content` is the namespace of stanzas, and `attributes` are
    /// common to all framings.
    pub(super) fn open(self, content: &str, attributes: &[(&str, &str)], out: &mut Vec<u8>) {
        self.enclose(out, |step| {
            match self {
                Self::Document => {
                    step.extend_from_slice(b"<?xml version='1.0'?><stream:stream");
                    writer::attribute("xmlns", content, step);
                    writer::attribute("xmlns:stream", ns::STREAM, step);
                }
                Self::WebSocket | Self::Elements => {
                    step.extend_from_slice(b"<open");
                    writer::attribute("xmlns", ns::FRAMING, step);
                }
            }
            for (name, value) in attributes {
                writer::attribute(name, value, step);
            }
            step.extend_from_slice(if self == Self::Document { b">" } else { b"/>" });
        });
    }

    /// Closes the stream, and its WebSocket if it has one (RFC 7395 §3.6).
    pub(super) fn close(self, out: &mut Vec<u8>) {
        match self {
            Self::Document => out.extend_from_slice(b"</stream:stream>"),
            Self::WebSocket => {
                self.element(&Element::bare("close", ns::FRAMING), out);
                websocket::write_close(out);
            }
            Self::Elements => self.element(&Element::bare("close", ns::FRAMING), out),
        }
    }
}

/// One step of a stream: its environment, and the written bytes and effects in order. It
/// dereferences to its [`Env`].
pub(super) struct StreamStep<'a> {
    env: &'a Env<'a>,
    pub(super) framing: Framing,
    effects: &'a mut Vec<Effect>,
}

impl<'a> Deref for StreamStep<'a> {
    type Target = Env<'a>;

    fn deref(&self) -> &Env<'a> {
        self.env
    }
}

impl<'a> StreamStep<'a> {
    pub(super) fn new(env: &'a Env<'a>, framing: Framing, effects: &'a mut Vec<Effect>) -> Self {
        Self {
            env,
            framing,
            effects,
        }
    }

    /// Appends an effect.
    pub(super) fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// The effects so far.
    pub(super) fn effects(&self) -> &[Effect] {
        self.effects
    }

    /// Appends bytes to those that are written already.
    pub(super) fn write(&mut self, write: impl FnOnce(Framing, &mut Vec<u8>)) {
        if !matches!(self.effects.last(), Some(Effect::Write(_))) {
            self.effects.push(Effect::Write(Vec::new()));
        }
        if let Some(Effect::Write(bytes)) = self.effects.last_mut() {
            write(self.framing, bytes);
        }
    }

    /// Writes an element that is no stanza.
    pub(super) fn element(&mut self, element: &Element) {
        self.write(|framing, bytes| framing.element(element, bytes));
    }

    /// Writes a stanza.
    pub(super) fn stanza(&mut self, stanza: &Stanza) {
        self.write(|framing, bytes| framing.stanza(stanza, bytes));
    }

    /// Writes the error that answers a stanza of a client without a resource, if
    /// it may be answered.
    pub(super) fn answer_error(&mut self, stanza: &Stanza, error: StanzaError) {
        if let Some(mut answer) = stanza.error(error) {
            answer.to = None;
            self.stanza(&answer);
        }
    }

    /// Writes a stream error.
    pub(super) fn stream_error(&mut self, error: &super::StreamError) {
        self.write(|framing, bytes| {
            framing.stream_element("error", bytes, |bytes| error.write_content(bytes))
        });
    }

    /// The peer has closed its stream in this state. The server's closing tag confirms all stanzas,
    /// so it waits for them.
    pub(super) fn answer_close(
        &mut self,
        state: &super::State,
        reason: super::CloseReason,
    ) -> super::State {
        if !matches!(state, super::State::Open(_)) {
            return self.end(reason);
        }
        self.push(Effect::AwaitSafe);
        super::State::PeerDone(Box::new(reason))
    }

    /// Closes the stream and the connection. Returns the final state.
    pub(super) fn end(&mut self, reason: super::CloseReason) -> super::State {
        self.write(Framing::close);
        self.push(Effect::Close(reason));
        super::State::Closed
    }
}
