//! One client with blocking calls, for faults that send a few stanzas themselves.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use muster_kit::protocol::xml;

use super::{Frame, Framer, attribute};

/// The timeout of each call. It only detects a hang.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(45);

/// A session without stream management, on an unencrypted connection.
pub struct BlockingClient {
    /// Its full address.
    pub address: String,
    stream: TcpStream,
    framer: Framer,
    received: VecDeque<String>,
    /// The id in the last header of the server.
    stream_id: Option<String>,
    /// The closing tag of the server has arrived.
    has_ended: bool,
}

impl BlockingClient {
    fn new(stream: TcpStream, address: String) -> anyhow::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(ANSWER_TIME_MAX))?;
        Ok(Self {
            address,
            stream,
            framer: Framer::default(),
            received: VecDeque::new(),
            stream_id: None,
            has_ended: false,
        })
    }

    /// Connects as the component of a domain (XEP-0114).
    pub fn connect_component(node: SocketAddr, domain: &str, secret: &str) -> anyhow::Result<Self> {
        let mut component = Self::new(TcpStream::connect(node)?, domain.to_owned())?;
        component.send(&format!(
            "<stream:stream to='{domain}' xmlns='jabber:component:accept' xmlns:stream='http://etherx.jabber.org/streams'>"
        ))?;

        let deadline = Instant::now() + ANSWER_TIME_MAX;
        while component.stream_id.is_none() && component.read(deadline)? {}
        let id = component.stream_id.take().context("no stream id")?;
        component.send(&xml::handshake(&id, secret))?;
        component.expect(|element| element.starts_with("<handshake"))?;
        Ok(component)
    }

    /// Ends the connection without a closing tag, as a crash does.
    pub fn abort(self) {
        // The server may have closed the connection already.
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    /// Logs in and opens the new stream, on which a client binds a resource or resumes.
    pub fn authenticate(node: SocketAddr, account: &str, password: &str) -> anyhow::Result<Self> {
        let (user, domain) = account
            .split_once('@')
            .context("an account needs a local part")?;
        let mut client = Self::new(TcpStream::connect(node)?, format!("{account}/probe"))?;
        let header = xml::header(domain);
        client.send(&format!("{header}{}", xml::auth_plain(user, password)))?;
        let answer = client.expect(|element| !element.starts_with("<stream:features"))?;
        ensure!(
            answer.starts_with("<success"),
            "the login of {account} got {answer}"
        );
        client.framer = Framer::default();
        client.send(&header)?;
        Ok(client)
    }

    /// Logs in and binds a resource. The error has the server's answer.
    pub fn log_in(node: SocketAddr, account: &str, password: &str) -> anyhow::Result<Self> {
        let mut client = Self::authenticate(node, account, password)?;
        client.send(&xml::bind("bind", Some("probe")))?;
        let answer = client.expect(|element| element.starts_with("<iq"))?;
        ensure!(
            answer.contains("type='result'"),
            "{account} could not bind a resource: {answer}"
        );
        Ok(client)
    }

    /// Writes XML.
    pub fn send(&mut self, xml: &str) -> anyhow::Result<()> {
        self.stream
            .write_all(xml.as_bytes())
            .with_context(|| format!("{} cannot write", self.address))
    }

    /// Writes XML together with the closing tag. Returns whether the server answers with nothing
    /// but its own closing tag.
    pub fn send_and_close(mut self, xml: &str) -> bool {
        self.send(&format!("{xml}</stream:stream>")).is_ok()
            && self.next(Instant::now() + ANSWER_TIME_MAX).is_err()
            && self.has_ended
    }

    /// Asks to enter a room.
    pub fn enter(&mut self, room: &str, nick: &str) -> anyhow::Result<()> {
        self.send(&format!(
            "<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
        ))
    }

    /// Waits for the answer to [`Self::enter`]: the own presence, or an error.
    pub fn entered(&mut self) -> anyhow::Result<String> {
        let is_answer =
            |stanza: &str| stanza.contains("code='110'") || stanza.contains("type='error'");
        self.expect(|stanza| stanza.starts_with("<presence") && is_answer(stanza))
    }

    /// Returns the next element that matches, and drops those before it.
    pub fn expect(&mut self, matches: impl Fn(&str) -> bool) -> anyhow::Result<String> {
        let deadline = Instant::now() + ANSWER_TIME_MAX;
        loop {
            let element = self
                .next(deadline)?
                .with_context(|| format!("{} got no answer", self.address))?;
            if matches(&element) {
                return Ok(element);
            }
        }
    }

    /// The next element, if one arrives before the deadline.
    pub fn next(&mut self, deadline: Instant) -> anyhow::Result<Option<String>> {
        while self.received.is_empty() && self.read(deadline)? {}
        Ok(self.received.pop_front())
    }

    /// Reads once. Returns `false` if nothing arrives before the deadline.
    fn read(&mut self, deadline: Instant) -> anyhow::Result<bool> {
        let mut buffer = [0; 16 * 1024];
        let left = deadline.saturating_duration_since(Instant::now());
        self.stream
            .set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
        let length = match self.stream.read(&mut buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return Ok(false),
            read => read?,
        };
        ensure!(length > 0, "the connection of {} was closed", self.address);
        self.framer.feed(&buffer[..length], |frame| match frame {
            Frame::Stanza(element) => self
                .received
                .push_back(String::from_utf8_lossy(element).into_owned()),
            Frame::End => self.has_ended = true,
            Frame::Header(header) => self.stream_id = attribute(header, "id"),
        });
        Ok(true)
    }
}

impl Drop for BlockingClient {
    fn drop(&mut self) {
        // The server may have closed the connection already.
        let _ = self.stream.write_all(b"</stream:stream>");
    }
}
