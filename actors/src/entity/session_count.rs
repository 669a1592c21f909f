//! Counts the client sessions that a node owns, for operators.

use super::{EntityActor, EntityKind, State};
use crate::state::registry::SessionCount;

impl<M: EntityKind> EntityActor<M> {
    /// Reports a changed number of client sessions to the registry. Called after each step, and
    /// when the actor ends. A sleeping device stays in rooms without a session.
    pub(super) fn count_sessions(&mut self) {
        let now = if let State::Ready(machine) = &self.state {
            let sleeping_devices = machine.sleeping_devices(&self.context.features) as u32;
            SessionCount {
                sessions: machine.sessions() as u32,
                sleeping_devices,
            }
        } else {
            SessionCount::default()
        };

        let before = std::mem::replace(&mut self.sessions, now);
        if before != now {
            self.context.kinds.of::<M>().recount_sessions(before, now);
        }

        // The end of the last session counts too, because a new month can have
        // begun since the login.
        if (before.sessions == 0) != (now.sessions == 0) {
            self.context.diagnostics.usage.note_active(&self.address);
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
