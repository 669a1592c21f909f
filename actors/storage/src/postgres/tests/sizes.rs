//! The space that a chat message takes.

use std::sync::Arc;

use muster_store::{Key, Write, collection};

use super::{config, connect, number, open, start_server};
use crate::CompressedArchives;
use crate::contract::{self, StoreUnderTest};

/// The limit for the six rows of a message, with their share of the indexes and of the
/// free space in pages.
const BYTES_MAX: u64 = 1_800;
const SENDERS: u64 = 10;
/// Each sender has one message a minute, each time to another contact. So no messages share a key
/// in the index of tags. An archive must outgrow its first page of the primary key, whose free
/// space would count otherwise.
const MINUTES: u64 = 200;
/// A time in 2020. That year has one table, so empty pages count little.
const FIRST_ID: u64 = 1_600_000_000_000_000;

fn random_base64(bytes: usize) -> String {
    data_encoding::BASE64.encode(&Vec::from_iter((0..bytes).map(|_| rand::random::<u8>())))
}

/// An encrypted message, its receipt and its marker, in the archives of both accounts.
fn message(sender: u64, minute: u64) -> Vec<Write> {
    let id = FIRST_ID + minute * 60_000_000;
    let [a, b] =
        [sender, SENDERS + (sender + minute) % SENDERS].map(|n| format!("a-{}@localhost", 100 + n));
    let keys = [0, 1, 2]
        .map(|device| format!("<key rid='{device}'>{}</key>", random_base64(98)))
        .concat();
    let iv = random_base64(12);
    let payload = random_base64(60);
    let chat = format!(
        "to='{b}' from='{a}/desktop' id='{id}' type='chat'><body>#{id}# shall we meet at the station at eight?</body>\
        <origin-id xmlns='urn:xmpp:sid:0' id='{id}'/><markable xmlns='urn:xmpp:chat-markers:0'/>\
        <request xmlns='urn:xmpp:receipts'/><encrypted xmlns='eu.siacs.conversations.axolotl'>\
        <header sid='1'>{keys}<iv>{iv}</iv></header><payload>{payload}</payload></encrypted>"
    );
    let [receipt, marker] = [
        "received xmlns='urn:xmpp:receipts'",
        "displayed xmlns='urn:xmpp:chat-markers:0'",
    ]
    .map(|child| {
        format!("to='{a}/desktop' from='{b}/phone' id='a{id}' type='chat'><{child} id='{id}'/>")
    });
    let mut writes = Vec::new();
    for (id, (text, from, to)) in (id..).zip([(chat, &a, &b), (receipt, &b, &a), (marker, &b, &a)])
    {
        let stanza_id = format!("<stanza-id xmlns='urn:xmpp:sid:0' by='{to}' id='{id}'/>");
        for (owner, end) in [(from, ""), (to, stanza_id.as_str())] {
            let xml = format!(
                "<message xmlns='jabber:client' {text}<store xmlns='urn:xmpp:hints'/>{end}</message>"
            );
            writes.push(Write::Append(
                Key::new(collection::ARCHIVE, owner.as_str()),
                id,
                xml.into_bytes(),
            ));
        }
    }
    writes
}

#[test]
fn a_chat_message_with_receipt_and_marker_stays_small() {
    let server = start_server();
    contract::run(async {
        let config = crate::Config {
            indexes_archives: false,
            ..config(&server)
        };
        let store = StoreUnderTest(Arc::new(CompressedArchives::new(open(&config).await, true)));
        for minute in 0..MINUTES {
            store
                .write(Vec::from_iter(
                    (0..SENDERS).flat_map(|sender| message(sender, minute)),
                ))
                .await;
        }
        let size = "SELECT pg_relation_size('archives_2020') + pg_indexes_size('archives_2020')";
        let bytes =
            number(&*connect(&server).await, size).await.unsigned_abs() / (SENDERS * MINUTES);
        println!("{bytes} bytes are stored for a chat message");
        assert!(bytes <= BYTES_MAX);
    });
}
