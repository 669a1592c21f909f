//! Turns the bytes of a person's file into UTF-8. Programs on Windows write a byte order mark, and
//! some write UTF-16.
//!
//! Begin with `reader`, which all other functions use. It guesses nothing: without a byte order
//! mark or a declaration, the bytes stay as they are.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

pub use encoding_rs::Encoding;
use encoding_rs_io::DecodeReaderBytesBuilder;

/// Converts a source to UTF-8 from the encoding of its byte order mark, or else from the declared
/// one. The mark is not a part of the result.
pub fn reader<R: Read>(source: R, declared: Option<&'static Encoding>) -> impl Read + use<R> {
    DecodeReaderBytesBuilder::new()
        .encoding(declared)
        .utf8_passthru(declared.is_none())
        .bom_override(true)
        .strip_bom(true)
        .build(source)
}

/// The content of a source that need not be text, such as a secret.
///
/// # Errors
/// The source cannot be read.
pub fn bytes(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader(source, None).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The text of a source.
///
/// # Errors
/// The source cannot be read, or is in another encoding. The error then names the line.
pub fn decode(source: impl Read) -> io::Result<String> {
    into_text(bytes(source)?)
}

/// [`decode`] for a source in memory. Plain UTF-8 is not copied.
///
/// # Errors
/// The bytes are in another encoding.
pub fn decode_owned(source: Vec<u8>) -> io::Result<String> {
    match Encoding::for_bom(&source) {
        Some(_) => decode(&source[..]),
        None => into_text(source),
    }
}

fn into_text(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(bytes).map_err(|error| {
        let before = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = before.split(|byte| *byte == b'\n').count();
        let text = format!("line {line} is not UTF-8; save the file as text in that encoding");
        io::Error::new(io::ErrorKind::InvalidData, text)
    })
}

/// [`bytes`] of a file.
///
/// # Errors
/// The file cannot be read.
pub fn read_bytes(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    bytes(File::open(path)?)
}

/// The text of a file.
///
/// # Errors
/// As for [`decode`].
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(File::open(path)?)
}
