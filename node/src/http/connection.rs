//! A connection to an HTTP listener: in the clear, or encrypted.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use muster_actors::AcceptedStream;
use openssl::ssl::{Ssl, SslContext};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_openssl::SslStream;

/// How long a TLS handshake may take.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) enum Connection {
    Clear(TcpStream),
    Tls(Box<SslStream<TcpStream>>),
}

impl Connection {
    /// Performs the TLS handshake, if the listener is encrypted.
    pub(crate) async fn open(tcp: TcpStream, tls: Option<Arc<SslContext>>) -> io::Result<Self> {
        tcp.set_nodelay(true)?;
        let Some(context) = tls else { return Ok(Self::Clear(tcp)) };
        let mut stream = Box::new(SslStream::new(Ssl::new(&context)?, tcp)?);
        let handshake = Pin::new(stream.as_mut()).accept();
        timeout(HANDSHAKE_TIME_MAX, handshake).await?.map_err(io::Error::other)?;
        Ok(Self::Tls(stream))
    }

    /// Converts the connection into a stream for the actors.
    pub(super) fn into_stream(self) -> io::Result<AcceptedStream> {
        Ok(match self {
            Self::Clear(tcp) => AcceptedStream::Tcp(tcp.into_std()?),
            Self::Tls(stream) => AcceptedStream::Tls(stream),
        })
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Clear(tcp) => Pin::new(tcp).poll_read(cx, buffer),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Clear(tcp) => Pin::new(tcp).poll_write(cx, bytes),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Clear(tcp) => Pin::new(tcp).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Clear(tcp) => Pin::new(tcp).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_shutdown(cx),
        }
    }
}
