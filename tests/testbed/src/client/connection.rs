//! One client: its connection, its unwritten bytes, and the state of its login.

use memchr::memmem::find;
use muster_kit::protocol::xml;

use super::login::{Login, NextStep, attribute};
use super::transport::Transport;
use super::{ClientSettings, Framer, LoginResult};

/// The state of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionState {
    Off,
    Connecting,
    LoggingIn,
    Ready,
}

pub(super) struct Connection {
    pub(super) transport: Transport,
    pub(super) framer: Framer,
    pub(super) out: Vec<u8>,
    pub(super) state: ConnectionState,
    pub(super) login: Option<Box<Login>>,
    /// The next step after all received bytes were handled.
    pub(super) next: NextStep,
    /// The number of received stanzas: `h` of XEP-0198 §4.
    pub(super) received: u32,
    /// Stanzas sent since an acknowledgement was asked for.
    pub(super) sent_since_request: u32,
    pub(super) dirty: bool,
    /// The load must be told that the client was lost.
    pub(super) failed: bool,
    /// How the client logged in.
    pub(super) login_result: LoginResult,
}

impl Connection {
    pub(super) fn off() -> Self {
        Self {
            transport: Transport::Closed,
            framer: Framer::default(),
            out: Vec::new(),
            state: ConnectionState::Off,
            login: None,
            next: NextStep::Wait,
            received: 0,
            sent_since_request: 0,
            dirty: false,
            failed: false,
            login_result: LoginResult::default(),
        }
    }

    /// Resets a lost connection. The number of received stanzas belongs to its session and stays.
    pub(super) fn reset(&mut self) {
        *self = Self {
            received: self.received,
            ..Self::off()
        };
    }

    /// Queues a stanza.
    pub(super) fn send(&mut self, stanza: &[u8], settings: &ClientSettings) {
        self.out.extend_from_slice(stanza);
        if settings.managed {
            self.sent_since_request += 1;
            if self.sent_since_request >= settings.ack_request_interval {
                self.sent_since_request = 0;
                self.out.extend_from_slice(xml::ACK_REQUEST.as_bytes());
            }
        }
    }

    /// Counts a stanza for stream management. Returns whether the load should see it.
    pub(super) fn count_stanza(&mut self, stanza: &[u8]) -> bool {
        match stanza.get(1) {
            Some(b'm' | b'p' | b'i') => {
                self.received = self.received.wrapping_add(1);
                true
            }
            Some(b'r') => {
                self.out
                    .extend_from_slice(xml::ack(self.received).as_bytes());
                false
            }
            _ => false,
        }
    }

    /// Answers a ping (XEP-0199), unless the stream is managed. Returns whether the
    /// stanza was a ping.
    pub(super) fn answer_ping(&mut self, stanza: &[u8], settings: &ClientSettings) -> bool {
        if settings.managed
            || stanza.get(1) != Some(&b'i')
            || find(stanza, b"urn:xmpp:ping").is_none()
        {
            return false;
        }
        let Some(id) =
            attribute(stanza, "id").filter(|_| attribute(stanza, "type").as_deref() == Some("get"))
        else {
            return false;
        };
        let to = attribute(stanza, "from").map_or_else(String::new, |from| format!(" to='{from}'"));
        self.send(
            format!("<iq type='result' id='{id}'{to}/>").as_bytes(),
            settings,
        );
        true
    }

    /// Writes as many bytes as the socket accepts. If the flag is set, an emptied buffer is freed.
    pub(super) fn flush(&mut self, frees_buffer: bool) -> std::io::Result<()> {
        if self.out.is_empty() || self.state == ConnectionState::Connecting {
            return Ok(());
        }
        let written = self.transport.write(&self.out)?;
        if written < self.out.len() {
            self.out.drain(..written);
        } else if frees_buffer {
            self.out = Vec::new();
        } else {
            self.out.clear();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::login::tests::settings;

    #[test]
    fn an_acknowledgement_counts_stanzas_and_nothing_else() {
        let mut connection = Connection::off();
        for stanza in [
            "<message/>",
            "<a xmlns='urn:xmpp:sm:3' h='1'/>",
            "<presence/>",
            "<iq/>",
        ] {
            connection.count_stanza(stanza.as_bytes());
        }
        assert!(!connection.count_stanza(b"<r xmlns='urn:xmpp:sm:3'/>"));
        assert_eq!(connection.out, b"<a xmlns='urn:xmpp:sm:3' h='3'/>");
    }

    #[test]
    fn a_ping_is_answered_and_nothing_else_is() {
        let settings = ClientSettings {
            managed: false,
            ..settings()
        };
        let mut connection = Connection::off();
        assert!(!connection.answer_ping(
            b"<iq type='get' id='1'><query xmlns='jabber:iq:version'/></iq>",
            &settings
        ));
        assert!(connection.answer_ping(
            b"<iq type=\"get\" from='d' id='2'><ping xmlns='urn:xmpp:ping'/></iq>",
            &settings
        ));
        assert_eq!(connection.out, b"<iq type='result' id='2' to='d'/>");
    }
}
