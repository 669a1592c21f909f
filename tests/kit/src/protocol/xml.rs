//! The elements that a client sends during a login and for stream management.
//!
//! These functions escape nothing, so that a test can also send invalid values.

use base64::{Engine, engine::general_purpose::STANDARD};
use data_encoding::HEXLOWER;

use super::sasl;

/// The optional text before a [`header`] (RFC 6120 §11.5).
pub const DECLARATION: &str = "<?xml version='1.0'?>";
/// Enables stream management for a session that ends with its connection (XEP-0198 §3).
pub const ENABLE: &str = "<enable xmlns='urn:xmpp:sm:3'/>";
/// Enables stream management for a session that the client can [`resume`].
pub const ENABLE_RESUMPTION: &str = "<enable xmlns='urn:xmpp:sm:3' resume='true'/>";
/// Asks for an acknowledgement (XEP-0198 §4).
pub const ACK_REQUEST: &str = "<r xmlns='urn:xmpp:sm:3'/>";

const SASL: &str = "urn:ietf:params:xml:ns:xmpp-sasl";
const BIND: &str = "urn:ietf:params:xml:ns:xmpp-bind";

/// Opens a client's stream to a domain (RFC 6120 §4.2).
pub fn header(domain: &str) -> String {
    format!(
        "<stream:stream to='{domain}' version='1.0' xmlns='jabber:client' \
         xmlns:stream='http://etherx.jabber.org/streams'>"
    )
}

/// Begins a SASL exchange. An empty initial response differs from none (RFC 6120 §6.4.2).
pub fn auth(mechanism: &str, initial: Option<&str>) -> String {
    let initial = match initial {
        None => String::new(),
        Some("") => "=".to_owned(),
        Some(text) => STANDARD.encode(text),
    };
    format!("<auth xmlns='{SASL}' mechanism='{mechanism}'>{initial}</auth>")
}

/// Logs in with PLAIN.
pub fn auth_plain(user: &str, password: &str) -> String {
    auth("PLAIN", Some(&sasl::plain(user, password)))
}

/// Answers a SASL challenge (RFC 6120 §6.4.3).
pub fn response(message: &str) -> String {
    let message = STANDARD.encode(message);
    format!("<response xmlns='{SASL}'>{message}</response>")
}

/// Begins an exchange of SASL 2 with these inline requests (XEP-0388).
pub fn authenticate(mechanism: &str, initial: &[u8], inline: &str) -> String {
    format!(
        "<authenticate xmlns='urn:xmpp:sasl:2' mechanism='{mechanism}'>\
         <initial-response>{}</initial-response>{inline}</authenticate>",
        STANDARD.encode(initial)
    )
}

/// Binds a resource (RFC 6120 §7). With `None`, the server chooses the resource.
pub fn bind(id: &str, resource: Option<&str>) -> String {
    match resource {
        Some(name) => format!(
            "<iq type='set' id='{id}'><bind xmlns='{BIND}'><resource>{name}</resource></bind></iq>"
        ),
        None => format!("<iq type='set' id='{id}'><bind xmlns='{BIND}'></bind></iq>"),
    }
}

/// Proves that a component knows its secret (XEP-0114 §3).
pub fn handshake(stream_id: &str, secret: &str) -> String {
    let proof = openssl::sha::sha1(format!("{stream_id}{secret}").as_bytes());
    format!("<handshake>{}</handshake>", HEXLOWER.encode(&proof))
}

/// Acknowledges `h` received stanzas (XEP-0198 §4).
pub fn ack(h: u32) -> String {
    format!("<a xmlns='urn:xmpp:sm:3' h='{h}'/>")
}

/// Resumes a session in which the client has received `h` stanzas (XEP-0198 §5).
pub fn resume(previd: &str, h: u32) -> String {
    format!("<resume xmlns='urn:xmpp:sm:3' previd='{previd}' h='{h}'/>")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_is_sent_as_in_rfc_6120() {
        assert_eq!(
            auth_plain("juliet", "r0m30myr0m30"),
            "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>\
             AGp1bGlldAByMG0zMG15cjBtMzA=</auth>"
        );
    }

    #[test]
    fn an_empty_initial_response_differs_from_none() {
        assert!(auth("EXTERNAL", Some("")).ends_with("'EXTERNAL'>=</auth>"));
        assert!(auth("EXTERNAL", None).ends_with("'EXTERNAL'></auth>"));
    }

    #[test]
    fn inline_requests_follow_the_initial_response() {
        assert_eq!(
            authenticate("PLAIN", b"abc", "<x/>"),
            "<authenticate xmlns='urn:xmpp:sasl:2' mechanism='PLAIN'>\
             <initial-response>YWJj</initial-response><x/></authenticate>"
        );
    }

    #[test]
    fn a_resource_is_optional() {
        assert!(bind("b", Some("x")).ends_with("bind'><resource>x</resource></bind></iq>"));
        assert!(bind("b", None).ends_with("bind'></bind></iq>"));
    }

    #[test]
    fn a_handshake_hashes_the_id_and_then_the_secret() {
        assert_eq!(
            handshake("a", "bc"),
            "<handshake>a9993e364706816aba3e25717850c26c9cd0d89d</handshake>"
        );
    }
}
