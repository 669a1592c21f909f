//! A model of a node's processor. Without it, work takes no time.
//!
//! The node pays for the handshake of each client, for each read and write of a client's
//! connection, and for each message of a link. Its clock advances with that work, and it does
//! nothing else until the work is done.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use muster_cluster::simulation::{CpuUsage, Pipe};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use crate::pipe::End;

/// A kind of work.
#[derive(Clone, Copy)]
pub enum Work {
    /// TLS with an RSA certificate. It is due at the first read, also if the client has left.
    Handshake,
    /// A read or a write of a client's connection.
    Transfer,
    /// A message from another node.
    Message,
}

/// The processor of a node. A handle.
#[derive(Clone, Default)]
pub struct Cpu(Arc<Mutex<Option<Limited>>>);

struct Limited {
    /// The share of a core, in percent.
    percent: u32,
    busy_until: Instant,
    /// The duration of all work, including the part that lies in the future.
    busy: Duration,
    /// The time that a whole core would need for all work.
    running: Duration,
}

impl Cpu {
    /// Gives the node this share of a core from now on.
    pub fn limit(&self, percent: u32) {
        let unused = Limited {
            percent,
            busy_until: Instant::now(),
            busy: Duration::ZERO,
            running: Duration::ZERO,
        };
        self.0.lock().get_or_insert(unused).percent = percent;
    }

    /// What the node measures of its processor.
    ///
    /// The processor time advances with each piece of work, like the node's clock. The busy time
    /// counts only the past, because the node compares it with the time between two timers.
    pub fn usage(&self) -> CpuUsage {
        let Some(limited) = &*self.0.lock() else {
            return CpuUsage::IDLE;
        };
        let remaining = limited.busy_until.saturating_duration_since(Instant::now());

        CpuUsage {
            cores: f64::from(limited.percent) / 100.0,
            busy: limited.busy.saturating_sub(remaining),
            running: limited.running,
        }
    }

    /// Whether work takes time.
    pub fn is_limited(&self) -> bool {
        self.0.lock().is_some()
    }

    /// The time at which the work so far is done.
    pub fn now(&self) -> Instant {
        self.0
            .lock()
            .as_ref()
            .map_or_else(Instant::now, |it| it.busy_until.max(Instant::now()))
    }

    /// Spends the time of this work.
    pub fn spend(&self, work: Work) {
        let micros = match work {
            Work::Handshake => 2_000,
            Work::Transfer => 40,
            Work::Message => 10,
        };
        let Some(limited) = &mut *self.0.lock() else {
            return;
        };
        let running = Duration::from_micros(micros);
        let busy = running * 100 / limited.percent;

        limited.busy_until = Instant::now().max(limited.busy_until) + busy;
        limited.busy += busy;
        limited.running += running;
    }
}

/// The node's end of a client's connection, whose use takes time.
pub struct MeteredEnd {
    end: End,
    cpu: Cpu,
    has_handshake: bool,
}

impl MeteredEnd {
    /// A connection from which nothing was read yet.
    pub fn new(end: End, cpu: Cpu) -> Self {
        Self {
            end,
            cpu,
            has_handshake: false,
        }
    }
}

impl Pipe for MeteredEnd {
    fn is_closed_by_peer(&self) -> bool {
        self.end.is_closed_by_peer()
    }
}

impl AsyncRead for MeteredEnd {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.end).poll_read(cx, buf))?;
        let is_first =
            !buf.filled().is_empty() && !std::mem::replace(&mut self.has_handshake, true);
        self.cpu.spend(if is_first {
            Work::Handshake
        } else {
            Work::Transfer
        });
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MeteredEnd {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.end).poll_write(cx, bytes));
        self.cpu.spend(Work::Transfer);
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.end).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.end).poll_shutdown(cx)
    }
}
