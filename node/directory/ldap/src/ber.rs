//! The subset of BER that LDAP uses (RFC 4511 §5.1).
//!
//! The parser of `ldap3` recurses without a limit, and panics on malformed answers. This reader
//! builds no tree. Its caller opens only the elements that it expects, so the depth of an
//! answer has no effect.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const STRING: u8 = 0x04;
pub(crate) const ENUMERATED: u8 = 0x0a;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;
/// The size of a tag and the longest length.
const HEADER_BYTES_MAX: usize = 10;

/// The unread content of an element.
#[derive(Clone, Copy, Default)]
pub(crate) struct Content<'a>(pub(crate) &'a [u8]);

impl Content<'_> {
    /// Reads the next element. `None`: it is missing, malformed or has another tag,
    /// and nothing was read.
    pub(crate) fn take(&mut self, tag: u8) -> Option<Self> {
        let (length, rest) = length(self.0.strip_prefix(&[tag])?)?;
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some(Self(content))
    }

    /// The content as an unsigned number.
    pub(crate) fn number(self) -> Option<u32> {
        let append = |number: u32, byte: &u8| Some(number.checked_mul(256)? + u32::from(*byte));
        self.0
            .iter()
            .try_fold(0, append)
            .filter(|_| !self.0.is_empty())
    }
}

/// A definite length, and the bytes after it.
fn length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    let Some(count) = first.checked_sub(0x80) else {
        return Some((usize::from(*first), rest));
    };
    let (digits, rest) = rest.split_at_checked(count.into())?;
    Some((Content(digits).number()? as usize, rest))
}

/// Reads the header of a message, and returns the length of its content. `None`: the
/// header is malformed.
pub(crate) async fn read_header(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<Option<usize>> {
    let mut header = [0; HEADER_BYTES_MAX];
    stream.read_exact(&mut header[..2]).await?;
    let end = 2 + usize::from(header[1].saturating_sub(0x80));
    if header[0] != SEQUENCE || end > HEADER_BYTES_MAX {
        return Ok(None);
    }
    stream.read_exact(&mut header[2..end]).await?;
    Ok(length(&header[1..end]).map(|(length, _)| length))
}

/// Encodes an element.
pub(crate) fn element(tag: u8, content: impl AsRef<[u8]>) -> Vec<u8> {
    let content = content.as_ref();
    match u8::try_from(content.len()) {
        Ok(short @ ..0x80) => [&[tag, short], content].concat(),
        _ => [
            &[tag, 0x84][..],
            &(content.len() as u32).to_be_bytes(),
            content,
        ]
        .concat(),
    }
}

/// Encodes an element that contains others.
pub(crate) fn constructed(tag: u8, children: &[Vec<u8>]) -> Vec<u8> {
    element(tag, children.concat())
}

/// Encodes an integer in its shortest form.
pub(crate) fn integer(number: u16) -> Vec<u8> {
    let number = u32::from(number);
    element(
        INTEGER,
        &number.to_be_bytes()[(number.leading_zeros() as usize - 1) / 8..],
    )
}
