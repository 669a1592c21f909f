//! Counts the client sessions that a node owns, for operators.

use super::{EntityActor, EntityKind, State};

impl<M: EntityKind> EntityActor<M> {
    /// Reports a changed number of client sessions to the registry.
    pub(super) fn count_sessions(&mut self) {
        let now = if let State::Ready(machine) = &self.state { machine.sessions() } else { 0 };
        let before = std::mem::replace(&mut self.sessions, now);
        if before != now {
            self.context.kinds.of::<M>().recount_sessions(before, now);
        }
    }
}
