//! Reads files of a source: only regular files, no symbolic links, and a bounded window of each.

use std::cell::Cell;
use std::ffi::OsString;
use std::fs::{self, File, FileType};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};

use muster_text::Encoding;

/// The size of the largest record, in bytes.
pub const RECORD_BYTES_MAX: usize = 16 << 20;
/// The number of values or elements in one record. It limits the memory of a parsed record.
pub const VALUES_MAX: usize = 1_000_000;
/// The deepest nesting in one record. Parsers are recursive.
const DEPTH_MAX: usize = 160;
/// The memory for the names and attributes of one record, in bytes. A short prefix can stand for a
/// long namespace.
const NAMES_BYTES_MAX: usize = 4 * RECORD_BYTES_MAX;
/// After an error, a reader returns to the next record, and so examines bytes again. Failed
/// attempts may examine this multiple of a file, which keeps the work linear.
const ATTEMPTS_MAX: u64 = 16;
/// A smaller file may have as many failed attempts as a file of this size, in bytes.
const SMALL_FILE_BYTES: u64 = 4096;

/// The reason for a record above [`RECORD_BYTES_MAX`].
pub const TOO_LARGE: &str = "It is larger than 16 MiB.";
/// The reason for a record above [`VALUES_MAX`].
pub const TOO_MANY_PARTS: &str = "It has more than a million parts.";
/// The reason for a symbolic link, a pipe or a device.
pub const NOT_REGULAR: &str =
    "It is not a regular file or directory. Symbolic links are not followed.";

/// The error of [`open`] for a symbolic link, a pipe or a device.
#[derive(Debug, thiserror::Error)]
#[error("{}", NOT_REGULAR)]
pub struct NotRegular;

/// A value, or the reason why a record is left out.
pub type Parsed<T> = Result<T, &'static str>;

/// Counts the values of one record.
#[derive(Default)]
pub struct Budget {
    values: usize,
    names_bytes: usize,
}

impl Budget {
    /// Counts a value at this depth.
    pub fn spend(&mut self, depth: usize) -> Parsed<()> {
        self.values += 1;
        match (depth > DEPTH_MAX, self.values > VALUES_MAX) {
            (true, _) => Err("It is nested too deeply."),
            (_, true) => Err(TOO_MANY_PARTS),
            _ => Ok(()),
        }
    }

    /// Counts the memory of names and attributes.
    pub fn spend_bytes(&mut self, bytes: usize) -> Parsed<()> {
        self.names_bytes += bytes;
        (self.names_bytes <= NAMES_BYTES_MAX)
            .then_some(())
            .ok_or(TOO_LARGE)
    }
}

#[cfg(test)]
thread_local! {
    /// The bytes that this thread has examined. Tests show with it that the work is linear.
    pub static EXAMINED: Cell<usize> = const { Cell::new(0) };
}

/// Adds to the count for tests, and returns its argument.
#[inline]
fn examined(bytes: usize) -> usize {
    #[cfg(test)]
    EXAMINED.set(EXAMINED.get() + bytes);
    bytes
}

/// The position of `marker`.
fn find(bytes: &[u8], marker: &[u8]) -> Option<usize> {
    let at = memchr::memmem::find(bytes, marker);
    examined(at.unwrap_or(bytes.len()));
    at
}

/// Bytes as text.
pub fn utf8(bytes: &[u8]) -> Parsed<&str> {
    str::from_utf8(bytes).map_err(|_| "Its text is not UTF-8.")
}

/// Opens a regular file. A pipe cannot block the call.
///
/// # Errors
/// The path cannot be opened, or is not a regular file ([`NotRegular`]).
pub fn open(path: &Path) -> io::Result<File> {
    let refused = || io::Error::other(NotRegular);
    if !fs::symlink_metadata(path)?.is_file() {
        return Err(refused());
    }
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(path)?;
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(refused())
    }
}

/// The entries of a directory, sorted by name. The type of a symbolic link is that of the link.
///
/// # Errors
/// The directory cannot be read.
pub fn list(directory: &Path) -> io::Result<Vec<(OsString, FileType)>> {
    let entries = fs::read_dir(directory)?
        .map(|entry| entry.and_then(|it| Ok((it.file_name(), it.file_type()?))));
    let mut entries = entries.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(entries)
}

/// The path below `root`, if it exists and has no `..` and no symbolic link.
pub fn below(root: &Path, relative: &Path) -> Option<PathBuf> {
    let mut path = root.to_owned();
    for component in relative.components().filter(|it| *it != Component::CurDir) {
        let Component::Normal(name) = component else {
            return None;
        };
        path.push(name);
        fs::symlink_metadata(&path)
            .ok()
            .filter(|it| !it.is_symlink())?;
    }
    Some(path)
}

/// The size of a file in bytes, or 0.
pub fn size(path: &Path) -> u64 {
    fs::symlink_metadata(path).map_or(0, |it| it.len())
}

/// A position in a file with a view of what follows. Parsers work on the view, so they need no
/// state between reads.
pub struct Window {
    file: Box<dyn Read>,
    buffer: Vec<u8>,
    start: usize,
    is_at_end: bool,
    /// The bytes that failed attempts have examined.
    wasted: Cell<u64>,
    /// The number of bytes before the position.
    pub offset: u64,
    /// The line of the position, from 1.
    pub line: u64,
}

impl Window {
    /// Opens a file. Text with a byte order mark is shown in UTF-8, without the mark.
    ///
    /// # Errors
    /// The path is not a regular file, or cannot be read.
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::open_as(path, None)
    }

    /// The same for a file that declares its encoding.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn open_as(path: &Path, declared: Option<&'static Encoding>) -> io::Result<Self> {
        let file = open(path)?;
        let bytes = usize::try_from(file.metadata()?.len())
            .unwrap_or(usize::MAX)
            .min(2 * RECORD_BYTES_MAX);
        let buffer = Vec::with_capacity(bytes + 1);
        let mut window = Self {
            file: Box::new(muster_text::reader(file, declared)),
            buffer,
            start: 0,
            is_at_end: false,
            wasted: Cell::new(0),
            offset: 0,
            line: 1,
        };
        window.advance(0)?;
        Ok(window)
    }

    /// The next [`RECORD_BYTES_MAX`] bytes, or fewer at the end of the file.
    pub fn view(&self) -> &[u8] {
        let rest = &self.buffer[self.start..];
        &rest[..rest.len().min(RECORD_BYTES_MAX)]
    }

    /// Whether the view contains the whole rest of the file.
    pub fn shows_all(&self) -> bool {
        self.is_at_end && self.buffer.len() - self.start <= RECORD_BYTES_MAX
    }

    /// Counts an attempt that began at the position, and has failed at this cursor.
    pub fn count_failure(&self, input: &Cursor<'_>) {
        let bytes = self.view().len() - input.0.len();
        self.wasted.update(|sum| sum + bytes as u64);
    }

    /// Moves the position within the view.
    ///
    /// # Errors
    /// The file cannot be read, or failed attempts have exceeded [`ATTEMPTS_MAX`].
    pub fn advance(&mut self, bytes: usize) -> io::Result<()> {
        let seen = self.offset + self.view().len() as u64;
        if self.wasted.get() > ATTEMPTS_MAX * seen.max(SMALL_FILE_BYTES) {
            return Err(io::Error::other(format!(
                "It is too damaged. Many records up to line {} have no end.",
                self.line
            )));
        }

        let bytes = bytes.min(self.view().len());
        self.line += memchr::memchr_iter(b'\n', &self.view()[..bytes]).count() as u64;
        self.start += bytes;
        self.offset += bytes as u64;
        if !self.is_at_end && self.buffer.len() - self.start <= RECORD_BYTES_MAX {
            self.buffer.drain(..self.start);
            self.start = 0;
            let wanted = 2 * RECORD_BYTES_MAX - self.buffer.len();
            self.is_at_end = (&mut self.file)
                .take(wanted as u64)
                .read_to_end(&mut self.buffer)?
                < wanted;
        }
        Ok(())
    }

    /// Moves forward to the next occurrence of `marker`, or to the end of the file.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn seek(&mut self, marker: &[u8]) -> io::Result<()> {
        loop {
            match find(self.view(), marker) {
                Some(at) => return self.advance(at),
                None if self.shows_all() => return self.advance(usize::MAX),
                None => self.advance(RECORD_BYTES_MAX - marker.len())?,
            }
        }
    }

    /// The bytes before the next `marker` that is not at the position itself.
    pub fn until(&self, marker: &[u8]) -> Parsed<&[u8]> {
        let view = self.view();
        match find(view.get(1..).unwrap_or_default(), marker) {
            Some(at) => Ok(&view[..=at]),
            None if self.shows_all() => Ok(view),
            None => Err(TOO_LARGE),
        }
    }
}

/// The unread part of a record.
///
/// A search that fails consumes all bytes. So after an error, the cursor shows how far the parser
/// has looked, which [`Window::count_failure`] needs.
pub struct Cursor<'a>(pub &'a [u8]);

impl<'a> Cursor<'a> {
    /// The next byte.
    pub fn peek(&self) -> Option<u8> {
        self.0.first().copied()
    }

    /// Consumes up to this number of bytes.
    pub fn take(&mut self, bytes: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(examined(bytes.min(self.0.len())));
        self.0 = rest;
        taken
    }

    /// Consumes one byte.
    pub fn byte(&mut self) -> Option<u8> {
        self.take(1).first().copied()
    }

    /// Consumes bytes while they match.
    pub fn take_while(&mut self, matches: impl Fn(u8) -> bool) -> &'a [u8] {
        self.take(
            self.0
                .iter()
                .position(|byte| !matches(*byte))
                .unwrap_or(self.0.len()),
        )
    }

    /// Consumes the bytes before the position that a search has found, or else all bytes.
    pub fn take_until(&mut self, position: Option<usize>) -> &'a [u8] {
        self.take(position.unwrap_or(usize::MAX))
    }

    /// Consumes the bytes before `end`, and `end` itself.
    pub fn through(&mut self, end: &str) -> Option<&'a [u8]> {
        let before = self.take_until(memchr::memmem::find(self.0, end.as_bytes()));
        self.eat(end).then_some(before)
    }

    /// Consumes this text if it is next.
    pub fn eat(&mut self, text: &str) -> bool {
        self.0
            .strip_prefix(text.as_bytes())
            .map(|rest| self.0 = rest)
            .is_some()
    }

    /// Consumes white space.
    pub fn space(&mut self) {
        self.take(self.0.len() - self.0.trim_ascii_start().len());
    }

    /// Consumes white space, and then this text if it is next.
    pub fn token(&mut self, text: &str) -> bool {
        self.space();
        self.eat(text)
    }

    /// Consumes up to `count` digits and returns their value. Returns `None` without a digit.
    pub fn digits(&mut self, radix: u32, count: usize) -> Option<u32> {
        let mut value = None;
        for _ in 0..count {
            let Some(digit) = self
                .peek()
                .and_then(|byte| char::from(byte).to_digit(radix))
            else {
                break;
            };
            value = Some(
                value
                    .unwrap_or(0_u32)
                    .checked_mul(radix)?
                    .checked_add(digit)?,
            );
            self.take(1);
        }
        value
    }
}

/// Appends a code point as UTF-8.
pub fn push_char(code: u32, out: &mut Vec<u8>) -> Option<()> {
    out.extend_from_slice(char::from_u32(code)?.encode_utf8(&mut [0; 4]).as_bytes());
    Some(())
}

/// The byte for a letter after a backslash, as in C. Other bytes stand for themselves.
pub fn unescape(letter: u8) -> u8 {
    match letter {
        b'b' => 8,
        b't' => b'\t',
        b'n' => b'\n',
        b'v' => 11,
        b'f' => 12,
        b'r' => b'\r',
        other => other,
    }
}
