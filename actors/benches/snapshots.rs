//! The cost of a snapshot of a large account or room: the copy for the encoder, encoding
//! and decoding. Run with `cargo bench -p muster-actors --bench snapshots`. It prints the
//! best of several runs.

#![allow(clippy::unwrap_used)] // nobody depends on it

use std::hint::black_box;
use std::time::{Duration, Instant};

use jid::{BareJid, FullJid};
use muster_cluster::{Incarnation, bench};
use muster_proto::hooks::States;
use muster_proto::machine::{ClusterTime, Machine, SessionId, SocketId};
use muster_proto::room::affiliations::{Affiliation, Role};
use muster_proto::room::occupants::{Occupant, OccupantSession};
use muster_proto::room::{self, Room};
use muster_proto::session::resources::Resource;
use muster_proto::session::{self, Session, roster};
use muster_proto::sm_queue::{SmQueue, UnackedStanza};
use muster_proto::stanza::Stanza;

const RUNS: usize = 7;
const SOCKET: SocketId = SocketId {
    node: Incarnation(1),
    number: 1,
};

fn stanza(name: &str, bytes: usize) -> Stanza {
    let text = format!(
        "<{name} xmlns='jabber:client' from='a@b.example/c'><x xmlns='x'>{}</x></{name}>",
        "x".repeat(bytes)
    );
    Stanza::parse(text.as_bytes()).unwrap()
}

/// An account with so many contacts and clients; each client has so many messages of this
/// size to acknowledge.
fn account(
    contacts: usize,
    name_bytes: usize,
    clients: u64,
    messages: usize,
    bytes: usize,
) -> Session {
    let mut session = Session::new(BareJid::new("juliet@capulet.example").unwrap());
    for number in 0..contacts {
        let item = roster::Item {
            name: Some("n".repeat(name_bytes)),
            groups: ["Friends".to_owned()].into(),
            to: true,
            from: true,
            ..roster::Item::default()
        };
        let contact = BareJid::new(&format!("contact-{number}@montague.example")).unwrap();
        session.apply(session::Change::Item(contact, Some(item)));
    }
    for sid in (1..=clients).map(SessionId) {
        let client = Resource {
            sid,
            jid: FullJid::new(&format!("juliet@capulet.example/{sid}")).unwrap(),
            socket: SOCKET,
            presence: Some(stanza("presence", 100)),
            priority: 0,
            interested: true,
            directed: vec![],
            managed: None,
            features: States::default(),
        };
        session.apply(session::Change::Bound(client, false));
        session.apply(session::Change::Managed(sid, SmQueue::default()));
        for _ in 0..messages {
            let queued = UnackedStanza {
                stanza: stanza("message", bytes),
                at: ClusterTime::from_millis(1),
                copy_group: 0,
                offline_id: 0,
            };
            session.apply(session::Change::Sent(sid, queued));
        }
    }
    session
}

/// A room with so many occupants, whose presences have this size.
fn room(occupants: usize, bytes: usize) -> Room {
    let mut room = Room::new(BareJid::new("coven@conference.capulet.example").unwrap());
    for number in 0..occupants {
        let user = FullJid::new(&format!("witch-{number}@montague.example/cave")).unwrap();
        room.apply(room::Change::Entered(Occupant {
            is_hidden: false,
            jid: FullJid::new(&format!("coven@conference.capulet.example/witch-{number}")).unwrap(),
            user: user.to_bare(),
            affiliation: Affiliation::None,
            role: Role::Participant,
            sessions: vec![OccupantSession {
                jid: user,
                presence: stanza("presence", bytes),
            }],
        }));
    }
    room
}

fn best<T>(run: impl Fn() -> T) -> Duration {
    let timed = |_| {
        let began = Instant::now();
        black_box(run());
        began.elapsed()
    };
    (0..RUNS).map(timed).min().unwrap_or_default()
}

fn measure<M: Machine + Clone>(name: &str, machine: &M) {
    let Some(frames) = bench::encode_frames(machine) else {
        return println!("{name}: too large for a link");
    };
    let millis = |time: Duration| time.as_secs_f64() * 1_000.0;
    println!(
        "{name}: {:.1} MB; clone {:.1} ms, into frames {:.1} ms, out of frames {:.1} ms",
        frames.len() as f64 / 1e6,
        millis(best(|| machine.clone())),
        millis(best(|| bench::encode_frames(machine))),
        millis(best(|| bench::decode_frames::<M>(&frames))),
    );
}

fn main() {
    measure("account with 5,000 contacts", &account(5_000, 10, 1, 0, 0));
    measure(
        "account with a contact list of 4 MB",
        &account(5_000, 700, 1, 0, 0),
    );
    measure(
        "client with 1,000 messages to acknowledge",
        &account(100, 10, 1, 1_000, 4_000),
    );
    measure(
        "client with 8,000 messages to acknowledge",
        &account(100, 10, 1, 8_000, 100),
    );
    measure(
        "32 clients with 4 MB to acknowledge each",
        &account(100, 10, 32, 40, 100_000),
    );
    measure(
        "12 clients with 4 MB to acknowledge each",
        &account(100, 10, 12, 40, 100_000),
    );
    measure("room with 2,000 occupants", &room(2_000, 300));
    measure(
        "room with 2,000 occupants and presences of 16 kB",
        &room(2_000, 16_000),
    );
}
