//! Contains *poison messages*: inputs whose handling ends the process, for example by exhausting
//! its memory.
//!
//! Sockets, nodes, trackers, clients and other servers all repeat inputs that a dead owner has not
//! confirmed. The *quarantine*, which is the set of inputs that nodes refuse, ends that. After a
//! death, each node records which inputs it is handling. A restarted node publishes that record, if
//! its predecessor has ended by itself. So a killed process, a lost machine and a planned stop
//! blame no input.

mod crash_log;
mod fingerprint;
pub mod panic_guard;
mod quarantine;

use muster_proto::stanza::{Condition, Stanza};

pub use fingerprint::Fingerprint;
pub use quarantine::Quarantine;

/// The error for the sender of a stanza in quarantine. It does not repeat the content,
/// which may be the cause.
pub(crate) fn answer(stanza: &Stanza) -> Option<Stanza> {
    let mut head = stanza.clone();
    head.set_children([]);
    head.error(
        Condition::PolicyViolation
            .text("The server cannot process this. Please do not send it again."),
    )
}

#[cfg(test)]
mod tests;
