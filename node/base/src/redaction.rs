//! Removes all text that could be a secret or the content of a message, for output that leaves the
//! operator's machines.
//!
//! Errors and panics can quote any input, and no pattern recognises every secret. So this module
//! keeps only text that is compiled into the program, and replaces all other text.

use std::fmt::{self, Write};
use std::ops::Range;
use std::sync::LazyLock;

use muster_config::HIDDEN;

/// The length at which [`program_text`] stops formatting, in bytes.
const INPUT_BYTES_MAX: usize = 4_096;
/// The length below which a constant with letters or digits is replaced, in bytes. An encoder can
/// write its input as a series of short constants, such as `%D0`.
const CONSTANT_BYTES_MIN: usize = 4;

/// The phrases that [`known_phrases`] keeps. They name the usual causes of errors and the
/// warnings of Health.
const PHRASES: &[&str] = &[
    // The operating system and the network.
    "address already in use",
    "broken pipe",
    "connection closed",
    "connection refused",
    "connection reset",
    "failed to lookup address",
    "input/output error",
    "network is unreachable",
    "no route to host",
    "no space left on device",
    "no such file or directory",
    "out of memory",
    "permission denied",
    "read-only",
    "timed out",
    "timeout",
    "too many open files",
    // TLS and HTTP.
    "certificate verify failed",
    "handshake",
    "hostname mismatch",
    "self-signed",
    "status 400",
    "status 401",
    "status 403",
    "status 404",
    "status 429",
    "status 500",
    "status 502",
    "status 503",
    "status 504",
    // Stores and directories.
    "authentication failed",
    "database is locked",
    "deadlock detected",
    "disk is full",
    "does not exist",
    "invalid credentials",
    "shutting down",
    "starting up",
    "the store failed",
    "the store is unavailable",
    "too many clients",
    // Health.
    "a setting is not used",
    "cannot be decrypted",
    "cannot be loaded",
    "cannot be read",
    "cannot validate",
    "damaged",
    "does not name",
    "expired",
    "expires in",
    "file descriptors are open",
    "has failed",
    "has no certificate yet",
    "is not valid before",
    "is overdue",
    "keeps failing",
    "lost acknowledged writes",
    "messages are refused",
    "missing, busy or failing",
    "no certificate names",
    "overloaded",
    "quota of memory",
    "rejects a write",
    "the changes in the node's file are not applied",
    "the link to the site",
    "the queue is full",
    "too many writes wait",
];

/// The addresses of the program's string constants: the read-only mapping of its file that contains
/// one of them. The range is empty if `/proc` cannot be read, so that all text is replaced.
static CONSTANTS: LazyLock<Range<usize>> = LazyLock::new(|| {
    let mappings = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let sample = HIDDEN.as_ptr().addr();

    mappings
        .lines()
        .filter_map(read_only_range)
        .find(|range| range.contains(&sample))
        .unwrap_or_default()
});

/// The addresses in a line of `/proc/self/maps`, such as `55d0-55f0 r--p …`. `None`: the
/// mapping is writable.
fn read_only_range(line: &str) -> Option<Range<usize>> {
    let (range, _) = line
        .split_once(' ')
        .filter(|(_, permissions)| permissions.starts_with("r-"))?;
    let (start, end) = range.split_once('-')?;

    Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
}

/// Reduces a text to the phrases of a fixed list, with `…` for the rest.
///
/// `db.example: Connection refused (os error 111)` gives `… connection refused …`. A text without
/// such a phrase gives `…`.
pub fn known_phrases(text: &str) -> String {
    let text = text.to_lowercase();
    let mut found: Vec<_> = PHRASES
        .iter()
        .filter(|phrase| text.contains(**phrase))
        .collect();
    found.sort_by_key(|phrase| text.find(**phrase));

    found.into_iter().fold(HIDDEN.to_owned(), |kept, phrase| {
        format!("{kept} {phrase} {HIDDEN}")
    })
}

/// Formats a value, and keeps only the parts that are string constants of the program.
///
/// A format string and a `&'static str` are such constants. Each part that was built at run time is
/// reduced by [`known_phrases`].
pub fn program_text(value: fmt::Arguments<'_>) -> String {
    let mut filter = ConstantFilter::default();
    if filter.write_fmt(value).is_err() {
        filter.foreign.push_str(HIDDEN);
    }

    filter.reduce_foreign();
    filter.kept
}

/// Receives the parts of a formatted value, and recognises a constant by its address.
#[derive(Default)]
struct ConstantFilter {
    kept: String,
    /// The text since the last constant.
    foreign: String,
    received_bytes: usize,
}

impl ConstantFilter {
    fn reduce_foreign(&mut self) {
        if !self.foreign.is_empty() {
            self.kept += &known_phrases(&self.foreign);
            self.foreign.clear();
        }
    }
}

impl Write for ConstantFilter {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        let room = INPUT_BYTES_MAX - self.received_bytes;
        let accepted = &part[..part.floor_char_boundary(room)];
        self.received_bytes += accepted.len();

        let can_encode = part.len() < CONSTANT_BYTES_MIN && part.contains(char::is_alphanumeric);
        if CONSTANTS.contains(&part.as_ptr().addr()) && !can_encode {
            self.reduce_foreign();
            self.kept += accepted;
        } else {
            self.foreign += accepted;
        }

        if accepted.len() == part.len() {
            Ok(())
        } else {
            Err(fmt::Error)
        }
    }
}
