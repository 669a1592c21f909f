//! Decodes the client's WebSocket frames as their bytes arrive, and encodes the
//! server's (RFC 6455 §5).
//!
//! Frames are not buffered: their text goes to the XML reader as it arrives. So the limits of the
//! reader apply, whatever length a frame declares.

/// Bytes of the longest header of a frame.
const HEADER_BYTES_MAX: usize = 14;
/// Bytes of the largest control frame (§5.5).
const CONTROL_BYTES_MAX: u64 = 125;
/// The maximum number of empty data frames in a row. Control frames do not count: answers to
/// keep-alives are empty.
const EMPTY_FRAMES_MAX: u8 = 16;

const FIN: u8 = 0x80;
const RESERVED: u8 = 0x70;
const MASKED: u8 = 0x80;
const CONTINUATION: u8 = 0x0;
const TEXT: u8 = 0x1;
const CLOSE: u8 = 0x8;
const PING: u8 = 0x9;
const PONG: u8 = 0xa;
/// The status of a connection that was closed as planned (§7.4.1).
const NORMAL_CLOSURE: [u8; 2] = 1000_u16.to_be_bytes();

/// A message or control frame of a client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Piece {
    /// Text of a message, which was appended to the buffer.
    Text {
        /// Whether the message ends with it.
        is_last: bool,
    },
    /// The client sends a ping, and expects these bytes in the answer.
    Ping(Vec<u8>),
    /// The client closes the connection.
    Close,
}

/// Reads a client's frames.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    /// The received part of the next frame's header.
    header: [u8; HEADER_BYTES_MAX],
    header_bytes: u8,
    frame: Option<Frame>,
    /// The content of the present control frame.
    control: Vec<u8>,
    /// A message has begun. It continues with the next frame that is not a control frame.
    is_in_message: bool,
    /// The number of empty data frames in a row.
    empty_frames: u8,
}

/// A frame whose header was read.
#[derive(Clone, Copy, Debug)]
struct Frame {
    opcode: u8,
    is_last: bool,
    bytes_left: u64,
    /// The masking key, rotated so that its first byte applies to the next payload byte.
    mask: [u8; 4],
}

impl Decoder {
    /// Consumes `input` until a [`Piece`] is decoded. `None`: more input is needed.
    ///
    /// # Errors
    /// The protocol violation. The connection must end.
    pub(super) fn read(
        &mut self,
        input: &mut &[u8],
        text: &mut Vec<u8>,
    ) -> Result<Option<Piece>, &'static str> {
        loop {
            let Some(mut frame) = self.frame.take() else {
                match self.header(input)? {
                    Some(frame) => self.frame = Some(frame),
                    None => return Ok(None),
                }
                continue;
            };

            let is_control = frame.opcode >= CLOSE;
            let buffer = if is_control {
                &mut self.control
            } else {
                &mut *text
            };
            let has_payload = frame.unmask(input, buffer);

            if frame.bytes_left > 0 {
                self.frame = Some(frame);
                return Ok((has_payload && !is_control).then_some(Piece::Text { is_last: false }));
            }

            match frame.opcode {
                PING => return Ok(Some(Piece::Ping(std::mem::take(&mut self.control)))),
                CLOSE => return Ok(Some(Piece::Close)),
                PONG => self.control.clear(),
                _ => {
                    return Ok(Some(Piece::Text {
                        is_last: frame.is_last,
                    }));
                }
            }
        }
    }

    /// Reads the header of a frame, once all of it has come.
    fn header(&mut self, input: &mut &[u8]) -> Result<Option<Frame>, &'static str> {
        loop {
            let len = usize::from(self.header_bytes);
            let size = header_size(&self.header[..len]);
            if len == size {
                self.header_bytes = 0;
                let header = self.header;
                return self.begin(&header[..size]).map(Some);
            }

            let Some((byte, rest)) = input.split_first() else {
                return Ok(None);
            };
            self.header[len] = *byte;
            self.header_bytes += 1;
            *input = rest;
        }
    }

    /// Checks the header of a frame (§5.2, §5.4, §5.5).
    fn begin(&mut self, header: &[u8]) -> Result<Frame, &'static str> {
        let is_last = header[0] & FIN != 0;
        let opcode = header[0] & 0xf;

        if header[0] & RESERVED != 0 {
            return Err("a WebSocket frame with an extension that was not negotiated");
        }
        if header[1] & MASKED == 0 {
            return Err("a WebSocket frame without a mask");
        }

        let (length, mask) = header[2..].split_at(header.len() - 6);
        let bytes_left = match length {
            [] => u64::from(header[1] & !MASKED),
            length => length
                .iter()
                .fold(0, |sum, byte| sum << 8 | u64::from(*byte)),
        };

        match opcode {
            CLOSE | PING | PONG if !is_last || bytes_left > CONTROL_BYTES_MAX => {
                return Err("a WebSocket control frame that is too long or in pieces");
            }
            CLOSE | PING | PONG => self.control.clear(),
            TEXT if !self.is_in_message => self.is_in_message = !is_last,
            CONTINUATION if self.is_in_message => self.is_in_message = !is_last,
            TEXT | CONTINUATION => {
                return Err("a WebSocket frame that does not continue its message");
            }
            // RFC 7395 §3.2.
            _ => return Err("a WebSocket message that is not text"),
        }

        if opcode < CLOSE {
            self.empty_frames = if bytes_left > 0 {
                0
            } else {
                self.empty_frames + 1
            };
        }
        if self.empty_frames > EMPTY_FRAMES_MAX {
            return Err("too many empty WebSocket frames");
        }

        Ok(Frame {
            opcode,
            is_last,
            bytes_left,
            mask: [mask[0], mask[1], mask[2], mask[3]],
        })
    }
}

impl Frame {
    /// Unmasks the available payload and appends it to `out` (§5.3). Returns whether there was any.
    fn unmask(&mut self, input: &mut &[u8], out: &mut Vec<u8>) -> bool {
        let taken = usize::try_from(self.bytes_left)
            .unwrap_or(usize::MAX)
            .min(input.len());
        let (now, later) = input.split_at(taken);

        let masked = now.iter().enumerate();
        out.extend(masked.map(|(at, byte)| byte ^ self.mask[at % 4]));

        self.mask.rotate_left(taken % 4);
        self.bytes_left -= taken as u64;
        *input = later;
        taken > 0
    }
}

/// The size of the header that begins with these bytes.
fn header_size(header: &[u8]) -> usize {
    match header.get(1).map(|second| second & !MASKED) {
        None => 2,
        Some(126) => 8,
        Some(127) => HEADER_BYTES_MAX,
        Some(_) => 6,
    }
}

/// Writes a text message with the output of `write`.
pub(super) fn write_text(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    // Most stanzas need a header of this size. For other sizes the payload is moved.
    const USUAL: usize = 4;
    let start = out.len();
    out.extend_from_slice(&[0; USUAL]);
    write(out);

    let len = out.len() - start - USUAL;
    let mut header = vec![FIN | TEXT];
    match (u8::try_from(len), u16::try_from(len)) {
        (Ok(len @ ..126), _) => header.push(len),
        (_, Ok(len)) => {
            header.push(126);
            header.extend_from_slice(&len.to_be_bytes());
        }
        _ => {
            header.push(127);
            header.extend_from_slice(&(len as u64).to_be_bytes());
        }
    }

    drop(out.splice(start..start + USUAL, header));
}

/// Writes a ping. A browser answers it automatically.
pub(super) fn write_ping(out: &mut Vec<u8>) {
    out.extend_from_slice(&[FIN | PING, 0]);
}

/// Answers a ping.
pub(super) fn write_pong(ping: &[u8], out: &mut Vec<u8>) {
    // A control frame has 125 bytes at most.
    out.extend_from_slice(&[FIN | PONG, ping.len() as u8]);
    out.extend_from_slice(ping);
}

/// Closes the connection.
pub(super) fn write_close(out: &mut Vec<u8>) {
    out.extend_from_slice(&[FIN | CLOSE, 2]);
    out.extend_from_slice(&NORMAL_CLOSURE);
}
