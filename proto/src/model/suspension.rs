//! The reason for which an account is disabled, or a domain is suspended.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The maximum length of a [`SuspensionReason`], in characters.
const REASON_CHARS_MAX: usize = 200;

/// An administrator's explanation for the users of a disabled account or a suspended domain: one
/// line of 1 to 200 characters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct SuspensionReason(Box<str>);

/// A text cannot be a [`SuspensionReason`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the reason must be one line of 1 to {REASON_CHARS_MAX} characters")]
pub struct InvalidReason;

impl TryFrom<String> for SuspensionReason {
    type Error = InvalidReason;

    fn try_from(text: String) -> Result<Self, InvalidReason> {
        let text = text.trim();
        // XML cannot carry the last two characters.
        let is_forbidden = |it: char| it.is_control() || matches!(it, '\u{fffe}' | '\u{ffff}');
        let is_valid =
            (1..=REASON_CHARS_MAX).contains(&text.chars().count()) && !text.contains(is_forbidden);

        is_valid.then(|| Self(text.into())).ok_or(InvalidReason)
    }
}

impl fmt::Display for SuspensionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
