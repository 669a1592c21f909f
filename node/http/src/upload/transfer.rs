//! Moves the content of a file between a connection and the disk.
//!
//! A call that can wait for the disk needs another thread, and that change costs more than copying
//! many kilobytes. So an upload writes large parts, and a download reads from memory where it can.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use actix_web::web::Bytes;
use futures_util::{Stream, StreamExt, stream};
use muster_files::page_cache;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::connection::PIECE_BYTES_MAX;

// queue: Received bytes of one upload that wait for the disk | {WRITE_BYTES} and one more piece | FIFO | – | The node reads no more until it has written them.

/// How long an upload may pause.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// An upload collects this number of bytes for one write.
const WRITE_BYTES: usize = 256 * 1024;
/// The disk gets an upload in steps of this size, while the rest still arrives.
const WRITEBACK_BYTES: u64 = 2 << 20;
/// A download holds this number of bytes.
const READ_BYTES: u64 = 64 * 1024;

/// Writes a body of exactly this length to a file, and then calls `finish` on a blocking thread.
pub(super) async fn receive(
    mut body: impl Stream<Item = Result<Bytes, impl ToString>> + Unpin,
    bytes: u64,
    mut file: File,
    finish: impl FnOnce(&File) -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let capacity = bytes.min((WRITE_BYTES + PIECE_BYTES_MAX) as u64);
    let mut part = Vec::with_capacity(capacity as usize);
    let mut received = 0;
    let mut on_disk = 0;

    while let Some(piece) = timeout(PAUSE_MAX, body.next()).await? {
        let piece = piece
            .map_err(|error| io::Error::new(io::ErrorKind::UnexpectedEof, error.to_string()))?;
        received += piece.len() as u64;
        if received > bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        part.extend_from_slice(&piece);
        // The connection can reuse its buffer only after this.
        drop(piece);

        if part.len() >= WRITE_BYTES {
            let write = spawn_blocking(move || {
                file.write_all(&part)?;
                part.clear();
                let end = received - received % WRITEBACK_BYTES;
                if end > on_disk {
                    page_cache::begin_writeback(&file, on_disk..end);
                }
                io::Result::Ok((file, part, end))
            });
            (file, part, on_disk) = write.await??;
        }
    }

    if received < bytes {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    spawn_blocking(move || file.write_all(&part).and_then(|()| finish(&file))).await?
}

/// These bytes of a file.
pub(super) fn content(file: File, range: Range<u64>) -> impl Stream<Item = io::Result<Bytes>> {
    stream::try_unfold((Arc::new(file), range), async |(file, mut range)| {
        if range.is_empty() {
            return Ok(None);
        }

        let offset = range.start;
        let mut part = vec![0; (range.end - offset).min(READ_BYTES) as usize];
        match page_cache::read_cached(&file, &mut part, offset) {
            0 => {
                let file = file.clone();
                let read = move || file.read_exact_at(&mut part, offset).map(|()| part);
                part = spawn_blocking(read).await??;
            }
            count => part.truncate(count),
        }

        range.start += part.len() as u64;
        Ok(Some((part.into(), (file, range))))
    })
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::TryStreamExt;

    use super::*;

    fn numbers(bytes: usize) -> Vec<u8> {
        (0..bytes).map(|index| (index % 251) as u8).collect()
    }

    /// Receives a file in pieces of 8 KiB. Returns its lengths before each piece and at the end.
    async fn upload(file: &File, content: &[u8], bytes: usize) -> io::Result<Vec<u64>> {
        let length = || file.metadata().unwrap().len();
        let mut lengths = Vec::new();
        let body = stream::iter(content.chunks(8192)).map(|piece| {
            lengths.push(length());
            Ok::<_, Infallible>(Bytes::copy_from_slice(piece))
        });
        receive(body, bytes as u64, file.try_clone()?, |_| Ok(())).await?;

        lengths.push(length());
        lengths.dedup();
        Ok(lengths)
    }

    #[tokio::test]
    async fn a_file_is_written_in_large_parts_and_read_whole_or_in_part() {
        let sent = numbers(5_000_000);
        let file = tempfile::tempfile().unwrap();
        let lengths = upload(&file, &sent, sent.len()).await.unwrap();
        assert_eq!(lengths.len() - 1, sent.len().div_ceil(WRITE_BYTES));

        // Now the kernel forgets the first part of the file.
        file.sync_all().unwrap();
        page_cache::begin_writeback(&file, 0..WRITEBACK_BYTES);
        for range in [0..sent.len(), 70_001..2_200_003, 9..9] {
            let wanted = range.start as u64..range.end as u64;
            let parts = content(file.try_clone().unwrap(), wanted);
            let read: Vec<_> = parts.try_collect().await.unwrap();
            assert!(read.concat() == sent[range]);
        }
    }

    #[tokio::test]
    async fn another_length_is_an_error() {
        let file = tempfile::tempfile().unwrap();
        for bytes in [9, 11] {
            let error = upload(&file, &numbers(10), bytes).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        }
        assert!(content(file, 0..1).try_collect::<Vec<_>>().await.is_err());
    }
}
