//! The part after the `/`, which is also a nickname in a room: OpaqueString (RFC 8265 §4.2).
//!
//! Strict PRECIS refuses emoji with joiners or selectors, many Persian names, and all characters that are newer than
//! the server. This module accepts them unchanged. It removes invisible characters without effect, which often come
//! with copied text.

use std::borrow::Cow;

use crate::error::{Error, JidPart};
use crate::unicode::{self, NFC};

/// Prepares a resourcepart; its length is left to the caller.
pub(crate) fn prepare(text: &str) -> Result<Cow<'_, str>, Error> {
    let prepared = opaque(text)?;
    if prepared.starts_with(' ') { Err(Error::LeadingSpace) } else { Ok(prepared) }
}

/// Prepares free text, such as a resource or a password.
///
/// # Errors The text contains a control character or another character that is not text.
pub fn opaque(text: &str) -> Result<Cow<'_, str>, Error> {
    let is_unchanged = |c| c == ' ' || unicode::is_visible(c) || unicode::shapes_neighbours(c);
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
        || text.chars().all(is_unchanged) && NFC.is_normalized(text)
    {
        return Ok(text.into());
    }
    let mut mapped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            c if is_unchanged(c) => mapped.push(c),
            c if unicode::is_space(c) => mapped.push(' '),
            c if unicode::is_ignorable(c) => {}
            c => return Err(Error::Character(JidPart::Resource, c)),
        }
    }
    Ok(NFC.normalize(&mapped).into_owned().into())
}
