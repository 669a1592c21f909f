//! SASL, the server side (RFC 4422, RFC 6120 §6).
//!
//! An [`Exchange`] handles the messages of a client and the answers of the store, and returns
//! steps. It does not depend on XML.

pub mod bearer;
mod credentials;
pub mod device_passwords;
mod exchange;
mod external;
mod failure;
mod mechanism;
mod scram;
#[cfg(test)]
mod tests;
pub mod tokens;
pub mod upgrade;
pub mod verifier;

pub use credentials::{
    Credentials, Derivation, Derived, Hash, ITERATIONS, ITERATIONS_MAX, ITERATIONS_MIN, Keys,
    PasswordCheck, PasswordError, is_password, prepare,
};
pub use exchange::{Exchange, SaslContext, Step, account_named};
pub use external::{External, ExternalState, Source};
pub use failure::{Failure, Refusal};
pub use mechanism::Mechanism;
