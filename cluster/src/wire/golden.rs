//! Compares the bytes of every control frame with those on file. A difference would break clusters
//! of mixed versions. Views are JSON, so fields can be added to them.
//! `GOLDEN=write cargo test -p muster-cluster golden` writes the file.

use std::fmt::Write;

use data_encoding::HEXLOWER;

use super::codec;
use super::{Control, Hello, Refusal, Welcome};
use crate::{Epoch, Incarnation, Member, NodeId, Roles, State, View};

fn hello() -> Hello {
    Hello {
        version_min: 1,
        version_max: 3,
        cluster: "muster".into(),
        node: NodeId::new("node-1").unwrap(),
        incarnation: Incarnation(1_700_000_000_000_001),
        expects: Incarnation(1_700_000_000_000_002),
        received: 300,
        epoch: Epoch(12),
    }
}

fn view() -> View {
    let member = Member {
        node: NodeId::new("node-1").unwrap(),
        incarnation: Incarnation(7),
        zone: "a".into(),
        weight: 100,
        roles: Roles::EDGE | Roles::ROOMS,
        state: State::Up,
        share_percent: Member::SHARE_FULL,
        voter: true,
        started: None,
        link: Some("127.0.0.1:5269".parse().unwrap()),
        gossip: None,
        messages: 1,
    };
    View {
        epoch: Epoch(2),
        members: vec![member],
        ..View::default()
    }
}

pub(super) fn all() -> Vec<(&'static str, Vec<u8>)> {
    let control = |c: Control| codec::control(&c).unwrap();
    let suspect = Incarnation(9);
    let mut message = Vec::new();
    codec::encode_message(&mut message, 1, &(1u64, "text", vec![1u8, 2, 3]), 100).unwrap();
    vec![
        ("hello", control(Control::Hello(hello()))),
        (
            "welcome",
            control(Control::Welcome(Welcome {
                version: 1,
                received: 4,
                epoch: Epoch(5),
            })),
        ),
        ("refuse-version", control(Control::Refuse(Refusal::Version))),
        ("refuse-cluster", control(Control::Refuse(Refusal::Cluster))),
        ("refuse-name", control(Control::Refuse(Refusal::Name))),
        (
            "refuse-incarnation",
            control(Control::Refuse(Refusal::Incarnation)),
        ),
        (
            "refuse-stranger",
            control(Control::Refuse(Refusal::NotMember)),
        ),
        (
            "refuse-turn",
            control(Control::Refuse(Refusal::WrongDirection)),
        ),
        (
            "ping",
            control(Control::Ping {
                sent: 1_000_000,
                received: 251,
                time_millis: Some(9),
            }),
        ),
        (
            "pong",
            control(Control::Pong {
                sent: 1_000_000,
                received: 250,
            }),
        ),
        ("ack", control(Control::Ack { received: 70_000 })),
        (
            "view-frame",
            control(Control::View {
                bytes: b"{}".to_vec(),
            }),
        ),
        (
            "ask",
            control(Control::RequestVote {
                epoch: Epoch(3),
                suspect,
            }),
        ),
        (
            "vote",
            control(Control::Vote {
                epoch: Epoch(3),
                suspect,
                agree: true,
            }),
        ),
        (
            "known",
            control(Control::Known {
                epoch: Epoch(70_000),
            }),
        ),
        ("lane", control(Control::Lane { key: 70_000 })),
        (
            "propose",
            control(Control::Propose {
                bytes: b"{}".to_vec(),
            }),
        ),
        ("message", message),
        ("view", view().to_bytes()),
        (
            "view-with-trail",
            view()
                .with_state(Incarnation(7), State::Down)
                .expect("it is a member")
                .to_bytes(),
        ),
    ]
}

#[test]
fn the_bytes_of_every_frame_are_those_on_file() {
    let mut now = String::new();
    for (name, bytes) in all() {
        let hex = HEXLOWER.encode(&bytes);
        writeln!(now, "{name} {hex}").unwrap();
    }
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/src/wire/golden/frames.txt");
    if std::env::var("GOLDEN").is_ok_and(|what| what == "write") {
        std::fs::write(file, &now).unwrap();
    }
    assert_eq!(now, std::fs::read_to_string(file).unwrap());
}
