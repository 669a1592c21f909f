//! One record of each kind, with all of its fields set.

use jid::{BareJid, FullJid, Jid};
use muster_cluster::handover::Transfer;
use muster_cluster::{Epoch, Incarnation, Slot};
use muster_proto::component::{self, Component, ComponentConnection, RequestChange};
use muster_proto::external::partition::{Origin, PartitionMessage};
use muster_proto::external::{self, Protocol};
use muster_proto::groups::{Member, MemberList};
use muster_proto::hooks::{FeatureChange, States};
use muster_proto::host::Host;
use muster_proto::machine::{
    self, ClusterTime, Input, Machine, OpenRequest, Order, Resumption, SessionId, SessionRequest,
    SocketId, StanzaKey, Timestamp, ToSocket, Undo,
};
use muster_proto::pubsub::{Nodes, PubsubNode};
use muster_proto::remote_domain::{Direction, RemoteDomain};
use muster_proto::room::affiliations::{Affiliation, Entry, Role};
use muster_proto::room::config::Config;
use muster_proto::room::history::HistoryEntry;
use muster_proto::room::occupants::{Occupant, OccupantSession};
use muster_proto::room::{self, Room, Subject};
use muster_proto::session::offline::OFFLINE;
use muster_proto::session::resources::Resource;
use muster_proto::session::roster::ListUpdate;
use muster_proto::session::stream_management::ExpiredResource;
use muster_proto::session::{self, Session, SmEvent, roster};
use muster_proto::sm_queue::{Detached, SmQueue, UnackedStanza};
use muster_proto::stanza::{Condition, Stanza};
use muster_proto::store::Write;
use muster_proto::stream::{StreamCondition, StreamError};
use muster_proto::testing::stanza;
use muster_proto::write_queue::QueueState;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Record;
use crate::delivery::completion::{IdempotencyKey, InputOrigin};
use crate::delivery::tracker::{DeliveryTracker, Difference, Item, PendingEffects, TrackerDelta};
use crate::kinds::EntityKind;
use crate::message::batch::{Acks, Batch, ClientAck};
use crate::message::body::DecodedBody;
use crate::message::{LostState, NodeMessage, ReplicaError, RoutedMessage};
use crate::requests::{RequestError, RequestMessage};

const ROMEO: &str = "romeo@montague.lit/orchard";
const JULIET: &str = "juliet@capulet.lit/balcony";
const ROOM: &str = "coven@conference.capulet.lit/thirdwitch";
const SOCKET: SocketId = SocketId {
    node: Incarnation(1_700_000_000_000_001),
    number: 300,
};
const INPUT_ORIGIN: InputOrigin = InputOrigin {
    socket: SOCKET,
    number: 2,
};
const DATE: Timestamp = Timestamp(1_700_000_000_000);
const AT: ClusterTime = ClusterTime::from_millis(1_700_000_000_000);

fn full(text: &str) -> FullJid {
    FullJid::new(text).unwrap()
}

fn bare(text: &str) -> BareJid {
    full(text).to_bare()
}

pub(super) fn message() -> Stanza {
    let xml = format!(
        "<message from='{ROMEO}' to='{JULIET}' id='m1' type='chat' xml:lang='it'><body>Buona notte</body></message>"
    );
    stanza(&xml)
}

fn presence() -> Stanza {
    stanza(&format!(
        "<presence from='{JULIET}'><show>away</show><priority>5</priority></presence>"
    ))
}

fn iq() -> Stanza {
    stanza(&format!(
        "<iq from='{ROMEO}' to='capulet.lit' id='i1' type='get'><ping xmlns='urn:xmpp:ping'/></iq>"
    ))
}

/// A record with private fields.
fn from_json<T: DeserializeOwned>(value: Value) -> T {
    // A change of a feature can be decoded only after its state type is registered.
    drop(muster_proto::hooks::Features::new(muster_features::all()));
    serde_json::from_value(value).unwrap()
}

/// A change to the state of a feature.
fn blocks() -> Value {
    json!({ "name": "blocking", "what": { "Change": r#"{"Block":["tybalt@capulet.lit"]}"# } })
}

/// The state of a feature that this version does not have.
fn unknown() -> Value {
    json!({ "name": "of-a-later-version", "what": { "Replace": r#"{"all":1}"# } })
}

fn invitation(invitee: &str) -> Value {
    json!({ "invitee": invitee, "inviter": "juliet@capulet.lit" })
}

fn key() -> Option<IdempotencyKey> {
    Some(
        IdempotencyKey::from_parts(77, 70_000)
            .with_watermark(69_000)
            .repeated(500),
    )
}

pub(super) fn writes() -> Vec<Write> {
    let key = || OFFLINE.key("juliet@capulet.lit");
    vec![
        Write::Put(key(), b"{}".to_vec()),
        Write::SetField(key(), "field".into(), b"value".to_vec()),
        Write::RemoveField(key(), "field".into()),
        Write::Append(key(), 5, b"entry".to_vec()),
        Write::Trim(key(), 5),
        Write::RemoveEntry(key(), 5),
        Write::Remove(key()),
        Write::swap(key(), Some(b"old".to_vec()), b"new".to_vec()),
    ]
}

const ORIGIN: Origin = Origin {
    partition: 1,
    sid: SessionId(2),
    number: 3,
};

pub(super) fn orders() -> Vec<Order> {
    let error = muster_proto::stanza::Condition::RemoteServerTimeout.into();
    vec![
        Order::Remove,
        Order::EndStreams,
        Order::EndResource("balcony".into()),
        Order::Unreachable(machine::Unreachable {
            from: "capulet.lit".into(),
            error,
        }),
        Order::Revoke(muster_proto::accounts::Revocation {
            device: Some("phone".into()),
            except: Some(SessionId(5)),
            until: Some(muster_proto::machine::Timestamp(7)),
        }),
        Order::Forget(bare(JULIET)),
        Order::LogOut("phone".into()),
        Order::Relocate,
        Order::CheckArchive,
        Order::Partition(Box::new(PartitionMessage::Opened(1, SOCKET, "name".into()))),
        Order::Partition(Box::new(PartitionMessage::Closed(SOCKET))),
        Order::Partition(Box::new(PartitionMessage::Query(1))),
        Order::Partition(Box::new(PartitionMessage::Relay(SOCKET, ORIGIN, iq()))),
        Order::Partition(Box::new(PartitionMessage::Acked(ORIGIN))),
        Order::CheckSessions,
        Order::CheckState(muster_proto::accounts::StateChange(7)),
        Order::RestoreContact(Box::new(
            muster_proto::accounts::restored_contacts::RestoredContact {
                account: bare(JULIET),
                receiver_generation: Some(7),
                item: Default::default(),
            },
        )),
    ]
}

pub(super) fn items() -> Vec<Item> {
    let nodes = FeatureChange::new::<Nodes>(&Default::default());
    let mut items: Vec<Item> = orders()
        .into_iter()
        .map(|order| Item::Order(bare(JULIET), order))
        .collect();
    items.extend([
        Item::Route(message()),
        Item::Fanout(presence(), vec![Jid::new(ROMEO).unwrap()]),
        Item::Store(writes()),
        Item::LongFanout(
            message(),
            Difference::between(
                &[bare(JULIET).into()],
                &[bare(JULIET).into(), Jid::new(ROMEO).unwrap()],
            ),
        ),
        Item::Request(Box::new(OpenRequest {
            stanza: iq(),
            first_write: Some(7),
            undo: vec![
                Undo::Nodes(nodes.clone()),
                Undo::State(nodes, vec![1]),
                Undo::Contact(
                    bare(JULIET),
                    Box::new([(Some(Default::default()), Some(presence())), (None, None)]),
                ),
            ],
        })),
        Item::Response(
            SOCKET,
            StanzaKey {
                source: 1,
                number: 2,
                watermark: 1,
                failovers: 3,
            },
            iq(),
        ),
    ]);
    items
}

fn delta() -> TrackerDelta {
    TrackerDelta {
        pending_earlier: vec![],
        seen_earlier: key().into_iter().collect(),
        seen: key(),
        pending: Some(PendingEffects {
            number: 9,
            at: 500,
            key: Some(IdempotencyKey::single(3)),
            items: items(),
        }),
        done: vec![7, 8],
        copies: Some(Some(Box::new(crate::delivery::tracker::CopyHolders {
            owner: Incarnation(3),
            clients: [(SessionId(1), SOCKET)].into(),
        }))),
    }
}

fn tracker() -> DeliveryTracker {
    let mut tracker = DeliveryTracker::default();
    tracker.apply(delta(), AT);
    tracker
}

fn managed() -> SmQueue {
    let queued = UnackedStanza {
        stanza: message(),
        at: AT,
        copy_group: 3,
        offline_id: 0,
    };
    SmQueue {
        nonce: 11,
        resume_seconds_max: 600,
        inbound_handled: 12,
        sent: 13,
        bytes: 280,
        queue: [queued].into(),
        detached: Some(Detached {
            until: AT,
            sent: 12,
        }),
        ..SmQueue::default()
    }
}

pub(super) fn session_changes() -> Vec<session::Change> {
    let list = |it| {
        MemberList::new(
            "house".into(),
            "House".into(),
            vec![Member::from(bare(it)).into()],
        )
    };
    use session::Change;
    let resource = |sid, jid| Resource {
        sid,
        jid: full(jid),
        socket: SOCKET,
        presence: Some(presence()),
        priority: 5,
        interested: true,
        directed: vec![Jid::new(ROOM).unwrap()],
        managed: Some(Box::new(managed())),
        features: States::default(),
    };
    let item = roster::Item {
        name: Some("Romeo".into()),
        groups: ["Friends".to_owned()].into(),
        to: true,
        from: true,
        ask: false,
        approved: true,
    };
    let ended = ExpiredResource {
        sid: SessionId(1),
        nonce: 2,
        handled: 3,
        until: AT,
    };
    vec![
        Change::Removed,
        Change::Exists,
        Change::Bound(resource(SessionId(1), "juliet@capulet.lit/chamber"), false),
        Change::Unbound(SessionId(1)),
        Change::Bound(resource(SessionId(2), JULIET), false),
        Change::Managed(SessionId(2), managed()),
        Change::InboundHandled(SessionId(2), 14),
        Change::Sent(
            SessionId(2),
            UnackedStanza {
                stanza: message(),
                at: AT,
                copy_group: 4,
                offline_id: 0,
            },
        ),
        Change::Acked(SessionId(2), 13),
        Change::SharedReceived(3),
        Change::Attached(SessionId(2), SOCKET, 13),
        Change::Detached(
            SessionId(2),
            Detached {
                until: AT,
                sent: 14,
            },
        ),
        Change::ExpiredPruned(AT),
        Change::Expired(ended),
        Change::Presence(SessionId(2), Some((presence(), 5))),
        Change::Interested(SessionId(2)),
        Change::Directed(SessionId(2), Jid::new(ROOM).unwrap(), true),
        Change::Item(bare(ROMEO), Some(item)),
        Change::Request(bare(ROMEO), Some(stanza("<presence type='subscribe'/>"))),
        Change::OfflineStored(1_700_000_000_000_000),
        Change::OfflineStored(1_700_000_000_000_001),
        Change::OfflineConfirmed(5),
        Change::OfflineRequeued(0),
        Change::OfflineSent(1, 1_700_000_000_000_000),
        Change::OfflineBypassed,
        Change::InputRecorded,
        Change::Archived(1_700_000_000_000_002),
        from_json(json!({ "Feature": blocks() })),
        from_json(json!({ "ClientFeature": [2, unknown()] })),
        from_json(
            json!({ "ClientFeature": [2, { "name": "delayed", "what": { "Stanza": presence() } }] }),
        ),
        Change::Shared(vec![
            ListUpdate::New(list(ROMEO)),
            ListUpdate::New(list(JULIET)),
        ]),
        Change::Shared(vec![
            ListUpdate::Kept(1),
            ListUpdate::Patched(0, list(JULIET).patch_from(&list(ROMEO))),
        ]),
    ]
}

/// A session after all sample changes.
pub(super) fn session() -> Session {
    let mut session = Session::new(bare(JULIET));
    for change in session_changes() {
        session.apply(change);
    }
    session
}

pub(super) fn room_changes() -> Vec<room::Change> {
    use room::Change;
    let config = Config {
        name: "A Dark Cave".into(),
        password: Some("x".into()),
        ..Config::default()
    };
    let seat = |jid| OccupantSession {
        jid: full(jid),
        presence: presence(),
    };
    let occupant = Occupant {
        is_hidden: false,
        jid: full(ROOM),
        user: bare(JULIET),
        affiliation: Affiliation::Member,
        role: Role::Participant,
        sessions: vec![seat("juliet@capulet.lit/chamber"), seat(JULIET)],
    };
    let entry = Entry {
        affiliation: Affiliation::Admin,
        nick: Some("witch".into()),
        reason: Some("why".into()),
        self_registered: false,
        granted_by: None,
    };
    vec![
        Change::Destroyed,
        Change::Created {
            config: config.clone(),
            locked: true,
        },
        Change::Entered(occupant),
        Change::Presence(full(JULIET), presence()),
        Change::Left(full("juliet@capulet.lit/chamber")),
        Change::Renamed(
            "thirdwitch".into(),
            full("coven@conference.capulet.lit/oldhag"),
        ),
        Change::AffiliationAndRole("oldhag".into(), Affiliation::Owner, Role::Moderator),
        Change::Affiliation(bare(ROMEO), Some(entry)),
        Change::Configured(config),
        Change::Subject(Subject {
            message: Some(message()),
            at: Some(DATE),
        }),
        Change::MessageAdded(HistoryEntry {
            id: 1_700_000_000_000_000,
            at: DATE,
            stanza: message(),
        }),
        Change::Trimmed,
        from_json(json!({ "Feature": unknown() })),
        Change::OpensAt(Some(AT)),
        from_json(json!({ "Invited": invitation("tybalt@capulet.lit") })),
        from_json(json!({ "Invited": invitation("nurse@capulet.lit") })),
        from_json(json!({ "InvitationClosed": invitation("nurse@capulet.lit") })),
        Change::Replaced(HistoryEntry {
            id: 1_700_000_000_000_000,
            at: DATE,
            stanza: message(),
        }),
        Change::InputRecorded,
    ]
}

/// A room after all sample changes.
pub(super) fn room() -> Room {
    let mut room = Room::new(bare(ROOM));
    for change in room_changes() {
        room.apply(change);
    }
    room
}

/// The changes of a domain whose connections have this state.
fn external_changes<P: Protocol>(state: P, changes: [P::Change; 2]) -> Vec<external::Change<P>> {
    use external::Change;
    let mut all = vec![
        Change::Added(SessionId(1), SOCKET, state.clone()),
        Change::Removed(SessionId(1)),
        Change::Added(SessionId(2), SOCKET, state),
        Change::Attached(SessionId(2), SessionId(3), SOCKET),
        Change::Sent(SessionId(3), message(), AT),
        Change::Sent(SessionId(3), iq(), AT),
        Change::Relayed(SessionId(3), ORIGIN),
        Change::HeldBy(SessionId(3), 1),
        Change::Acked(SessionId(3), 1),
        Change::InboundHandled(SessionId(3), 4),
        Change::Detached(SessionId(3), Detached { until: AT, sent: 2 }),
        Change::InputRecorded,
    ];
    all.extend(changes.map(|change| Change::State(SessionId(3), change)));
    all
}

pub(super) fn remote_domain_changes() -> Vec<external::Change<Direction>> {
    let local = || "capulet.lit".into();
    external_changes(
        Direction::Inbound,
        [
            Direction::Outbound(local()),
            Direction::Bidirectional(local()),
        ],
    )
}

fn component_changes() -> Vec<external::Change<ComponentConnection>> {
    let changes = [
        RequestChange::answered(&iq()),
        RequestChange::Sent(component::Request::of(&iq()).unwrap()),
    ];
    external_changes(ComponentConnection::new(7), changes)
}

pub(super) fn asks() -> Vec<SessionRequest> {
    vec![
        SessionRequest::Bind {
            resource: Some("balcony".into()),
            anonymous: true,
            inline: Some("<bind xmlns='urn:xmpp:bind:0'/>".into()),
        },
        SessionRequest::Resume {
            id: "AAAA".into(),
            h: 5,
        },
        SessionRequest::Server(Direction::Inbound),
        SessionRequest::Component,
    ]
}

pub(super) fn words() -> Vec<SmEvent> {
    vec![
        SmEvent::Enable {
            resume: true,
            max: Some(600),
        },
        SmEvent::Stanza(3, message()),
        SmEvent::Answered(4, Some(iq())),
        SmEvent::Acked(5),
        SmEvent::AckRequested(6),
        SmEvent::Active(true),
        SmEvent::Written(7),
        SmEvent::Closing,
    ]
}

pub(super) fn to_socket() -> Vec<ToSocket> {
    let error = StreamError {
        condition: StreamCondition::SeeOtherHost,
        text: Some("elsewhere".into()),
        address: Some("[::1]:5222".into()),
        handled_too_high: Some((7, 6)),
    };
    let refused = muster_proto::stanza::StanzaError::from(Condition::Conflict)
        .text("no")
        .detail("name", "ns");
    let resumption = Resumption {
        sid: SessionId(1),
        jid: full(JULIET),
        handled: 2,
        sent: 3,
        bytes: 400,
    };
    vec![
        ToSocket::Stanza(iq()),
        ToSocket::Bound {
            sid: SessionId(1),
            jid: full(JULIET),
            inline: Some("<bound xmlns='urn:xmpp:bind:0'/>".into()),
        },
        ToSocket::Refused(refused),
        ToSocket::End(error.clone()),
        ToSocket::Handled(500),
        ToSocket::Enabled {
            id: Some("AAAA".into()),
            max: 600,
        },
        ToSocket::NotEnabled(Condition::UnexpectedRequest),
        ToSocket::Resumed(Box::new(resumption)),
        ToSocket::NotResumed(Some(3)),
        ToSocket::Ack(4),
        ToSocket::SmStanza(5, message()),
        ToSocket::Interrupt(error),
        ToSocket::Repeat(6),
        ToSocket::HeldBy(SOCKET),
        ToSocket::ReportWritten(7),
        ToSocket::SlowDown(8),
        ToSocket::Received(9),
        ToSocket::KeyedStanza(
            machine::StanzaKey {
                source: 10,
                number: 11,
                watermark: 9,
                failovers: 1,
            },
            iq(),
        ),
        ToSocket::Unreplicated(Box::new(machine::UnreplicatedOutput {
            replicated: 9,
            receipt: Some((300, true)),
            key: Some((10, 11)),
            stanzas: vec![(4, iq())],
            handled: Some(2),
        })),
    ]
}

pub(super) fn mails() -> Vec<Input> {
    let enter = |request| Input::Login {
        socket: SOCKET,
        request,
        instead_of: Some(SOCKET),
    };
    let event = |event| Input::SmEvent {
        sid: SessionId(1),
        socket: SOCKET,
        event,
    };
    let mut mails: Vec<Input> = asks().into_iter().map(enter).collect();
    mails.extend(words().into_iter().map(event));
    mails.extend([
        Input::Client {
            sid: SessionId(1),
            stanza: message(),
        },
        Input::Closed {
            socket: SOCKET,
            resumable: true,
        },
        Input::Stanza(message()),
        Input::Order(Order::Remove),
        Input::Outbox(Box::new(super::site_logs::append())),
        Input::Reattach {
            sid: SessionId(1),
            socket: SOCKET,
            last_written: Some(3),
        },
        Input::Bundle(vec![presence(), message()]),
    ]);
    mails
}

pub(super) fn routed() -> Vec<RoutedMessage> {
    vec![
        RoutedMessage::Input(Session::ID, bare(JULIET), Input::Stanza(message())),
        RoutedMessage::Input(Room::ID, bare(ROOM), Input::Stanza(presence())),
        RoutedMessage::Fanout(
            message(),
            vec![Jid::new(JULIET).unwrap(), Jid::new(ROMEO).unwrap()],
        ),
    ]
}

/// A batch of two messages, with acknowledgements of each kind.
fn batch(message: impl Fn(u64) -> NodeMessage) -> NodeMessage {
    let mut batch = Batch::default();
    assert!(batch.add(message(1)).is_none() && batch.add(message(300)).is_none());
    batch.acks = Acks {
        deliveries: vec![(300, 2)],
        replicas: vec![(Session::ID, bare(JULIET), 300)],
        clients: vec![ClientAck {
            epoch: Epoch(12),
            address: bare(JULIET),
            sid: SessionId(2),
            socket: SOCKET,
            h: 13,
        }],
    };
    NodeMessage::Batch(batch)
}

/// The messages with a body for one kind of entity. The machine is the result of all the changes.
pub(super) fn of_kind<M: EntityKind>(address: &str, changes: Vec<M::Change>) -> Vec<Record> {
    let epoch = Epoch(12);
    let lsn = 300;
    let kind = M::ID;
    let body = DecodedBody::default;
    let address = BareJid::new(address).unwrap();
    let mut machine = M::new(address.clone());
    let mut all = Vec::new();
    for (index, change) in changes.into_iter().enumerate() {
        machine.apply(change.clone());
        let delta = if index == 0 {
            delta()
        } else {
            TrackerDelta::default()
        };
        let message = NodeMessage::Changes {
            epoch,
            lsn,
            kind,
            body: body(),
        };
        all.push(Record::new(message, (address.clone(), vec![change], delta)));
    }
    let messages = [
        NodeMessage::Snapshot {
            epoch,
            lsn,
            kind,
            body: body(),
        },
        NodeMessage::Handover {
            epoch,
            holders: vec![Incarnation(3)],
            kind,
            body: body(),
        },
        NodeMessage::Orphan { kind, body: body() },
    ];
    all.extend(
        messages.map(|message| Record::new(message, (address.clone(), machine.clone(), tracker()))),
    );
    all
}

/// Records of every kind.
pub(super) fn all() -> Vec<Record> {
    let mut all: Vec<_> = without_body()
        .into_iter()
        .map(|message| Record::new(message, ()))
        .collect();
    all.extend(of_kind::<Session>(bare(JULIET).as_str(), session_changes()));
    all.extend(of_kind::<Room>(bare(ROOM).as_str(), room_changes()));
    all.extend(of_kind::<RemoteDomain>(
        "verona.lit",
        remote_domain_changes(),
    ));
    all.extend(of_kind::<Component>(
        "gateway.capulet.lit",
        component_changes(),
    ));
    let config = muster_proto::pubsub::Config {
        creator: Some(bare(JULIET)),
        ..Default::default()
    };
    let created =
        FeatureChange::new::<Nodes>(&from_json(json!({ "node": "news", "config": config })));
    let node = PubsubNode::address_of("pubsub.capulet.lit", "news").unwrap();
    all.extend(of_kind::<PubsubNode>(node.as_str(), vec![created]));
    all.extend(of_kind::<Host>(
        "capulet.lit",
        vec![muster_proto::host::Change::InputRecorded],
    ));
    all.extend(super::site_logs::records());
    all
}

fn without_body() -> Vec<NodeMessage> {
    let epoch = Epoch(12);
    let lsn = 300;
    let kind = Room::ID;
    let role = muster_cluster::Role::Rooms;
    let mut all = Vec::new();
    let address = || bare(JULIET);
    all.extend(mails().into_iter().map(|input| NodeMessage::Input {
        first_epoch: Some(Epoch(2)),
        epoch,
        kind: Session::ID,
        origin: Some(INPUT_ORIGIN),
        address: address(),
        input,
    }));
    let transfer = Transfer {
        epoch: Epoch(2),
        replicas_of: Some(Incarnation(3)),
    };
    let slots = vec![Slot(1), Slot(16_383)];
    let first_epochs = [None, Some(Epoch(0)), Some(Epoch(2))];
    all.extend(
        routed()
            .into_iter()
            .zip(first_epochs)
            .map(|(routed, first_epoch)| NodeMessage::Delivery {
                epoch,
                number: 251,
                key: key(),
                first_epoch,
                routed,
                arrival: None,
            }),
    );
    all.extend(to_socket().into_iter().map(|message| NodeMessage::Socket {
        socket: SOCKET,
        message,
    }));
    for why in [
        ReplicaError::Changes,
        ReplicaError::Outdated,
        ReplicaError::Unreadable,
    ] {
        all.push(NodeMessage::ReplicaNack {
            kind,
            address: address(),
            lsn,
            why,
        });
    }
    all.extend([
        batch(|number| NodeMessage::Socket {
            socket: SocketId { number, ..SOCKET },
            message: ToSocket::Stanza(message()),
        }),
        batch(|number| NodeMessage::Delivery {
            epoch,
            number,
            key: key(),
            first_epoch: None,
            routed: routed().remove(0),
            arrival: None,
        }),
        NodeMessage::SlotsMoved {
            epoch,
            role,
            slots,
            transfer,
            may_lack_state: true,
        },
        NodeMessage::DropReplica {
            kind,
            address: address(),
        },
        NodeMessage::ViewAck { epoch },
        NodeMessage::RequestCopy {
            kind,
            address: address(),
            socket: SOCKET,
            dead_owner: Incarnation(3),
        },
        NodeMessage::SocketCopy {
            kind,
            address: address(),
            socket: SOCKET,
            copy: Box::new(machine::SocketCopy {
                keys: vec![(10, 11)],
                stanzas: [(4, AT, iq())].into(),
                acked: Some(3),
                handled: Some(2),
            }),
        },
        NodeMessage::WriteQueue(QueueState::Full),
        NodeMessage::KeysChanged {
            account: "juliet@capulet.lit".into(),
        },
        NodeMessage::RequestSlots {
            epoch,
            role,
            slots: vec![Slot(2)],
            transfer,
        },
        NodeMessage::RevokeReplica {
            epoch,
            kind,
            address: address(),
        },
        NodeMessage::ReplicaRevoked,
        NodeMessage::Flush { epoch },
        NodeMessage::Flushed,
        NodeMessage::Unreadable { number: 251 },
        NodeMessage::LostState(LostState {
            epoch,
            slots: vec![(role, Slot(2))],
            survivors: vec![251],
        }),
    ]);
    all.extend(requests().into_iter().map(NodeMessage::Request));
    all
}

pub(super) fn requests() -> Vec<RequestMessage> {
    vec![
        RequestMessage::Barrier(251),
        RequestMessage::Passed(251),
        RequestMessage::Request(Some(251), "traffic".into(), "null".into()),
        RequestMessage::Response(251, Ok("[]".into())),
        RequestMessage::Response(251, Err(RequestError::Unknown("traffic".into()))),
    ]
}
