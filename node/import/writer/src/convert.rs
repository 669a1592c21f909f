//! Reads the text of a source as addresses, times, forms and XML. An error is the
//! reason for the report.

use std::borrow::Cow;

use minidom::Element;
use muster_proto::form::Field;
use muster_proto::machine::Timestamp;
use muster_proto::{Stanza, ns, xml};

/// The size of the largest message, item or profile, in bytes. Clients could not read a larger one.
const XML_BYTES_MAX: usize = 1 << 20;

pub(super) fn invalid_address(error: jid::Error) -> String {
    format!("The address is not valid by RFC 7622: {error}.")
}

/// A time of the source, which is in microseconds.
pub(super) fn time(microseconds: i64) -> Timestamp {
    Timestamp(u64::try_from(microseconds).unwrap_or(0) / 1_000)
}

pub(super) fn fields(form: &muster_import::Form) -> impl Iterator<Item = Field> {
    form.iter()
        .map(|(name, values)| Field::text(name).values(values))
}

pub(super) fn element(text: &str) -> Result<Element, &'static str> {
    if text.len() > XML_BYTES_MAX {
        return Err("It is larger than 1 MiB.");
    }
    xml::parse(text.as_bytes()).ok_or("Its XML is malformed.")
}

/// A message, which may lack its namespace or have that of server streams.
pub(super) fn message(text: &str) -> Result<Stanza, &'static str> {
    let head = &text[..text.find('>').unwrap_or(0)];
    let text: Cow<'_, str> = match text.strip_prefix("<message") {
        Some(rest) if !head.contains(" xmlns=") => {
            format!("<message xmlns='{}'{rest}", ns::CLIENT).into()
        }
        _ if head.contains(ns::SERVER) => text.replacen(ns::SERVER, ns::CLIENT, 1).into(),
        _ => text.into(),
    };
    let element = Some(element(&text)?).filter(|element| element.is("message", ns::CLIENT));
    let mut message = Stanza::from_element(&element.ok_or("It is not a message.")?);
    for address in message.iter_mut().flat_map(|message| {
        let parts = &mut **message;
        [&mut parts.from, &mut parts.to].into_iter().flatten()
    }) {
        // Searches compare prepared addresses. An address that only the old server
        // accepts stays as it is.
        if let Ok(prepared) = jid::Jid::new(address.as_str()) {
            *address = prepared;
        }
    }
    message.map_err(|_| "Its sender or receiver is not an address.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_get_the_namespace_of_clients_and_prepared_addresses() {
        for namespace in ["", " xmlns='jabber:client'", " xmlns=\"jabber:server\""] {
            let read = message(&format!(
                "<message{namespace} from='Ada@A.lit/Desk'><body>hi</body></message>"
            ));
            let xml = String::from_utf8(read.unwrap().to_xml()).unwrap();
            assert_eq!(
                xml,
                "<message xmlns='jabber:client' from='ada@a.lit/Desk'><body>hi</body></message>"
            );
        }
        assert!(message("<message from='snow☃@a.lit'/>").is_ok());
        for bad in [
            "<presence xmlns='jabber:client'/>",
            "<message><body></message>",
            "<message to='@'/>",
            "",
        ] {
            assert!(message(bad).is_err(), "{bad}");
        }
    }
}
