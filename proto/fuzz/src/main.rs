//! Fuzzes the way of a stanza: parse, tree, write, and parse again. An allocation over the
//! limit aborts the run.
//!
//! The first byte of an input selects the kind of stream and the size of reads. The rest is
//! XML, in which `{Ntext}` repeats the text 2^N times for a hexadecimal digit N. So short
//! inputs reach the limits.
//!
//! Begin with `fuzz_target!`, and then read `stream`. `make fuzz-xml` runs this program.

#![no_main]

use std::alloc::System;

use cap::Cap;
use muster_xml::limits::Limits;
use muster_xml::reader::{Event, NONZA_BYTES_MAX, Reader};
use muster_xml::stanza::{Condition, Stanza};
use muster_xml::stream::Profile;
use muster_xml::{self as xml, Element};

#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

const KIB: usize = 1024;
const INPUT_BYTES_MAX: usize = 320 * KIB;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some((mode, pattern)) = input.split_first() else {
        return;
    };
    let bytes = expand(pattern);
    let peer = [
        None,
        Some(Profile::Client),
        Some(Profile::Component),
        Some(Profile::Server),
    ];
    match mode & 0x10 {
        0 => stream(
            &bytes,
            peer[usize::from(mode & 3)],
            [3, 100, 4 * KIB, usize::MAX][usize::from(mode >> 2 & 3)],
        ),
        _ => stored(&bytes),
    }
});

fn expand(pattern: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (index, part) in pattern.split(|byte| b"{}".contains(byte)).enumerate() {
        let (count, text) = match part {
            [digit, text @ ..] if index % 2 == 1 => {
                (1 << char::from(*digit).to_digit(16).unwrap_or(0), text)
            }
            text => (1, text),
        };
        bytes.extend(text.repeat(count.min((INPUT_BYTES_MAX - bytes.len()) / text.len().max(1))));
    }
    bytes
}

/// Runs `work`, which may hold this number of additional bytes at any moment.
fn within<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    ALLOCATOR
        .set_limit(ALLOCATOR.allocated() + bytes)
        .expect("the limit is above the present use");
    let result = work();
    ALLOCATOR
        .set_limit(usize::MAX)
        .expect("the limit is above the present use");
    result
}

/// The allocation limit for a tree: twice the documented limit, because a growing vector
/// reserves twice its length.
fn tree_bytes_max(bytes: usize) -> usize {
    2 * (32 * bytes + 2 * KIB * KIB)
}

fn stream(bytes: &[u8], peer: Option<Profile>, read_bytes: usize) {
    let mut reader = Reader::new(&Limits::DEFAULT);
    match peer {
        Some(peer) => reader.skip_excess(peer),
        None => reader.set_bytes_max(NONZA_BYTES_MAX),
    }
    // The bytes since the last event.
    let mut size = 0;
    for mut chunk in bytes.chunks(read_bytes) {
        while !chunk.is_empty() {
            size += chunk.len();
            // The reader builds trees of elements that are not stanzas.
            let limit = 16 * size + (256 * size).min(2 * KIB * KIB) + 64 * KIB;
            let Ok(event) = within(limit, || reader.read(&mut chunk)) else {
                return;
            };
            size -= chunk.len();
            match event {
                None => continue,
                Some(Event::Stanza(stanza)) => accepted(&stanza, size),
                Some(Event::Bad(stanza, _) | Event::Skipped(stanza, ..)) => refused(&stanza, size),
                Some(Event::Nonza(element)) => rewrite(&element, size),
                Some(Event::Header(_) | Event::End) => {}
            }
            size = 0;
        }
    }
}

fn accepted(stanza: &Stanza, size: usize) {
    let written = stanza.to_xml();
    check_output(&written, size);
    let tree = within(tree_bytes_max(size), || stanza.to_element());
    assert!(
        xml::parse(&written).as_ref() == Some(&tree),
        "an accepted stanza changes in the store"
    );
    if !written.windows(2).any(|two| two == b"<!") {
        let tags = written
            .windows(2)
            .filter(|two| two[0] == b'<' && two[1] != b'/')
            .count();
        assert_eq!(count(&tree), tags, "filters do not see all elements");
    }
    rewrite(&tree, size);
    refused(stanza, size);
}

fn count(element: &Element) -> usize {
    1 + element.children().map(count).sum::<usize>()
}

fn refused(stanza: &Stanza, size: usize) {
    let Some(error) = stanza.error(Condition::PolicyViolation) else {
        return;
    };
    let written = error.to_xml();
    check_output(&written, size);
    assert!(xml::parse(&written).is_some(), "an error is malformed");
}

fn stored(bytes: &[u8]) {
    if let Some(tree) = within(tree_bytes_max(2 * bytes.len()), || xml::parse(bytes)) {
        rewrite(&tree, bytes.len());
    }
}

fn rewrite(tree: &Element, size: usize) {
    let mut written = Vec::new();
    within(24 * size + 256 * KIB, || {
        xml::writer::element(tree, "", &mut written)
    });
    check_output(&written, size);
    let again = xml::parse(&written).expect("the writer's output is well-formed");
    // Writing can shorten a large tree so much that it exceeds the limit for stored XML.
    assert!(
        again == *tree || count(tree) > 1_000 || size > 16 * KIB,
        "writing changes the tree"
    );
}

fn check_output(written: &[u8], size: usize) {
    assert!(
        written.len() <= 8 * size + 4 * KIB,
        "{size} bytes became {}",
        written.len()
    );
}
