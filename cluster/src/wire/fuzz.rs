//! Damaged frames are refused within an allocation limit, and nothing panics.

use bytes::BytesMut;

use super::frame::PAYLOAD_MAX;
use super::{Control, codec, frame, golden};
use crate::View;

#[test]
fn fuzz_frames() {
    let samples: Vec<_> = golden::all().into_iter().map(|sample| sample.1).collect();
    muster_mutation::fuzz(&samples, 16 * PAYLOAD_MAX, |_, bytes| {
        let _ = View::from_bytes(bytes);
        let Ok(Some((_, payload))) = frame::split(&mut BytesMut::from(bytes), PAYLOAD_MAX) else {
            return false;
        };
        let _ = codec::decode::<Control>(&payload);
        let _ = codec::decode_message::<(u64, String, Vec<u8>)>(&payload);
        true
    });
}
