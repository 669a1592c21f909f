//! Logs the stanzas that a stream has refused, with their addresses.

use std::time::Duration;

use jid::Jid;
use muster_proto::stanza::Stanza;
use muster_proto::token_bucket::Rate;

use super::Socket;

/// The lines at info level that the clients of a node can cause. Components and servers
/// together have the same number. Further lines have the debug level, because a peer could fill
/// the disk with them.
const LINE_RATE: Rate = Rate {
    tokens: 600,
    period: Duration::from_secs(600),
};
/// A line shows this number of characters of each address.
const ADDRESS_CHARS_MAX: usize = 200;

impl Socket {
    /// Logs and counts a stanza of `bytes` bytes that the parser has skipped for its size, depth or
    /// expansion. An oversized stanza always gets a line at info level.
    pub(super) fn report_over_limit(&self, stanza: &Stanza, bytes: usize, reason: &str) {
        crate::runtime::metrics::muster_stanzas_over_limit_total("in").increment(1);
        // The stanza is within the size limit, so its depth or expansion was the reason.
        if bytes <= self.context.options.load().limits.stanza_bytes_max {
            return self.log_refusal(stanza, None, reason);
        }

        let jid = self.redacted_jid();
        let kind = stanza.kind.name();
        let stream = self.stream.id();
        let from = self.logged_address(stanza.from.as_ref());
        tracing::info!(peer = %self.peer(), jid, kind, bytes, from, %stream, "a stanza over limits.stanza_bytes_max was refused");
    }

    /// Logs a refused stanza. `invalid` is the text of `from` or `to` that is not an address.
    pub(super) fn log_refusal(&self, stanza: &Stanza, invalid: Option<&str>, reason: &str) {
        let from = self.logged_address(stanza.from.as_ref());
        let to = self.logged_address(stanza.to.as_ref());
        let jid = self.redacted_jid();
        let invalid = invalid.filter(|_| self.context.log_jids).map(printable);

        let lines = &self.context.overload.refusal_lines[usize::from(self.stream.is_client())];
        let is_within_rate = lines
            .lock()
            .take(1, &LINE_RATE, self.context.now().since_origin());
        if is_within_rate {
            tracing::info!(peer = %self.peer(), jid, from, to, invalid, reason, "a stanza was refused");
        } else {
            tracing::debug!(peer = %self.peer(), jid, from, to, invalid, reason, "a stanza was refused");
        }
    }

    fn logged_address(&self, address: Option<&Jid>) -> Option<String> {
        address.map(|address| printable(&self.context.redacted(address).to_string()))
    }
}

/// The beginning of a peer's text, on one line.
fn printable(text: &str) -> String {
    text.chars()
        .take(ADDRESS_CHARS_MAX)
        .map(|c| {
            if c.is_control() {
                char::REPLACEMENT_CHARACTER
            } else {
                c
            }
        })
        .collect()
}
