//! Counts the client sessions that a node owns, for operators.

use super::{EntityActor, EntityKind, State};

/// The clients of one entity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SessionCount {
    pub(super) sessions: u32,
    pub(super) sleeping_devices: u32,
}

impl<M: EntityKind> EntityActor<M> {
    /// Reports a changed number of client sessions to the registry.
    pub(super) fn count_sessions(&mut self) {
        let now = if let State::Ready(machine) = &self.state {
            let sleeping_devices = machine.sleeping_devices(&self.context.features) as u32;
            SessionCount { sessions: machine.sessions() as u32, sleeping_devices }
        } else {
            SessionCount::default()
        };
        let before = std::mem::replace(&mut self.sessions, now);
        if before != now {
            self.context.kinds.of::<M>().recount_sessions(before, now);
        }
        if before.sessions != now.sessions {
            self.context.diagnostics.online.recount(
                &self.address,
                before.sessions as usize,
                now.sessions as usize,
            );
        }
    }
}
