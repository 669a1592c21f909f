//! SASL, the server side (RFC 4422, RFC 6120 §6).
//!
//! An [`Exchange`] handles the messages of a client and the answers of the store, and returns
//! steps. It does not depend on XML.

pub mod bearer;
pub(crate) mod channel;
mod credentials;
pub mod device_passwords;
mod exchange;
mod external;
mod failure;
mod guests;
mod imported_keys;
mod mechanism;
mod provider;
mod scram;
#[cfg(test)]
mod tests;
pub mod tokens;
pub mod upgrade;
pub mod verifier;

pub use crate::base::hash::Hash;
pub use channel::{Channel, TlsInfo};
pub use credentials::{
    Credentials, Derivation, Derived, ITERATIONS, ITERATIONS_MAX, ITERATIONS_MIN, Keys,
    PasswordCheck, PasswordError, is_password, prepare,
};
pub use exchange::{Exchange, SaslContext, Step, account_named};
pub use external::{External, ExternalState, Source};
pub use failure::{Failure, Refusal};
pub(crate) use guests::is_guest;
pub use mechanism::Mechanism;
pub use provider::Capabilities;
