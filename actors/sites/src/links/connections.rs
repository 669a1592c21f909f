//! Connections between sites. `dial.rs` opens them, and `handshake.rs` has the greetings.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use muster_actors::other_sites::SiteStream;
use muster_proto::site::greeting::Greeting;
use muster_proto::site::{Partition, SiteId, Sites};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The maximum size of a greeting. The largest table of sites fits.
pub(crate) const GREETING_BYTES_MAX: usize = 512 * 1024;

/// The first frame of the dialling side.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Opening {
    /// A site opens a connection. The purpose is a [`Purpose`], perhaps of a newer version.
    Link {
        greeting: Box<Greeting>,
        purpose: Value,
    },
    /// A cluster presents a token. It gets one frame with a result.
    Join(Value),
}

/// The use of a connection. The dialling site names it in its greeting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Purpose {
    /// Requests, their responses, and heartbeats.
    Requests,
    /// The entries of one outbox, and their confirmations.
    Log(Partition),
    /// The stream of one client whose account has its home at the accepting site.
    Relay,
}

/// A stream that fails as soon as the table of sites would refuse one of its two sides.
pub(crate) struct GuardedStream {
    pub(crate) stream: Box<dyn SiteStream>,
    pub(crate) sites: Sites,
    pub(crate) peer: SiteId,
    /// The generation in the greeting of the peer.
    pub(crate) generation: u64,
    /// The serial number of its certificate.
    pub(crate) serial: u64,
}

impl GuardedStream {
    /// The stream, unless the table of sites refuses one of its two sides by now.
    fn checked(&mut self) -> io::Result<Pin<&mut Box<dyn SiteStream>>> {
        let is_current = self.sites.table().is_some_and(|table| {
            let peer = table.get(self.peer).filter(|site| !site.is_removed);
            peer.is_some_and(|site| {
                site.generation <= self.generation && site.certificate <= self.serial
            }) && table.stop_reason().is_none()
        });

        if is_current
            || muster_actors::sabotage::is_on(muster_actors::sabotage::SITE_ANY_GENERATION)
        {
            Ok(Pin::new(&mut self.stream))
        } else {
            Err(io::Error::other(
                "one of the sites was recovered, was removed or has a new certificate",
            ))
        }
    }
}

impl AsyncRead for GuardedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.checked()?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for GuardedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.checked()?.poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
