//! A small environment for tests in one thread: sessions, rooms, a store in memory, and the
//! routing between them.
//!
//! Machines are created on demand and dropped when idle, so only stored data remains. Every change
//! is also applied to a second copy of the machine, which must stay equal.

pub mod accounts;
mod external;
mod failover;
mod filters;
mod fixtures;
mod managed;
mod nodes;
mod replicated;
mod services;
mod steps;
mod store;

use std::any::TypeId;
use std::collections::{BTreeMap, VecDeque};

use jid::{BareJid, FullJid, Jid};

pub use self::fixtures::{enable_sites, options, stanza};
pub use self::managed::SmCounts;
use self::replicated::Replicated;
pub use self::store::{MemoryStore, QueryCost, ReadOnly};
use crate::accounts::stored::CREDENTIALS;
use crate::hooks::{Feature, Features};
use crate::host::Host;
use crate::machine::{
    self, Clocks, Connect, Effect, Env, Incarnation, LostAddresses, Machine, OnPersisted, OnReply,
    Order, Resumption, SessionId, SocketId, Step, Timestamp, ToSocket,
};
use crate::options::Options;
use crate::pubsub::PubsubNode;
use crate::room::{self, Room};
use crate::rules::ask::{FilterAnswer, Question};
use crate::session::{self, Session};
use crate::stanza::{Kind, PresenceType, Stanza, StanzaError};
use crate::store::{Reply, StoreError, Write};
use crate::stream::StreamError;
use crate::write_queue::QueueState;

/// The connection of a test client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Client(usize);

/// A server for tests: its machines, store, clock and connections.
pub struct World {
    /// Settings; may be changed at any time.
    pub options: Options,
    /// The store.
    pub store: MemoryStore,
    /// The state of the queue of writes.
    pub queue: QueueState,
    /// Whether sessions behave as on a single server, which has no replicas.
    pub is_single_server: bool,
    /// The current date. The cluster time moves with it, except in [`World::step_clock`].
    pub now: Timestamp,
    /// The cluster time minus the date, in milliseconds. It is large, so that a test fails if
    /// code confuses the two.
    time_offset: u64,
    /// Stanzas for other domains, in order.
    pub outside: Vec<Stanza>,
    /// Answers to [`World::node_asks`] that no test has taken, in order.
    pub node_answers: Vec<Stanza>,
    /// Notifications for APNs, FCM and Web Push, in order.
    pub pushes: Vec<crate::push::DirectPush>,
    /// Connections to other servers that were asked for, in order.
    pub connects: Vec<Connect>,
    /// Answers the questions of accounts and rooms, in place of all filters.
    pub filter: Option<fn(&Question) -> FilterAnswer>,
    /// The questions that it has answered, in order.
    pub questions: Vec<Question>,
    /// The features of the server.
    pub features: Features,
    random: u64,
    sessions: BTreeMap<BareJid, Replicated<Session>>,
    rooms: BTreeMap<BareJid, Replicated<Room>>,
    external: external::ExternalDomains,
    hosts: BTreeMap<BareJid, Replicated<Host>>,
    pubsub_nodes: BTreeMap<BareJid, Replicated<PubsubNode>>,
    sockets: Vec<Socket>,
    events: VecDeque<Event>,
    /// Answers of a slow store.
    answers: Option<VecDeque<Event>>,
    /// Writes that wait for a full store.
    unwritten: Option<VecDeque<Event>>,
    /// The open requests of sessions, oldest first.
    open_requests: Vec<(BareJid, machine::RunningRequest, machine::OpenRequest)>,
}

/// The address at which a node awaits its answers.
const NODE: &str = "capulet.lit/muster-world";

/// A connection.
#[derive(Default)]
struct Socket {
    address: Option<BareJid>,
    /// The request that opened its session.
    request: Option<machine::SessionRequest>,
    bound: Option<(SessionId, FullJid)>,
    inbox: Vec<ToSocket>,
    counted: Option<SmCounts>,
    resumed: Option<Result<Resumption, Option<u32>>>,
    ended: Option<StreamError>,
    refused: Option<StanzaError>,
    /// Its client does not read: nothing is reported to be written.
    is_slow: bool,
}

/// The next event.
enum Event {
    Session(BareJid, machine::Input),
    Room(BareJid, room::Input),
    Service(Box<dyn FnOnce(&mut World) + Send>),
    SessionTimer(BareJid),
    RoomTimer(BareJid),
    SessionThen(BareJid, OnReply<Session>, Result<Reply, StoreError>),
    SessionWrite(BareJid, Vec<Write>, OnReply<Session>),
    SessionPersist(BareJid, Vec<Write>, Option<OnPersisted<Session>>),
    RoomPersisted(BareJid, OnPersisted<Room>),
    RoomThen(BareJid, OnReply<Room>, Result<Reply, StoreError>),
    SessionStep(BareJid, services::Continuation<Session>),
}

/// The session and the number of a managed client's stanza.
fn counted(input: &machine::Input) -> Option<(SessionId, u32)> {
    let machine::Input::SmEvent { sid, event, .. } = input else {
        return None;
    };
    let (session::SmEvent::Stanza(number, _) | session::SmEvent::Answered(number, _)) = event
    else {
        return None;
    };
    Some((*sid, *number))
}

impl Default for World {
    fn default() -> Self {
        Self::new(options())
    }
}

impl World {
    /// An empty world without features.
    pub fn new(options: Options) -> Self {
        Self::with_features(options, vec![])
    }

    /// An empty world with these features.
    pub fn with_features(options: Options, features: Vec<Box<dyn Feature>>) -> Self {
        Self {
            options,
            store: MemoryStore::default(),
            now: Timestamp(1_700_000_000_000),
            time_offset: 1_000_000_000_000,
            queue: QueueState::Normal,
            is_single_server: false,
            outside: vec![],
            node_answers: Vec::new(),
            pushes: vec![],
            connects: vec![],
            filter: None,
            questions: vec![],
            features: Features::new(features),
            random: 0,
            sessions: BTreeMap::new(),
            rooms: BTreeMap::new(),
            external: Default::default(),
            hosts: BTreeMap::new(),
            pubsub_nodes: BTreeMap::new(),
            sockets: vec![],
            events: VecDeque::new(),
            answers: None,
            unwritten: None,
            open_requests: vec![],
        }
    }

    /// Makes an account, if there is none.
    pub fn account(&mut self, jid: &str) {
        if !self.store.has(CREDENTIALS.name, jid) {
            self.store.put(CREDENTIALS.name, jid, b"{}");
        }
    }

    /// Logs in (the account is created if needed), binds a resource and sends initial presence.
    /// Stanzas received meanwhile are removed.
    pub fn enter(&mut self, jid: &str) -> Client {
        let client = self.bind(jid);
        self.says(client, "<presence/>");
        self.hears(client);
        client
    }

    /// Logs in (the account is made if needed) and binds a resource.
    pub fn bind(&mut self, jid: &str) -> Client {
        let jid = Jid::new(jid).expect("the test's JID is valid");
        self.account(jid.to_bare().as_str());
        let client = self.connect(
            &jid.to_bare(),
            jid.resource().map(|resource| resource.as_str()),
            false,
        );
        assert!(self.sockets[client.0].bound.is_some(), "{jid} is bound");
        client
    }

    /// Requests a resource; see [`World::refused`] for a refusal.
    pub fn connect(
        &mut self,
        account: &BareJid,
        resource: Option<&str>,
        anonymous: bool,
    ) -> Client {
        let resource = resource.map(ToOwned::to_owned);
        self.request_session(
            account,
            machine::SessionRequest::Bind {
                resource,
                anonymous,
                inline: None,
            },
        )
    }

    /// The client sends a stanza.
    pub fn says(&mut self, client: Client, xml: &str) {
        self.says_stanza(client, stanza(xml));
    }

    /// The same for a parsed stanza.
    pub fn says_stanza(&mut self, client: Client, stanza: Stanza) {
        // A stream removes internal elements. Requests keep them here, to test that machines check
        // their senders too.
        let stanza = if stanza.is_request() {
            stanza
        } else {
            stanza.without_internal().into_owned()
        };
        let socket = &mut self.sockets[client.0];
        let (Some(account), Some((sid, _))) = (socket.address.clone(), &socket.bound) else {
            panic!("{client:?} is not bound");
        };
        if let Some(counted) = &mut socket.counted {
            counted.sent = counted.sent.wrapping_add(1);
            let word = session::SmEvent::Stanza(counted.sent, stanza);
            return self.handle_sm_event(client, word);
        }
        let input = machine::Input::Client { sid: *sid, stanza };
        self.run_event(Event::Session(account, input));
    }

    /// The stanzas that the client has received since the last call, as a stream writes them.
    pub fn hears(&mut self, client: Client) -> Vec<Stanza> {
        let is_stanza = |message: &mut ToSocket| {
            matches!(message, ToSocket::Stanza(_) | ToSocket::SmStanza(..))
        };
        let heard = self.sockets[client.0].inbox.extract_if(.., is_stanza);
        let stanza = |message| match message {
            ToSocket::Stanza(stanza) | ToSocket::SmStanza(_, stanza) => {
                Some(stanza.without_internal().into_owned())
            }
            _ => None,
        };
        heard.filter_map(stanza).collect()
    }

    /// The same as text.
    pub fn hears_xml(&mut self, client: Client) -> Vec<String> {
        let text = |stanza: Stanza| {
            let mut xml = vec![];
            stanza.write(&mut xml);
            String::from_utf8(xml).expect("XML is text")
        };
        self.hears(client).into_iter().map(text).collect()
    }

    /// The client's connection breaks.
    pub fn leaves(&mut self, client: Client) {
        self.close(client, true);
    }

    /// The client closes its stream in order.
    pub fn closes(&mut self, client: Client) {
        self.close(client, false);
    }

    fn close(&mut self, client: Client, resumable: bool) {
        let socket = &mut self.sockets[client.0];
        if let (Some(account), Some(_)) = (socket.address.clone(), socket.bound.take()) {
            let input = machine::Input::Closed {
                socket: client.socket(),
                resumable,
            };
            self.run_event(Event::Session(account, input));
        }
    }

    /// The client's full JID.
    pub fn jid(&self, client: Client) -> FullJid {
        let (_, jid) = self.sockets[client.0]
            .bound
            .as_ref()
            .expect("the client is bound");
        jid.clone()
    }

    /// How the server ended the client's stream, if it did.
    pub fn ended(&self, client: Client) -> Option<StreamError> {
        self.sockets[client.0].ended.clone()
    }

    /// Why the server bound no resource, if it did not.
    pub fn refused(&self, client: Client) -> Option<StanzaError> {
        self.sockets[client.0].refused.clone()
    }

    /// A stanza arrives from outside; it goes to the account or room it is addressed to.
    pub fn arrives(&mut self, xml: &str) {
        self.arrives_stanza(stanza(xml));
    }

    /// The same for a parsed stanza.
    pub fn arrives_stanza(&mut self, stanza: Stanza) {
        self.route(stanza);
        self.run();
    }

    /// A node sends a request for its administration. Returns the answer, if it comes at once.
    pub fn node_asks(&mut self, request: Stanza) -> Option<Stanza> {
        let node = jid::Jid::new(NODE).expect("the test's JID is valid");
        self.arrives_stanza(request.with_from(node).with_id("node"));
        self.node_answers.pop()
    }

    /// Passes an input to the session of an account.
    pub fn session_input(&mut self, account: &str, input: machine::Input) {
        self.run_event(Event::Session(
            BareJid::new(account).expect("the test's JID is valid"),
            input,
        ));
    }

    /// Passes an input to a room.
    pub fn room_input(&mut self, address: &str, input: room::Input) {
        self.run_event(Event::Room(
            BareJid::new(address).expect("the test's JID is valid"),
            input,
        ));
    }

    /// Forgets these accounts and rooms, and tells no machine.
    pub fn lose_silently(&mut self, lost: &dyn Fn(&BareJid) -> bool) {
        self.sessions.retain(|address, _| !lost(address));
        self.rooms.retain(|address, _| !lost(address));
        self.pubsub_nodes.retain(|address, _| !lost(address));
    }

    /// Tells every machine in memory that these accounts and rooms are lost, and forgets them.
    pub fn lose(&mut self, lost: LostAddresses) {
        self.lose_silently(&*lost);
        for address in self.sessions.keys() {
            self.events.push_back(Event::Session(
                address.clone(),
                machine::Input::AddressesLost(lost.clone()),
            ));
        }
        for address in self.rooms.keys() {
            self.events.push_back(Event::Room(
                address.clone(),
                room::Input::AddressesLost(lost.clone()),
            ));
        }
        self.run();
    }

    /// The session of an account, if it is in memory.
    pub fn session(&self, account: &str) -> Option<&Session> {
        self.sessions
            .get(&BareJid::new(account).ok()?)
            .map(Replicated::machine)
    }

    /// The room of that address, if it is in memory.
    pub fn room(&self, address: &str) -> Option<&Room> {
        self.rooms
            .get(&BareJid::new(address).ok()?)
            .map(Replicated::machine)
    }

    /// From now on the store's answers, and the node's answers to sessions, wait until
    /// [`World::store_answers`].
    pub fn store_waits(&mut self) {
        self.answers = Some(VecDeque::new());
    }

    /// Delivers the delayed answers of the store, and stops delaying. Returns their number.
    pub fn store_answers(&mut self) -> usize {
        let answers = self.answers.take().unwrap_or_default();
        let count = answers.len();
        self.events.extend(answers);
        self.run();
        count
    }

    /// From now on writes of sessions wait until [`World::store_writes`]. Queries are answered.
    pub fn store_is_full(&mut self) {
        self.unwritten = Some(VecDeque::new());
    }

    /// Performs the waiting writes. From now on writes are performed at once.
    pub fn store_writes(&mut self) {
        self.events
            .extend(self.unwritten.take().unwrap_or_default());
        self.run();
    }

    fn run_event(&mut self, event: Event) {
        self.events.push_back(event);
        self.run();
    }

    /// Handles events until none is left, then unloads idle machines.
    fn run(&mut self) {
        let mut steps = 0;
        while let Some(event) = self.events.pop_front() {
            steps += 1;
            assert!(steps < 100_000, "this never ends");
            self.step(event);
        }
        // The date stands still, so a reloaded account would give the number of a sleeping
        // session to a new one.
        let features = &self.features;
        self.sessions
            .retain(|_, it| !it.machine().is_idle() || features.sleeping_devices(it.machine()) > 0);
        self.rooms
            .retain(|_, replicated| !replicated.machine().is_idle());
        self.external.remove_idle();
        self.hosts
            .retain(|_, replicated| !replicated.machine().is_idle());
        self.pubsub_nodes
            .retain(|_, replicated| !replicated.machine().is_idle());
    }

    fn answer(&mut self, event: Event) {
        self.answers
            .as_mut()
            .unwrap_or(&mut self.events)
            .push_back(event);
    }

    fn pubsub_input(&mut self, node: BareJid, input: machine::Input) {
        self.events.push_back(services::event(
            |world| &mut world.pubsub_nodes,
            &node,
            PubsubNode::handle,
            input,
        ));
    }

    fn order(&mut self, account: BareJid, order: Order) {
        if let Some(node) = PubsubNode::entity_for(&account, None, &self.options) {
            return self.pubsub_input(node, machine::Input::Order(order));
        }
        if order == Order::CheckArchive
            && self.options.conference(account.domain().as_str()).is_some()
        {
            return self
                .events
                .push_back(Event::Room(account, room::Input::CheckArchive));
        }
        self.events
            .push_back(Event::Session(account, machine::Input::Order(order)));
    }

    fn fanout(&mut self, stanza: &Stanza, to: Vec<Jid>) {
        for to in to {
            self.route(stanza.clone().with_to(to));
        }
    }

    /// The router: a stanza goes to the owner of its address.
    fn route(&mut self, stanza: Stanza) {
        assert!(
            stanza.from.is_some(),
            "a routed stanza says who sent it: {stanza:?}"
        );
        let Some(to) = stanza.to.clone() else {
            panic!("a routed stanza says where it goes: {stanza:?}")
        };
        if let Some(node) = PubsubNode::entity_for(&to, Some(&stanza), &self.options) {
            return self.pubsub_input(node, machine::Input::Stanza(stanza));
        }
        let domain = to.domain().as_str();
        if to.as_str() == NODE {
            self.node_answers.push(stanza);
        } else if self.options.is_host_address(&to) {
            self.events.push_back(services::event(
                |world| &mut world.hosts,
                &to.to_bare(),
                Host::handle,
                stanza,
            ));
        } else if self.options.domain(domain).is_some() {
            self.route_to_account(to.to_bare(), stanza);
        } else if to.node().is_some() && self.options.conference(domain).is_some() {
            self.events
                .push_back(Event::Room(to.to_bare(), room::Input::Stanza(stanza)));
        } else if self.options.remote(domain).is_some() {
            let entity = crate::external::partition::entity_for(&to, Some(&stanza), &self.options);
            self.events
                .push_back(Event::Session(entity, machine::Input::Stanza(stanza)));
        } else {
            self.outside.push(stanza);
        }
    }

    /// A client that has just logged in requests a session.
    pub fn request_session(
        &mut self,
        account: &BareJid,
        request: machine::SessionRequest,
    ) -> Client {
        let client = Client(self.sockets.len());
        let address = Some(account.clone());
        self.sockets.push(Socket {
            address,
            request: Some(request.clone()),
            ..Socket::default()
        });
        let input = machine::Input::Login {
            socket: client.socket(),
            request,
            instead_of: None,
        };
        self.run_event(Event::Session(account.clone(), input));
        client
    }
}

impl Client {
    /// The id of the connection. All test clients are on node 1.
    fn socket(self) -> SocketId {
        SocketId {
            node: Incarnation(1),
            number: self.0 as u64,
        }
    }
}

fn env<'a>(
    random: &mut u64,
    clocks: Clocks,
    options: &'a Options,
    features: &'a Features,
) -> Env<'a> {
    // Steps of the golden ratio: distinct, and the same in every run.
    *random = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let Clocks { now, date } = clocks;
    Env {
        now,
        date,
        random: *random,
        options,
        features,
        queue: Default::default(),
        arrival: None,
    }
}

fn load<M: Machine>(store: &MemoryStore, address: &BareJid) -> Replicated<M> {
    let is_account = TypeId::of::<M>() == TypeId::of::<Session>();
    let account = is_account.then(|| crate::accounts::stored::look_up(address));
    let queries = account.into_iter().chain(M::load(address));
    let replies = queries
        .map(|query| store.query(&query))
        .collect::<Result<Vec<_>, _>>();
    Replicated::new(
        address.clone(),
        replies.expect("a test fails the store only while machines are in memory"),
    )
}

fn derive(password: &str) -> crate::sasl::Credentials {
    crate::sasl::Credentials::derive(password, [7; 32], 1).expect("tests use simple passwords")
}

/// Whether the stanza is a presence of this type.
pub fn is_presence(stanza: &Stanza, kind: PresenceType) -> bool {
    stanza.kind == Kind::Presence(kind)
}
