//! Encoding and decoding of messages, for benchmarks and for tests that compare bytes.

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::wire::frame::{self, HEADER, PAYLOAD_MAX};
use crate::wire::{Unreadable, codec, variants};

/// Appends a message to `out` as a whole frame. Returns whether it fits one.
pub fn encode_into<M: Serialize>(message: &M, out: &mut Vec<u8>) -> bool {
    codec::encode_message(out, 1, message, PAYLOAD_MAX).is_ok()
}

/// The payload of the message's frame, if it can be encoded.
pub fn payload<M: Serialize>(message: &M) -> Option<Vec<u8>> {
    let mut frame = Vec::new();
    encode_into(message, &mut frame).then(|| frame.split_off(HEADER))
}

/// A message as frames, however many it takes. `None`: it is too large for a link.
pub fn encode_frames<M: Serialize>(message: &M) -> Option<Vec<u8>> {
    let mut frames = Vec::new();
    codec::encode_message(&mut frames, 1, message, codec::MESSAGE_MAX)
        .ok()
        .map(|_| frames)
}

/// Reads a message from all of its frames.
pub fn decode_frames<M: DeserializeOwned>(frames: &[u8]) -> Option<M> {
    let mut buffer = BytesMut::from(frames);
    let mut whole = Vec::new();
    while let Ok(Some((_, part))) = frame::split(&mut buffer, PAYLOAD_MAX) {
        whole.extend_from_slice(&part);
    }

    codec::decode_message(&whole).ok()
}

/// Reads a message from the frame's payload.
pub fn decode<M: DeserializeOwned>(payload: &[u8]) -> Option<M> {
    codec::decode(payload).ok()
}

/// Describes a payload that a receiver cannot decode. `None`: the payload can be decoded.
pub fn unreadable<M: DeserializeOwned>(payload: &[u8]) -> Option<Unreadable<'_>> {
    codec::decode::<M>(payload)
        .err()
        .map(|error| Unreadable::new::<M>(payload, error))
}

/// The names of an enum's variants, in order.
pub fn variant_names<M: DeserializeOwned>() -> &'static [&'static str] {
    variants::<M>()
}
