//! Reads an answer within its limits. `hyper` also limits its head, its chunk extensions and its
//! trailers while it parses them.

use std::io::{self, Cursor, Read};
use std::time::Duration;

use http_body_util::BodyExt;
use http1::Response;
use muster_actors::json;
use reqwest::Body;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::threads::Thread;
use super::{Deadline, PART_BYTES, errors};

/// The size of the headers of a response.
pub(super) const HEAD_BYTES_MAX: usize = 32 * 1024;
/// Parsed JSON may need this multiple of the limit for the body.
const JSON_EXPANSION_MAX: usize = 8;
/// The number of unneeded bodies that the process reads at once.
const DISCARDS_MAX: usize = 64;
/// The size of an unneeded body, and the time for reading it.
const DISCARD_BYTES_MAX: usize = 16 * 1024;
const DISCARD_TIME_MAX: Duration = Duration::from_secs(1);

/// The unread body of a response.
pub(super) struct Answer {
    body: Body,
    deadline: Deadline,
}

impl Answer {
    pub(super) fn of(response: Response<Body>, deadline: Deadline) -> io::Result<Response<Self>> {
        let headers = response.headers().iter();
        let bytes: usize = headers.map(|it| it.0.as_str().len() + it.1.len()).sum();
        if bytes > HEAD_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the headers of the answer have more than {HEAD_BYTES_MAX} bytes"
            )));
        }
        Ok(response.map(|body| Self { body, deadline }))
    }

    /// Reads until the content exceeds `bytes` or ends.
    async fn read_beyond(&mut self, bytes: usize) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        let read = async {
            while content.len() <= bytes
                && let Some(frame) = self.body.frame().await
            {
                if let Some(data) = frame.map_err(errors::to_io)?.data_ref() {
                    content.extend_from_slice(data);
                }
            }
            Ok(())
        };
        self.deadline.limit(read).await?;
        Ok(content)
    }

    /// Reads a short body in the background, because only then its connection can be used again.
    /// A body beyond the limits closes the connection.
    pub(super) fn discard(mut self) {
        static PERMITS: Semaphore = Semaphore::const_new(DISCARDS_MAX);
        if let Ok(permit) = PERMITS.try_acquire() {
            tokio::spawn(async move {
                _ = timeout(DISCARD_TIME_MAX, self.read_beyond(DISCARD_BYTES_MAX)).await;
                drop(permit);
            });
        }
    }

    pub(super) async fn read_whole(mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let content = self.read_beyond(bytes_max).await?;
        if content.len() > bytes_max {
            return Err(io::Error::other(format!(
                "the answer has more than {bytes_max} bytes"
            )));
        }
        if matches!(content.trim_ascii_start(), [b'{' | b'[', ..]) {
            json::check(&content, JSON_EXPANSION_MAX * bytes_max)?;
        }
        Ok(content)
    }

    /// A blocking reader of the content. `thread` runs the connection.
    pub(super) fn into_reader(self, thread: Thread) -> Box<dyn Read> {
        Box::new(Reader {
            thread,
            part: Cursor::default(),
            rest: Rest::Unread(self),
        })
    }
}

struct Reader {
    thread: Thread,
    part: Cursor<Vec<u8>>,
    rest: Rest,
}

/// The content after the present part.
enum Rest {
    Unread(Answer),
    Empty,
    Lost,
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.part.read(buffer)?;
        if count > 0 || buffer.is_empty() || matches!(self.rest, Rest::Empty) {
            return Ok(count);
        }

        let Rest::Unread(mut answer) = std::mem::replace(&mut self.rest, Rest::Lost) else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        let next = async move { Ok((answer.read_beyond(PART_BYTES).await?, answer)) };
        let (part, answer) = self.thread.block_on(next)?;
        self.rest = if part.len() > PART_BYTES {
            Rest::Unread(answer)
        } else {
            Rest::Empty
        };
        self.part = Cursor::new(part);
        self.part.read(buffer)
    }
}
