//! The rules of In-Band Registration (XEP-0077) that apply both before and after login.

use minidom::Element;

use super::records;
use crate::form::Form;
use crate::model::sasl;
use crate::ns;
use crate::stanza::{Condition, StanzaError};

/// A value that the client submitted, as an element or in a form.
pub fn value(query: &Element, form: Option<&Form>, name: &str) -> Option<String> {
    let in_form = || {
        form.and_then(|form| form.value(name))
            .map(ToOwned::to_owned)
    };
    query
        .get_child(name, ns::REGISTER)
        .map(Element::text)
        .or_else(in_form)
}

/// Whether a user can have this password, with at least `chars_min` characters.
///
/// # Errors
/// `not-acceptable`, with the reason.
pub fn check(password: &str, chars_min: usize) -> Result<(), StanzaError> {
    let refusal = |text: String| StanzaError::from(Condition::NotAcceptable).text(text);
    if password.len() > records::PASSWORD_BYTES_MAX {
        return Err(refusal(format!(
            "A password may have {} bytes.",
            records::PASSWORD_BYTES_MAX
        )));
    }
    let prepared = sasl::prepare(password)
        .map_err(|error| refusal(format!("This password cannot be used: {error}.")))?;
    // The preparation removes some characters and expands others.
    if password.chars().count().min(prepared.chars().count()) < chars_min {
        return Err(refusal(format!(
            "A password needs {chars_min} characters or more."
        )));
    }
    Ok(())
}

/// The error for a client without a valid invitation (XEP-0445 §4).
pub fn no_invitation() -> StanzaError {
    let text = "This invitation is not valid, or not any more. Please ask for a new one.";
    Condition::ItemNotFound.text(text)
}
