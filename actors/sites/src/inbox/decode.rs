//! Decodes the batches of another site within limits of depth and memory.

use std::io;

use muster_actors::json;
use muster_proto::machine::Timestamp;
use muster_proto::site::entry::{Content, Header};
use muster_proto::site::link::{BATCH_BYTES, Batch};

use crate::links::frames::TREE_BYTES_MAX;

/// An entry counts with at least this fraction of its memory, so that a full inbox
/// has a bounded size.
const EXPANSION_MAX: usize = 16;

/// The header of a batch, and its entries.
pub(super) fn batch(frame: &[u8]) -> io::Result<(Batch, Vec<&[u8]>)> {
    let has_short_header = frame[..frame.len().min(BATCH_BYTES)].contains(&b'\n');
    has_short_header
        .then(|| Batch::decode(frame))
        .flatten()
        .ok_or_else(|| io::Error::other("a malformed batch"))
}

/// The time and the content of an entry, and the bytes that it counts in the inbox.
pub(super) fn entry(entry: &[u8]) -> Option<(Timestamp, Content, usize)> {
    let (header, text) = Header::split(entry)?;
    let tree_bytes = json::check(text, TREE_BYTES_MAX).ok()?;
    Some((
        header.at,
        Content::decode(text)?,
        entry.len().max(tree_bytes / EXPANSION_MAX),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notice(objects: usize) -> Vec<u8> {
        let body = r#"{"":0},"#.repeat(objects);
        Header::default().encode(&format!(
            r#"{{"notice":{{"name":"a","notice":[{body}0]}}}}"#
        ))
    }

    #[test]
    fn an_entry_counts_with_its_memory() {
        assert!(entry(&notice(1_000)).unwrap().2 > 5 * notice(1_000).len());
        assert!(entry(&notice(150_000)).is_none());
    }

    #[test]
    fn fuzz_entries_of_a_site() {
        let fanout = Header::default().encode(
            r#"{"fanout":{"stanza":{"name":"message","from":"a@b/c","children":"<a><a b='c'/></a>"},"to":["a@b","c@d/e"]}}"#,
        );
        let samples = [
            Batch::default().encode(&[(1, fanout.clone())]),
            notice(3),
            fanout,
        ];
        muster_mutation::fuzz(&samples, TREE_BYTES_MAX, |index, bytes| {
            let read = |bytes| {
                entry(bytes)
                    .map(|(_, content, _)| content.stanza().map(|it| it.to_element()))
                    .is_some()
            };
            if index == 0 {
                batch(bytes).is_ok_and(|(_, all)| all.into_iter().all(read))
            } else {
                read(bytes)
            }
        });
    }
}
