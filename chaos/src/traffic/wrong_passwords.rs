//! Devices that repeat a wrong password, from an address that honest clients share. Each attempt
//! runs on its own thread.
//!
//! Each node counts failed logins for itself. So all devices use the first node that accepts
//! connections, and exceed its limit. Their accounts do not exist, so they leave no data that
//! other invariants read.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use muster_kit::protocol::{sasl, xml};
use muster_testbed::client::ClientId;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with};

use super::{Size, Traffic};
use crate::driver::TrafficContext;

const DEVICES: usize = 20;
/// The interval between two attempts, of all devices together.
const INTERVAL: Duration = Duration::from_millis(200);
const ANSWER_TIME_MAX: Duration = Duration::from_secs(4);
/// A proof of SCRAM-SHA-1 that needs no key derivation.
const WRONG_PROOF: [u8; 20] = [0; 20];

#[derive(Default)]
struct WrongPasswords {
    attempts: usize,
    next_attempt: Duration,
}

pub(super) fn make(_: ClientId, _: &Size) -> Box<dyn Traffic> {
    Box::<WrongPasswords>::default()
}

impl Traffic for WrongPasswords {
    fn clients(&self) -> usize {
        0
    }

    fn bound(&mut self, _: ClientId, _: &mut TrafficContext<'_>) {}

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        if !context.composing || context.now < self.next_attempt {
            return;
        }
        self.next_attempt = context.now + INTERVAL;
        self.attempts += 1;

        let nodes = context.clients.addresses().to_vec();
        let source = context.clients.source(0);
        let domain = context.clients.settings().accounts.domain.clone();
        let user = format!("old{}", self.attempts % DEVICES);
        std::thread::spawn(move || {
            if let Some(stream) = nodes
                .iter()
                .find_map(|node| connect_from(source, *node).ok())
            {
                // A device tries again later, whatever the result is.
                let _ = fail_login(stream, &domain, &user);
            }
        });
    }
}

fn connect_from(source: Option<SocketAddr>, node: SocketAddr) -> std::io::Result<TcpStream> {
    let Some(source) = source else {
        return TcpStream::connect(node);
    };

    let socket = socket_with(
        AddressFamily::INET,
        SocketType::STREAM,
        SocketFlags::CLOEXEC,
        None,
    )?;
    bind(&socket, &source)?;
    connect(&socket, &node)?;
    Ok(TcpStream::from(socket))
}

/// Answers a SCRAM challenge (RFC 5802) with a wrong proof, and waits for the failure.
fn fail_login(mut stream: TcpStream, domain: &str, user: &str) -> anyhow::Result<()> {
    stream.set_read_timeout(Some(ANSWER_TIME_MAX))?;
    let first = format!("n,,n={user},r=fyko+d2lbbFgONRv9qkxdawL");
    let request = xml::header(domain) + &xml::auth("SCRAM-SHA-1", Some(&first));
    stream.write_all(request.as_bytes())?;

    let challenge = read_content(&mut stream, "</challenge>")?;
    let challenge = sasl::decode(&challenge)?;
    let nonce = challenge
        .split(',')
        .find(|field| field.starts_with("r="))
        .context("no nonce")?;

    let last = format!("c=biws,{nonce},p={}", STANDARD.encode(WRONG_PROOF));
    stream.write_all(xml::response(&last).as_bytes())?;
    read_content(&mut stream, "</failure>").map(drop)
}

/// Reads up to a closing tag, and returns the text directly before it. An earlier SASL
/// failure is an error.
fn read_content(stream: &mut TcpStream, closing_tag: &str) -> anyhow::Result<String> {
    let mut received = String::new();
    let mut buffer = [0; 4096];
    loop {
        let length = stream.read(&mut buffer)?;
        received.push_str(&String::from_utf8_lossy(&buffer[..length]));
        if let Some((before, _)) = received.split_once(closing_tag) {
            return Ok(before.rsplit('>').next().unwrap_or_default().to_owned());
        }
        ensure!(
            length > 0 && !received.contains("</failure>"),
            "the login ended with {received}"
        );
    }
}
