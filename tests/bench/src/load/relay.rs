//! A component (XEP-0114) that relays messages. A message for `user@relay` goes to the account
//! `user`, from the sender's address at the relay.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, bail};
use data_encoding::HEXLOWER;
use memchr::memchr;
use muster_testbed::client::{Accounts, attribute};
use muster_xml::framer::{Frame, Framer};
use openssl::sha::sha1;

const READ_BYTES: usize = 64 * 1024;
const LOGIN_TIME_MAX: Duration = Duration::from_secs(10);

/// A running relay. Dropping it closes its connection.
pub(crate) struct Relay {
    stream: TcpStream,
    thread: Option<JoinHandle<()>>,
    /// The push notifications that have arrived (XEP-0357).
    pub(crate) notifications: Arc<AtomicUsize>,
}

impl Relay {
    /// Connects a component with its domain and secret.
    pub(crate) fn connect(
        address: SocketAddr,
        domain: &str,
        secret: &str,
        accounts: &Accounts,
    ) -> anyhow::Result<Self> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(LOGIN_TIME_MAX))?;
        write!(
            stream,
            "<stream:stream xmlns='jabber:component:accept' xmlns:stream='http://etherx.jabber.org/streams' to='{domain}'>"
        )?;
        let mut framer = Framer::default();
        let mut frames = read(&mut stream, &mut framer)?;
        let id = frames
            .first()
            .and_then(|header| attribute(header, "id"))
            .context("a stream without an id")?;
        let proof = HEXLOWER.encode(&sha1(format!("{id}{secret}").as_bytes()));
        write!(stream, "<handshake>{proof}</handshake>")?;
        while !frames.iter().any(|frame| frame.starts_with(b"<handshake")) {
            frames = read(&mut stream, &mut framer)?;
            if frames
                .iter()
                .any(|frame| frame.starts_with(b"<stream:error"))
            {
                bail!("the server refuses the component");
            }
        }
        stream.set_read_timeout(None)?;
        let mut own = stream.try_clone()?;
        let domain = domain.to_owned();
        let accounts = accounts.clone();
        let notifications = Arc::new(AtomicUsize::new(0));
        let counter = notifications.clone();
        let thread = std::thread::Builder::new()
            .name("relay".into())
            .spawn(move || {
                let mut out = Vec::new();
                loop {
                    out.clear();
                    let pushes = frames
                        .iter()
                        .filter_map(|frame| memchr::memmem::find(frame, b"<notification"));
                    counter.fetch_add(pushes.count(), Ordering::Relaxed);
                    for frame in frames.iter() {
                        answer(frame, &domain, &accounts, &mut out);
                    }
                    if own.write_all(&out).is_err() {
                        return;
                    }
                    let Ok(more) = read(&mut own, &mut framer) else {
                        return;
                    };
                    frames = more;
                }
            })?;
        Ok(Self {
            stream,
            thread: Some(thread),
            notifications,
        })
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // The thread ends with the connection, which may be over already.
        let _ = self.stream.shutdown(Shutdown::Both);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Reads once. Returns the frames that are whole.
fn read(stream: &mut TcpStream, framer: &mut Framer) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut bytes = vec![0; READ_BYTES];
    let length = stream.read(&mut bytes)?;
    if length == 0 {
        bail!("the server has closed the connection");
    }
    let mut frames = Vec::new();
    framer.feed(&bytes[..length], |frame| match frame {
        Frame::Header(bytes) | Frame::Stanza(bytes) => frames.push(bytes.to_vec()),
        Frame::End => {}
    });
    Ok(frames)
}

/// Relays a message, or answers an IQ request.
fn answer(stanza: &[u8], domain: &str, accounts: &Accounts, out: &mut Vec<u8>) {
    let [Some(from), Some(to)] = ["from", "to"].map(|name| attribute(stanza, name)) else {
        return;
    };
    let id = attribute(stanza, "id").unwrap_or_default();
    let kind = attribute(stanza, "type");
    match kind.as_deref() {
        Some("get" | "set") => {
            out.extend_from_slice(
                format!("<iq type='result' id='{id}' from='{to}' to='{from}'/>").as_bytes(),
            );
        }
        Some("chat") => {
            let name = |address: &str| address.split('@').next().unwrap_or_default().to_owned();
            let sender = name(&from);
            let receiver = name(&to);
            let home = &accounts.domain;
            let resource = &accounts.resource;
            let head = format!(
                "<message type='chat' id='{id}' from='{sender}@{domain}' to='{receiver}@{home}/{resource}'>"
            );
            out.extend_from_slice(head.as_bytes());
            let content = memchr(b'>', stanza).map_or(stanza.len(), |end| end + 1);
            out.extend_from_slice(&stanza[content..]);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_goes_on_to_the_account_of_that_name() {
        let accounts = Accounts {
            domain: "home".into(),
            resource: "r".into(),
            ..Accounts::default()
        };
        let mut out = Vec::new();
        answer(
            b"<message from='a@home/r' to='b@relay' type='chat' id='1'><body>x</body></message>",
            "relay",
            &accounts,
            &mut out,
        );
        answer(
            b"<message from='b@home' to='a@relay' type='error'/>",
            "relay",
            &accounts,
            &mut out,
        );
        answer(
            b"<iq from='home' to='relay' type='get' id='2'><ping/></iq>",
            "relay",
            &accounts,
            &mut out,
        );
        let text = String::from_utf8(out).unwrap();
        assert_eq!(
            text,
            "<message type='chat' id='1' from='a@relay' to='b@home/r'><body>x</body></message>\
             <iq type='result' id='2' from='relay' to='home'/>"
        );
    }
}
