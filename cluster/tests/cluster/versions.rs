//! Messages of several versions, of any size, and some that cannot be decoded.

use std::cell::Cell;
use std::sync::Arc;

use muster_cluster::{Cluster, Config, Inbox, Incarnation, Message, Peer, SendError, Unreadable};
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize, de::Error};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::fixture::{Fixture, PATIENCE};

thread_local! {
    static VERSION: Cell<u8> = const { Cell::new(0) };
}

/// The version in which the text was written.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum VersionedText {
    Text(String, #[serde(serialize_with = "in_force")] u8),
    /// It can be written and not read.
    Broken(u64, Undecodable),
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct Undecodable(u8);

impl<'de> Deserialize<'de> for Undecodable {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Err(D::Error::custom("never"))
    }
}

fn in_force<S: serde::Serializer>(_: &u8, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u8(VERSION.get())
}

impl Message for VersionedText {
    const VERSION: u8 = 5;

    fn with_version<R>(version: u8, work: impl FnOnce() -> R) -> R {
        let before = VERSION.replace(version);
        let done = work();
        VERSION.set(before);
        done
    }
}

#[derive(Default)]
struct RecordingInbox {
    words: Mutex<Vec<VersionedText>>,
    count: watch::Sender<usize>,
}

impl RecordingInbox {
    fn push(&self, word: VersionedText) {
        let mut control_stream = self.words.lock();
        control_stream.push(word);
        self.count.send_replace(control_stream.len());
    }

    async fn all(&self, count: usize) -> Vec<VersionedText> {
        let mut counts = self.count.subscribe();
        timeout(PATIENCE, counts.wait_for(|n| *n >= count))
            .await
            .expect("messages in time")
            .unwrap();
        self.words.lock().clone()
    }
}

impl Inbox<VersionedText> for RecordingInbox {
    fn receive(&self, _: &Peer, message: VersionedText) {
        self.push(message);
    }

    fn unreadable(&self, _: &Peer, message: &Unreadable<'_>) {
        self.push(VersionedText::Text(
            message.kind.into(),
            message.head::<u64>().unwrap() as u8,
        ));
    }
}

async fn start(
    stage: &Fixture,
    name: &str,
    messages: u8,
) -> (Cluster<VersionedText>, Arc<RecordingInbox>) {
    let heard = Arc::<RecordingInbox>::default();
    let config = Config {
        messages,
        ..stage.config(name)
    };
    let cluster = Cluster::start(config, stage.register.clone(), heard.clone(), vec![])
        .await
        .unwrap();
    stage.add_seed(cluster.addresses());
    (cluster, heard)
}

/// Waits until one has the other as a member.
async fn knows(one: &Cluster<VersionedText>, other: &Cluster<VersionedText>) -> Incarnation {
    let mut watch = one.watch();
    let other = other.incarnation();
    let known = watch.wait_for(|table| table.member_of(other).is_some());
    drop(
        timeout(PATIENCE, known)
            .await
            .expect("a member in time")
            .unwrap(),
    );
    other
}

/// The members with which a node cannot work, as the doctor gets them.
fn incompatible(node: &Cluster<VersionedText>) -> Vec<String> {
    let members = node.status().members.into_iter();
    let members = members.filter(|it| it.is_incompatible);
    members.map(|it| it.member.node.to_string()).collect()
}

#[tokio::test]
async fn two_nodes_use_the_older_version_and_messages_of_any_size_keep_their_order() {
    let stage = Fixture::new();
    let (newer, _) = start(&stage, "a", 5).await;
    let (older, heard) = start(&stage, "b", 4).await;
    let to = knows(&newer, &older).await;
    let long = "x".repeat(3_500_000);
    let control_stream = ["one", &long, "two"].map(|text| VersionedText::Text(text.into(), 4));
    for word in control_stream.iter() {
        newer.send(to, word.clone()).unwrap();
    }
    newer
        .send(to, VersionedText::Broken(7, Undecodable(0)))
        .unwrap();
    newer.send(to, control_stream[0].clone()).unwrap();
    let heard = heard.all(5).await;
    assert!(heard[..3] == control_stream, "in order and whole");
    assert_eq!(
        heard[3..],
        [
            VersionedText::Text("Broken".into(), 7),
            control_stream[0].clone()
        ],
        "the link goes on"
    );
    assert_eq!(incompatible(&newer), [""; 0]);
}

#[tokio::test]
async fn nodes_that_are_two_versions_apart_do_not_speak() {
    let stage = Fixture::new();
    let (newer, _) = start(&stage, "a", 5).await;
    let (older, _) = start(&stage, "b", 3).await;
    let to = knows(&newer, &older).await;
    assert!(matches!(
        newer.send(to, VersionedText::Text("x".into(), 0)),
        Err(SendError::Unreachable(_))
    ));
    assert_eq!(incompatible(&newer), ["b"]);
}
