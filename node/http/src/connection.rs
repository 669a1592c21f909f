//! A connection to an HTTP listener. It gives the HTTP parser only the bytes that the
//! current request needs.
//!
//! Without this rule, actix-http reads ahead, and buffers thousands of pipelined requests, their
//! responses, or tiny chunks. Here they stay in the kernel, so TCP slows down the sender.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use muster_actors::{AcceptedStream, LoginTurn, PermitHolder, Priority};
use openssl::ssl::{Ssl, SslContext};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep, timeout};
use tokio_openssl::SslStream;

use super::budget::count_excess;

/// The wait for the first bytes, before the timeout for the head starts. actix-http updates its
/// clock at this interval.
const FIRST_READ_TIME_MAX: Duration = Duration::from_millis(500);
/// The time for which a client may accept no byte of a response.
const WRITE_PAUSE_MAX: Duration = Duration::from_secs(30);
/// The maximum size of the head of a request, in bytes.
const HEAD_BYTES_MAX: usize = 32 * 1024;
/// The size of one piece of an upload, in bytes.
pub(super) const PIECE_BYTES_MAX: usize = 64 * 1024;
/// The bytes of a refused body that are discarded. Many clients read the refusal only after they
/// have sent the body.
const DISCARDED_BYTES_MAX: usize = 8 * 1024 * 1024;
const HEAD_TOO_LARGE: &[u8] =
    b"HTTP/1.1 431 Request Header Fields Too Large\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

/// The input that a connection may read next.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// The head of a request.
    #[default]
    Head,
    /// Nothing, because a handler runs.
    Handler,
    /// One piece of a body with this number of remaining bytes. `None`: the body is chunked.
    Body(Option<usize>),
    /// The same for an upload, whose pieces are larger.
    File(usize),
    /// Nothing until the response is written.
    Response,
    /// The rest of a refused body, which is discarded.
    Closing,
}

/// The state that a connection shares with its current request.
#[derive(Default)]
pub(super) struct Demand {
    phase: Cell<Phase>,
    /// The bytes that were read since the last [`Self::take_bytes`].
    bytes: Cell<usize>,
    connection: AtomicWaker,
    /// Each read wakes the task that waits for the body.
    pub(super) body: AtomicWaker,
    /// Its turn of the admission queue. The first request passes it to its XMPP
    /// stream, or drops it.
    pub(super) turn: Cell<Option<Box<LoginTurn>>>,
    /// Holds the permits for the connection, for its request behind an HTTP proxy, and for bodies.
    pub(super) holder: PermitHolder,
}

impl Demand {
    pub(super) fn set(&self, phase: Phase) {
        if self.phase.replace(phase) != phase {
            self.connection.wake();
        }
    }

    /// The number of bytes that were read since the last call.
    pub(super) fn take_bytes(&self) -> usize {
        self.bytes.take()
    }
}

/// A socket with or without TLS.
trait Transport: AsyncRead + AsyncWrite + Unpin {
    fn into_stream(self: Box<Self>) -> io::Result<AcceptedStream>;
}

impl Transport for TcpStream {
    fn into_stream(self: Box<Self>) -> io::Result<AcceptedStream> {
        self.into_std().map(AcceptedStream::Tcp)
    }
}

impl Transport for SslStream<TcpStream> {
    fn into_stream(self: Box<Self>) -> io::Result<AcceptedStream> {
        Ok(AcceptedStream::Tls(self))
    }
}

pub(super) struct Connection {
    transport: BufReader<Box<dyn Transport>>,
    pub(super) demand: Rc<Demand>,
    /// Whether the last byte other than a carriage return was a line feed.
    is_at_line_start: bool,
    /// It runs while the client accepts no bytes.
    write_timeout: Option<Pin<Box<Sleep>>>,
}

impl Connection {
    /// Performs the TLS handshake, if the listener is encrypted, and reads the first bytes. The
    /// caller limits the time.
    pub(super) async fn open(
        tcp: TcpStream,
        tls: Option<Arc<SslContext>>,
        demand: Rc<Demand>,
    ) -> io::Result<Self> {
        tcp.set_nodelay(true)?;
        let mut connection = if let Some(context) = tls {
            let mut stream = Box::new(SslStream::new(Ssl::new(&context)?, tcp)?);
            Pin::new(stream.as_mut())
                .accept()
                .await
                .map_err(io::Error::other)?;
            Self::new(stream, demand)
        } else {
            Self::new(Box::new(tcp), demand)
        };
        // After a stall of the thread, the clock of actix-http is behind. It would answer 408
        // before it reads the request.
        timeout(FIRST_READ_TIME_MAX, connection.transport.fill_buf())
            .await
            .unwrap_or(Ok(&[]))?;
        Ok(connection)
    }

    fn new(transport: Box<dyn Transport>, demand: Rc<Demand>) -> Self {
        let transport = BufReader::new(transport);
        Self {
            transport,
            demand,
            is_at_line_start: false,
            write_timeout: None,
        }
    }

    /// Whether bytes have arrived after the current request.
    pub(super) fn has_input(&self) -> bool {
        !self.transport.buffer().is_empty()
    }

    /// Converts the connection into a stream for the actors.
    pub(super) fn into_stream(self) -> io::Result<AcceptedStream> {
        self.transport.into_inner().into_stream()
    }

    /// The end of the first empty line in so many buffered bytes. A head ends with such a line, and
    /// so does a chunked body.
    fn find_empty_line(&mut self, count: usize) -> Option<usize> {
        let is_end = |byte: &u8| {
            *byte != b'\r'
                && std::mem::replace(&mut self.is_at_line_start, *byte == b'\n')
                && *byte == b'\n'
        };
        self.transport.buffer()[..count]
            .iter()
            .position(is_end)
            .map(|index| index + 1)
    }

    /// Reads from an upload, directly into the buffer of the parser. That buffer begins small, so
    /// successive reads make one piece. The piece ends when the socket is empty.
    fn poll_file(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
        left: usize,
    ) -> Poll<io::Result<()>> {
        let before = self.demand.bytes.get();
        let allowed = left.min(PIECE_BYTES_MAX - before);
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(allowed.min(buffer.remaining())));
        if Pin::new(&mut self.transport)
            .poll_read(cx, &mut part)?
            .is_pending()
        {
            if before > 0 {
                self.demand.phase.set(Phase::Handler);
            }
            return Poll::Pending;
        }

        let count = part.filled().len();
        buffer.advance(count);
        self.demand.bytes.set(before + count);
        self.demand.phase.set(if count < allowed {
            Phase::File(left - count)
        } else {
            Phase::Handler
        });
        self.demand.body.wake();
        Poll::Ready(Ok(()))
    }

    /// Performs a write. It fails after [`WRITE_PAUSE_MAX`] without progress.
    fn poll_output<T>(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut dyn Transport>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let Poll::Ready(result) = write(Pin::new(&mut **self.transport.get_mut()), cx) {
            self.write_timeout = None;
            return Poll::Ready(result);
        }
        ready!(
            self.write_timeout
                .get_or_insert_with(|| Box::pin(sleep(WRITE_PAUSE_MAX)))
                .as_mut()
                .poll(cx)
        );
        count_excess("write_time");
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.demand.connection.register(cx.waker());
        // An evicted connection takes no further request.
        if this.demand.phase.get() == Phase::Head && this.demand.holder.is_evicted() {
            return Poll::Ready(Ok(()));
        }
        if let Phase::File(left) = this.demand.phase.get() {
            return this.poll_file(cx, buffer, left);
        }

        // Each phase notices the end of the connection.
        let available = ready!(Pin::new(&mut this.transport).poll_fill_buf(cx))?
            .len()
            .min(buffer.remaining());
        let before = this.demand.bytes.get();
        let (count, next) = match this.demand.phase.get() {
            _ if available == 0 => return Poll::Ready(Ok(())),
            Phase::Head if before >= HEAD_BYTES_MAX => {
                count_excess("head_bytes");
                // The connection ends, also if the client does not accept the response.
                let _ = Pin::new(&mut this.transport).poll_write(cx, HEAD_TOO_LARGE);
                return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
            }
            Phase::Head => {
                let allowed = available.min(HEAD_BYTES_MAX - before);
                this.find_empty_line(allowed)
                    .map_or((allowed, Phase::Head), |end| (end, Phase::Handler))
            }
            Phase::Body(None) => (
                this.find_empty_line(available).unwrap_or(available),
                Phase::Handler,
            ),
            Phase::Body(Some(left)) => (available.min(left), Phase::Handler),
            Phase::Closing if before < DISCARDED_BYTES_MAX => {
                Pin::new(&mut this.transport).consume(available);
                this.demand.bytes.set(before + available);
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Phase::Handler | Phase::File(_) | Phase::Response | Phase::Closing => {
                return Poll::Pending;
            }
        };
        buffer.put_slice(&this.transport.buffer()[..count]);
        Pin::new(&mut this.transport).consume(count);
        this.demand.bytes.set(before + count);
        this.demand.phase.set(next);
        this.demand.body.wake();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut()
            .poll_output(cx, |transport, cx| transport.poll_write(cx, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.transport).poll_flush(cx))?;
        if self.demand.phase.get() == Phase::Response {
            self.is_at_line_start = false;
            self.demand.holder.set_priority(Priority::Idle);
            self.demand.set(Phase::Head);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut()
            .poll_output(cx, |transport, cx| transport.poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    impl Transport for DuplexStream {
        fn into_stream(self: Box<Self>) -> io::Result<AcceptedStream> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    #[tokio::test]
    async fn the_parser_gets_only_the_bytes_that_the_request_needs() {
        let (mut client, server) = duplex(1024);
        let mut connection = Connection::new(Box::new(server), Rc::default());
        let steps = [
            (Phase::Head, "POST / HTTP/1.1\r\na: b\r\n\r\n"),
            (Phase::Body(Some(4)), "a\n\nb"),
            (Phase::File(3), "cde"),
            (Phase::Response, ""),
            (Phase::Head, "POST / HTTP/1.1\n\n"),
            (Phase::Body(None), "1\r\na\r\n0\r\n\r\n"),
            (Phase::Head, "GET"),
        ];
        client
            .write_all(steps.map(|(_, text)| text).concat().as_bytes())
            .await
            .unwrap();
        for (phase, expected) in steps {
            connection.demand.set(phase);
            let mut read = Vec::new();
            while connection.read_buf(&mut read).now_or_never().is_some() {}
            assert_eq!(String::from_utf8(read).unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn a_piece_of_an_upload_ends_at_its_limit_or_with_an_empty_socket() {
        let (mut client, server) = duplex(1 << 20);
        let mut connection = Connection::new(Box::new(server), Rc::default());
        for (sent, expected) in [(PIECE_BYTES_MAX + 5, PIECE_BYTES_MAX), (0, 5), (1, 1)] {
            client.write_all(&vec![0; sent]).await.unwrap();
            connection.demand.set(Phase::File(1 << 20));
            while connection.read(&mut [0; 8192]).now_or_never().is_some() {}
            assert_eq!(connection.demand.take_bytes(), expected);
            assert!(connection.demand.phase.get() == Phase::Handler);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_loses_its_connection() {
        let (_client, server) = duplex(16);
        let mut connection = Connection::new(Box::new(server), Rc::default());
        let written = timeout(2 * WRITE_PAUSE_MAX, connection.write_all(&[0; 17]))
            .await
            .unwrap();
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
