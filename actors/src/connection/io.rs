//! The I/O of a connection, with or without TLS. An idle connection holds no buffers.

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use muster_cluster::TlsReader;
use muster_cluster::simulation::Pipe;
use muster_proto::stream::Stream;
use muster_proto::stream::relay::RelayFrame;
use openssl::ssl::{Ssl, SslContextRef, SslRef};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

use super::ack_coalescing::QueuePosition;
use super::relay::RelayLink;

/// The number of bytes in one read. Each actor thread has one buffer, which all its
/// connections use in turn.
pub(super) const READ_BYTES: usize = 16 * 1024;
/// The maximum size of an output buffer that is kept for reuse.
const SPARE_BYTES_MAX: usize = 64 * 1024;

thread_local! {
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    static BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into_boxed_slice());
}

/// Lends the read buffer of this thread.
pub(super) fn with_read_buffer<T>(read: impl FnOnce(&mut ReadBuf<'_>) -> T) -> T {
    BUFFER.with_borrow_mut(|buffer| read(&mut ReadBuf::new(buffer)))
}

/// An accepted connection that is not registered with a runtime yet.
pub enum AcceptedStream {
    /// TCP.
    Tcp(std::net::TcpStream),
    /// TLS over TCP after its handshake. It may be registered with the runtime of another thread.
    Tls(Box<SslStream<TcpStream>>),
    /// A connection of a simulation.
    Simulated(Box<dyn Pipe>),
    /// A pipe to a BOSH session in this process. It carries whole elements.
    Bosh(Box<dyn Pipe>),
    /// A link to the site to which the client is connected, and the stream that has begun there.
    Relay(Box<RelayLink>, Box<Stream>),
}

impl From<std::net::TcpStream> for AcceptedStream {
    fn from(tcp: std::net::TcpStream) -> Self {
        Self::Tcp(tcp)
    }
}

/// A connection.
pub enum Io {
    /// An accepted connection.
    New(AcceptedStream),
    /// TCP.
    Tcp(TcpStream),
    /// TLS over TCP, during or after its handshake.
    Tls(Box<SslStream<TcpStream>>, TlsReader),
    /// A connection within this process: of a simulation, or to a BOSH session.
    Pipe(Box<dyn Pipe>),
    /// A link to the site to which the client is connected. It is read in frames, not by
    /// [`Io::poll_read`].
    Relay(Box<RelayLink>),
    /// The connection is being replaced.
    Taken,
}

impl Io {
    /// Registers the connection with the runtime.
    ///
    /// # Errors
    /// A system call has failed.
    pub fn open(&mut self) -> io::Result<()> {
        let Self::New(transport) = std::mem::replace(self, Self::Taken) else {
            return Err(io::ErrorKind::NotConnected.into());
        };

        *self = match transport {
            AcceptedStream::Tcp(tcp) => {
                tcp.set_nonblocking(true)?;
                let tcp = TcpStream::from_std(tcp)?;
                tcp.set_nodelay(true)?;
                Self::Tcp(tcp)
            }
            AcceptedStream::Tls(mut stream) => {
                // The runtime of this thread must wake the actor.
                let tcp = stream.get_ref().as_fd().try_clone_to_owned()?;
                *stream.get_mut() = TcpStream::from_std(tcp.into())?;
                Self::Tls(stream, TlsReader::default())
            }
            AcceptedStream::Simulated(pipe) | AcceptedStream::Bosh(pipe) => Self::Pipe(pipe),
            AcceptedStream::Relay(link, _) => Self::Relay(link),
        };

        Ok(())
    }

    /// Turns a plaintext connection into the server's side of TLS. `local` is the domain that the
    /// peer has addressed.
    ///
    /// # Errors
    /// OpenSSL is out of memory, or the connection is not plain TCP.
    pub fn accept_tls(&mut self, context: &SslContextRef, local: Option<&str>) -> io::Result<()> {
        let mut ssl = Ssl::new(context)?;
        if let Some(local) = local {
            super::certificate_selection::select(&mut ssl, local)?;
        }

        ssl.set_accept_state();
        self.wrap(ssl)
    }

    /// Turns a plaintext connection into the client's side of TLS, from the domain `local`
    /// to another server.
    ///
    /// # Errors
    /// As [`Io::accept_tls`].
    pub fn connect_tls(
        &mut self,
        context: &SslContextRef,
        local: &str,
        domain: &str,
    ) -> io::Result<()> {
        let mut ssl = Ssl::new(context)?;
        super::certificate_selection::select(&mut ssl, local)?;

        ssl.set_connect_state();
        ssl.set_hostname(domain)?;
        // XEP-0368 §4.
        ssl.set_alpn_protos(b"\x0bxmpp-server")?;

        self.wrap(ssl)
    }

    /// Puts TLS around the plain TCP connection. The handshake has not begun yet.
    fn wrap(&mut self, ssl: Ssl) -> io::Result<()> {
        let Self::Tcp(tcp) = std::mem::replace(self, Self::Taken) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let stream = SslStream::new(ssl, tcp)?;
        *self = Self::Tls(Box::new(stream), TlsReader::default());
        Ok(())
    }

    /// Whether unread data has arrived.
    pub fn is_readable(&self, cx: &mut Context<'_>) -> bool {
        match self {
            Self::Tcp(tcp) => tcp.poll_read_ready(cx).is_ready(),
            Self::Tls(stream, _) => stream.get_ref().poll_read_ready(cx).is_ready(),
            Self::New(_) | Self::Pipe(_) | Self::Relay(_) | Self::Taken => false,
        }
    }

    /// The unread bytes in the kernel, if the connection uses TCP. This costs a system call.
    pub fn unread_bytes(&self) -> Option<u64> {
        rustix::io::ioctl_fionread(self.tcp()?).ok()
    }

    /// Whether the client has closed its side. Earlier data may still be unread.
    pub fn is_closed_by_peer(&self) -> bool {
        match self {
            Self::Pipe(pipe) => pipe.is_closed_by_peer(),
            Self::Relay(link) => link.is_closed_by_peer(),
            _ => self.tcp().is_some_and(is_read_closed),
        }
    }

    /// Continues the handshake.
    pub fn poll_handshake(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), openssl::ssl::Error>> {
        match self {
            Self::Tls(stream, _) => Pin::new(stream.as_mut()).poll_do_handshake(cx),
            Self::New(_) | Self::Tcp(_) | Self::Pipe(_) | Self::Relay(_) | Self::Taken => {
                Poll::Ready(Ok(()))
            }
        }
    }

    /// The TLS session, if there is one.
    pub fn ssl(&self) -> Option<&SslRef> {
        match self {
            Self::Tls(stream, _) => Some(stream.ssl()),
            Self::New(_) | Self::Tcp(_) | Self::Pipe(_) | Self::Relay(_) | Self::Taken => None,
        }
    }

    /// Reads at most `bytes_max` of the available data, and passes it to `take`.
    /// `Ok(0)` is the end.
    pub fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        bytes_max: usize,
        take: impl FnOnce(&[u8]),
    ) -> Poll<io::Result<usize>> {
        with_read_buffer(|buffer| {
            let buffer =
                &mut ReadBuf::new(buffer.initialize_unfilled_to(bytes_max.min(READ_BYTES)));
            ready!(match self {
                Self::Tcp(tcp) => Pin::new(tcp).poll_read(cx, buffer),
                Self::Tls(stream, reader) => reader.poll_read(stream, cx, buffer),
                Self::Pipe(pipe) => Pin::new(pipe).poll_read(cx, buffer),
                Self::New(_) | Self::Relay(_) | Self::Taken => Poll::Ready(Ok(())),
            })?;

            if !buffer.filled().is_empty() {
                take(buffer.filled());
            }
            Poll::Ready(Ok(buffer.filled().len()))
        })
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Tcp(tcp) => Pin::new(tcp).poll_write(cx, bytes),
            Self::Tls(stream, _) => Pin::new(stream.as_mut()).poll_write(cx, bytes),
            Self::Pipe(pipe) => Pin::new(pipe).poll_write(cx, bytes),
            Self::Relay(link) => link.poll_write(cx, bytes),
            Self::New(_) | Self::Taken => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(tcp) => Some(tcp),
            Self::Tls(stream, _) => Some(stream.get_ref()),
            Self::New(_) | Self::Pipe(_) | Self::Relay(_) | Self::Taken => None,
        }
    }

    /// Makes the system reset the connection if it ends without [`Io::poll_shutdown`], as when this
    /// process is killed. Data that the client has not received yet is lost then.
    ///
    /// The socket calls this for a client with stream management, which gets that data
    /// again when it resumes.
    pub fn reset_unless_shut_down(&mut self) {
        // The client's TCP connection ends at the other site, so that site must set the option.
        if let Self::Relay(link) = self {
            link.send(&RelayFrame::Managed);
        }
        // Without the option, the connection ends as usual.
        let _ = self.tcp().map(TcpStream::set_zero_linger);
    }

    /// Closes the sending side gracefully.
    pub fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        #[expect(
            deprecated,
            reason = "a time to linger would block the thread; this removes it"
        )]
        let _ = self.tcp().map(|tcp| tcp.set_linger(None));

        match self {
            Self::Tcp(tcp) => Pin::new(tcp).poll_shutdown(cx),
            Self::Tls(stream, _) => Pin::new(stream.as_mut()).poll_shutdown(cx),
            Self::Pipe(pipe) => Pin::new(pipe).poll_shutdown(cx),
            Self::Relay(link) => link.poll_shutdown(cx),
            Self::New(_) | Self::Taken => Poll::Ready(Ok(())),
        }
    }
}

/// Whether the runtime has already seen the peer close its side. It does not wait.
fn is_read_closed(tcp: &TcpStream) -> bool {
    let known = pin!(tcp.ready(Interest::READABLE)).poll(&mut Context::from_waker(Waker::noop()));
    matches!(known, Poll::Ready(Ok(ready)) if ready.is_read_closed())
}

/// Output that waits for the client. The buffer comes from the actor thread, so a client that has
/// read everything holds none.
#[derive(Default)]
pub struct WriteBuffer {
    bytes: Vec<u8>,
    sent: usize,
    ack_position: QueuePosition,
}

impl WriteBuffer {
    /// The buffer for output.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.ack_position.cancel();
        self.allocate()
    }

    /// The buffer for an acknowledgement, which may wait up to two milliseconds for other output.
    /// It waits only if the buffer has no other data.
    pub fn delayed_buffer(&mut self) -> &mut Vec<u8> {
        if self.len() == 0 {
            self.ack_position = QueuePosition::WANTED;
        }
        self.allocate()
    }

    /// The buffer. If this connection has none, it takes the spare buffer of the thread.
    fn allocate(&mut self) -> &mut Vec<u8> {
        if self.bytes.capacity() == 0 {
            self.bytes = SPARE.take();
        }
        &mut self.bytes
    }

    /// The number of written bytes of the present buffer. It shows whether the client reads.
    pub fn progress(&self) -> usize {
        self.sent
    }

    /// The number of waiting bytes.
    pub fn len(&self) -> usize {
        self.bytes.len() - self.sent
    }

    /// Removes the waiting bytes.
    pub fn take(&mut self) -> Vec<u8> {
        self.ack_position.cancel();
        let Self {
            mut bytes, sent, ..
        } = std::mem::take(self);
        bytes.split_off(sent)
    }

    /// Writes as much as the connection accepts.
    pub fn poll_flush(&mut self, io: &mut Io, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // An acknowledgement that is alone in the buffer waits briefly, so that it can leave
        // together with other output. The task is woken when that wait is over.
        if self.len() > 0 && !self.ack_position.has_waited(cx.waker()) {
            return Poll::Pending;
        }

        while self.sent < self.bytes.len() {
            let written = ready!(io.poll_write(cx, &self.bytes[self.sent..]))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.sent += written;
        }

        // All is written, so the buffer returns to the thread.
        let Self { mut bytes, .. } = std::mem::take(self);
        bytes.clear();
        if (1..=SPARE_BYTES_MAX).contains(&bytes.capacity()) {
            SPARE.set(bytes);
        }

        // A link to another site has an output buffer of its own.
        match io {
            Io::Relay(link) => link.poll_flush(cx),
            _ => Poll::Ready(Ok(())),
        }
    }
}
