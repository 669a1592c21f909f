//! Frames on connections between sites: a length of four bytes, most significant first,
//! and that many bytes.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The memory that a frame gets before its bytes have arrived.
const RESERVED_BYTES_MAX: usize = 64 * 1024;
/// The memory for the parsed JSON of a request, a response or an entry of a log.
pub(crate) const TREE_BYTES_MAX: usize = 64 << 20;
/// The parsed JSON of another frame may need this multiple of the frame's limit.
const EXPANSION_MAX: usize = 32;

/// Appends a frame of less than 4 GiB to a buffer.
pub fn put_frame(buffer: &mut Vec<u8>, frame: &[u8]) {
    buffer.extend_from_slice(&u32::try_from(frame.len()).unwrap_or(u32::MAX).to_be_bytes());
    buffer.extend_from_slice(frame);
}

/// Writes a frame, and flushes the writer.
///
/// # Errors
/// The connection has failed.
pub async fn write_frame(writer: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(frame.len() + 4);
    put_frame(&mut buffer, frame);
    writer.write_all(&buffer).await?;
    writer.flush().await
}

/// Reads one frame and no byte after it. A cancelled call loses the bytes that it has read.
///
/// # Errors
/// The connection has failed or ended, or the frame is longer than `bytes_max`.
pub async fn read_frame(
    reader: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    let length = reader.read_u32().await? as usize;
    if length > bytes_max {
        let text = format!("a frame has {length} bytes, and the limit is {bytes_max}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }

    let mut frame = Vec::with_capacity(length.min(RESERVED_BYTES_MAX));
    reader.take(length as u64).read_to_end(&mut frame).await?;
    if frame.len() == length {
        Ok(frame)
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// Writes a value as a frame of JSON.
///
/// # Errors
/// As [`write_frame`].
pub async fn write_json(
    writer: &mut (impl AsyncWrite + Unpin),
    value: &impl Serialize,
) -> io::Result<()> {
    write_frame(writer, &serde_json::to_vec(value)?).await
}

/// Reads a frame of JSON.
///
/// # Errors
/// As [`read_frame`], or the frame is no such value.
pub async fn read_json<T: DeserializeOwned>(
    reader: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> io::Result<T> {
    let frame = read_frame(reader, bytes_max).await?;
    muster_actors::json::check(&frame, EXPANSION_MAX * bytes_max)?;
    Ok(serde_json::from_slice(&frame)?)
}
