//! A trace id that identifies a stanza and its errors in the logs of all nodes. It is never
//! written to a stream.

use serde::{Deserialize, Serialize};

/// A number that identifies a stanza in the logs. All traces compare as equal, because a trace is
/// not part of the content.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Trace(pub u64);

/// The bit that marks a message whose sender is a waiting request of a node.
const AWAITED: u64 = 1 << 63;

impl Trace {
    /// The trace of a stanza from a connection.
    pub fn of_connection(number: u64) -> Self {
        Self(number & !AWAITED)
    }

    /// The trace of a message whose refusal must be reported to a waiting request.
    pub fn awaited(number: u64) -> Self {
        Self(number | AWAITED)
    }

    /// Whether the trace was created by [`Trace::awaited`].
    #[inline]
    pub fn is_awaited(self) -> bool {
        self.0 & AWAITED != 0
    }
}

impl PartialEq for Trace {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Trace {}
