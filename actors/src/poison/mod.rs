//! Contains poison messages: inputs whose handling ends the process, for example by exhausting its memory.
//!
//! Sockets, nodes, trackers, clients and other servers all repeat inputs that a dead owner has not confirmed. Two mechanisms
//! end that:
//!
//! - **Repetition limits.** The holder of a stanza counts the owners that died before they confirmed it. This needs no restart and no store,
//!   but cannot tell the poison from the stanzas beside it.
//! - **The quarantine.** After a death, each node records in a file which inputs it is handling. A restarted node publishes that record.
//!   This finds the exact input, also if its holder has died or a client repeats it in a new session.

mod crash_log;
mod fingerprint;
pub mod panic_guard;
mod quarantine;

use muster_proto::stanza::{Condition, Stanza, StanzaError};

pub use fingerprint::Fingerprint;
pub use quarantine::Quarantine;

/// A stanza is refused when this number of owners has died without confirming it.
pub const INPUT_DEATHS_MAX: u8 = 3;
/// The same limit for pending effects. It is higher, so that they outlast the deaths that a poisonous input causes.
pub const EFFECT_DEATHS_MAX: u8 = 8;

/// Why an input or an effect is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// It has reached its repetition limit. It may be harmless, and a dead owner may have delivered it.
    Repetitions,
    /// Processes died while they handled it.
    Quarantine,
}

impl Reason {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Repetitions => "repetitions",
            Self::Quarantine => "quarantine",
        }
    }

    fn error(self) -> StanzaError {
        match self {
            Self::Repetitions => Condition::ResourceConstraint
                .text("The server failed several times. This may not have been delivered."),
            Self::Quarantine => Condition::PolicyViolation
                .text("The server cannot process this. Please do not send it again."),
        }
    }

    /// The error for the sender of a stanza. It does not repeat the content, which may be the cause.
    pub(crate) fn answer(self, stanza: &Stanza) -> Option<Stanza> {
        let mut head = stanza.clone();
        head.set_children([]);
        head.error(self.error())
    }
}

#[cfg(test)]
mod tests;
