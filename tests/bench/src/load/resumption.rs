//! The state that a client keeps to resume a session (XEP-0198 §5).

use muster_kit::protocol::Unacked;
use muster_testbed::client::{ResumeState, attribute};

/// The id of a session, and its unacknowledged stanzas.
#[derive(Debug, Default)]
pub(super) struct ResumableSession {
    id: Option<Box<str>>,
    unacked: Unacked<Box<[u8]>>,
}

impl ResumableSession {
    /// A session that has just begun.
    pub(super) fn new(id: Option<String>) -> Self {
        Self {
            id: id.map(String::into_boxed_str),
            ..Self::default()
        }
    }

    /// The resumption request of a client that has received this number of stanzas.
    pub(super) fn resume_state(&self, taken: u32) -> Option<ResumeState> {
        self.id.as_ref().map(|id| ResumeState {
            previd: id.to_string(),
            h: taken,
        })
    }

    /// A stanza was sent.
    pub(super) fn sent(&mut self, stanza: &[u8]) {
        self.unacked.push(stanza.into());
    }

    /// Handles an element that may be an acknowledgement.
    pub(super) fn handle_sm_element(&mut self, element: &[u8]) {
        if element.starts_with(b"<a")
            && let Some(h) = attribute(element, "h").and_then(|h| h.parse().ok())
        {
            self.acked(h);
        }
    }

    /// Removes the stanzas that `h` acknowledges.
    pub(super) fn acked(&mut self, h: u32) {
        // A benchmark ignores an impossible count.
        drop(self.unacked.acknowledge(h));
        if self.unacked.is_empty() {
            // A million idle clients must not keep their buffers.
            drop(self.unacked.take());
        }
    }

    /// The stanzas to send again on a new connection.
    pub(super) fn unacked(&self) -> impl Iterator<Item = &[u8]> {
        self.unacked.iter().map(AsRef::as_ref)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unhandled_stanzas_are_repeated() {
        let mut kept = ResumableSession::new(Some("id".into()));
        for stanza in [
            "<message id='1'/>",
            "<message id='2'/>",
            "<message id='3'/>",
        ] {
            kept.sent(stanza.as_bytes());
        }
        kept.handle_sm_element(b"<r xmlns='urn:xmpp:sm:3'/>");
        kept.handle_sm_element(b"<a xmlns='urn:xmpp:sm:3' h='1'/>");
        assert_eq!(kept.unacked().count(), 2);
        assert_eq!(
            kept.resume_state(7),
            Some(ResumeState {
                previd: "id".into(),
                h: 7
            })
        );
        kept.acked(2);
        assert_eq!(kept.unacked().collect::<Vec<_>>(), [b"<message id='3'/>"]);
    }
}
