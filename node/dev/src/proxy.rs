//! A TCP proxy that delays, holds and counts bytes. It carries the links between sites in
//! `muster up` and in tests.
//!
//! A cut resets nothing: bytes stop, and continue afterwards. A delay does not
//! limit the throughput.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow};
use muster_demo::network::{Link, Network};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The interval at which the process looks for new cuts.
const POLL_TIME: Duration = Duration::from_millis(50);
const READ_BYTES: usize = 64 * 1024;
/// The bytes in flight in one direction of a connection. At a delay of 75 ms they allow
/// 200 MiB in a second.
const FLIGHT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The same limit in reads.
const FLIGHT_READS_MAX: usize = 65_536;
/// A site has given up a new connection after this time.
pub const SITE_CONNECT_TIME_MAX: Duration = Duration::from_secs(15);

/// One direction of a link. Its clones share their state.
#[derive(Clone, Default)]
pub struct Direction {
    /// The delay of each byte.
    pub delay: watch::Sender<Duration>,
    /// Whether all bytes are held.
    pub is_cut: watch::Sender<bool>,
    /// The number of bytes that have passed.
    pub bytes: Arc<AtomicU64>,
}

/// The settings of a proxy.
#[derive(Clone)]
pub struct Proxy {
    /// The direction to the targets, and the direction back.
    pub directions: [Direction; 2],
    /// The delay of a new connection.
    pub handshake: Duration,
    /// A connection that is opened during a cut is closed after this time.
    pub connect_time_max: Duration,
}

/// Carries the links of the network in the working directory, until the process is stopped.
///
/// # Errors
/// The runtime cannot be started, the layout cannot be read, or the address of a
/// link cannot be bound.
pub fn run() -> Result<()> {
    let network = Network(".".into());
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(async {
            let mut switches = Vec::new();
            for Link {
                from,
                to,
                listen,
                targets,
                round_trip_ms,
            } in network.layout()?.links
            {
                let listener = TcpListener::bind(listen)
                    .await
                    .map_err(|error| anyhow!("{listen}: {error}"))?;
                // The handshake of TCP takes one round trip.
                let both = Direction::default();
                let handshake = Duration::from_millis(round_trip_ms);
                both.delay.send_replace(handshake / 2);
                switches.push((from, to, both.is_cut.clone()));
                let proxy = Proxy {
                    directions: [both.clone(), both],
                    handshake,
                    connect_time_max: SITE_CONNECT_TIME_MAX,
                };
                tokio::spawn(proxy.serve(listener, move || targets.clone()));
            }
            loop {
                let cuts = network.cuts();
                for (from, to, is_cut) in &switches {
                    is_cut.send_replace(
                        cuts.iter()
                            .any(|pair| pair.contains(from) && pair.contains(to)),
                    );
                }
                sleep(POLL_TIME).await;
            }
        })
}

impl Proxy {
    /// Joins each connection with the next target that accepts it. `targets` is called once
    /// for each connection.
    pub async fn serve(self, listener: TcpListener, targets: impl Fn() -> Vec<SocketAddr>) {
        for number in 0..=usize::MAX {
            match listener.accept().await {
                Ok((near, _)) => drop(tokio::spawn(self.clone().connect(near, targets(), number))),
                Err(_) => sleep(POLL_TIME).await,
            }
        }
    }

    async fn connect(
        self,
        mut near: TcpStream,
        mut targets: Vec<SocketAddr>,
        number: usize,
    ) -> Option<()> {
        let [forward, back] = self.directions;
        let first = number.checked_rem(targets.len())?;
        targets.rotate_left(first);
        sleep(self.handshake).await;
        let healed = async { tokio::join!(forward.wait_until_healed(), back.wait_until_healed()) };
        timeout(self.connect_time_max, healed).await.ok()?;
        let mut far = TcpStream::connect(&targets[..]).await.ok()?;
        near.set_nodelay(true).and(far.set_nodelay(true)).ok()?;
        let (from_near, to_near) = near.split();
        let (from_far, to_far) = far.split();
        tokio::join!(
            forward.carry(from_near, to_far),
            back.carry(from_far, to_near)
        );
        Some(())
    }
}

impl Direction {
    async fn wait_until_healed(&self) {
        // The wait cannot fail, because `self` has a sender.
        let _ = self.is_cut.subscribe().wait_for(|is_cut| !is_cut).await;
    }

    /// Copies one direction. The end of the input is delayed and held like a byte.
    async fn carry(self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
        let (flight, mut arrivals) = mpsc::channel(FLIGHT_READS_MAX);
        let room = Arc::new(Semaphore::new(FLIGHT_BYTES_MAX));
        let read = async {
            let mut buffer = vec![0; READ_BYTES];
            loop {
                let count = from.read(&mut buffer).await.unwrap_or(0);
                self.wait_until_healed().await;
                let delay = *self.delay.borrow();
                let permit = room
                    .clone()
                    .acquire_many_owned(u32::try_from(count).unwrap_or(0))
                    .await;
                let sent = flight
                    .send((Instant::now() + delay, buffer[..count].to_vec(), permit))
                    .await;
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
                self.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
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
        let line = Direction::default();
        let switch = line.is_cut.clone();
        line.delay.send_replace(Duration::from_millis(40));
        let (mut sender, from) = duplex(READ_BYTES);
        let (to, mut receiver) = duplex(READ_BYTES);
        tokio::spawn(line.carry(from, to));
        let start = Instant::now();
        let mut bytes = vec![7; 4 * 1024 * 1024];
        sender.write_all(&bytes).await.unwrap();
        receiver.read_exact(&mut bytes).await.unwrap();
        assert_eq!(start.elapsed(), Duration::from_millis(40));

        switch.send_replace(true);
        sender.write_all(b"late").await.unwrap();
        drop(sender);
        assert!(
            tokio::time::timeout(Duration::from_secs(600), receiver.read_u8())
                .await
                .is_err()
        );
        switch.send_replace(false);
        let mut rest = String::new();
        receiver.read_to_string(&mut rest).await.unwrap();
        assert_eq!(rest, "late");
    }
}
