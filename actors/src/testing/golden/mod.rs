//! Compares the bytes of every record that crosses links with those on file, for this version and
//! the one before. A difference means that nodes of two versions misread each other.
//! [`muster_proto::wire`] has the rules for changes.
//!
//! `GOLDEN=write cargo test -p muster-actors golden` writes the file of this version. The file of
//! the previous version never changes.

mod adapters;
mod fuzz;
mod samples;
mod site_logs;

use std::fmt::Write;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use muster_cluster::{Message, bench};
use muster_proto::machine::{Input, Order, SessionRequest, ToSocket};
use muster_proto::room::{self, Room};
use muster_proto::session::{self, Session, SmEvent};
use muster_proto::stanza::{Condition, ErrorType, IqType, Kind, MessageType, PresenceType};
use muster_proto::store;
use muster_proto::stream::StreamCondition;
use muster_proto::wire::{NEXT, OLDEST, VERSION};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::delivery::tracker::Item;
use crate::message::{NodeMessage, ReplicaError, RoutedMessage};
use crate::requests::{RequestError, RequestMessage};

/// A message with its body.
struct Record {
    message: NodeMessage,
    encode: Box<Encode>,
    /// Decodes a payload with the types of this record, and encodes the result.
    reencode: fn(&[u8]) -> Option<Vec<u8>>,
}

type Encode = dyn Fn(&NodeMessage) -> Option<Vec<u8>>;

impl Record {
    fn new<B: Serialize + DeserializeOwned + 'static>(message: NodeMessage, body: B) -> Self {
        Self {
            message,
            encode: Box::new(move |message| bench::payload(&(message, &body))),
            reencode: |payload| bench::payload(&bench::decode::<(NodeMessage, B)>(payload)?),
        }
    }

    /// The bytes in that version. `None`: the record is newer than the version.
    fn payload(&self, version: u8) -> Option<Vec<u8>> {
        NodeMessage::with_version(version, || (self.encode)(&self.message))
    }
}

/// The versions that this build writes and reads.
fn supported() -> std::ops::RangeInclusive<u8> {
    OLDEST.max(VERSION - 1)..=VERSION
}

fn file(version: u8) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("src/testing/golden/version-{version}.txt"))
}

/// The records of a version, one in a line: its name and its bytes.
fn records(version: u8) -> String {
    let mut text = String::new();
    enums(&mut text);
    for record in samples::all() {
        if let Some(payload) = record.payload(version) {
            let hex = HEXLOWER.encode(&payload);
            writeln!(text, "{} {hex}", name(&record.message)).unwrap();
        }
    }
    text
}

/// The names of each enum's variants, in order. Their numbers cross links.
///
/// A label is on file, so it stays when its type moves.
fn enums(text: &mut String) {
    fn list<T: DeserializeOwned>(text: &mut String, label: &str) {
        writeln!(text, "{label}: {}", bench::variant_names::<T>().join(" ")).unwrap();
    }

    list::<NodeMessage>(text, "actors::message::NodeMessage");
    list::<RequestMessage>(text, "actors::requests::exchange::RequestMessage");
    list::<RequestError>(text, "actors::requests::RequestError");
    list::<Input>(text, "proto::machine::input::Input");
    list::<ReplicaError>(text, "actors::message::ReplicaError");
    list::<RoutedMessage>(text, "actors::message::RoutedMessage");
    list::<Item>(text, "actors::delivery::tracker::Item");
    list::<store::Write>(text, "store::Write");
    list::<session::Change>(text, "proto::session::Change");
    list::<room::Change>(text, "proto::room::Change");
    list::<ToSocket>(text, "proto::machine::socket::ToSocket");
    list::<SessionRequest>(text, "proto::machine::input::SessionRequest");
    list::<SmEvent>(text, "proto::session::stream_management::SmEvent");
    list::<Order>(text, "proto::machine::input::Order");
    list::<Kind>(text, "xml::stanza::Kind");
    list::<MessageType>(text, "xml::stanza::MessageType");
    list::<PresenceType>(text, "xml::stanza::PresenceType");
    list::<IqType>(text, "xml::stanza::IqType");
    list::<Condition>(text, "xml::stanza::error::Condition");
    list::<ErrorType>(text, "xml::stanza::error::ErrorType");
    list::<StreamCondition>(text, "xml::stream::StreamCondition");
    list::<room::affiliations::Affiliation>(text, "proto::room::affiliations::Affiliation");
    list::<room::affiliations::Role>(text, "proto::room::affiliations::Role");
    list::<room::config::Whois>(text, "proto::room::config::Whois");
    list::<room::config::PrivateMessages>(text, "proto::room::config::PrivateMessages");
}

fn name<T: Serialize>(value: &T) -> String {
    match serde_json::to_value(value).unwrap() {
        serde_json::Value::String(name) => name,
        serde_json::Value::Object(fields) => fields.into_iter().next().unwrap().0,
        other => panic!("no enum: {other}"),
    }
}

/// The versions on file.
fn on_file() -> Vec<(u8, String)> {
    let read = |version| (version, std::fs::read_to_string(file(version)).unwrap());
    supported()
        .filter(|version| *version < NEXT)
        .map(read)
        .collect()
}

#[test]
fn records_have_the_bytes_on_file() {
    if std::env::var("GOLDEN").is_ok_and(|what| what == "write") {
        std::fs::write(file(NEXT - 1), records(NEXT - 1)).unwrap();
    }
    assert!(!on_file().is_empty());
    for (version, then) in on_file() {
        let now = records(version);
        // Enums may have new variants at their ends.
        let is_same = |(now, then): &(&str, &str)| {
            now == then
                || version < VERSION && then.contains(": ") && now.starts_with(&format!("{then} "))
        };
        let differs = now.lines().zip(then.lines()).find(|lines| !is_same(lines));
        assert!(
            differs.is_none() && now.lines().count() == then.lines().count(),
            "version {version}: muster_proto::wire says what may change\nnow and on file: {differs:#?}"
        );
    }
}

/// Records of an older node are decoded without a loss.
#[test]
fn records_on_file_are_read() {
    for (version, text) in on_file() {
        let records = samples::all()
            .into_iter()
            .filter(|record| record.payload(version).is_some());
        for (line, record) in text
            .lines()
            .filter(|line| !line.contains(": "))
            .zip(records)
        {
            let hex = line.rsplit(' ').next().unwrap();
            let payload = HEXLOWER.decode(hex.as_bytes()).unwrap();
            let again = NodeMessage::with_version(version, || (record.reencode)(&payload));
            assert_eq!(again, Some(payload), "version {version}: {line}");
        }
    }
}

/// The samples have the defaults of these two settings. They are the last two fields.
#[test]
fn the_configuration_of_a_room_keeps_its_settings_on_links() {
    let mut json = serde_json::to_value(room::config::Config::default()).unwrap();
    (json["slow_mode_seconds"], json["forward_mentions"]) = (20.into(), true.into());
    let config: room::config::Config = serde_json::from_str(&json.to_string()).unwrap();
    for version in supported() {
        NodeMessage::with_version(version, || {
            let payload = bench::payload(&config).unwrap();
            assert!(payload.ends_with(&[20, 1]), "{payload:?}");
            assert_eq!(
                bench::decode::<room::config::Config>(&payload).unwrap(),
                config
            );
        });
    }
}

/// A sample for each variant, or its bytes could change unnoticed.
#[test]
fn every_variant_has_a_sample() {
    fn covers<T: Serialize + DeserializeOwned>(samples: &[T]) {
        let names: Vec<String> = samples.iter().map(name).collect();
        let missing: Vec<_> = bench::variant_names::<T>()
            .iter()
            .filter(|name| !names.iter().any(|known| known == *name))
            .collect();
        assert!(
            missing.is_empty(),
            "{}: {missing:?}",
            std::any::type_name::<T>()
        );
    }

    covers(
        &samples::all()
            .into_iter()
            .map(|record| record.message)
            .collect::<Vec<_>>(),
    );
    covers(&samples::session_changes());
    covers(&samples::room_changes());
    covers(&samples::remote_domain_changes());
    covers(&samples::to_socket());
    covers(&samples::words());
    covers(&samples::asks());
    covers(&samples::orders());
    covers(&samples::items());
    covers(&samples::writes());
    covers(&samples::routed());
    covers(&samples::mails());
    covers(&samples::requests());
}

/// Snapshots contain the complete state of a machine.
#[test]
fn snapshots_are_read_as_they_were() {
    let session: Session = samples::session();
    let room: Room = samples::room();
    for version in supported() {
        NodeMessage::with_version(version, || {
            let payload = bench::payload(&session).unwrap();
            let read: Session = bench::decode(&payload).unwrap();
            assert_eq!(bench::payload(&read).unwrap(), payload);
            // An older version lacks new fields.
            assert!(version < VERSION || read == session);
            let read: Room = bench::decode(&bench::payload(&room).unwrap()).unwrap();
            assert_eq!(format!("{read:?}"), format!("{room:?}"));
        });
    }
}
