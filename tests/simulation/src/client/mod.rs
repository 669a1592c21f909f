//! A client. It sends messages, loses its connection, and resumes its session at any node.

pub mod connection;
pub mod session;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use muster_kit::platform::PlatformProbe;
use muster_kit::protocol::xml;
use tokio::time::{Instant, sleep, sleep_until};

use crate::external::domain_of;
use crate::fault::FaultTargets;
use crate::invariant::Invariant;
use crate::network::{HostId, Network};
use crate::nodes::Nodes;
use crate::oracle::{Oracle, Phase};
use crate::parser::Element;
use crate::rng::Rng;
use connection::{Connection, DOMAIN, DisconnectReason};
use session::{Kind, Message, Session, UnackedStanza};

/// If an acknowledgement takes longer, the client assumes that its connection is dead.
const ACK_TIME_MAX: Duration = Duration::from_secs(5);
/// The interval at which an idle client requests an acknowledgement.
const ASK_EVERY: Duration = Duration::from_secs(2);

/// The id of a chat state is this prefix and the id of the message that follows it.
const CHAT_STATE_PREFIX: &str = "before-";

/// This room has an archive in the store. All others are temporary.
pub const PERSISTENT_ROOM: usize = 0;

/// The request that unlocks a new room.
pub fn configuration(is_persistent: bool) -> String {
    let field = format!(
        "<field var='muc#roomconfig_persistentroom'><value>{is_persistent}</value></field>"
    );
    format!(
        "<query xmlns='http://jabber.org/protocol/muc#owner'><x xmlns='jabber:x:data' type='submit'>{field}</x></query>"
    )
}

/// The behaviour of a client.
#[derive(Clone, Debug)]
pub struct Role {
    /// The number. The account is `u<number>`.
    pub number: usize,
    /// The accounts that it writes to.
    pub peers: Vec<usize>,
    /// The rooms that it enters.
    pub rooms: Vec<usize>,
    /// The interval between its messages, in milliseconds.
    pub pace: u64,
    /// Whether the client checks its rooms at the end. Several faults can remove it from a room
    /// without a notification.
    pub asks_again: bool,
    /// Whether the client ends its session when it leaves a node, and starts a new one.
    pub ends: bool,
}

/// A client.
pub struct Client {
    role: Role,
    rng: Rng,
    network: Network,
    nodes: Nodes,
    oracle: Rc<Oracle>,
    session: Option<Session>,
    sessions: u32,
    numbers: BTreeMap<(Kind, usize), u32>,
    /// Unacknowledged messages of a lost session.
    again: VecDeque<Message>,
    said_last: bool,
    /// When the client leaves its node without a fault.
    roams: Option<Instant>,
    /// Whether the client ends each session after about a second.
    has_short_sessions: bool,
    /// Whether a chat state (XEP-0085) precedes each direct message.
    sends_chat_states: bool,
    /// Chooses the site for each connection.
    locate: Option<Box<dyn FnMut() -> FaultTargets>>,
    /// Composes the stanzas of the client, in place of its role.
    probe: Option<Rc<RefCell<PlatformProbe>>>,
}

impl Client {
    /// A client that has not logged in yet.
    pub fn new(role: Role, rng: Rng, network: Network, nodes: Nodes, oracle: Rc<Oracle>) -> Self {
        Self {
            role,
            rng,
            network,
            nodes,
            oracle,
            session: None,
            sessions: 0,
            numbers: BTreeMap::new(),
            again: VecDeque::new(),
            said_last: false,
            roams: None,
            has_short_sessions: false,
            sends_chat_states: false,
            locate: None,
            probe: None,
        }
    }

    /// Sets whether a chat state precedes each direct message. Its step changes nothing, unlike
    /// that of the message.
    pub fn with_chat_states(self, sends_chat_states: bool) -> Self {
        Self {
            sends_chat_states,
            ..self
        }
    }

    /// The client chooses a site with this function before each connection.
    pub fn among_sites(self, locate: impl FnMut() -> FaultTargets + 'static) -> Self {
        Self {
            locate: Some(Box::new(locate)),
            ..self
        }
    }

    /// With `true`, the client ends each session after about a second.
    pub fn with_short_sessions(self, has_short_sessions: bool) -> Self {
        Self {
            has_short_sessions,
            ..self
        }
    }

    /// The client sends the stanzas of this probe.
    pub fn with_probe(self, probe: Rc<RefCell<PlatformProbe>>) -> Self {
        Self {
            probe: Some(probe),
            ..self
        }
    }

    /// Calls the probe, if there is one, and sends its stanzas. The session keeps all of them, even
    /// if the connection fails.
    async fn run_probe<T: IntoIterator<Item = String>>(
        &mut self,
        connection: &mut Connection,
        call: impl FnOnce(&mut PlatformProbe) -> T,
    ) -> Result<(), DisconnectReason> {
        let stanzas = self
            .probe
            .as_ref()
            .map(|probe| call(&mut probe.borrow_mut()));
        let mut result = Ok(());
        for xml in stanzas.into_iter().flatten() {
            self.oracle.note(self.role.number, "sends", &xml);
            result = result.and(self.send(connection, xml, None).await);
        }
        result
    }

    /// Runs until the history ends.
    pub async fn run(mut self) {
        loop {
            if let Some(site) = self.locate.as_mut().map(|locate| locate()) {
                (self.network, self.nodes) = (site.network, site.nodes);
            }
            let node = self.nodes.choose(&mut self.rng);
            let why = match self.connect(node).await {
                Ok(connection) => self.talk(connection, node).await,
                Err(why) => why,
            };
            self.oracle.disconnected(self.role.number, node, &why.0);
            sleep(self.rng.millis(50, 400)).await;
        }
    }

    async fn connect(&mut self, node: HostId) -> Result<Connection, DisconnectReason> {
        let user = format!("u{}", self.role.number);
        let mut connection = Connection::open(&self.network, node, &user).await?;
        if let Some(session) = &self.session {
            let h = session.received;
            let id = &session.id;
            connection
                .send(&format!(
                    "<resume xmlns='urn:xmpp:sm:3' h='{h}' previd='{id}'/>"
                ))
                .await?;
            let answer = connection.answer().await?;
            if answer.name == "resumed" {
                self.resumed(&mut connection, &answer, node).await?;
                return Ok(connection);
            }
            self.session_is_lost(&answer.xml);
        }
        self.begin(&mut connection, node).await?;
        Ok(connection)
    }

    async fn resumed(
        &mut self,
        connection: &mut Connection,
        answer: &Element,
        node: HostId,
    ) -> Result<(), DisconnectReason> {
        let h = answer
            .attr("h")
            .and_then(|h| h.parse().ok())
            .unwrap_or(u32::MAX);
        self.oracle.resumed(self.role.number, node, h);
        self.acknowledged(h);
        let again: Vec<String> = self
            .session
            .iter()
            .flat_map(|session| session.unacked.iter().map(|sent| sent.xml.clone()))
            .collect();
        for xml in again {
            connection.send(&xml).await?;
        }
        Ok(())
    }

    /// The server does not know the session any more. Unacknowledged messages are sent
    /// again in a new session.
    fn session_is_lost(&mut self, why: &str) {
        let Some(session) = self.session.take() else {
            return;
        };
        self.oracle
            .session_lost(self.role.number, session.number, why);
        self.again.extend(session.unacknowledged());
    }

    async fn begin(
        &mut self,
        connection: &mut Connection,
        node: HostId,
    ) -> Result<(), DisconnectReason> {
        connection.send(&xml::bind("b", Some("x"))).await?;
        connection.expect("iq").await?;
        connection.send(xml::ENABLE_RESUMPTION).await?;
        let enabled = connection.expect("enabled").await?;
        self.sessions += 1;
        let id = enabled.attr("id").unwrap_or_default().to_owned();
        self.session = Some(Session {
            number: self.sessions,
            id,
            ..Session::default()
        });
        self.oracle.began(self.role.number, self.sessions, node);
        self.run_probe(connection, PlatformProbe::begin_session)
            .await?;
        self.send(connection, "<presence/>".into(), None).await?;
        self.enter(connection).await?;
        for message in std::mem::take(&mut self.again) {
            self.send_message(connection, message).await?;
        }
        Ok(())
    }

    /// Enters its rooms until it is in all of them.
    async fn enter(&mut self, connection: &mut Connection) -> Result<(), DisconnectReason> {
        let nick = self.nick();
        for room in self.role.rooms.clone() {
            let Some(session) = &mut self.session else {
                continue;
            };
            let asked = session
                .asked
                .get(&room)
                .is_some_and(|asked| asked.elapsed() < ASK_EVERY);
            if session.is_in(room, &nick) || asked {
                continue;
            }
            session.asked.insert(room, Instant::now());
            if let Some(why) = session.put_out.remove(&room) {
                self.oracle.put_out(self.role.number, room, &why);
            }
            let join = format!(
                "<presence to='r{room}@conference.{DOMAIN}/{nick}'><x xmlns='http://jabber.org/protocol/muc'><history maxstanzas='0'/></x></presence>"
            );
            self.send(connection, join, None).await?;
        }
        Ok(())
    }

    fn nick(&self) -> String {
        format!("u{}", self.role.number)
    }

    fn is_in(&self, room: usize) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| session.is_in(room, &self.nick()))
    }

    /// Sends a stanza, and keeps it until it is acknowledged.
    async fn send(
        &mut self,
        connection: &mut Connection,
        xml: String,
        message: Option<Message>,
    ) -> Result<(), DisconnectReason> {
        if let Some(session) = &mut self.session {
            session.unacked.push(UnackedStanza {
                xml: xml.clone(),
                message,
            });
        }
        connection.send(&xml).await
    }

    async fn send_message(
        &mut self,
        connection: &mut Connection,
        message: Message,
    ) -> Result<(), DisconnectReason> {
        let session = self.sessions;
        let id = message.id(session);
        self.oracle.sent(&message, session);
        let (to, kind) = match message.kind {
            Kind::Chat => (format!("u{}@{}", message.to, domain_of(message.to)), "chat"),
            Kind::Room => (format!("r{}@conference.{DOMAIN}", message.to), "groupchat"),
        };

        if self.sends_chat_states && message.kind == Kind::Chat {
            let state = "<composing xmlns='http://jabber.org/protocol/chatstates'/>";
            let xml = format!(
                "<message to='{to}' type='chat' id='{CHAT_STATE_PREFIX}{id}'>{state}</message>"
            );
            // A failed connection must not keep the message out of the unacknowledged ones.
            drop(self.send(connection, xml, None).await);
        }

        let xml = format!("<message to='{to}' type='{kind}' id='{id}'><body>{id}</body></message>");
        self.send(connection, xml, Some(message)).await
    }

    fn next_message(&mut self, kind: Kind, to: usize) -> Message {
        let number = self.numbers.entry((kind.clone(), to)).or_default();
        *number += 1;
        Message {
            kind,
            from: self.role.number,
            to,
            number: *number,
        }
    }

    fn something(&mut self) -> Message {
        let rooms: Vec<usize> = self
            .role
            .rooms
            .iter()
            .copied()
            .filter(|room| self.is_in(*room))
            .collect();
        match self.rng.below(self.role.peers.len() + rooms.len()) {
            at if at < rooms.len() => self.next_message(Kind::Room, rooms[at]),
            at => self.next_message(Kind::Chat, self.role.peers[at - rooms.len()]),
        }
    }

    async fn talk(&mut self, mut connection: Connection, node: HostId) -> DisconnectReason {
        self.oracle.connected(self.role.number, node);
        self.roams = if self.has_short_sessions {
            Some(Instant::now() + self.rng.millis(500, 1_500))
        } else {
            self.rng
                .one_in(3)
                .then(|| Instant::now() + self.rng.millis(1_000, 12_000))
        };
        let mut speaks = Instant::now() + self.rng.millis(0, self.role.pace);
        let mut asks = Instant::now();
        let mut asked: Option<Instant> = None;
        loop {
            let patience = asked.map_or(asks, |asked| asked + ACK_TIME_MAX);
            tokio::select! {
                biased;
                received = connection.receive() => match received {
                    Ok(received) => match self.received(&mut connection, &received).await {
                        Ok(is_ack) => asked = asked.filter(|_| !is_ack),
                        Err(lost) => return lost,
                    },
                    Err(lost) => return lost,
                },
                () = sleep_until(speaks) => {
                    speaks = Instant::now() + self.rng.millis(self.role.pace / 2, self.role.pace * 3 / 2);
                    if let Err(lost) = self.speak(&mut connection).await {
                        return lost;
                    }
                }
                () = sleep_until(patience) => {
                    if asked.is_some() {
                        return DisconnectReason("no acknowledgement".into());
                    }
                    asked = Some(Instant::now());
                    asks = Instant::now() + ASK_EVERY;
                    if let Err(lost) = connection.send(xml::ACK_REQUEST).await {
                        return lost;
                    }
                }
            }
        }
    }

    async fn speak(&mut self, connection: &mut Connection) -> Result<(), DisconnectReason> {
        self.enter(connection).await?;
        match self.oracle.phase() {
            Phase::Talk => {
                if self.roams.is_some_and(|at| at <= Instant::now()) {
                    return Err(self.leave(connection).await);
                }
                if self.probe.is_some() {
                    return self.run_probe(connection, PlatformProbe::compose).await;
                }
                // A subscriber only reads.
                if self.role.peers.is_empty() {
                    return Ok(());
                }
                let message = self.something();
                self.send_message(connection, message).await
            }
            Phase::Rest if std::mem::take(&mut self.role.asks_again) => {
                for session in self.session.iter_mut() {
                    session.rooms.clear();
                    session.asked.clear();
                }
                self.enter(connection).await
            }
            Phase::Rest => Ok(()),
            Phase::Last => {
                self.run_probe(connection, PlatformProbe::query_final_state)
                    .await?;
                if std::mem::replace(&mut self.said_last, true) {
                    return Ok(());
                }
                for to in self.role.peers.clone() {
                    let message = self.next_message(Kind::Chat, to);
                    self.oracle.must_arrive(&message);
                    self.send_message(connection, message).await?;
                }
                for to in self.role.rooms.clone() {
                    let message = self.next_message(Kind::Room, to);
                    self.oracle.must_arrive(&message);
                    self.send_message(connection, message).await?;
                }
                Ok(())
            }
        }
    }

    /// Leaves its node without a fault, with or without its session.
    async fn leave(&mut self, connection: &mut Connection) -> DisconnectReason {
        if !self.role.ends && !self.has_short_sessions {
            return DisconnectReason("goes elsewhere".into());
        }
        if let Err(lost) = connection.send("</stream:stream>").await {
            return lost;
        }
        if let Some(session) = self.session.take() {
            self.again.extend(session.unacknowledged());
        }
        DisconnectReason("ends its session".into())
    }

    /// Handles an element from the server. Returns whether it was an acknowledgement.
    async fn received(
        &mut self,
        connection: &mut Connection,
        received: &Element,
    ) -> Result<bool, DisconnectReason> {
        match received.name.as_str() {
            "a" => {
                self.acknowledged(
                    received
                        .attr("h")
                        .and_then(|h| h.parse().ok())
                        .unwrap_or(u32::MAX),
                );
                return Ok(true);
            }
            "r" => {
                let h = self.session.as_ref().map_or(0, |session| session.received);
                connection.send(&xml::ack(h)).await?;
            }
            _ if received.is_stanza() => {
                if let Some(session) = &mut self.session {
                    session.received = session.received.wrapping_add(1);
                }
                self.take(received);
                if self.probe.is_some() {
                    self.oracle
                        .note(self.role.number, "receives", &received.xml);
                    self.run_probe(connection, |probe| probe.receive(&received.xml))
                        .await?;
                }
                // A new room waits for the configuration by its owner (XEP-0045 §10.1.2).
                if let (true, Some(room)) = (
                    received.has("code='201'"),
                    received.attr("from").and_then(occupant),
                ) {
                    let submit = configuration(room.0 == PERSISTENT_ROOM);
                    let iq = format!(
                        "<iq type='set' id='i' to='r{}@conference.{DOMAIN}'>{submit}</iq>",
                        room.0
                    );
                    self.send(connection, iq, None).await?;
                }
            }
            _ => {}
        }
        Ok(false)
    }

    fn acknowledged(&mut self, h: u32) {
        let Some(session) = &mut self.session else {
            return;
        };
        match session.unacked.acknowledge(h) {
            Ok(sent) => {
                for message in sent.filter_map(|sent| sent.message) {
                    self.oracle.acknowledged(&message, session.number);
                }
            }
            Err(fault) => {
                let what = format!("u{}: {fault}", self.role.number);
                self.oracle.fault(Invariant::ExactCount, &what);
            }
        }
    }

    fn take(&mut self, received: &Element) {
        let (me, Some(session)) = (self.role.number, &mut self.session) else {
            return;
        };
        match received.name.as_str() {
            "message" if received.has("<composing") && received.attr("type") == Some("chat") => {
                let next = received
                    .attr("id")
                    .and_then(|id| Message::read(id.strip_prefix(CHAT_STATE_PREFIX)?));
                if let Some((message, of)) = next {
                    self.oracle
                        .received_chat_state(me, session.number, &message, of);
                }
            }
            "message" => {
                let Some((message, of)) = message_id(received).and_then(Message::read) else {
                    return;
                };
                match received.attr("type") {
                    Some("error") => {
                        let is_room = message.kind == Kind::Room;
                        // A client that has not entered yet cannot send messages: another client
                        // may be creating the room.
                        let is_current = of == session.number;
                        let may_speak =
                            !is_room || is_current && session.is_in(message.to, &format!("u{me}"));
                        if is_room && is_current {
                            // The client is not in the room, whatever it was told
                            // before, and enters again.
                            session.rooms.remove(&message.to);
                        }
                        self.oracle.refused(&message, &received.xml, may_speak);
                    }
                    _ if received.has("urn:xmpp:delay") && message.kind == Kind::Chat => self
                        .oracle
                        .received_stored(me, session.number, &message, of),
                    _ => self.oracle.received(me, session.number, &message, of),
                }
            }
            "presence" => {
                let Some((room, nick)) = received.attr("from").and_then(occupant) else {
                    return;
                };
                let own = nick == format!("u{me}");
                let was_in = session.is_in(room, &format!("u{me}"));
                let occupants = session.rooms.entry(room).or_default();
                match received.attr("type") {
                    None => {
                        occupants.insert(nick.to_owned());
                        if own {
                            session.put_out.remove(&room);
                            self.oracle.entered(me, session.number, room);
                        }
                    }
                    Some("unavailable") => {
                        occupants.remove(nick);
                        if own {
                            self.oracle.occupancy_ended(me, session.number, room);
                        }
                        if own && was_in {
                            occupants.clear();
                            session.put_out.insert(room, received.xml.clone());
                        }
                    }
                    // The client will try again.
                    Some(_) => {}
                }
                self.oracle.sees(me, room, session.rooms[&room].clone());
            }
            _ => {}
        }
    }
}

/// The id of a message. A subscriber's event has another id, and the body inside repeats this one.
fn message_id(message: &Element) -> Option<&str> {
    if message.has("urn:xmpp:mucsub:nodes:messages") {
        message.xml.split_once("<body>")?.1.split('<').next()
    } else {
        message.attr("id")
    }
}

/// The room and the nickname of an occupant.
fn occupant(from: &str) -> Option<(usize, &str)> {
    let (room, nick) = from.split_once('/')?;
    let number = room
        .strip_suffix(DOMAIN)?
        .strip_suffix("@conference.")?
        .strip_prefix('r')?;
    Some((number.parse().ok()?, nick))
}
