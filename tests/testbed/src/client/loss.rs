//! Why a client has lost its connection.

use std::{fmt, io};

use memchr::memmem::find;

/// The end of a connection that the client did not want.
#[derive(Clone, Debug)]
pub struct Loss {
    /// The cause, for decisions.
    pub cause: LossCause,
    /// The description, for reports.
    pub text: String,
}

/// The causes of a [`Loss`] that loads and invariants tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossCause {
    /// Nothing listens at the address of the node.
    ConnectionRefused,
    /// The server has refused the login with `temporary-auth-failure` (RFC 6120 §6.5).
    TemporaryAuthFailure,
    /// The server has reported `handled-count-too-high` (XEP-0198 §4).
    HandledCountTooHigh,
    /// The server has reported `policy-violation` or `resource-constraint` (RFC 6120 §4.9.3).
    LimitExceeded,
    /// Any other cause.
    Other,
}

impl Loss {
    /// A loss with the cause [`LossCause::Other`].
    #[must_use]
    pub fn other(text: &str) -> Self {
        Self {
            cause: LossCause::Other,
            text: text.to_owned(),
        }
    }

    /// The loss after an element of the server, such as a stream error. The clients build no trees,
    /// so this function searches the bytes for the condition.
    pub(super) fn of_element(element: &[u8]) -> Self {
        let has = |tag: &str| find(element, tag.as_bytes()).is_some();
        let cause = if has("<handled-count-too-high") {
            LossCause::HandledCountTooHigh
        } else if has("<temporary-auth-failure") {
            LossCause::TemporaryAuthFailure
        } else if has("<policy-violation") || has("<resource-constraint") {
            LossCause::LimitExceeded
        } else {
            LossCause::Other
        };

        Self {
            cause,
            text: String::from_utf8_lossy(element).into_owned(),
        }
    }

    /// The loss after an error of the socket or of TLS.
    pub(super) fn of_io(error: &io::Error) -> Self {
        let cause = match error.kind() {
            io::ErrorKind::ConnectionRefused => LossCause::ConnectionRefused,
            _ => LossCause::Other,
        };

        Self {
            cause,
            text: error.to_string(),
        }
    }

    /// The loss after a failed step of a login.
    pub(super) fn of_login(error: anyhow::Error) -> Self {
        error
            .downcast::<Self>()
            .unwrap_or_else(|error| Self::other(&error.to_string()))
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Loss {}
