//! The error for a repeated message that a dead owner may have delivered.

use minidom::Element;

use crate::ns;
use crate::stanza::{Kind, Stanza, StanzaError};

const DOUBT: &str = "This may not have been delivered.";

/// The error for a stanza whose first attempt has an unknown outcome. For a message, its text says
/// so before it gives the reason.
#[cold]
pub fn in_doubt(stanza: &Stanza, error: impl Into<StanzaError>) -> Option<Stanza> {
    let mut error = error.into().to_element();
    if matches!(stanza.kind, Kind::Message(_)) {
        add_doubt(&mut error);
    }
    stanza.error_with(&error)
}

/// Changes the text of an `<error/>` element.
pub(crate) fn add_doubt(error: &mut Element) {
    let text = error.get_child_mut("text", ns::STANZAS);
    if let Some(reason) = text.and_then(|it| it.texts_mut().next()) {
        // A text that denies the delivery would contradict the doubt.
        *reason = if reason.contains("was not delivered") {
            DOUBT.to_owned()
        } else {
            format!("{DOUBT} {reason}")
        };
    }
}
