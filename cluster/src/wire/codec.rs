//! The only file that uses bincode: version 2.0.1 with its standard configuration (little-endian,
//! variable-length integers). The size of the frame bounds decoding.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Control;
use super::frame::{self, HEADER, Kind, PAYLOAD_MAX};
use crate::Message;

/// Memory that a decoder may claim, in bytes. A collection of small elements can need more than the
/// size of its payload.
const CLAIM_MAX: usize = 4 * PAYLOAD_MAX;
/// The same limit for messages of several frames.
const LARGE_CLAIM_MAX: usize = 4 * MESSAGE_MAX;
/// Largest message.
pub(crate) const MESSAGE_MAX: usize = 64 * PAYLOAD_MAX;

/// The payload cannot be encoded, or is no value of that type.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    /// Encoding failed.
    #[error("cannot be encoded: {0}")]
    Encode(#[from] bincode::error::EncodeError),
    /// Decoding failed.
    #[error("cannot be decoded: {0}")]
    Decode(#[from] bincode::error::DecodeError),
    /// Bytes were left over after the value.
    #[error("{0} bytes too many")]
    Excess(usize),
    /// Longer than allowed.
    #[error("{0} bytes are too many")]
    Oversized(usize),
    /// The application does not know the type of a body.
    #[error("the type of its body is unknown")]
    UnknownBody,
}

type Bounded<const MAX: usize> = Configuration<LittleEndian, Varint, Limit<MAX>>;

fn configuration() -> Bounded<CLAIM_MAX> {
    bincode::config::standard().with_limit::<CLAIM_MAX>()
}

/// The size of a value on a link, in bytes. If the value cannot be encoded, only the part
/// before the error counts.
pub fn encoded_len<T: Serialize>(value: &T) -> usize {
    let mut size = bincode::enc::write::SizeWriter::default();
    drop(bincode::serde::encode_into_writer(
        value,
        &mut size,
        configuration(),
    ));
    size.bytes_written
}

/// A value in the encoding of links. `None`: it cannot be encoded.
pub fn to_bytes<T: Serialize>(value: &T) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    bincode::serde::encode_into_std_write(value, &mut bytes, configuration())
        .ok()
        .map(|_| bytes)
}

/// Reads the result of [`to_bytes`]. `None`: it is no value of that type.
pub fn from_bytes<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    decode_message(bytes).ok()
}

/// Appends room for a header and the value; on an error `out` is as it was. Returns
/// where the frame begins.
///
/// # Errors
/// The value cannot be encoded within `payload_max`.
fn write<T: Serialize>(
    out: &mut Vec<u8>,
    value: &T,
    payload_max: usize,
) -> Result<usize, CodecError> {
    let start = frame::begin(out);
    let written = bincode::serde::encode_into_std_write(value, &mut *out, configuration());
    let error = match written {
        Ok(bytes) if bytes > payload_max => CodecError::Oversized(bytes),
        Ok(_) => return Ok(start),
        Err(error) => error.into(),
    };

    out.truncate(start);
    Err(error)
}

/// Appends a message to `out` as one or more frames, and returns their number.
///
/// # Errors
/// The message cannot be encoded within `bytes_max`; `out` is unchanged.
pub(crate) fn encode_message<T: Serialize>(
    out: &mut Vec<u8>,
    version: u8,
    message: &T,
    bytes_max: usize,
) -> Result<u64, CodecError> {
    let start = write(out, message, bytes_max.min(MESSAGE_MAX))?;
    Ok(finish_frames(out, start, version))
}

/// As [`encode_message`], for a message with its body, in that version of the records.
///
/// # Errors
/// As [`encode_message`].
pub(crate) fn encode_with_body<M: Message>(
    out: &mut Vec<u8>,
    version: u8,
    message: &M,
    body: &impl Serialize,
    bytes_max: usize,
) -> Result<u64, CodecError> {
    // The application's `with_version` makes its types serialise in that version
    // while the closure runs.
    M::with_version(version, || {
        encode_message(out, version, &(message, body), bytes_max)
    })
}

/// Divides the message at `start` into frames, and returns their number.
///
/// `out` must end with that message, and `start` is the room for its first header, as `write`
/// leaves them. `frame::finish` fills in the length, kind and checksum of a header.
fn finish_frames(out: &mut Vec<u8>, mut start: usize, version: u8) -> u64 {
    let length = out.len() - start - HEADER;
    let count = length.div_ceil(PAYLOAD_MAX).max(1);

    // Each part gets a header. The last part moves first, so no second buffer is needed: a
    // snapshot can be large.
    out.resize(out.len() + (count - 1) * HEADER, 0);
    for part in (1..count).rev() {
        let from = start + HEADER + part * PAYLOAD_MAX;
        let bytes = PAYLOAD_MAX.min(length - part * PAYLOAD_MAX);
        out.copy_within(from..from + bytes, from + part * HEADER);
    }

    for _ in 1..count {
        let end = start + HEADER + PAYLOAD_MAX;
        frame::finish(&mut out[..end], start, Kind::Part(version));
        start = end;
    }
    frame::finish(out, start, Kind::Message(version));
    count as u64
}

/// A control frame as bytes.
///
/// # Errors
/// It is larger than a frame may be, as a view of thousands of nodes would be.
pub(crate) fn control(value: &Control) -> Result<Vec<u8>, CodecError> {
    let mut out = Vec::with_capacity(64);
    let start = write(&mut out, value, PAYLOAD_MAX)?;
    frame::finish(&mut out, start, Kind::Control);
    Ok(out)
}

/// Decodes a payload, of which no byte may be left over.
///
/// # Errors
/// It is no value of that type.
pub(crate) fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, CodecError> {
    require_whole(
        bincode::serde::decode_from_slice(payload, configuration())?,
        payload,
    )
}

/// Reads a message, which may be larger than a frame.
///
/// # Errors
/// As [`decode`].
pub(crate) fn decode_message<T: DeserializeOwned>(payload: &[u8]) -> Result<T, CodecError> {
    require_whole(decode_prefix(payload)?, payload)
}

/// Reads a value from the beginning of a message. Returns the value and its length in bytes.
///
/// # Errors
/// The message does not begin with a value of that type.
pub(crate) fn decode_prefix<T: DeserializeOwned>(payload: &[u8]) -> Result<(T, usize), CodecError> {
    if payload.len() <= PAYLOAD_MAX {
        return Ok(bincode::serde::decode_from_slice(payload, configuration())?);
    }

    let large: Bounded<LARGE_CLAIM_MAX> =
        bincode::config::standard().with_limit::<LARGE_CLAIM_MAX>();
    Ok(bincode::serde::decode_from_slice(payload, large)?)
}

fn require_whole<T>((value, used): (T, usize), payload: &[u8]) -> Result<T, CodecError> {
    match payload.len() - used {
        0 => Ok(value),
        excess => Err(CodecError::Excess(excess)),
    }
}

/// Decodes the beginning of a payload, if possible.
pub(crate) fn head<T: DeserializeOwned>(payload: &[u8]) -> Option<T> {
    bincode::serde::decode_from_slice(payload, configuration())
        .ok()
        .map(|(value, _)| value)
}

/// A value as bytes, without a frame.
#[cfg(test)]
pub(crate) fn bytes<T: Serialize>(value: &T) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, configuration()).unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BytesMut;

    #[test]
    fn a_message_too_large_leaves_no_trace() {
        let mut out = b"before".to_vec();
        assert!(matches!(
            encode_message(&mut out, 1, &vec![1u8; 2000], 1000),
            Err(CodecError::Oversized(_))
        ));
        assert_eq!(out, b"before");
    }

    #[test]
    fn a_large_message_takes_several_frames() {
        let message: Vec<u32> = (0..PAYLOAD_MAX as u32).collect();
        let mut out = Vec::new();
        let count = encode_message(&mut out, 3, &message, MESSAGE_MAX).unwrap();
        let mut buffer = BytesMut::from(&out[..]);
        let mut whole = Vec::new();
        for number in 1..=count {
            let (kind, part) = frame::split(&mut buffer, PAYLOAD_MAX).unwrap().unwrap();
            assert_eq!(
                kind,
                if number == count {
                    Kind::Message(3)
                } else {
                    Kind::Part(3)
                }
            );
            whole.extend_from_slice(&part);
        }
        assert!(buffer.is_empty() && count > 3);
        assert_eq!(decode_message::<Vec<u32>>(&whole).unwrap(), message);
    }

    #[test]
    fn a_message_can_fill_its_last_frame() {
        // The length of the list takes five bytes.
        for (bytes, frames) in [
            (2 * PAYLOAD_MAX - 5, 2),
            (2 * PAYLOAD_MAX - 4, 3),
            (PAYLOAD_MAX - 5, 1),
        ] {
            let message = vec![7u8; bytes];
            let mut out = b"before".to_vec();
            assert_eq!(
                encode_message(&mut out, 3, &message, MESSAGE_MAX).unwrap(),
                frames
            );
            let mut buffer = BytesMut::from(&out[6..]);
            let mut whole = Vec::new();
            for _ in 0..frames {
                whole
                    .extend_from_slice(&frame::split(&mut buffer, PAYLOAD_MAX).unwrap().unwrap().1);
            }
            assert!(buffer.is_empty() && decode_message::<Vec<u8>>(&whole).unwrap() == message);
        }
    }

    #[test]
    fn a_length_that_lies_claims_no_memory() {
        // The length prefix claims a vector of 2^40 bytes.
        assert!(matches!(
            decode::<Vec<u8>>(&[253, 0, 0, 0, 0, 0, 1, 0, 0]),
            Err(CodecError::Decode(_))
        ));
    }

    #[test]
    fn queued_entries_are_returned() {
        let value = Control::View {
            bytes: vec![7; 300],
        };
        let mut buffer = BytesMut::from(&control(&value).unwrap()[..]);
        let (kind, payload) = frame::split(&mut buffer, PAYLOAD_MAX).unwrap().unwrap();
        assert_eq!(kind, Kind::Control);
        assert_eq!(decode::<Control>(&payload).unwrap(), value);
        assert!(matches!(decode::<u8>(&payload), Err(CodecError::Excess(_))));
    }
}
