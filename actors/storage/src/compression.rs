//! Compresses archived messages before they are stored, and decompresses them when they are read.
//!
//! A compressed entry is [`PACKED`] and the message in that format, or [`ZSTANDARD`], its tag in
//! four bytes, and a frame. Other entries are XML, which begins with `<`. All kinds can be in one
//! archive, and every node reads them, whatever its own setting is.

use std::cell::RefCell;
use std::io;
use std::sync::{Arc, LazyLock};

use muster_store::{Collection, Key, Query, Reply, StoreError, Write, collection};
use zstd::bulk::{Compressor, Decompressor};
use zstd::dict::{DecoderDictionary, EncoderDictionary};
use zstd::zstd_safe::get_frame_content_size;

use super::{Batch, Pending, Storage, layer, packing};

/// The logs with messages.
pub(super) const ARCHIVES: [Collection; 2] = [collection::ARCHIVE, collection::HISTORY];
/// The first byte of an entry with a frame of Zstandard.
const ZSTANDARD: u8 = 1;
/// The first byte of an entry in the format of [`packing`]. Unpacking it for its tag
/// takes little time.
const PACKED: u8 = 4;
/// Zstandard is not tried for a message that is packed into so few bytes.
const SHORT_BYTES_MAX: usize = 128;
/// The bytes before the frame.
const HEADER_BYTES: usize = 5;
/// The largest entry in bytes. Stanzas are much smaller.
const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;
/// Higher levels save only about 1 %.
const LEVEL: i32 = 1;
/// The Zstandard dictionary. It must never change, because stored entries cannot be
/// decompressed without it.
const DICTIONARY: &[u8] = include_bytes!("dictionary.txt");

static ENCODER: LazyLock<EncoderDictionary<'static>> =
    LazyLock::new(|| EncoderDictionary::copy(DICTIONARY, LEVEL));
static DECODER: LazyLock<DecoderDictionary<'static>> =
    LazyLock::new(|| DecoderDictionary::copy(DICTIONARY));

thread_local! {
    static COMPRESSOR: RefCell<Option<Compressor<'static>>> = const { RefCell::new(None) };
    static DECOMPRESSOR: RefCell<Option<Decompressor<'static>>> = const { RefCell::new(None) };
}

/// A store whose archives may be compressed.
pub struct CompressedArchives {
    store: Arc<dyn Storage>,
    /// Whether new messages are compressed.
    compresses: bool,
}

impl CompressedArchives {
    /// Reads all kinds of entries, and writes compressed ones if `compresses` is set.
    pub fn new(store: Arc<dyn Storage>, compresses: bool) -> Self {
        Self { store, compresses }
    }
}

/// The tag of an entry, compressed or not.
pub(super) fn tag(log: &Key, entry: &[u8]) -> Option<u32> {
    match entry {
        [ZSTANDARD, a, b, c, d, ..] if log.collection == collection::ARCHIVE => {
            Some(u32::from_be_bytes([*a, *b, *c, *d]))
        }
        // The tag does not depend on the id.
        [PACKED, packed @ ..] if log.collection == collection::ARCHIVE => {
            log.tag(&packing::unpack(&log.owner, 0, packed)?)
        }
        _ => log.tag(entry),
    }
}

fn is_compressed(entry: &[u8]) -> bool {
    matches!(entry, [ZSTANDARD | PACKED, ..])
}

/// The entry in the shorter format.
fn compress(log: &Key, id: u64, xml: &[u8]) -> io::Result<Vec<u8>> {
    let packed =
        match packing::pack(&log.owner, id, xml).map(|packed| [&[PACKED], &packed[..]].concat()) {
            Some(packed) if packed.len() <= SHORT_BYTES_MAX => return Ok(packed),
            packed => packed,
        };
    let frame = compress_frame(xml)?;
    Ok(match packed {
        Some(packed) if packed.len() < HEADER_BYTES + frame.len() => packed,
        _ => [
            &[ZSTANDARD][..],
            &log.tag(xml).unwrap_or_default().to_be_bytes(),
            &frame,
        ]
        .concat(),
    })
}

fn decompress(owner: &str, id: u64, entry: &[u8]) -> io::Result<Vec<u8>> {
    match entry {
        [PACKED, packed @ ..] => {
            Ok(packing::unpack(owner, id, packed).ok_or(io::ErrorKind::InvalidData)?)
        }
        _ => decompress_frame(
            entry
                .get(HEADER_BYTES..)
                .ok_or(io::ErrorKind::InvalidData)?,
        ),
    }
}

/// Compresses bytes into one frame of Zstandard, with the dictionary for XMPP.
///
/// # Errors
/// Zstandard has no memory.
pub fn compress_frame(bytes: &[u8]) -> io::Result<Vec<u8>> {
    COMPRESSOR.with_borrow_mut(|compressor| match compressor {
        Some(compressor) => compressor.compress(bytes),
        None => compressor
            .insert(Compressor::with_prepared_dictionary(&ENCODER)?)
            .compress(bytes),
    })
}

/// Reads the result of [`compress_frame`].
///
/// # Errors
/// The frame is damaged, or its content exceeds 64 MiB.
pub fn decompress_frame(frame: &[u8]) -> io::Result<Vec<u8>> {
    let bytes = get_frame_content_size(frame)
        .ok()
        .flatten()
        .and_then(|bytes| usize::try_from(bytes).ok());
    let bytes = bytes
        .filter(|bytes| *bytes <= DECOMPRESSED_BYTES_MAX)
        .ok_or(io::ErrorKind::InvalidData)?;
    DECOMPRESSOR.with_borrow_mut(|decompressor| match decompressor {
        Some(decompressor) => decompressor.decompress(frame, bytes),
        None => decompressor
            .insert(Decompressor::with_prepared_dictionary(&DECODER)?)
            .decompress(frame, bytes),
    })
}

/// The XML of a compressed message. `None`: the value is not compressed, or is damaged.
pub(super) fn expanded(collection: &str, owner: &str, id: u64, value: &[u8]) -> Option<Vec<u8>> {
    (is_compressed(value) && ARCHIVES.contains(&collection))
        .then(|| decompress(owner, id, value).ok())?
}

/// The owner of the archive whose messages a query reads.
fn archive_owner(query: &Query) -> Option<Box<str>> {
    let reads_entries = matches!(
        query,
        Query::Page(..) | Query::Tagged(..) | Query::Search(..)
    );
    (reads_entries && ARCHIVES.contains(&query.key().collection)).then(|| query.key().owner.clone())
}

fn decompress_page(owner: &str, reply: Reply) -> Result<Reply, StoreError> {
    let Reply::Page(mut entries) = reply else {
        return Ok(reply);
    };
    for (id, entry) in entries.iter_mut().filter(|(_, entry)| is_compressed(entry)) {
        let damaged =
            |error| StoreError::Failed(format!("the archived message {id} is damaged: {error}"));
        *entry = decompress(owner, *id, entry).map_err(damaged)?;
    }
    Ok(Reply::Page(entries))
}

impl layer::Layer for CompressedArchives {
    fn inner(&self) -> &dyn Storage {
        &*self.store
    }

    fn query(&self, query: Query) -> Pending<Reply> {
        let Some(owner) = archive_owner(&query) else {
            return self.store.query(query);
        };
        self.store
            .query(query)
            .and_then(move |reply| decompress_page(&owner, reply))
    }

    fn query_all(&self, queries: Vec<Query>) -> Pending<Vec<Reply>> {
        let owners: Vec<_> = queries.iter().map(archive_owner).collect();
        let expand = |(reply, owner): (Reply, Option<Box<str>>)| match owner {
            Some(owner) => decompress_page(&owner, reply),
            None => Ok(reply),
        };
        let stored = self.store.query_all(queries);
        stored.and_then(move |replies| replies.into_iter().zip(owners).map(expand).collect())
    }

    fn write(&self, mut batch: Batch) -> Pending<()> {
        for write in &mut batch.writes {
            if let Write::Append(log, id, entry) = write
                // An entry of another site can look compressed. A read must return its bytes,
                // and not expand them.
                && (self.compresses || is_compressed(entry))
                && ARCHIVES.contains(&log.collection)
                && let Ok(compressed) = compress(log, *id, entry)
            {
                *entry = compressed;
            }
        }
        self.store.write(batch)
    }
}

#[cfg(test)]
mod tests {
    use muster_store::Page;

    use super::*;
    use crate::{Memory, contract};

    const XML: &[u8] =
        b"<message xmlns='jabber:client' to='romeo@x' from='juliet@x/balcony' id='1' type='chat'>\
        <body>Wherefore art thou?</body><markable xmlns='urn:xmpp:chat-markers:0'/></message>";

    #[test]
    fn a_store_with_compressed_archives_holds_the_contract() {
        for compresses in [true, false] {
            let store = CompressedArchives::new(Arc::new(Memory::default()), compresses);
            contract::run(contract::holds(Arc::new(store)));
        }
    }

    #[test]
    fn an_archive_has_old_and_compressed_messages() {
        let memory = Arc::new(Memory::default());
        let log = || Key::new(collection::ARCHIVE, "romeo@x");
        contract::run(async {
            for (id, compresses) in [(1, false), (2, true), (3, false)] {
                let store = CompressedArchives::new(memory.clone(), compresses);
                store
                    .write(Batch::unfenced(vec![Write::Append(
                        log(),
                        id,
                        XML.to_vec(),
                    )]))
                    .await
                    .unwrap();
            }
            let all = || Page {
                limit: 9,
                ..Page::default()
            };
            let Ok(Reply::Page(stored)) = memory.query(Query::Page(log(), all())).await else {
                panic!()
            };
            assert_eq!((&stored[0].1[..], stored[1].1[0]), (XML, PACKED));
            assert_eq!(tag(&log(), &stored[1].1), log().tag(XML));
            assert!(stored[1].1.len() < XML.len() / 2, "{}", stored[1].1.len());
            let store = CompressedArchives::new(memory, false);
            let expected = Reply::Page((1..4).map(|id| (id, XML.to_vec())).collect());
            let tag = log().tag(XML).unwrap();
            for query in [Query::Page(log(), all()), Query::Tagged(log(), all(), tag)] {
                assert_eq!(store.query(query).await.as_ref(), Ok(&expected));
            }
        });
    }

    #[test]
    fn an_entry_that_arrives_compressed_is_not_expanded() {
        let log = Key::new(collection::ARCHIVE, "romeo@x");
        let store = CompressedArchives::new(Arc::new(Memory::default()), false);
        contract::run(async {
            for (repeats, format) in [(1, PACKED), (20, ZSTANDARD), (100, ZSTANDARD)] {
                let entry = compress(&log, 1, &XML.repeat(repeats)).unwrap();
                assert_eq!(entry[0], format);
                store
                    .write(Batch::unfenced(vec![Write::Append(
                        log.clone(),
                        1,
                        entry.clone(),
                    )]))
                    .await
                    .unwrap();
                let read = store
                    .query(Query::Page(
                        log.clone(),
                        Page {
                            limit: 1,
                            ..Page::default()
                        },
                    ))
                    .await;
                assert_eq!(read, Ok(Reply::Page(vec![(1, entry)])));
            }
        });
    }

    #[test]
    fn the_compressed_format_stays_readable() {
        let stored = "01b95f429928b52ffd20ac0d0200f8726f6d656f40786a756c69657440782f62616c636f6e7957686572616f753f0b00302b8095650078734316770e70501e99d0451bc490076ce116d3bee68a5c40";
        let stored = data_encoding::HEXLOWER.decode(stored.as_bytes()).unwrap();
        assert_eq!(decompress("romeo@x", 1, &stored).unwrap(), XML);
        assert!(decompress("romeo@x", 1, &stored[..20]).is_err());
    }
}
