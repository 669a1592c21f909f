//! The records of the logs between sites.

use muster_cluster::{Epoch, Slot};
use muster_proto::BareJid;
use muster_proto::machine::{Arrival, Input, Timestamp};
use muster_proto::session::Session;
use muster_proto::site::entry::Class;
use muster_proto::site::link::Cursor;
use muster_proto::site::outbox::{self, Append, Change, Outbox, Segment};
use muster_proto::site::{Partition, SiteId};
use serde_json::{from_value, json};

use super::{Record, samples};
use crate::kinds::EntityKind;
use crate::message::{NodeMessage, RoutedMessage};

const SITE: SiteId = SiteId(2);
const PARTITION: Partition = Partition(3);

pub(super) fn append() -> outbox::Input {
    let content = "\"empty\"".to_owned();
    outbox::Input::Append(Append {
        site: SITE,
        partition: PARTITION,
        class: Class::Message,
        slot: Slot(19),
        sender: 5,
        content,
    })
}

/// The records of an outbox, and an input from another site.
pub(super) fn records() -> Vec<Record> {
    let checkpoint = json!({ "number": 7, "bytes": 80, "age_millis": 1_000 });
    let log = json!({ "last": 9, "confirmed": 7, "checkpoints": [checkpoint], "lost_slots": [19] });
    let changes = vec![
        Change::Log(from_value(log).unwrap()),
        Change::Began(Segment {
            producer: 77,
            first: 10,
        }),
        Change::Appended {
            number: 10,
            at: Timestamp(4),
            class: Class::Request,
            sender: 5,
            bytes: 300,
        },
        Change::InputRecorded,
        Change::Confirmed(8),
        Change::Requests(from_value(json!({ "after": 9, "last": 10, "due": 6 })).unwrap()),
    ];
    let mut records =
        samples::of_kind::<Outbox>(outbox::address(SITE, PARTITION).as_str(), changes);
    let cursor = Cursor {
        producer: 77,
        number: 10,
    };
    let arrival = Arrival {
        site: SITE,
        partition: PARTITION,
        cursor,
        written_at: Timestamp(4),
        is_backlog: true,
        is_replay: false,
        overtaker: None,
    };
    let juliet = BareJid::new("juliet@capulet.lit").unwrap();
    let routed = RoutedMessage::Input(
        Session::ID,
        juliet,
        Input::Order(samples::orders().remove(0)),
    );
    let arrival = Some(Box::new(arrival));
    records.push(Record::new(
        NodeMessage::Delivery {
            epoch: Epoch(12),
            number: 251,
            key: None,
            first_epoch: None,
            routed,
            arrival,
        },
        (),
    ));
    records
}
