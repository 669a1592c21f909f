//! Stream errors (RFC 6120 §4.9.3), and the kinds of peers at the other end of a stream.

use serde::{Deserialize, Serialize};

use crate::{ns, writer};

/// The reason why a stream ends, with the condition for the other side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub struct StreamError {
    /// The condition.
    pub condition: StreamCondition,
    /// A human-readable text in English.
    pub text: Option<String>,
    /// The content of the condition's element: the address of `see-other-host`
    /// (RFC 6120 §4.9.3.19).
    pub address: Option<String>,
    /// The client's `h` and the number of sent stanzas, if `h` was too high (XEP-0198 §6).
    pub handled_too_high: Option<(u32, u32)>,
}

impl std::fmt::Display for StreamError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.condition.name())?;
        match &self.text {
            Some(text) => write!(f, ": {text}"),
            None => Ok(()),
        }
    }
}

macro_rules! conditions {
    ($($variant:ident $name:literal),* $(,)?) => {
        /// RFC 6120 §4.9.3.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        #[allow(missing_docs)]
        pub enum StreamCondition { $($variant),* }

        impl StreamCondition {
            /// Every condition, in the order of the RFC.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// The element's name.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name),* }
            }
        }
    };
}

conditions! {
    BadFormat "bad-format",
    BadNamespacePrefix "bad-namespace-prefix",
    Conflict "conflict",
    ConnectionTimeout "connection-timeout",
    HostGone "host-gone",
    HostUnknown "host-unknown",
    ImproperAddressing "improper-addressing",
    InternalServerError "internal-server-error",
    InvalidFrom "invalid-from",
    InvalidNamespace "invalid-namespace",
    InvalidXml "invalid-xml",
    NotAuthorized "not-authorized",
    NotWellFormed "not-well-formed",
    PolicyViolation "policy-violation",
    RemoteConnectionFailed "remote-connection-failed",
    Reset "reset",
    ResourceConstraint "resource-constraint",
    RestrictedXml "restricted-xml",
    SeeOtherHost "see-other-host",
    SystemShutdown "system-shutdown",
    UndefinedCondition "undefined-condition",
    UnsupportedEncoding "unsupported-encoding",
    UnsupportedFeature "unsupported-feature",
    UnsupportedStanzaType "unsupported-stanza-type",
    UnsupportedVersion "unsupported-version",
}

impl From<StreamCondition> for StreamError {
    fn from(condition: StreamCondition) -> Self {
        Self {
            condition,
            text: None,
            address: None,
            handled_too_high: None,
        }
    }
}

impl StreamError {
    /// An error with a human-readable text.
    pub fn with_text(condition: StreamCondition, text: impl Into<String>) -> Self {
        Self {
            text: Some(text.into()),
            ..Self::from(condition)
        }
    }

    /// The client has acknowledged stanzas that it was not sent (XEP-0198 §6).
    pub fn handled_too_high(h: u32, sent: u32) -> Self {
        let text = format!("you acknowledged {h} stanzas, but only {sent} were sent so far");
        Self {
            handled_too_high: Some((h, sent)),
            ..Self::with_text(StreamCondition::UndefinedCondition, text)
        }
    }

    /// The session of a connection does not exist, or has another connection.
    pub fn session_ended() -> Self {
        Self::with_text(
            StreamCondition::SystemShutdown,
            "this session has ended; please connect again",
        )
    }

    /// Appends the children of `<stream:error/>`.
    pub fn write_content(&self, out: &mut Vec<u8>) {
        let name = self.condition.name().as_bytes();
        out.push(b'<');
        out.extend_from_slice(name);
        writer::attribute("xmlns", ns::STREAMS, out);
        match &self.address {
            Some(address) => {
                out.push(b'>');
                writer::text(address, out);
                out.extend_from_slice(b"</");
                out.extend_from_slice(name);
                out.push(b'>');
            }
            None => out.extend_from_slice(b"/>"),
        }
        if let Some(text) = &self.text {
            out.extend_from_slice(b"<text");
            writer::attribute("xmlns", ns::STREAMS, out);
            writer::attribute("xml:lang", "en", out);
            out.push(b'>');
            writer::text(text, out);
            out.extend_from_slice(b"</text>");
        }
        if let Some((h, sent)) = self.handled_too_high {
            out.extend_from_slice(b"<handled-count-too-high");
            writer::attribute("xmlns", ns::SM, out);
            writer::attribute("h", &h.to_string(), out);
            writer::attribute("send-count", &sent.to_string(), out);
            out.extend_from_slice(b"/>");
        }
    }
}

/// The kind of the other side. It decides how that side authenticates, and for which
/// addresses it may send.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// A client of an account.
    #[default]
    Client,
    /// An external component, which serves a domain (XEP-0114).
    Component,
    /// Another server.
    Server,
}

impl Profile {
    /// The namespace of its stanzas (RFC 6120 §4.8.2).
    pub fn content(self) -> &'static str {
        match self {
            Self::Client => ns::CLIENT,
            Self::Component => ns::COMPONENT,
            Self::Server => ns::SERVER,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_condition_is_written_in_its_namespace() {
        for condition in StreamCondition::ALL {
            let mut bytes = Vec::new();
            StreamError::from(*condition).write_content(&mut bytes);
            let text = String::from_utf8(bytes).unwrap();
            let name = condition.name();
            assert_eq!(text, format!("<{name} xmlns='{}'/>", ns::STREAMS));
        }
    }

    #[test]
    fn a_text_and_an_address_are_escaped() {
        let mut bytes = Vec::new();
        let error = StreamError {
            address: Some("a&b".into()),
            ..StreamCondition::SeeOtherHost.into()
        };
        error.write_content(&mut bytes);
        assert!(
            String::from_utf8(bytes)
                .unwrap()
                .contains(">a&amp;b</see-other-host>")
        );
        let error = StreamError::with_text(StreamCondition::PolicyViolation, "<slow>");
        let mut bytes = Vec::new();
        error.write_content(&mut bytes);
        assert!(
            String::from_utf8(bytes)
                .unwrap()
                .contains(">&lt;slow&gt;</text>")
        );
        assert_eq!(error.to_string(), "policy-violation: <slow>");
    }
}
