//! The reader of requests against a site whose messages are malformed, deep or large.

use muster_mutation::{fuzz, within};
use muster_proto::site::Site;

use super::*;
use crate::links::frames::put_frame;

fn frames(text: &[u8]) -> Vec<u8> {
    let mut frames = Vec::new();
    for part in text.chunks(PART_BYTES) {
        put_frame(&mut frames, &[&[PART], part].concat());
    }
    put_frame(&mut frames, &[LAST_PART]);
    frames
}

fn reader(frames: Vec<u8>) -> MessageReader {
    let stream = Box::new(tokio::io::join(io::Cursor::new(frames), tokio::io::sink()));
    split(SiteConnection {
        peer: SiteId(1),
        stream,
    })
    .0
}

fn request(objects: usize) -> Vec<u8> {
    let body = r#"{"":0},"#.repeat(objects);
    format!(r#"{{"request":{{"id":1,"name":"api","body":[{body}0]}}}}"#).into_bytes()
}

#[test]
fn a_message_with_a_large_tree_is_refused_before_it_is_parsed() {
    let system = actix_rt::System::new();
    let mut reader = reader(frames(&request(150_000)));
    let error = within(8 << 20, || system.block_on(reader.next()))
        .err()
        .unwrap();
    assert!(error.to_string().contains("memory"), "{error}");
}

#[test]
fn a_request_needs_permits_for_its_memory() {
    actix_rt::System::new().block_on(async {
        let local = crate::testing::node().await;
        local.links.answers.lock().insert(SiteId(1), Arc::new(Semaphore::new(2)));
        for (peer, objects, is_busy) in [(1, 1, false), (1, 1_000, true), (2, 1_000, false)] {
            let (near, far) = tokio::io::duplex(4096);
            let peer = SiteId(peer);
            local.links.answer_site_requests(SiteConnection { peer, stream: Box::new(far) });
            let (mut reader, writer) = split(SiteConnection { peer, stream: Box::new(near) });
            writer.write(&request(objects)).await.unwrap();
            let (response, _) = reader.next().await.unwrap();
            assert_eq!(
                matches!(response, Message::Response { outcome: Outcome::Failed(why), .. } if why == BUSY),
                is_busy
            );
        }
    });
}

#[test]
fn fuzz_messages_of_a_site() {
    let table = Some(SiteTable {
        me: SiteId(0),
        version: 1,
        sites: vec![Site::default(); 2],
    });
    let samples = [
        frames(&request(1)),
        request(3),
        Message::Pong {
            table,
            oldest_version: 12,
        }
        .encode()
        .unwrap(),
    ];
    let system = actix_rt::System::new();
    fuzz(&samples, TREE_BYTES_MAX, |index, bytes| {
        system
            .block_on(
                reader(if index == 0 {
                    bytes.to_vec()
                } else {
                    frames(bytes)
                })
                .next(),
            )
            .is_ok()
    });
}
