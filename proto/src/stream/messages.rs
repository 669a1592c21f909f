//! A stream in WebSocket messages (RFC 7395): each holds one element.

use std::cell::Cell;

use minidom::Element;

use super::framing::StreamStep;
use super::websocket::{self, Decoder, Piece};
use super::{CloseReason, Effect, State, Stream, StreamCondition, StreamError};
use crate::ns;
use crate::xml::reader::Header;

thread_local! {
    /// A buffer for the text of a frame. All streams of a thread share it.
    static TEXT_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The state of the WebSocket message that is being read.
#[derive(Debug, Default)]
pub(super) struct MessageState {
    frames: Decoder,
    has_begun: bool,
    /// The element of the message was read completely.
    is_complete: bool,
}

impl Stream {
    /// Whether a WebSocket message has begun and not ended.
    pub(super) fn is_in_message(&self) -> bool {
        self.messages
            .as_ref()
            .is_some_and(|messages| messages.has_begun)
    }

    /// Consumes `bytes` until a part of a message or a control frame is decoded.
    pub(super) fn receive_frame(&mut self, bytes: &mut &[u8], step: &mut StreamStep<'_>) {
        let Some(messages) = &mut self.messages else {
            return;
        };

        let mut text = TEXT_BUFFER.take();
        text.clear();
        let done = match messages.frames.read(bytes, &mut text) {
            Ok(None) => Ok(()),
            Ok(Some(Piece::Text { is_last })) => self.receive_text(&text, is_last, step),
            Ok(Some(Piece::Ping(ping))) => {
                step.write(|_, bytes| websocket::write_pong(&ping, bytes));
                Ok(())
            }
            // §3.6: the stream ends with the WebSocket. A managed client may resume its session.
            Ok(Some(Piece::Close)) => {
                step.write(|_, bytes| websocket::write_close(bytes));
                step.push(Effect::Close(CloseReason::Lost));
                self.state = State::Closed;
                Ok(())
            }
            Err(why) => Err(bad_format(why)),
        };
        TEXT_BUFFER.set(text);

        if let Err(error) = done {
            self.fail(error, step);
        }
    }

    /// Parses a part of a message.
    fn receive_text(
        &mut self,
        mut text: &[u8],
        is_last: bool,
        step: &mut StreamStep<'_>,
    ) -> Result<(), StreamError> {
        while let (Some(messages), Some(first)) = (&mut self.messages, text.first()) {
            // §3.3.3.
            if !std::mem::replace(&mut messages.has_begun, true) && *first != b'<' {
                return Err(bad_format("a WebSocket message must begin with <"));
            }

            if messages.is_complete {
                if text.iter().all(u8::is_ascii_whitespace) {
                    break;
                } else {
                    return Err(bad_format("a WebSocket message must hold one element only"));
                }
            }

            let is_complete = self.advance(&mut text, step);
            if matches!(self.state, State::PeerDone(_) | State::Closed) {
                return Ok(());
            }
            if let Some(messages) = &mut self.messages {
                messages.is_complete = is_complete;
            }
        }

        if let (Some(messages), true) = (&mut self.messages, is_last) {
            messages.has_begun = false;
            if !std::mem::take(&mut messages.is_complete) {
                return Err(bad_format("a WebSocket message must hold a whole element"));
            }
        }
        Ok(())
    }
}

fn bad_format(why: &str) -> StreamError {
    StreamError::with_text(StreamCondition::BadFormat, why)
}

/// Converts `<open/>` to a stream header (§3.4).
pub(super) fn header(open: &Element) -> Header {
    let attribute = |name: &str| open.attr(name).map(str::to_owned);
    Header {
        name: "stream".into(),
        ns: ns::STREAM.into(),
        content: ns::CLIENT.into(),
        to: attribute("to"),
        from: attribute("from"),
        id: None,
        version: attribute("version"),
        lang: open.attr_ns(ns::XML, "lang").map(str::to_owned),
        is_empty: false,
    }
}
