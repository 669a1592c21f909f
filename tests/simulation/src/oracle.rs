//! Records sent, acknowledged and received messages, and finds violations. If an acknowledgement
//! was lost, the message may have been handled or not.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use crate::client::Role;
use crate::client::session::{Kind, Message};
use crate::history::History;
use crate::invariant::Invariant;
use crate::network::HostId;
use crate::note;
use crate::store::Store;

/// The present task of the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Clients exchange messages.
    Talk,
    /// Clients are silent.
    Rest,
    /// Each sends a last message to all its receivers, which must arrive.
    Last,
}

/// A session: the client and the number of its session.
type SessionKey = (usize, u32);

/// The oracle of a history.
pub struct Oracle {
    history: History,
    stores: Vec<Store>,
    phase: Cell<Phase>,
    known: RefCell<OracleState>,
}

#[derive(Default)]
struct OracleState {
    sent: BTreeMap<Message, Delivery>,
    /// The received messages of each session, in order.
    received: BTreeMap<SessionKey, Vec<(Message, u32)>>,
    once: BTreeSet<(SessionKey, Message, u32)>,
    last: BTreeMap<(SessionKey, Kind, usize, usize, u32), u32>,
    must: BTreeSet<Message>,
    sessions: BTreeMap<usize, u32>,
    online: BTreeSet<usize>,
    /// When a session entered a room.
    entered: BTreeMap<(SessionKey, usize), Instant>,
    /// When a session entered a room after its last unavailable presence from that room.
    occupant_since: BTreeMap<(SessionKey, usize), Instant>,
    sees: BTreeMap<(usize, usize), BTreeSet<String>>,
    faults: Vec<(Invariant, String)>,
}

/// The progress of one message.
#[derive(Clone, Default)]
pub struct Delivery {
    /// When the message was sent last.
    pub at: Option<Instant>,
    /// The sender's session in which it was sent last.
    pub session: u32,
    /// How often the client has sent it.
    pub attempts: u32,
    /// When the sender got the acknowledgement.
    pub acked: Option<Instant>,
    /// Whether it came back as an error.
    pub refused: bool,
    /// Whether the sender was told to leave the room before it got this message back.
    pub is_sender_put_out: bool,
    /// The clients that have received it, each with the first time.
    pub received: BTreeMap<usize, Instant>,
}

impl Delivery {
    /// Whether the message was acknowledged and not refused.
    pub fn is_accepted(&self) -> bool {
        self.acked.is_some() && !self.refused
    }

    fn receive(&mut self, client: usize) {
        self.received.entry(client).or_insert_with(Instant::now);
    }
}

impl Oracle {
    /// An oracle without records.
    pub fn new(history: History, stores: Vec<Store>) -> Self {
        Self {
            history,
            stores,
            phase: Cell::new(Phase::Talk),
            known: RefCell::default(),
        }
    }

    /// The present task of the clients.
    pub fn phase(&self) -> Phase {
        self.phase.get()
    }

    /// Gives the clients another task.
    pub fn set_phase(&self, phase: Phase) {
        note!(self.history, "phase: {phase:?}");
        self.phase.set(phase);
    }

    /// Records a violation.
    pub fn fault(&self, invariant: Invariant, what: &str) {
        note!(self.history, "!! {invariant:?}: {what}");
        self.known
            .borrow_mut()
            .faults
            .push((invariant, what.to_owned()));
    }

    /// Adds a stanza of a client to the history.
    pub fn note(&self, client: usize, verb: &str, xml: &str) {
        note!(self.history, "u{client} {verb} {xml}");
    }

    /// All violations.
    pub fn faults(&self) -> Vec<(Invariant, String)> {
        self.known.borrow().faults.clone()
    }

    /// A client has a session on a connection.
    pub fn connected(&self, client: usize, node: HostId) {
        note!(self.history, "u{client} is at n{node}");
        self.known.borrow_mut().online.insert(client);
    }

    /// A client has lost its connection.
    pub fn disconnected(&self, client: usize, node: HostId, why: &str) {
        note!(self.history, "u{client} is not at n{node}: {why}");
        self.known.borrow_mut().online.remove(&client);
    }

    /// The number of clients that have a connection.
    pub fn online_count(&self) -> usize {
        self.known.borrow().online.len()
    }

    /// A client has started a session.
    pub fn began(&self, client: usize, session: u32, node: HostId) {
        note!(
            self.history,
            "u{client} begins session {session} at n{node}"
        );
        self.known.borrow_mut().sessions.insert(client, session);
    }

    /// A client has resumed its session.
    pub fn resumed(&self, client: usize, node: HostId, h: u32) {
        note!(self.history, "u{client} resumes at n{node} with h={h}");
    }

    /// A session could not be resumed.
    pub fn session_lost(&self, client: usize, session: u32, why: &str) {
        self.fault(
            Invariant::SessionSurvives,
            &format!("session {session} of u{client}: {why}"),
        );
    }

    /// A message was sent, or sent again in another session.
    pub fn sent(&self, message: &Message, session: u32) {
        note!(
            self.history,
            "u{} sends {}",
            message.from,
            message.id(session)
        );
        let mut known = self.known.borrow_mut();
        let delivery = known.sent.entry(message.clone()).or_default();
        (delivery.at, delivery.session) = (Some(Instant::now()), session);
        delivery.attempts += 1;
    }

    /// The message must arrive.
    pub fn must_arrive(&self, message: &Message) {
        self.known.borrow_mut().must.insert(message.clone());
    }

    /// The server has acknowledged the message.
    pub fn acknowledged(&self, message: &Message, session: u32) {
        note!(
            self.history,
            "u{} is acknowledged {}",
            message.from,
            message.id(session)
        );
        self.known
            .borrow_mut()
            .sent
            .entry(message.clone())
            .or_default()
            .acked = Some(Instant::now());
    }

    /// The message came back as an error. This is a violation if the sender had
    /// the right to send it.
    pub fn refused(&self, message: &Message, why: &str, may_speak: bool) {
        self.known
            .borrow_mut()
            .sent
            .entry(message.clone())
            .or_default()
            .refused = true;
        let needed_store = why.contains("type='wait'") && self.has_store_failed_since(message);
        if may_speak && !needed_store {
            self.fault(
                Invariant::NotRefused,
                &format!("{} came back: {why}", message.id(0)),
            );
        }
    }

    /// Whether the store has failed after the message was sent.
    fn has_store_failed_since(&self, message: &Message) -> bool {
        self.stores.iter().filter_map(Store::failed_at).max()
            > self
                .known
                .borrow()
                .sent
                .get(message)
                .and_then(|delivery| delivery.at)
    }

    /// A client has received a message from offline storage. Newer messages overtake it if it
    /// cannot be read, so its position is only checked if the store has not failed.
    pub fn received_stored(&self, client: usize, session: u32, message: &Message, of: u32) {
        let entry = ((client, session), message.clone(), of);
        if !self.has_store_failed_since(message) || !self.known.borrow_mut().once.insert(entry) {
            return self.received(client, session, message, of);
        }
        note!(
            self.history,
            "u{client} receives {} from the store",
            message.id(of)
        );
        self.known
            .borrow_mut()
            .sent
            .entry(message.clone())
            .or_default()
            .receive(client);
    }

    /// A client has received a message, which its sender sent in session `of`.
    pub fn received(&self, client: usize, session: u32, message: &Message, of: u32) {
        note!(self.history, "u{client} receives {}", message.id(of));
        let key = (client, session);
        let mut doubled = false;
        let mut late = None;
        {
            let mut known = self.known.borrow_mut();
            known
                .sent
                .entry(message.clone())
                .or_default()
                .receive(client);
            if known.once.insert((key, message.clone(), of)) {
                known
                    .received
                    .entry(key)
                    .or_default()
                    .push((message.clone(), of));
                let line = (key, message.kind.clone(), message.from, message.to, of);
                late = known
                    .last
                    .insert(line, message.number)
                    .filter(|last| *last > message.number);
            } else {
                doubled = true;
            }
        }
        let id = message.id(of);
        if doubled {
            self.fault(
                Invariant::NotDoubled,
                &format!("u{client} receives {id} twice in session {session}"),
            );
        }
        if let Some(last) = late {
            self.fault(
                Invariant::PairOrder,
                &format!("u{client} receives {id} after number {last}"),
            );
        }
    }

    /// A client has received the chat state that precedes this message.
    pub fn received_chat_state(&self, client: usize, session: u32, message: &Message, of: u32) {
        let conversation = ((client, session), Kind::Chat, message.from, message.to, of);
        let last = self.known.borrow().last.get(&conversation).copied();

        if last.is_some_and(|last| last >= message.number) {
            let what = format!(
                "u{client} receives the chat state of {} after that message",
                message.id(of)
            );
            self.fault(Invariant::ChatStateOrder, &what);
        }
    }

    /// A client has entered a room.
    pub fn entered(&self, client: usize, session: u32, room: usize) {
        let mut known = self.known.borrow_mut();
        known
            .entered
            .entry(((client, session), room))
            .or_insert_with(Instant::now);
        known
            .occupant_since
            .entry(((client, session), room))
            .or_insert_with(Instant::now);
    }

    /// A client has received its own unavailable presence from a room. It may have asked to
    /// enter again already.
    pub fn occupancy_ended(&self, client: usize, session: u32, room: usize) {
        self.known
            .borrow_mut()
            .occupant_since
            .remove(&((client, session), room));
    }

    /// A client was told that it is not in a room any more.
    pub fn put_out(&self, client: usize, room: usize, why: &str) {
        self.known
            .borrow_mut()
            .entered
            .retain(|((who, _), of), _| (*who, *of) != (client, room));
        for (message, delivery) in &mut self.known.borrow_mut().sent {
            if message.kind == Kind::Room && (message.from, message.to) == (client, room) {
                delivery.is_sender_put_out |= !delivery.received.contains_key(&client);
            }
        }

        self.fault(
            Invariant::RoomSurvives,
            &format!("u{client} is put out of r{room}: {why}"),
        );
    }

    /// The occupants that a client sees in a room.
    pub fn sees(&self, client: usize, room: usize, occupants: BTreeSet<String>) {
        self.known
            .borrow_mut()
            .sees
            .insert((client, room), occupants);
    }

    /// The messages that were acknowledged and not refused.
    pub fn accepted(&self) -> Vec<Message> {
        let known = self.known.borrow();
        let acknowledged = known
            .sent
            .iter()
            .filter(|(_, delivery)| delivery.is_accepted());
        acknowledged.map(|(message, _)| message.clone()).collect()
    }

    /// All messages that were sent.
    pub fn deliveries(&self) -> BTreeMap<Message, Delivery> {
        self.known.borrow().sent.clone()
    }

    /// The number of the last session of a client.
    pub fn last_session(&self, client: usize) -> u32 {
        self.known
            .borrow()
            .sessions
            .get(&client)
            .copied()
            .unwrap_or_default()
    }

    /// The messages of a kind that each session of a client has received, in order.
    pub fn received_by(&self, client: usize, kind: &Kind) -> Vec<Vec<(Message, u32)>> {
        let known = self.known.borrow();
        let sessions = known.received.iter().filter(|((who, _), _)| *who == client);
        let of_kind = |received: &Vec<(Message, u32)>| {
            received
                .iter()
                .filter(|(message, _)| message.kind == *kind)
                .cloned()
                .collect()
        };
        sessions.map(|(_, received)| of_kind(received)).collect()
    }

    /// Whether all messages that must arrive have arrived.
    pub fn is_served(&self, roles: &[Role]) -> bool {
        let known = self.known.borrow();
        known
            .must
            .iter()
            .all(|message| known.missing(message, roles).is_empty())
    }

    /// Looks for violations at the end.
    pub fn judge(&self, roles: &[Role]) {
        let mut found = vec![];
        {
            let known = self.known.borrow();
            known.judge_kept(roles, &mut found);
            known.judge_gaps(&mut found);
            known.judge_rooms(roles, &mut found);
            for message in &known.must {
                let missing = known.missing(message, roles);
                if !missing.is_empty() {
                    let what = format!("{} does not reach {missing:?}", message.id(0));
                    found.push((Invariant::ServiceReturns, what));
                }
            }
            for role in roles
                .iter()
                .filter(|role| !known.online.contains(&role.number))
            {
                found.push((
                    Invariant::ServiceReturns,
                    format!("u{} is not connected", role.number),
                ));
            }
        }
        for (invariant, what) in found.iter() {
            self.fault(*invariant, what);
        }
    }
}

impl OracleState {
    /// The receivers that have not received a message.
    fn missing(&self, message: &Message, roles: &[Role]) -> Vec<usize> {
        let received = self.sent.get(message).map(|delivery| &delivery.received);
        let receivers: Vec<usize> = match message.kind {
            Kind::Chat => vec![message.to],
            Kind::Room => roles
                .iter()
                .filter(|role| role.rooms.contains(&message.to))
                .map(|role| role.number)
                .collect(),
        };
        receivers
            .into_iter()
            .filter(|client| received.is_none_or(|received| !received.contains_key(client)))
            .collect()
    }

    fn judge_kept(&self, roles: &[Role], found: &mut Vec<(Invariant, String)>) {
        for (message, delivery) in self
            .sent
            .iter()
            .filter(|(_, delivery)| delivery.is_accepted())
        {
            let mut missing = self.missing(message, roles);
            if message.kind == Kind::Room {
                // A client that entered later does not receive the message.
                missing.retain(|client| {
                    let key = (
                        *client,
                        self.sessions.get(client).copied().unwrap_or_default(),
                    );
                    self.entered
                        .get(&(key, message.to))
                        .is_some_and(|entered| Some(*entered) < delivery.at)
                });
            }
            if !missing.is_empty() {
                found.push((
                    Invariant::Kept,
                    format!(
                        "{} was acknowledged, and not received by {missing:?}",
                        message.id(0)
                    ),
                ));
            }
        }
    }

    /// Finds acknowledged messages that a session has missed between two others of the same sender.
    fn judge_gaps(&self, found: &mut Vec<(Invariant, String)>) {
        for (session, received) in &self.received {
            let client = session.0;
            let mut previous = BTreeMap::new();

            for (message, of) in received {
                let conversation = (&message.kind, message.from, message.to, of);
                let Some(before) = previous.insert(conversation, message.number) else {
                    continue;
                };

                for number in before + 1..message.number {
                    let skipped = Message {
                        number,
                        ..message.clone()
                    };
                    let Some(delivery) = self.sent.get(&skipped) else {
                        continue;
                    };
                    // A client that was told of its removal from the room expects the gap.
                    let entered = self.occupant_since.get(&(*session, message.to));
                    let is_due = message.kind == Kind::Chat
                        || entered.is_some_and(|at| Some(*at) < delivery.at);

                    if is_due && delivery.is_accepted() && !delivery.received.contains_key(&client)
                    {
                        found.push((
                            Invariant::NoGap,
                            format!("u{client} misses {}", skipped.id(*of)),
                        ));
                    }
                }
            }
        }
    }

    fn judge_rooms(&self, roles: &[Role], found: &mut Vec<(Invariant, String)>) {
        let rooms: BTreeSet<usize> = roles
            .iter()
            .flat_map(|role| role.rooms.iter().copied())
            .collect();
        for room in rooms {
            let members: Vec<usize> = roles
                .iter()
                .filter(|role| role.rooms.contains(&room))
                .map(|role| role.number)
                .collect();
            let nicks: BTreeSet<String> =
                members.iter().map(|client| format!("u{client}")).collect();
            for client in &members {
                let seen = self.sees.get(&(*client, room)).cloned().unwrap_or_default();
                if seen != nicks {
                    found.push((
                        Invariant::Membership,
                        format!("u{client} sees {seen:?} in r{room}, not {nicks:?}"),
                    ));
                }
            }
            self.judge_order(room, found);
        }
    }

    /// Two sessions that both received the same messages received them in the same order.
    fn judge_order(&self, room: usize, found: &mut Vec<(Invariant, String)>) {
        let of_room = |all: &Vec<(Message, u32)>| -> Vec<(Message, u32)> {
            all.iter()
                .filter(|(message, _)| message.kind == Kind::Room && message.to == room)
                .cloned()
                .collect()
        };
        let lines: Vec<(&SessionKey, Vec<(Message, u32)>)> = self
            .received
            .iter()
            .map(|(key, all)| (key, of_room(all)))
            .collect();
        for (at, (one, first)) in lines.iter().enumerate() {
            let places: BTreeMap<&(Message, u32), usize> = first
                .iter()
                .enumerate()
                .map(|(place, received)| (received, place))
                .collect();
            for (other, second) in &lines[at + 1..] {
                let both: Vec<usize> = second
                    .iter()
                    .filter_map(|received| places.get(received).copied())
                    .collect();
                if let Some(turn) = both.windows(2).position(|two| two[0] > two[1]) {
                    let what = format!(
                        "{one:?} and {other:?} receive {} in r{room} at different places",
                        first[both[turn]].0.id(first[both[turn]].1)
                    );
                    found.push((Invariant::RoomOrder, what));
                }
            }
        }
    }
}
