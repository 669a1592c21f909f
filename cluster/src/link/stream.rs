//! The byte stream of a link: TLS over TCP, or the pipe of a simulation.

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

use super::{LinkContext, LinkError};
use crate::simulation::Pipe;
use crate::{NodeId, TlsReader, tls};

/// A connection with a peer.
pub(super) enum Stream {
    Tls(SslStream<TcpStream>, TlsReader),
    Simulated(Box<dyn Pipe>),
}

impl Stream {
    /// The dialling side of TLS.
    pub(super) async fn connect(
        context: &LinkContext,
        tcp: TcpStream,
    ) -> Result<Stream, LinkError> {
        let mut stream = Stream::over(context, tcp)?;
        Pin::new(&mut stream)
            .connect()
            .await
            .map_err(|error| match error.code() {
                // A node that dies during the handshake has refused nothing.
                openssl::ssl::ErrorCode::SYSCALL => LinkError::from(std::io::Error::other(error)),
                _ => LinkError::Tls(error.to_string()),
            })?;
        Ok(Stream::Tls(stream, TlsReader::default()))
    }

    /// The accepting side.
    pub(super) async fn accept(context: &LinkContext, tcp: TcpStream) -> Result<Stream, LinkError> {
        let mut stream = Stream::over(context, tcp)?;
        Pin::new(&mut stream)
            .accept()
            .await
            .map_err(|e| LinkError::Tls(e.to_string()))?;
        Ok(Stream::Tls(stream, TlsReader::default()))
    }

    fn over(context: &LinkContext, tcp: TcpStream) -> Result<SslStream<TcpStream>, LinkError> {
        tcp.set_nodelay(true)?;
        SslStream::new(context.session()?, tcp).map_err(|e| LinkError::Tls(e.to_string()))
    }

    /// Moves the stream to the current thread, whose runtime wakes its reader and
    /// writer from now on.
    pub(super) fn move_to_this_thread(&mut self) -> io::Result<()> {
        if let Stream::Tls(stream, _) = self {
            let same = stream.get_ref().as_fd().try_clone_to_owned()?;
            *stream.get_mut() = TcpStream::from_std(same.into())?;
        }
        Ok(())
    }

    /// Whether the certificate of the peer is valid for this node.
    pub(super) fn peer_is(&self, node: &NodeId, cluster: &str) -> bool {
        match self {
            Stream::Tls(stream, _) => tls::peer_is(stream.ssl(), node, cluster),
            Stream::Simulated(_) => true,
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Tls(stream, reader) => reader.poll_read(stream, cx, buf),
            Stream::Simulated(pipe) => Pin::new(pipe).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Tls(stream, _) => Pin::new(stream).poll_write(cx, bytes),
            Stream::Simulated(pipe) => Pin::new(pipe).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Tls(stream, _) => Pin::new(stream).poll_flush(cx),
            Stream::Simulated(pipe) => Pin::new(pipe).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Tls(stream, _) => Pin::new(stream).poll_shutdown(cx),
            Stream::Simulated(pipe) => Pin::new(pipe).poll_shutdown(cx),
        }
    }
}
