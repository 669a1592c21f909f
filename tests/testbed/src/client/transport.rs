//! Bytes to and from a server: a non-blocking socket, clear or through TLS.

use std::io::{self, Read, Write};
use std::net::SocketAddr;

use mio::net::TcpStream;
use openssl::ssl::{
    HandshakeError, MidHandshakeSslStream, SslConnector, SslMethod, SslStream, SslVerifyMode,
};
use openssl::x509::store::X509StoreBuilder;

use super::ClientId;
use super::tls_resumption::{ResumingStream, ResumptionConfig};
use super::websocket::WebSocket;

/// How a connection is protected.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize, serde::Deserialize,
)]
pub enum Security {
    /// Unencrypted TCP.
    Plain,
    /// STARTTLS (RFC 6120 §5).
    Starttls,
    /// STARTTLS, with session resumption.
    StarttlsTickets,
    /// TLS from the first byte (XEP-0368), each with a full handshake.
    Direct,
    /// TLS from the first byte, with session resumption.
    Tickets,
    /// An unencrypted WebSocket (RFC 7395).
    #[value(name = "websocket")]
    WebSocket,
}

impl Security {
    /// Whether connections are encrypted from the first byte.
    #[must_use]
    pub fn is_direct(self) -> bool {
        matches!(self, Self::Direct | Self::Tickets)
    }

    /// Whether connections are encrypted with STARTTLS.
    pub(super) fn is_starttls(self) -> bool {
        matches!(self, Self::Starttls | Self::StarttlsTickets)
    }
}

/// One end of a connection.
pub(super) enum Transport {
    Clear(TcpStream),
    Handshake(MidHandshakeSslStream<TcpStream>),
    Tls(SslStream<TcpStream>),
    Resuming(Box<ResumingStream>),
    WebSocket(Box<WebSocket>),
    Closed,
}

/// The result of a read.
pub(super) enum ReadResult {
    Bytes(usize),
    /// Nothing more for now.
    WouldBlock,
    /// The other side has ended.
    End,
}

/// A TLS connector that verifies no certificates, because it carries only test accounts.
pub(super) fn connector() -> anyhow::Result<SslConnector> {
    let mut builder = SslConnector::builder(SslMethod::tls_client())?;
    builder.set_verify(SslVerifyMode::NONE);
    // Common clients send a key share of X25519. The system's default can be P-384, which costs a
    // server several milliseconds.
    builder.set_groups_list("X25519:P-256:P-384")?;
    // With the default store, OpenSSL would still read the system's certificate directory
    // for each connection.
    builder.set_cert_store(X509StoreBuilder::new()?.build());
    Ok(builder.build())
}

/// Begins to connect, from a given address where there is one.
pub(super) fn connect(target: SocketAddr, from: Option<SocketAddr>) -> io::Result<TcpStream> {
    let Some(from) = from else {
        let stream = TcpStream::connect(target)?;
        return Ok(stream);
    };
    use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with};
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?;
    bind(&socket, &from)?;
    match connect(&socket, &target) {
        Ok(()) | Err(rustix::io::Errno::INPROGRESS) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(TcpStream::from_std(std::net::TcpStream::from(socket)))
}

impl Transport {
    /// Begins TLS on an unencrypted connection, or continues the handshake. Returns
    /// whether it is finished.
    pub(super) fn secure(&mut self, tls: &SslConnector, domain: &str) -> io::Result<bool> {
        let step = match std::mem::replace(self, Self::Closed) {
            Self::Clear(stream) => {
                let mut config = tls.configure()?;
                config.set_verify_hostname(false);
                config.connect(domain, stream)
            }
            Self::Handshake(handshake) => handshake.handshake(),
            Self::Resuming(mut resuming) => {
                let done = resuming.handshake();
                *self = Self::Resuming(resuming);
                return done;
            }
            done @ (Self::Tls(_) | Self::WebSocket(_) | Self::Closed) => {
                *self = done;
                return Ok(true);
            }
        };
        match step {
            Ok(stream) => *self = Self::Tls(stream),
            Err(HandshakeError::WouldBlock(handshake)) => *self = Self::Handshake(handshake),
            Err(HandshakeError::SetupFailure(error)) => return Err(error.into()),
            Err(HandshakeError::Failure(handshake)) => {
                return Err(io::Error::other(handshake.error().to_string()));
            }
        }
        Ok(matches!(self, Self::Tls(_)))
    }

    /// Begins TLS with a ticket, if there is one, on a clear connection.
    pub(super) fn resume(
        &mut self,
        tickets: &mut ResumptionConfig,
        id: ClientId,
        domain: &str,
    ) -> io::Result<bool> {
        match std::mem::replace(self, Self::Closed) {
            Self::Clear(stream) => {
                *self = Self::Resuming(Box::new(tickets.begin(id, domain, stream)?))
            }
            other => *self = other,
        }
        let Self::Resuming(resuming) = self else {
            return Ok(true);
        };
        resuming.handshake()
    }

    /// Begins a WebSocket on an unencrypted connection, or continues its handshake. Returns
    /// whether it is finished.
    pub(super) fn upgrade(&mut self, domain: &str) -> io::Result<bool> {
        match std::mem::replace(self, Self::Closed) {
            Self::Clear(stream) => {
                *self = Self::WebSocket(Box::new(WebSocket::begin(domain, stream)))
            }
            other => *self = other,
        }
        let Self::WebSocket(socket) = self else {
            return Ok(true);
        };
        socket.handshake()
    }

    /// Whether an earlier TLS session was resumed.
    pub(super) fn has_resumed(&self) -> bool {
        matches!(self, Self::Resuming(resuming) if resuming.has_resumed())
    }

    pub(super) fn is_handshaking(&self) -> bool {
        match self {
            Self::Handshake(_) => true,
            Self::Resuming(resuming) => resuming.is_handshaking(),
            Self::WebSocket(socket) => !socket.is_open(),
            Self::Clear(_) | Self::Tls(_) | Self::Closed => false,
        }
    }

    pub(super) fn source(&mut self) -> Option<&mut TcpStream> {
        match self {
            Self::Clear(stream) => Some(stream),
            Self::Handshake(handshake) => Some(handshake.get_mut()),
            Self::Tls(stream) => Some(stream.get_mut()),
            Self::Resuming(resuming) => Some(resuming.socket()),
            Self::WebSocket(socket) => Some(&mut socket.socket),
            Self::Closed => None,
        }
    }

    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<ReadResult> {
        let read = match self {
            Self::Clear(stream) => stream.read(buffer),
            Self::Tls(stream) => stream.read(buffer),
            Self::Resuming(resuming) => resuming.read(buffer),
            Self::WebSocket(socket) => return socket.read(buffer),
            Self::Handshake(_) => return Ok(ReadResult::WouldBlock),
            Self::Closed => return Ok(ReadResult::End),
        };
        match read {
            Ok(0) => Ok(ReadResult::End),
            Ok(length) => Ok(ReadResult::Bytes(length)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(ReadResult::WouldBlock),
            Err(error) => Err(error),
        }
    }

    /// Writes as many bytes as the socket accepts, and returns their number.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut written = 0;
        while written < bytes.len() {
            let step = match self {
                Self::Clear(stream) => stream.write(&bytes[written..]),
                Self::Tls(stream) => stream.write(&bytes[written..]),
                Self::Resuming(resuming) => resuming.write(&bytes[written..]),
                Self::WebSocket(socket) => socket.write(&bytes[written..]),
                Self::Handshake(_) => break,
                Self::Closed => return Err(io::ErrorKind::NotConnected.into()),
            };
            match step {
                Ok(length) => written += length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(written)
    }
}
