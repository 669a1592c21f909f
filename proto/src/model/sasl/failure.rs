//! Reasons for a failed login (RFC 6120 §6.5): a condition for the client and a text for the log.

use std::borrow::Cow;

macro_rules! failures {
    ($($variant:ident $name:literal $reason:literal),* $(,)?) => {
        /// RFC 6120 §6.5.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
        #[allow(missing_docs)]
        pub enum Failure { $(#[error($name)] $variant),* }

        impl Failure {
            /// The element's name.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name),* }
            }

            /// The text for the log if nothing more precise is known.
            fn usual_reason(self) -> &'static str {
                match self { $(Self::$variant => $reason),* }
            }
        }
    };
}

failures! {
    Aborted "aborted" "the client gave up",
    AccountDisabled "account-disabled" "the account is disabled",
    CredentialsExpired "credentials-expired" "the password has expired",
    EncryptionRequired "encryption-required" "the mechanism needs TLS",
    IncorrectEncoding "incorrect-encoding" "the client's message is not base64",
    InvalidAuthzid "invalid-authzid" "the client wants to act as another account",
    InvalidMechanism "invalid-mechanism" "the mechanism is not offered",
    MalformedRequest "malformed-request" "the client's message cannot be read",
    MechanismTooWeak "mechanism-too-weak" "the mechanism is too weak",
    NotAuthorized "not-authorized" "the password is wrong",
    TemporaryAuthFailure "temporary-auth-failure" "the server cannot check it now",
}

/// A failure and its reason. The client gets only the failure and the explanation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The condition for the client.
    pub failure: Failure,
    /// The text for the log.
    pub reason: Cow<'static, str>,
    /// Whether a password was tested. Only such failures count against the rate limits.
    pub is_guess: bool,
    /// Whether the account does not exist. The client must not learn this.
    pub is_unknown_account: bool,
    /// The text for a client that has proved its credentials.
    pub explanation: Option<String>,
}

impl Refusal {
    /// Refuses a login to an account that does not exist. For the client this looks
    /// like a wrong password.
    pub fn unknown_account() -> Self {
        Self {
            is_unknown_account: true,
            ..Failure::NotAuthorized.because("there is no such account")
        }
    }

    /// Refuses correct credentials of a disabled account or a suspended domain. That is no guess,
    /// so apps that keep trying do not lock their user out when the access returns.
    pub fn explained(explanation: String) -> Self {
        Self {
            is_guess: false,
            explanation: Some(explanation),
            ..Failure::AccountDisabled.into()
        }
    }
}

impl Failure {
    /// Adds a reason for the log.
    pub fn because(self, reason: impl Into<Cow<'static, str>>) -> Refusal {
        let is_guess = matches!(self, Self::NotAuthorized | Self::AccountDisabled);
        Refusal {
            failure: self,
            reason: reason.into(),
            is_guess,
            is_unknown_account: false,
            explanation: None,
        }
    }
}

impl From<crate::store::StoreError> for Refusal {
    fn from(error: crate::store::StoreError) -> Self {
        Failure::TemporaryAuthFailure.because(error.to_string())
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        failure.because(failure.usual_reason())
    }
}
