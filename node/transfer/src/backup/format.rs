//! The format of a backup: [`MAGIC`], a line with the version, one frame of Zstandard, and
//! SHA-256 of all that.
//!
//! The frame has items. An item is a byte for its kind, and four parts, each with its length in
//! four bytes, big-endian. The first item is the header, and the last is the end. The content of an
//! uploaded file follows its item.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};

use muster_actors::storage::{Position, Record};
use muster_proto::upload::FileLocation;
use muster_proto::wire;
use openssl::sha::Sha256;
use serde::{Deserialize, Serialize};
use zstd::stream::read::Decoder;
use zstd::stream::write::Encoder;

use super::BackupError;

/// The first bytes of every backup.
pub const MAGIC: &[u8] = b"muster backup ";
/// The version of the format.
const VERSION: &[u8; 2] = b"1\n";
const LEVEL: i32 = 3;
/// The largest item in bytes, without the content of a file. Stanzas are much smaller.
const ITEM_BYTES_MAX: usize = 128 << 20;
/// The largest text that is shown to the operator, in bytes.
const TEXT_BYTES_MAX: usize = 4_096;
/// The shortest secret that a node accepts, in bytes.
const SECRET_BYTES_MIN: usize = 16;
/// Stores keep ids exactly below this number.
const ID_LIMIT: u64 = 1 << 53;
const BUFFER_BYTES: usize = 128 << 10;

/// The kinds of items.
const HEADER: u8 = b'H';
const SECRET: u8 = b'S';
const DOCUMENT: u8 = b'D';
const FIELD: u8 = b'F';
const ENTRY: u8 = b'E';
const FILE: u8 = b'U';
const LEFT_OUT: u8 = b'L';
const END: u8 = b'Z';

/// The origin of a backup, as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Header {
    /// The time at which the backup began (XEP-0082).
    pub created: String,
    /// The version of the program.
    pub program: String,
    /// The oldest record version that may restore it.
    pub(crate) records: u8,
    /// A sentence that names the store, and says how consistent its records are.
    pub store: String,
    /// The domains in the configuration.
    pub domains: Vec<String>,
    /// The beginning of the links to uploaded files.
    pub upload_url: Option<String>,
    /// Whether an option has allowed the backup to lack uploaded files.
    pub may_lack_files: bool,
}

/// A part of a backup.
pub(super) enum Item<'a> {
    Secret(&'a [u8]),
    Record(Record<'a>),
    /// An uploaded file. So many bytes of content follow.
    File {
        location: FileLocation,
        bytes: u64,
    },
    /// A sentence about a part that the backup lacks.
    LeftOut(&'a str),
}

/// Hashes the bytes that are written to a stream, or consumed from it.
struct Hashed<T> {
    stream: T,
    hash: Sha256,
}

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream
            .write(bytes)
            .inspect(|written| self.hash.update(&bytes[..*written]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

impl<R: Read> Read for Hashed<BufReader<R>> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.stream
            .read(bytes)
            .inspect(|read| self.hash.update(&bytes[..*read]))
    }
}

impl<R: Read> BufRead for Hashed<BufReader<R>> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.stream.fill_buf()
    }

    fn consume(&mut self, bytes: usize) {
        self.hash.update(&self.stream.buffer()[..bytes]);
        self.stream.consume(bytes);
    }
}

/// Writes a backup. Without [`Writer::finish`] the output has no checksum, so it cannot pass
/// for a complete one.
pub(super) struct Writer<W: Write>(BufWriter<Encoder<'static, Hashed<W>>>);

impl<W: Write> Writer<W> {
    pub(super) fn begin(output: W, header: &Header) -> io::Result<Self> {
        let mut output = Hashed {
            stream: output,
            hash: Sha256::new(),
        };
        output.write_all(&[MAGIC, VERSION].concat())?;
        let mut writer = Self(BufWriter::with_capacity(
            BUFFER_BYTES,
            Encoder::new(output, LEVEL)?,
        ));
        writer.parts(HEADER, [b"", b"", b"", &serde_json::to_vec(header)?])?;
        Ok(writer)
    }

    /// Refuses an item that a [`Reader`] would refuse, because no part of such a backup could be
    /// restored.
    pub(super) fn item(&mut self, item: &Item<'_>) -> io::Result<()> {
        let mut write = |kind, parts: [&[u8]; 4]| {
            if parse_item(kind, parts).is_none() {
                let [collection, owner] = [parts[0], parts[1]].map(String::from_utf8_lossy);
                return Err(io::Error::other(format!(
                    "a restore would refuse the item {collection:?} of {owner:?}"
                )));
            }
            self.parts(kind, parts)
        };

        match item {
            Item::Secret(secret) => write(SECRET, [b"", b"", b"", secret]),
            Item::Record(Record {
                collection,
                owner,
                position,
                value,
            }) => {
                let collection = collection.as_bytes();
                let owner = owner.as_bytes();
                match position {
                    Position::Document => write(DOCUMENT, [collection, owner, b"", value]),
                    Position::Field(name) => {
                        write(FIELD, [collection, owner, name.as_bytes(), value])
                    }
                    Position::Entry(id) => {
                        write(ENTRY, [collection, owner, &id.to_be_bytes(), value])
                    }
                }
            }
            Item::File { location, bytes } => write(
                FILE,
                [b"", b"", &bytes.to_be_bytes(), location.path().as_bytes()],
            ),
            Item::LeftOut(text) => write(LEFT_OUT, [b"", b"", b"", text.as_bytes()]),
        }
    }

    /// Takes the content of the last [`Item::File`].
    pub(super) fn content(&mut self) -> &mut impl Write {
        &mut self.0
    }

    pub(super) fn parts(&mut self, kind: u8, parts: [&[u8]; 4]) -> io::Result<()> {
        if parts.iter().map(|part| part.len()).sum::<usize>() > ITEM_BYTES_MAX {
            return Err(io::Error::other(format!(
                "a record has more than {ITEM_BYTES_MAX} bytes"
            )));
        }
        self.0.write_all(&[kind])?;
        for part in parts {
            self.0.write_all(&(part.len() as u32).to_be_bytes())?;
            self.0.write_all(part)?;
        }
        Ok(())
    }

    /// Completes the backup, and returns its checksum.
    pub(super) fn finish(mut self) -> io::Result<[u8; 32]> {
        self.parts(END, [b""; 4])?;
        let Hashed { mut stream, hash } = self.0.into_inner().map_err(io::Error::from)?.finish()?;
        let checksum = hash.finish();
        stream.write_all(&checksum)?;
        stream.flush().map(|()| checksum)
    }
}

type Frame<R> = BufReader<Decoder<'static, Hashed<BufReader<R>>>>;

/// Reads a backup. No item is trustworthy before [`Reader::finish`] has compared the checksum.
pub(super) struct Reader<R: Read> {
    /// Its limit is the unread content of the last [`Item::File`].
    frame: io::Take<Frame<R>>,
    parts: [Vec<u8>; 4],
}

fn damaged(reason: impl ToString) -> BackupError {
    BackupError::Damaged(reason.to_string())
}

fn unreadable(error: io::Error) -> BackupError {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        damaged("it ends too early")
    } else {
        damaged(error)
    }
}

/// Whether a terminal can show this text safely.
fn is_printable(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control)
}

/// Whether every store can have a collection of this name. Redis separates the parts of
/// a key with colons.
fn is_collection(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (1..=64).contains(&name.len()) && name.bytes().all(is_allowed) && name != "mark"
}

impl<R: Read> Reader<R> {
    pub(super) fn open(input: R) -> Result<(Self, Header), BackupError> {
        let stream = BufReader::with_capacity(BUFFER_BYTES, input);
        let mut input = Hashed {
            stream,
            hash: Sha256::new(),
        };
        let mut line = Vec::new();
        input
            .by_ref()
            .take((MAGIC.len() + VERSION.len()) as u64)
            .read_to_end(&mut line)
            .map_err(unreadable)?;
        match line.strip_prefix(MAGIC) {
            Some(version) if version == VERSION => {}
            Some([b'2'..=b'9', b'\n']) => return Err(BackupError::Newer),
            None if !MAGIC.starts_with(&line) => return Err(BackupError::Foreign),
            _ => return Err(damaged("its first line is incomplete")),
        }
        let decoder = Decoder::with_buffer(input)
            .map_err(unreadable)?
            .single_frame();
        let frame = BufReader::with_capacity(BUFFER_BYTES, decoder).take(0);
        let mut reader = Self {
            frame,
            parts: Default::default(),
        };
        let is_header = reader.read_parts().map_err(unreadable)? == HEADER;
        let header = serde_json::from_slice::<Header>(&reader.parts[3])
            .ok()
            .filter(|header| {
                let texts = [&header.created, &header.program, &header.store].into_iter();
                is_header
                    && texts
                        .chain(&header.domains)
                        .chain(&header.upload_url)
                        .all(|text| is_printable(text))
            });
        let header = header.ok_or_else(|| damaged("its header is malformed"))?;
        if header.records > wire::VERSION {
            Err(BackupError::Newer)
        } else {
            Ok((reader, header))
        }
    }

    /// Reads the parts of the next item, and returns its kind.
    fn read_parts(&mut self) -> io::Result<u8> {
        io::copy(&mut self.frame, &mut io::sink())?;
        let frame = self.frame.get_mut();
        let mut kind = [0];
        let mut total = 0;
        frame.read_exact(&mut kind)?;
        for part in &mut self.parts {
            let mut length = [0; 4];
            frame.read_exact(&mut length)?;
            let length = u32::from_be_bytes(length) as usize;
            total += length;
            if total > ITEM_BYTES_MAX {
                return Err(io::Error::other("an item is too large"));
            }
            part.resize(length, 0);
            frame.read_exact(part)?;
        }
        Ok(kind[0])
    }

    /// The next item. `None`: the end. The unread content of a file is skipped.
    pub(super) fn next(&mut self) -> Result<Option<Item<'_>>, BackupError> {
        let kind = self.read_parts().map_err(unreadable)?;
        if kind == END {
            return Ok(None);
        }
        let parts = self.parts.each_ref().map(Vec::as_slice);
        let item = parse_item(kind, parts).ok_or_else(|| damaged("an item is malformed"))?;
        if let Item::File { bytes, .. } = item {
            self.frame.set_limit(bytes);
        }
        Ok(Some(item))
    }

    /// The content of the last [`Item::File`].
    pub(super) fn content(&mut self) -> &mut impl Read {
        &mut self.frame
    }

    /// Compares the checksum after the last item, and returns it.
    pub(super) fn finish(self) -> Result<[u8; 32], BackupError> {
        let mut frame = self.frame.into_inner();
        if !frame.fill_buf().map_err(unreadable)?.is_empty() {
            return Err(damaged("it has items after its end"));
        }
        let Hashed { stream, hash } = frame.into_inner().finish();
        let mut stored = Vec::new();
        stream
            .take(33)
            .read_to_end(&mut stored)
            .map_err(unreadable)?;
        let checksum = hash.finish();
        if stored == checksum {
            Ok(checksum)
        } else {
            Err(damaged("its checksum does not match"))
        }
    }
}

fn parse_item(kind: u8, [collection, owner, position, value]: [&[u8]; 4]) -> Option<Item<'_>> {
    let number = || position.try_into().ok().map(u64::from_be_bytes);
    let text = || str::from_utf8(value).ok().filter(|text| is_printable(text));
    let position = match kind {
        SECRET => return (value.len() >= SECRET_BYTES_MIN).then_some(Item::Secret(value)),
        // A location has a number, an id and a name without a slash, so it cannot lead
        // out of the directory.
        FILE => {
            return Some(Item::File {
                location: FileLocation::from_path(text()?)?,
                bytes: number()?,
            });
        }
        LEFT_OUT => return text().map(Item::LeftOut),
        DOCUMENT => Position::Document,
        FIELD => Position::Field(str::from_utf8(position).ok()?),
        ENTRY => Position::Entry(number().filter(|id| *id < ID_LIMIT)?),
        _ => return None,
    };
    let collection = str::from_utf8(collection)
        .ok()
        .filter(|name| is_collection(name))?;
    Some(Item::Record(Record {
        collection,
        owner: str::from_utf8(owner).ok()?,
        position,
        value,
    }))
}
