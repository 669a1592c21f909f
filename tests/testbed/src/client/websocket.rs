//! WebSockets (RFC 6455) that carry XMPP (RFC 7395) and look like a plain stream to the
//! rest of the client.

use std::io::{self, Read, Write};

use memchr::memmem::find;
use mio::net::TcpStream;

use super::transport::ReadResult;
use super::{Frame, Framer};

const FRAMING: &str = "urn:ietf:params:xml:ns:xmpp-framing";
/// The first byte of a final text frame. The mask is all zeros, so it changes
/// nothing (RFC 6455 §5.3).
const TEXT: u8 = 0x81;
const PONG: u8 = 0x8a;
const MASKED: u8 = 0x80;

/// A connection.
pub(super) struct WebSocket {
    pub(super) socket: TcpStream,
    domain: String,
    is_open: bool,
    /// Received bytes that were not decoded yet.
    incoming: Vec<u8>,
    /// Decoded payloads as an XML stream, not read yet.
    stream: Vec<u8>,
    /// Bytes that the socket has not taken yet. They leave with the next read or write.
    outgoing: Vec<u8>,
    written: Framer,
}

impl WebSocket {
    /// Asks for a WebSocket.
    pub(super) fn begin(domain: &str, socket: TcpStream) -> Self {
        let request = format!(
            "GET /xmpp-websocket HTTP/1.1\r\nhost: {domain}\r\nupgrade: websocket\r\nconnection: Upgrade\r\n\
             sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\nsec-websocket-version: 13\r\nsec-websocket-protocol: xmpp\r\n\r\n"
        );
        Self {
            socket,
            domain: domain.to_owned(),
            is_open: false,
            incoming: Vec::new(),
            stream: Vec::new(),
            outgoing: request.into_bytes(),
            written: Framer::default(),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Continues the handshake. Returns whether it is complete.
    pub(super) fn handshake(&mut self) -> io::Result<bool> {
        self.flush()?;
        let is_closed = self.fill()?;
        if let Some(end) = find(&self.incoming, b"\r\n\r\n") {
            if !self.incoming.starts_with(b"HTTP/1.1 101 ") {
                return Err(io::Error::other(
                    String::from_utf8_lossy(&self.incoming).into_owned(),
                ));
            }
            self.incoming.drain(..end + 4);
            self.is_open = true;
        } else if is_closed {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(self.is_open)
    }

    /// Reads all available bytes. Returns whether the server has closed the connection.
    fn fill(&mut self) -> io::Result<bool> {
        let mut buffer = [0; 4_096];
        loop {
            match self.socket.read(&mut buffer) {
                Ok(0) => return Ok(true),
                Ok(length) => self.incoming.extend_from_slice(&buffer[..length]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<ReadResult> {
        let is_closed = self.fill()?;
        while let Some((head, payload)) = frame(&self.incoming) {
            let payload = self.incoming[payload.clone()].to_vec();
            match self.incoming[0] & 0x0f {
                0x9 => push(&mut self.outgoing, PONG, &payload),
                0x8 => self.stream.extend_from_slice(b"</stream:stream>"),
                _ if payload.starts_with(b"<open") => {
                    self.stream.extend_from_slice(b"<stream:stream>")
                }
                _ if payload.starts_with(b"<close") => {
                    self.stream.extend_from_slice(b"</stream:stream>")
                }
                _ => self.stream.extend_from_slice(&payload),
            }
            self.incoming.drain(..head + payload.len());
        }
        self.flush()?;
        let length = self.stream.len().min(buffer.len());
        buffer[..length].copy_from_slice(&self.stream[..length]);
        self.stream.drain(..length);
        Ok(match length {
            0 if is_closed => ReadResult::End,
            0 => ReadResult::WouldBlock,
            _ => ReadResult::Bytes(length),
        })
    }

    /// Writes a stream, each of its elements in a frame.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Self {
            written,
            outgoing,
            domain,
            ..
        } = self;
        written.feed(bytes, |frame| match frame {
            Frame::Header(_) => {
                let open = format!("<open xmlns='{FRAMING}' to='{domain}' version='1.0'/>");
                push(outgoing, TEXT, open.as_bytes());
            }
            Frame::Stanza(stanza) => push(outgoing, TEXT, &with_namespace(stanza)),
            Frame::End => push(
                outgoing,
                TEXT,
                format!("<close xmlns='{FRAMING}'/>").as_bytes(),
            ),
        });
        self.flush()?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        while !self.outgoing.is_empty() {
            match self.socket.write(&self.outgoing) {
                Ok(length) => drop(self.outgoing.drain(..length)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        self.outgoing = Vec::new();
        Ok(())
    }
}

/// Adds the namespace that an element needs in its own frame (RFC 7395 §3.3.3).
fn with_namespace(stanza: &[u8]) -> Vec<u8> {
    let tag = stanza
        .iter()
        .position(|byte| *byte == b'>')
        .unwrap_or(stanza.len());
    if find(&stanza[..tag], b" xmlns=").is_some() {
        return stanza.to_vec();
    }
    let name = stanza
        .iter()
        .position(|byte| matches!(byte, b' ' | b'/' | b'>'))
        .unwrap_or(tag);
    [&stanza[..name], b" xmlns='jabber:client'", &stanza[name..]].concat()
}

/// The length of the head, and the place of the payload of the first frame, if it is whole.
fn frame(bytes: &[u8]) -> Option<(usize, std::ops::Range<usize>)> {
    let (head, length) = match *bytes.get(1)? {
        126 => (
            4,
            usize::from(u16::from_be_bytes(bytes.get(2..4)?.try_into().ok()?)),
        ),
        127 => (
            10,
            usize::try_from(u64::from_be_bytes(bytes.get(2..10)?.try_into().ok()?)).ok()?,
        ),
        length => (2, usize::from(length)),
    };
    (bytes.len() >= head + length).then(|| (head, head..head + length))
}

/// Adds a frame of a client.
fn push(out: &mut Vec<u8>, kind: u8, payload: &[u8]) {
    out.push(kind);
    match (u8::try_from(payload.len()), u16::try_from(payload.len())) {
        (Ok(length @ 0..126), _) => out.push(MASKED | length),
        (_, Ok(length)) => {
            out.push(MASKED | 126);
            out.extend_from_slice(&length.to_be_bytes());
        }
        _ => {
            out.push(MASKED | 127);
            out.extend_from_slice(&(payload.len() as u64).to_be_bytes());
        }
    }
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(payload);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_element_stands_alone() {
        assert_eq!(
            with_namespace(b"<presence/>"),
            b"<presence xmlns='jabber:client'/>"
        );
        assert_eq!(
            with_namespace(b"<r xmlns='urn:xmpp:sm:3'/>"),
            b"<r xmlns='urn:xmpp:sm:3'/>"
        );
        assert_eq!(
            with_namespace(b"<iq id='1'><ping xmlns='p'/></iq>"),
            b"<iq xmlns='jabber:client' id='1'><ping xmlns='p'/></iq>"
        );
    }

    #[test]
    fn a_frame_is_read_when_it_is_whole() {
        for (length, head) in [(0, 2), (125, 2), (126, 4), (70_000, 10)] {
            let mut bytes = Vec::new();
            push(&mut bytes, TEXT, &vec![b'a'; length]);
            // A server sends the same without a mask.
            bytes[1] &= !MASKED;
            bytes.drain(head..head + 4);
            assert_eq!(frame(&bytes), Some((head, head..head + length)));
            assert_eq!(frame(&bytes[..bytes.len() - 1]), None);
        }
    }
}
