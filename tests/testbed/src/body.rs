//! Message bodies that name the run, the time of sending and the message:
//! `<body>RUN NANOSECONDS NUMBER padding</body>`. Messages that an earlier run left behind are not
//! counted in a later one.

use std::io::Write as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use memchr::memmem::Finder;

/// Identifies the messages of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunId(u64);

impl RunId {
    /// A new id. It is unique because runs do not begin in the same microsecond.
    pub fn new() -> Self {
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Self(
            u64::try_from(since.as_micros()).unwrap_or_default()
                ^ u64::from(std::process::id()) << 40,
        )
    }

    /// The id as a part of names.
    pub fn name(self) -> String {
        format!("{:x}", self.0)
    }

    /// The text of a message before its padding.
    pub fn stamp(self, at: Duration, number: u64) -> String {
        format!("{} {} {number} ", self.0, at.as_nanos())
    }
}

/// The padding of messages. It is natural language, so it compresses like real messages.
const PADDING: &str = "The committee met on Thursday and agreed that nobody would sign the contract before March, because several prices \
    were wrong and the supplier had refused to correct them. Kate will visit the factory with her brother next week, look at both machines and \
    write a short report. If you still have those old drawings from the harbour office, please bring them along. Otherwise we must measure the \
    whole building again, which took us four days last summer. ";

/// A message with space for a time stamp. Each sender builds one.
pub struct MessageTemplate {
    run: RunId,
    head: Vec<u8>,
    tail: Vec<u8>,
    buffer: Vec<u8>,
}

impl MessageTemplate {
    /// A message of about `bytes` bytes in total, for a server that sees only one run.
    pub fn new(to: &str, kind: &str, bytes: usize) -> Self {
        Self::of(RunId::default(), to, kind, bytes)
    }

    /// A message of a run.
    pub fn of(run: RunId, to: &str, kind: &str, bytes: usize) -> Self {
        let head = format!("<message to='{to}' type='{kind}' id='").into_bytes();
        let fixed = head.len()
            + "m1234567'><body>1234567890123456 123456789012 1234567 </body></message>".len();
        let padding: String = PADDING
            .chars()
            .cycle()
            .take(bytes.saturating_sub(fixed))
            .collect();
        let tail = format!("{padding}</body></message>").into_bytes();
        Self {
            run,
            head,
            tail,
            buffer: Vec::new(),
        }
    }

    /// The message with this number, sent at this time.
    pub fn write(&mut self, at: Duration, number: u64) -> &[u8] {
        self.buffer.clear();
        self.buffer.extend_from_slice(&self.head);
        write!(
            self.buffer,
            "m{number}'><body>{}",
            self.run.stamp(at, number)
        )
        .expect("writing to memory cannot fail");
        self.buffer.extend_from_slice(&self.tail);
        &self.buffer
    }
}

/// Finds the time stamps of one run in received bytes.
pub struct StampReader {
    run: RunId,
    tag: Finder<'static>,
    length: usize,
}

impl Default for StampReader {
    fn default() -> Self {
        Self::new(RunId::default())
    }
}

impl StampReader {
    /// A reader for time stamps in `<body/>`.
    pub fn new(run: RunId) -> Self {
        Self::of(run, "<body>")
    }

    /// A reader for time stamps after this tag.
    pub fn of(run: RunId, tag: &'static str) -> Self {
        Self {
            run,
            tag: Finder::new(tag),
            length: tag.len(),
        }
    }

    /// The run whose stamps it finds.
    pub fn run(&self) -> RunId {
        self.run
    }

    /// When a message was sent, and its number.
    pub fn read(&self, stanza: &[u8]) -> Option<(Duration, u64)> {
        let at = self.tag.find(stanza)? + self.length;
        let (run, rest) = number(&stanza[at..])?;
        if run != self.run.0 {
            return None;
        }
        let (nanos, rest) = number(rest)?;
        let (number, _) = number(rest)?;
        Some((Duration::from_nanos(nanos), number))
    }
}

/// Parses a number that ends with a space. Also returns the remaining bytes.
fn number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let end = bytes.iter().position(|byte| !byte.is_ascii_digit())?;
    if end == 0 || bytes[end] != b' ' {
        return None;
    }
    let value = bytes[..end].iter().fold(0u64, |value, digit| {
        value.wrapping_mul(10) + u64::from(digit - b'0')
    });
    Some((value, &bytes[end + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_is_read_as_it_was_written() {
        let run = RunId(1_234_567_890_123_456);
        let mut template = MessageTemplate::of(run, "a@b/c", "chat", 250);
        let stanza = template.write(Duration::from_nanos(123_456_789_012), 1_234_567);
        assert_eq!(stanza.len(), 250);
        let found = StampReader::new(run).read(stanza);
        assert_eq!(
            found,
            Some((Duration::from_nanos(123_456_789_012), 1_234_567))
        );
        assert_eq!(
            StampReader::new(run).read(b"<message><body>hello 1 2</body></message>"),
            None
        );
    }

    #[test]
    fn data_of_an_earlier_run_is_ignored() {
        let mut template = MessageTemplate::of(RunId(7), "a@b/c", "chat", 250);
        assert_eq!(
            StampReader::new(RunId(8)).read(template.write(Duration::ZERO, 1)),
            None
        );
    }
}
