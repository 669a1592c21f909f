//! The poll loop, and the interface of clients for loads.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::bail;
use mio::{Events, Interest, Poll, Registry, Token};
use muster_kit::protocol::sasl::KeyCache;
use openssl::ssl::SslConnector;

use super::connection::{Connection, ConnectionState};
use super::login::{Login, NextStep};
use super::tls_resumption::ResumptionConfig;
use super::transport::{self, ReadResult, Transport};
use super::{
    Account, ClientId, ClientSettings, Frame, Framer, LoginResult, Loss, Purpose, ResumeState,
    Security, Targets,
};
use crate::interrupt;

const READ_BYTES: usize = 256 * 1024;
const EVENTS_MAX: usize = 1024;
/// With this number of clients or more, each releases its buffer after a write.
const FREE_BUFFERS_CLIENTS_MIN: usize = 5_000;

/// The behaviour of clients in a run.
pub trait Load {
    /// A client is logged in.
    fn ready(&mut self, id: ClientId, clients: &mut Clients);
    /// Handles a received stanza.
    fn stanza(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients);
    /// Handles an element of stream management (XEP-0198), such as an acknowledgement.
    fn handle_sm_element(&mut self, _: ClientId, _: &[u8], _: &mut Clients) {}
    /// The socket of a client has input. This includes the steps of TLS and of a login.
    fn heard(&mut self, _: ClientId) {}
    /// A client is no longer connected.
    fn lost(&mut self, id: ClientId, why: &Loss, clients: &mut Clients);
    /// Called between two polls. Returns how long the next poll may wait, or `None` to end.
    fn tick(&mut self, clients: &mut Clients) -> Option<Duration>;
}

/// All clients of a run.
pub struct Clients {
    connections: Vec<Connection>,
    dirty: Vec<ClientId>,
    settings: Rc<ClientSettings>,
    targets: Targets,
    registry: Registry,
    tls: SslConnector,
    tickets: ResumptionConfig,
    /// The number of TLS handshakes, and of those that resumed a session.
    handshakes: (u64, u64),
    keys: KeyCache,
    start: Instant,
    failed: Vec<(ClientId, Loss)>,
}

/// Runs loads.
pub struct Engine {
    poll: Poll,
    clients: Clients,
    buffer: Vec<u8>,
}

impl Engine {
    /// Creates `count` disconnected clients. Client i uses account i.
    ///
    /// # Errors
    /// There is no target, or the system has no poll.
    pub fn new(targets: &Targets, settings: ClientSettings, count: usize) -> anyhow::Result<Self> {
        targets.check()?;
        let poll = Poll::new()?;
        let clients = Clients {
            connections: (0..count).map(|_| Connection::off()).collect(),
            dirty: Vec::new(),
            settings: Rc::new(settings),
            targets: targets.clone(),
            registry: poll.registry().try_clone()?,
            tls: transport::connector()?,
            tickets: ResumptionConfig::new()?,
            handshakes: (0, 0),
            keys: KeyCache::default(),
            start: Instant::now(),
            failed: Vec::new(),
        };
        Ok(Self {
            poll,
            clients,
            buffer: vec![0; READ_BYTES],
        })
    }

    /// Runs a load to its end.
    ///
    /// # Errors
    /// The system's poll failed, or the process was asked to end.
    pub fn run(&mut self, load: &mut impl Load) -> anyhow::Result<()> {
        let mut events = Events::with_capacity(EVENTS_MAX);
        while let Some(wait) = load.tick(&mut self.clients) {
            self.clients.flush();
            self.report(load);
            if interrupt::is_interrupted() {
                bail!("interrupted");
            }
            match self.poll.poll(&mut events, Some(wait)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            for event in &events {
                let id = event.token().0;
                if event.is_writable() {
                    self.clients.writable(id);
                }
                if event.is_readable() {
                    load.heard(id);
                    self.read(id, event.is_read_closed(), load);
                }
            }
            self.clients.flush();
            self.report(load);
        }
        Ok(())
    }

    /// Ends all sessions. An open session would cost the server in the next run.
    pub fn close(&mut self) {
        for id in 0..self.clients.count() {
            self.clients.close(id);
        }
    }

    fn report(&mut self, load: &mut impl Load) {
        while let Some((id, why)) = self.clients.failed.pop() {
            // The connection may have been closed or opened again meanwhile.
            if !std::mem::take(&mut self.clients.connections[id].failed) {
                continue;
            }
            self.clients.connections[id].reset();
            load.lost(id, &why, &mut self.clients);
        }
    }

    fn read(&mut self, id: ClientId, is_closed: bool, load: &mut impl Load) {
        let Self {
            clients, buffer, ..
        } = self;
        loop {
            if clients.connections[id].transport.is_handshaking() && !clients.secure(id) {
                return;
            }
            let clear = matches!(clients.connections[id].transport, Transport::Clear(_));
            let length = match clients.connections[id].transport.read(buffer) {
                Ok(ReadResult::Bytes(length)) => length,
                Ok(ReadResult::WouldBlock) => return,
                Ok(ReadResult::End) => {
                    return clients.fail(id, Loss::other("the connection was closed"));
                }
                Err(error) => return clients.fail(id, Loss::of_io(&error)),
            };
            let mut framer = std::mem::take(&mut clients.connections[id].framer);
            framer.feed(&buffer[..length], |frame| {
                clients.handle_frame(id, frame, load)
            });
            clients.connections[id].framer = framer;
            clients.continue_login(id);
            // A short read has emptied the socket (epoll(7)). With TLS only the next read shows
            // that. An end that arrived with these bytes causes no further event.
            if clear && !is_closed && length < buffer.len() {
                return;
            }
        }
    }
}

impl Clients {
    /// Time since the start of the engine.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// The share of TLS handshakes that resumed a session.
    #[must_use]
    pub fn resumed_tls(&self) -> f64 {
        self.handshakes.1 as f64 / self.handshakes.0.max(1) as f64
    }

    /// The number of clients, connected or not.
    #[must_use]
    pub fn count(&self) -> usize {
        self.connections.len()
    }

    /// The addresses of the nodes.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.targets.addresses
    }

    /// The address from which a client connects. `None`: the system chooses.
    #[must_use]
    pub fn source(&self, id: ClientId) -> Option<SocketAddr> {
        self.targets.source(self.settings.accounts.first + id)
    }

    /// The settings that all clients share.
    #[must_use]
    pub fn settings(&self) -> &ClientSettings {
        &self.settings
    }

    /// The number of stanzas that a client has received in its session (XEP-0198 §4).
    #[must_use]
    pub fn received(&self, id: ClientId) -> u32 {
        self.connections[id].received
    }

    /// The result of a client's last login.
    #[must_use]
    pub fn login_result(&self, id: ClientId) -> &LoginResult {
        &self.connections[id].login_result
    }

    /// Takes the result of a client's last login.
    pub fn take_login_result(&mut self, id: ClientId) -> LoginResult {
        std::mem::take(&mut self.connections[id].login_result)
    }

    /// Drops a connection without closing the stream, like a client that lost its network.
    pub fn drop_connection(&mut self, id: ClientId) {
        self.connections[id].reset();
    }

    /// Queues bytes that are no stanza.
    pub fn send_raw(&mut self, id: ClientId, bytes: &[u8]) {
        let connection = &mut self.connections[id];
        if connection.state == ConnectionState::Ready {
            connection.out.extend_from_slice(bytes);
            self.mark_dirty(id);
        }
    }

    /// Connects a client to its target and logs it in.
    pub fn open(&mut self, id: ClientId) {
        self.open_at(id, self.targets.index(id, 0), None);
    }

    /// The number of a client's target. Each `hop` selects another one.
    #[must_use]
    pub fn target(&self, id: ClientId, hop: usize) -> usize {
        self.targets.index(id, hop)
    }

    /// Connects a client to a target, and logs it in or resumes a session.
    pub fn open_at(&mut self, id: ClientId, target: usize, ticket: Option<ResumeState>) {
        self.connect(id, self.settings.accounts.account(id), target, ticket);
    }

    /// As [`Clients::open_at`], with this account and resource.
    pub fn connect(
        &mut self,
        id: ClientId,
        account: Account,
        target: usize,
        ticket: Option<ResumeState>,
    ) {
        let target = self.targets.addresses[target];
        let from = self.targets.source(account.number);
        let connected = transport::connect(target, from).and_then(|mut stream| {
            stream.set_nodelay(true)?;
            self.registry.register(
                &mut stream,
                Token(id),
                Interest::READABLE | Interest::WRITABLE,
            )?;
            Ok(stream)
        });
        match connected {
            Ok(stream) => {
                let mut connection = Connection::off();
                connection.transport = Transport::Clear(stream);
                connection.state = ConnectionState::Connecting;
                let secure = self.settings.security.is_direct();
                connection.received = ticket.as_ref().map_or(0, |ticket| ticket.h);
                connection.login = Some(Box::new(Login::new(account, secure, ticket)));
                self.connections[id] = connection;
            }
            Err(error) => self.fail(id, Loss::of_io(&error)),
        }
    }

    /// Ends a client and its session. The closing tag is written if the socket takes it at once.
    pub fn close(&mut self, id: ClientId) {
        let connection = &mut self.connections[id];
        if connection.state == ConnectionState::Ready && self.settings.purpose != Purpose::Bare {
            if self.settings.managed {
                connection.count_stanza(b"<r/>");
            }
            connection.out.extend_from_slice(b"</stream:stream>");
            // The server may not read it any more.
            let _ = connection.flush(false);
        }
        *connection = Connection::off();
    }

    /// Sends a stanza with the next flush.
    pub fn send(&mut self, id: ClientId, stanza: &[u8]) {
        let connection = &mut self.connections[id];
        if connection.state == ConnectionState::Ready {
            connection.send(stanza, &self.settings);
            self.mark_dirty(id);
        }
    }

    fn mark_dirty(&mut self, id: ClientId) {
        if !std::mem::replace(&mut self.connections[id].dirty, true) {
            self.dirty.push(id);
        }
    }

    fn flush(&mut self) {
        let mut dirty = std::mem::take(&mut self.dirty);
        let frees_buffer = self.connections.len() >= FREE_BUFFERS_CLIENTS_MIN;
        for id in dirty.drain(..) {
            self.connections[id].dirty = false;
            if let Err(error) = self.connections[id].flush(frees_buffer) {
                self.fail(id, Loss::of_io(&error));
            }
        }
        // The buffer is used again.
        if self.dirty.is_empty() {
            self.dirty = dirty;
        }
    }

    fn fail(&mut self, id: ClientId, why: Loss) {
        if !std::mem::replace(&mut self.connections[id].failed, true) {
            self.failed.push((id, why));
        }
    }

    fn writable(&mut self, id: ClientId) {
        let connection = &mut self.connections[id];
        if connection.state == ConnectionState::Connecting {
            let Some(socket) = connection.transport.source() else {
                return;
            };
            match socket.take_error() {
                Ok(None) if socket.peer_addr().is_ok() => {}
                Ok(None) => return,
                Ok(Some(error)) | Err(error) => return self.fail(id, Loss::of_io(&error)),
            }
            connection.state = ConnectionState::LoggingIn;
            match (self.settings.purpose, self.settings.security) {
                (Purpose::Bare, _) => {
                    connection.login = None;
                    connection.state = ConnectionState::Ready;
                    connection.next = NextStep::Done;
                    let hello = format!("<stream><pair n='{}'/>", id / 2);
                    connection.out.extend_from_slice(hello.as_bytes());
                }
                (_, Security::Direct | Security::Tickets | Security::WebSocket) => {
                    self.secure(id);
                }
                (_, Security::Plain | Security::Starttls | Security::StarttlsTickets) => {
                    self.begin(id)
                }
            }
        }
        self.mark_dirty(id);
    }

    fn begin(&mut self, id: ClientId) {
        let connection = &mut self.connections[id];
        let Some(login) = &mut connection.login else {
            return;
        };
        login.open(&self.settings, &mut connection.out);
        self.mark_dirty(id);
    }

    /// Continues the handshake of TLS or of a WebSocket. Returns whether it is complete.
    fn secure(&mut self, id: ClientId) -> bool {
        let connection = &mut self.connections[id];
        let domain = &self.settings.accounts.domain;
        let secured = match self.settings.security {
            Security::Tickets | Security::StarttlsTickets => {
                connection.transport.resume(&mut self.tickets, id, domain)
            }
            Security::WebSocket => connection.transport.upgrade(domain),
            _ => connection.transport.secure(&self.tls, domain),
        };
        match secured {
            Ok(false) => false,
            Ok(true) => {
                self.handshakes.0 += 1;
                self.handshakes.1 += u64::from(connection.transport.has_resumed());
                if let Some(login) = &mut connection.login {
                    login.secured();
                }
                self.begin(id);
                true
            }
            Err(error) => {
                self.fail(id, Loss::of_io(&error));
                false
            }
        }
    }

    fn handle_frame(&mut self, id: ClientId, frame: Frame<'_>, load: &mut impl Load) {
        let connection = &mut self.connections[id];
        if let Some(login) = &mut connection.login {
            match login.handle_frame(frame, &self.settings, &mut self.keys, &mut connection.out) {
                Ok(NextStep::Done) => {
                    connection.login_result = login.login_result().clone();
                    if connection.login_result.resumed.is_none() {
                        connection.received = 0;
                    }
                    connection.login = None;
                    connection.state = ConnectionState::Ready;
                    load.ready(id, self);
                }
                Ok(next) => connection.next = next,
                Err(error) => self.fail(id, Loss::of_login(error)),
            }
            return self.mark_dirty(id);
        }
        match frame {
            Frame::Header(_) if self.settings.purpose == Purpose::Bare => load.ready(id, self),
            Frame::Header(_) => {}
            Frame::Stanza(stanza) if stanza.starts_with(b"<stream:error") => {
                self.fail(id, Loss::of_element(stanza));
            }
            Frame::Stanza(stanza) => {
                if connection.count_stanza(stanza) {
                    if !connection.answer_ping(stanza, &self.settings) {
                        return load.stanza(id, stanza, self);
                    }
                    return self.mark_dirty(id);
                }
                if !connection.out.is_empty() {
                    self.mark_dirty(id);
                }
                load.handle_sm_element(id, stanza, self);
            }
            Frame::End => self.fail(id, Loss::other("the stream was closed")),
        }
    }

    /// Performs the next step of a login after all received bytes were handled.
    fn continue_login(&mut self, id: ClientId) {
        let connection = &mut self.connections[id];
        match std::mem::replace(&mut connection.next, NextStep::Wait) {
            NextStep::Wait | NextStep::Done => {}
            NextStep::Secure => {
                connection.framer = Framer::default();
                self.secure(id);
            }
            NextStep::Restart => self.begin(id),
        }
    }
}
