//! Test clients with managed streams (XEP-0198), and the clock of the [`World`].

use std::iter::repeat;

use jid::BareJid;

use super::{Client, Event, Socket, World};
use crate::machine::{self, Clocks, ClusterTime, Machine, Resumption, SocketId, ToSocket};
use crate::pubsub::PubsubNode;
use crate::session::{self, SmEvent};

/// The counters of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SmCounts {
    /// The number of sent stanzas.
    pub sent: u32,
    /// The number of received stanzas.
    pub received: u32,
}

impl World {
    /// The client enables stream management. Returns the id and the time limit in
    /// seconds for resumption.
    pub fn enables(
        &mut self,
        client: Client,
        resume: bool,
        max: Option<u32>,
    ) -> (Option<String>, u32) {
        self.handle_sm_event(client, SmEvent::Enable { resume, max });
        let enabled = self
            .takes(client)
            .into_iter()
            .find_map(|message| match message {
                ToSocket::Enabled { id, max } => Some((id, max)),
                _ => None,
            });
        enabled.expect("the stream is managed")
    }

    /// The client acknowledges the stanzas up to `h`.
    pub fn acks(&mut self, client: Client, h: u32) {
        self.handle_sm_event(client, SmEvent::Acked(h));
    }

    /// The client asks how many of its stanzas were handled. Stanzas received before are removed.
    pub fn requests_ack(&mut self, client: Client) -> Option<u32> {
        let said = self.counted(client)?.sent;
        self.handle_sm_event(client, SmEvent::AckRequested(said));
        self.takes(client)
            .into_iter()
            .find_map(|message| match message {
                ToSocket::Ack(h) => Some(h),
                _ => None,
            })
    }

    /// The counters of a managed client.
    pub fn counted(&self, client: Client) -> Option<SmCounts> {
        self.sockets[client.0].counted
    }

    /// A client that has just logged in requests to resume a session; see
    /// [`World::resumed`] for the result.
    pub fn resumes(&mut self, account: &str, id: &str, h: u32) -> Client {
        let account = BareJid::new(account).expect("the test's JID is valid");
        self.request_session(
            &account,
            machine::SessionRequest::Resume {
                id: id.to_owned(),
                h,
            },
        )
    }

    /// The result of the resumption. The error contains the number of handled
    /// stanzas if it is known.
    pub fn resumed(&self, client: Client) -> Option<Result<Resumption, Option<u32>>> {
        self.sockets[client.0].resumed.clone()
    }

    /// The client sends an element that is not a stanza.
    pub fn handle_sm_event(&mut self, client: Client, event: SmEvent) {
        let socket = &self.sockets[client.0];
        let (Some(account), Some((sid, _))) = (socket.address.clone(), &socket.bound) else {
            panic!("{client:?} is not bound");
        };
        let input = machine::Input::SmEvent {
            sid: *sid,
            socket: client.socket(),
            event,
        };
        self.run_event(Event::Session(account, input));
    }

    /// Takes all messages that the client's connection has received since the last call.
    pub fn takes(&mut self, client: Client) -> Vec<ToSocket> {
        std::mem::take(&mut self.sockets[client.0].inbox)
    }

    /// The first message from the session that the test has not taken yet.
    pub fn takes_next(&mut self, client: Client) -> Option<ToSocket> {
        let message = &mut self.sockets[client.0].inbox;
        (!message.is_empty()).then(|| message.remove(0))
    }

    /// From now on the client does not read, so its connection reports nothing as written.
    pub fn stops_reading(&mut self, client: Client) {
        self.sockets[client.0].is_slow = true;
    }

    /// Delivers a message of a session to a connection.
    pub(super) fn send_to_socket(&mut self, socket_id: SocketId, what: ToSocket) {
        let socket =
            &mut self.sockets[usize::try_from(socket_id.number).expect("the world's own number")];
        socket.count(&what);
        match &what {
            ToSocket::Bound { sid, jid, .. } => socket.bound = Some((*sid, jid.clone())),
            ToSocket::Refused(error) => socket.refused = Some(error.clone()),
            ToSocket::End(error) | ToSocket::Interrupt(error) => socket.ended = Some(error.clone()),
            ToSocket::HeldBy(holder) => {
                let (Some(account), Some(request)) =
                    (socket.address.clone(), socket.request.clone())
                else {
                    return;
                };
                let input = machine::Input::Login {
                    socket: socket_id,
                    request,
                    instead_of: Some(*holder),
                };
                return self.events.push_back(Event::Session(account, input));
            }
            // The client reads at once. A managed client acknowledges when the test requests it.
            ToSocket::ReportWritten(id) => {
                let (Some(account), Some((sid, _)), None) =
                    (&socket.address, &socket.bound, &socket.counted)
                else {
                    return;
                };
                if !socket.is_slow {
                    let event = session::SmEvent::Written(*id);
                    let input = machine::Input::SmEvent {
                        sid: *sid,
                        socket: socket_id,
                        event,
                    };
                    return self
                        .events
                        .push_back(Event::Session(account.clone(), input));
                }
            }
            _ => {}
        }
        socket.inbox.push(what);
    }

    /// The cluster time and the date.
    pub fn clocks(&self) -> Clocks {
        Clocks {
            now: ClusterTime(self.now.0 + self.time_offset),
            date: self.now,
        }
    }

    /// Sets the wall clock forward or back. No time passes.
    pub fn step_clock(&mut self, seconds: i64) {
        self.now.0 = self.now.0.saturating_add_signed(seconds * 1_000);
        self.time_offset = self.time_offset.saturating_add_signed(-seconds * 1_000);
    }

    /// Advances the clock, and runs the timers that are due.
    pub fn wait(&mut self, seconds: u64) {
        let until = ClusterTime(self.clocks().now.0 + seconds * 1_000);
        loop {
            let sessions = self
                .sessions
                .iter()
                .map(|(address, replicated)| (replicated.machine().next_timer(), address));
            let rooms = self
                .rooms
                .iter()
                .map(|(address, replicated)| (replicated.machine().next_timer(), address));
            let hosts = self
                .hosts
                .iter()
                .map(|(address, replicated)| (replicated.machine().next_timer(), address));
            let alarms = sessions
                .chain(hosts)
                .chain(self.external.timers())
                .zip(repeat(false))
                .chain(rooms.zip(repeat(true)));
            let alarms = alarms
                .filter_map(|((alarm, address), is_room)| Some((alarm?, address.clone(), is_room)));
            let Some((alarm, address, is_room)) =
                alarms.min().filter(|(alarm, ..)| *alarm <= until)
            else {
                break;
            };
            self.now = self.now.max(self.clocks().date_of(alarm));
            self.run_event(if is_room {
                Event::RoomTimer(address)
            } else {
                Event::SessionTimer(address)
            });
        }
        self.now = self.clocks().date_of(until);
        // The timers of nodes only release memory, so their order does not matter.
        let nodes = self.pubsub_nodes.iter();
        let due = nodes.filter(|(_, node)| {
            node.machine()
                .next_timer()
                .is_some_and(|alarm| alarm <= until)
        });
        for address in Vec::from_iter(due.map(|(address, _)| address.clone())) {
            self.service_step(
                |world| &mut world.pubsub_nodes,
                &address,
                Box::new(PubsubNode::on_timer),
            );
            self.run();
        }
    }
}

impl Socket {
    /// Updates the counters and the resumption state for a message of the session.
    pub(super) fn count(&mut self, message: &ToSocket) {
        match message {
            ToSocket::Enabled { .. } => self.counted = Some(SmCounts::default()),
            ToSocket::Bound {
                inline: Some(inline),
                ..
            } if inline.contains("<enabled ") => {
                self.counted = Some(SmCounts::default());
            }
            ToSocket::Resumed(how) => {
                self.counted = Some(SmCounts {
                    sent: how.handled,
                    received: how.sent,
                });
                self.bound = Some((how.sid, how.jid.clone()));
                self.resumed = Some(Ok((**how).clone()));
            }
            ToSocket::NotResumed(h) => self.resumed = Some(Err(*h)),
            ToSocket::SmStanza(number, _) => {
                let counted = self
                    .counted
                    .as_mut()
                    .expect("only a managed client's stanzas have numbers");
                counted.received = counted.received.wrapping_add(1);
                assert_eq!(counted.received, *number, "no number is left out");
            }
            _ => {}
        }
    }
}
