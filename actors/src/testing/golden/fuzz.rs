//! Damaged records are refused or read as others within an allocation limit, and nothing panics.

use muster_cluster::Message;
use muster_proto::wire::VERSION;

use super::{samples, supported};
use crate::message::NodeMessage;

#[test]
fn fuzz_records() {
    let (payloads, readers): (Vec<_>, Vec<_>) = samples::all()
        .iter()
        .filter_map(|record| Some((record.payload(VERSION)?, record.reencode)))
        .unzip();
    muster_mutation::fuzz(&payloads, 64 << 20, |index, bytes| {
        let mut is_read = false;
        for version in supported() {
            is_read |= NodeMessage::with_version(version, || readers[index](bytes)).is_some();
        }
        is_read
    });
}
