//! The part after the `/`, which is also a nickname in a room: OpaqueString (RFC 8265 §4.2).
//!
//! Strict PRECIS refuses emoji with joiners or selectors, many Persian names, and all characters
//! that are newer than the server. This module accepts them unchanged. It removes invisible
//! characters without effect, which often come with copied text. A space at the start is valid
//! (RFC 7622, erratum 4560).

use std::borrow::Cow;

use crate::error::{Error, JidPart};
use crate::unicode::{self, NFC};

/// Prepares a resourcepart of any server. The caller checks its length.
pub(crate) fn prepare_foreign(text: &str) -> Result<Cow<'_, str>, Error> {
    let prepared = prepare(text, unicode::is_printable)?;
    // Users of other networks choose invisible nicknames.
    Ok(if prepared.is_empty() {
        text.into()
    } else {
        prepared
    })
}

/// Prepares free text, such as a resource or a password.
///
/// # Errors The text contains a control character or another character that is not text.
pub fn opaque(text: &str) -> Result<Cow<'_, str>, Error> {
    prepare(text, unicode::is_visible)
}

fn prepare(text: &str, is_allowed: fn(char) -> bool) -> Result<Cow<'_, str>, Error> {
    let is_unchanged = |c| c == ' ' || is_allowed(c) || unicode::shapes_neighbours(c);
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
