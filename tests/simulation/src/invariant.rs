//! The invariants, their sources, and the faults under which they must hold.

/// The faults under which an invariant must hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultTolerance {
    /// All faults: safety.
    Always,
    /// A single fault, also during a planned operation.
    SingleFault,
}

/// An invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// A stanza that was acknowledged is delivered, or stored until its receiver comes (XEP-0198 §4).
    Kept,
    /// The server does not return an acknowledged stanza as an error, unless the store is unavailable.
    NotRefused,
    /// A resumed session receives no stanza twice (XEP-0198 §5).
    NotDoubled,
    /// Stanzas from one sender to one receiver arrive in order (RFC 6120 §10.1).
    PairOrder,
    /// An acknowledged message is in the archives of its sender and its receiver, or of its room (XEP-0313).
    Stored,
    /// A message is in an archive once, in the order of delivery (XEP-0313).
    Archived,
    /// All occupants of a room receive messages in the same order (XEP-0045 §7.4).
    RoomOrder,
    /// The number of handled stanzas never decreases, and never exceeds the number of sent stanzas (XEP-0198 §4).
    ExactCount,
    /// A client can resume its session at any node (XEP-0198 §5).
    SessionSurvives,
    /// An occupant of a room remains an occupant.
    RoomSurvives,
    /// After another node has written to a slot, the former owner never writes to it again, and epochs do not decrease.
    OneWriter,
    /// The same for commits to the machine of an address.
    OneOwner,
    /// When all is quiet, the occupants that clients see in a room are its members.
    Membership,
    /// After all faults have been removed, all nodes are active in one view.
    ViewConverges,
    /// After all faults have been removed, all clients can exchange messages.
    ServiceReturns,
    /// When all is quiet, no delivery between nodes is in progress.
    NothingUnderWay,
    /// Without another fault, a node stops in order within its time limit.
    LeavesInTime,
}

impl Invariant {
    /// All of them.
    pub const ALL: [Self; 17] = [
        Self::Kept,
        Self::NotRefused,
        Self::NotDoubled,
        Self::PairOrder,
        Self::Stored,
        Self::Archived,
        Self::RoomOrder,
        Self::ExactCount,
        Self::SessionSurvives,
        Self::RoomSurvives,
        Self::OneWriter,
        Self::OneOwner,
        Self::Membership,
        Self::ViewConverges,
        Self::ServiceReturns,
        Self::NothingUnderWay,
        Self::LeavesInTime,
    ];

    /// When the invariant must hold. Violations under other faults are only counted.
    pub fn demand(self) -> FaultTolerance {
        match self {
            Self::OneWriter | Self::Stored => FaultTolerance::Always,
            Self::NotDoubled | Self::OneOwner => FaultTolerance::SingleFault,
            Self::Kept | Self::NotRefused => FaultTolerance::SingleFault,
            Self::SessionSurvives | Self::RoomSurvives => FaultTolerance::SingleFault,
            Self::PairOrder | Self::RoomOrder | Self::Archived => FaultTolerance::SingleFault,
            Self::ExactCount => FaultTolerance::Always,
            Self::Membership | Self::ViewConverges | Self::ServiceReturns => FaultTolerance::Always,
            Self::NothingUnderWay | Self::LeavesInTime => FaultTolerance::Always,
        }
    }
}
