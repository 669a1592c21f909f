//! The process that carries the links between the sites of a development cluster. It delays all bytes, and holds them during a cut.
//!
//! A cut resets nothing: bytes stop, and continue afterwards.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::network::{Link, Network};

/// The interval at which the process looks for new cuts.
const POLL_TIME: Duration = Duration::from_millis(50);
const READ_BYTES: usize = 64 * 1024;
/// The bytes in flight in one direction of a connection. At a delay of 75 ms they allow 200 MiB in a second.
const FLIGHT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The same limit in reads.
const FLIGHT_READS_MAX: usize = 65_536;

/// The delay and the state of one link.
#[derive(Clone)]
struct Line {
    delay: Duration,
    is_cut: watch::Receiver<bool>,
}

/// Carries the links of the network in the working directory, until the process is stopped.
pub fn run() -> Result<()> {
    let network = Network(".".into());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut switches = Vec::new();
        for link in network.layout()?.links {
            let listener = TcpListener::bind(link.listen).await;
            let listener = listener.map_err(|error| anyhow!("{}: {error}", link.listen))?;
            let (switch, is_cut) = watch::channel(false);
            let line = Line { delay: Duration::from_millis(link.round_trip_ms) / 2, is_cut };
            tokio::spawn(line.accept(listener, link.targets.clone()));
            switches.push((link, switch));
        }
        loop {
            let cuts = network.cuts();
            for (Link { from, to, .. }, switch) in &switches {
                let is_cut = cuts.iter().any(|pair| pair.contains(from) && pair.contains(to));
                switch.send_if_modified(|was_cut| std::mem::replace(was_cut, is_cut) != is_cut);
            }
            sleep(POLL_TIME).await;
        }
    })
}

impl Line {
    async fn wait_until_healed(&mut self) {
        // The sender lives as long as the process.
        let _ = self.is_cut.wait_for(|is_cut| !is_cut).await;
    }

    /// Spreads the connections over the nodes. During a cut they wait in the kernel, which limits their number.
    async fn accept(mut self, listener: TcpListener, mut targets: Vec<SocketAddr>) {
        loop {
            self.wait_until_healed().await;
            match listener.accept().await {
                Ok((near, _)) => drop(tokio::spawn(self.clone().connect(near, targets.clone()))),
                Err(_) => sleep(POLL_TIME).await,
            }
            let step = targets.len().min(1);
            targets.rotate_left(step);
        }
    }

    async fn connect(mut self, mut near: TcpStream, targets: Vec<SocketAddr>) {
        // The handshake of TCP takes one round trip.
        sleep(self.delay * 2).await;
        self.wait_until_healed().await;
        let Ok(mut far) = TcpStream::connect(&targets[..]).await else { return };
        if near.set_nodelay(true).and(far.set_nodelay(true)).is_ok() {
            let ((from_near, to_near), (from_far, to_far)) = (near.split(), far.split());
            tokio::join!(self.clone().carry(from_near, to_far), self.carry(from_far, to_near));
        }
    }

    /// Copies one direction. The end of the input is delayed and held like a byte.
    async fn carry(mut self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
        let (flight, mut arrivals) = mpsc::channel(FLIGHT_READS_MAX);
        let (room, delay) = (Arc::new(Semaphore::new(FLIGHT_BYTES_MAX)), self.delay);
        let read = async {
            let mut buffer = vec![0; READ_BYTES];
            loop {
                let count = from.read(&mut buffer).await.unwrap_or(0);
                let permit = room.clone().acquire_many_owned(u32::try_from(count).unwrap_or(0)).await;
                let sent = flight.send((Instant::now() + delay, buffer[..count].to_vec(), permit)).await;
                if sent.is_err() || count == 0 {
                    return std::future::pending::<()>().await;
                }
            }
        };
        let write = async {
            while let Some((due, bytes, _permit)) = arrivals.recv().await {
                if due > Instant::now() {
                    sleep_until(due).await;
                }
                self.wait_until_healed().await;
                if bytes.is_empty() || to.write_all(&bytes).await.is_err() {
                    break;
                }
            }
            // The other side may be gone already.
            let _ = to.shutdown().await;
        };
        tokio::select! { biased; () = read => {}, () = write => {} }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_line_delays_megabytes_once_and_holds_bytes_and_their_end_during_a_cut() {
        let (switch, is_cut) = watch::channel(false);
        let line = Line { delay: Duration::from_millis(40), is_cut };
        let ((mut sender, from), (to, mut receiver)) = (duplex(READ_BYTES), duplex(READ_BYTES));
        tokio::spawn(line.carry(from, to));
        let (start, mut bytes) = (Instant::now(), vec![7; 4 * 1024 * 1024]);
        sender.write_all(&bytes).await.unwrap();
        receiver.read_exact(&mut bytes).await.unwrap();
        assert_eq!(start.elapsed(), Duration::from_millis(40));

        switch.send_replace(true);
        sender.write_all(b"late").await.unwrap();
        drop(sender);
        assert!(tokio::time::timeout(Duration::from_secs(600), receiver.read_u8()).await.is_err());
        switch.send_replace(false);
        let mut rest = String::new();
        receiver.read_to_string(&mut rest).await.unwrap();
        assert_eq!(rest, "late");
    }
}
