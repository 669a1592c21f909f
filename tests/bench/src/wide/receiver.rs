//! An HTTP server that accepts every request: a stand-in for a webhook or a push service.
//!
//! It runs in threads of the benchmark, so its CPU time is not measured.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use anyhow::Context;

/// Listens on the loopback address until the benchmark ends.
pub(super) struct Receiver {
    address: SocketAddr,
    bodies: mpsc::Receiver<Vec<u8>>,
}

impl Receiver {
    pub(super) fn start() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let (sender, bodies) = mpsc::channel();

        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let sender = sender.clone();
                thread::spawn(move || serve(&stream, &sender));
            }
        });
        Ok(Self { address, bodies })
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}/", self.address)
    }

    /// The body of the next request.
    pub(super) fn next(&self, deadline: Instant) -> anyhow::Result<Vec<u8>> {
        let left = deadline.saturating_duration_since(Instant::now());
        let body = self.bodies.recv_timeout(left);
        body.context("the receiver has waited until the deadline")
    }
}

/// Answers the requests of one connection.
fn serve(mut stream: &TcpStream, bodies: &mpsc::Sender<Vec<u8>>) -> anyhow::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let mut length = 0;
        loop {
            let line = reader.by_ref().lines().next().context("closed")??;
            if line.is_empty() {
                break;
            }
            if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse()?;
            }
        }

        let mut body = vec![0; length];
        reader.read_exact(&mut body)?;
        stream.write_all(b"HTTP/1.1 201 Created\r\ncontent-length: 0\r\n\r\n")?;
        bodies.send(body)?;
    }
}
