//! The relation between a connection and its session.

use muster_proto::machine::SessionId;

/// Whether a connection has a session, and whether it must report its end to an entity.
#[derive(Clone, Copy, Default)]
pub(super) enum Attachment {
    /// The connection has not asked for a session, or has left it.
    #[default]
    Detached,
    /// The request for a session has no answer yet.
    Requested,
    /// The connection has its session.
    Attached(PackedId),
}

/// A session's id without alignment. An aligned id would make each socket 8 bytes larger.
#[derive(Clone, Copy)]
#[repr(C, packed)]
pub(super) struct PackedId(SessionId);

impl Attachment {
    /// The id of the session, once the connection has one.
    pub(super) fn sid(self) -> Option<SessionId> {
        match self {
            Self::Detached | Self::Requested => None,
            Self::Attached(id) => Some(id.0),
        }
    }

    pub(super) fn has_session(self) -> bool {
        self.sid().is_some()
    }

    pub(super) fn awaits_answer(self) -> bool {
        matches!(self, Self::Requested)
    }

    /// The connection asks for a session.
    pub(super) fn request(&mut self) {
        if !self.has_session() {
            *self = Self::Requested;
        }
    }

    /// The entity has given the connection this session.
    pub(super) fn attach(&mut self, sid: SessionId) {
        debug_assert!(
            self.awaits_answer(),
            "only an awaited answer opens a session"
        );
        *self = Self::Attached(PackedId(sid));
    }

    /// Leaves the session, or gives the request up. Returns whether the entity expects a report.
    pub(super) fn detach(&mut self) -> bool {
        matches!(std::mem::take(self), Self::Requested | Self::Attached(_))
    }
}
