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
    /// A stanza that was acknowledged is delivered, or stored until its receiver
    /// comes (XEP-0198 §4).
    Kept,
    /// The server does not return an acknowledged stanza as an error, unless the
    /// store is unavailable.
    NotRefused,
    /// Beside a suspension or a maintenance, each acknowledged stanza is delivered, stored or
    /// refused to its sender, and never both delivered and refused.
    OneOutcome,
    /// A resumed session receives no stanza twice (XEP-0198 §5).
    NotDoubled,
    /// A connection gets no stanza twice, and exactly one true response to each request, with or
    /// without stream management.
    OncePerConnection,
    /// Stanzas from one sender to one receiver arrive in order (RFC 6120 §10.1).
    PairOrder,
    /// The same for chat states, which no archive keeps. An account that has lost both copies
    /// cannot recognise their repetition.
    ChatStateOrder,
    /// A session that has received two messages of a sender has also received the acknowledged
    /// ones between them.
    NoGap,
    /// No confirmed change of an account is undone.
    ChangeStays,
    /// From its acknowledgement on, a message is in the archives of its sender and its receiver, or
    /// of its room (XEP-0313).
    Stored,
    /// A message is in an archive once, in the order of delivery (XEP-0313).
    Archived,
    /// All occupants of a room receive messages in the same order (XEP-0045 §7.4).
    RoomOrder,
    /// Each subscriber of a room gets each acknowledged message, whether online or not
    /// (docs/mucsub.md).
    SubscribersServed,
    /// The number of handled stanzas never decreases, and never exceeds the number of sent
    /// stanzas (XEP-0198 §4).
    ExactCount,
    /// A client can resume its session at any node (XEP-0198 §5).
    SessionSurvives,
    /// An occupant of a room remains an occupant.
    RoomSurvives,
    /// After another node has written to a slot, the former owner never writes to it again, and
    /// epochs do not decrease.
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
    /// The server answers a closing tag with its own only after the earlier messages are stored or
    /// refused (RFC 6120 §4.4).
    CleanClose,
    /// Long after the last client has left, no node has an entity or a replica.
    NothingLeft,
    /// Each `connected` and `available` event is followed by its end, once (docs/events.md).
    SessionsEnd,
    /// Without another fault, a node stops in order within its time limit.
    LeavesInTime,
    /// Logins, chats and rooms within a site are not delayed by its links. No acknowledgement
    /// waits for another site.
    LocalService,
    /// Without faults, the body of a message crosses each link at most once in each direction.
    OneCrossing,
    /// A conversation within a site appears on no link, and in no store of another site.
    Residency,
    /// At most one site runs an address. Of concurrent creations of one name, at most one succeeds.
    OneHome,
    /// After all faults, backlogs and moves end. Within a minute, home registries, presence and
    /// occupant lists are right.
    SitesConverge,
    /// No cut or move changes a subscription, an affiliation or an archive id, or
    /// invalidates a token.
    DataUnchanged,
    /// A recovered site has everything that its standby had, and its peers refuse the old site.
    Recovery,
    /// A fault of one site delays no traffic between the other sites.
    Independence,
    /// No stanza crosses a wall between two groups, directly or through a room (docs/rules.md).
    WallHolds,
    /// An acknowledged message has a record at its sender and at its receiver or room. All chains
    /// are intact (docs/journal.md).
    InJournal,
    /// Each list of conversations counts exactly the archived texts after the read
    /// position (XEP-0430).
    UnreadCounts,
    /// After crashes, an acknowledged message to another server or a component has arrived or was
    /// refused, and not both (docs/federation.md).
    DeliveredOrRefused,
}

impl Invariant {
    /// When the invariant must hold. Violations under other faults are only counted.
    pub fn demand(self) -> FaultTolerance {
        match self {
            Self::OneWriter | Self::Stored | Self::ChangeStays => FaultTolerance::Always,
            Self::NotDoubled | Self::NoGap | Self::Archived => FaultTolerance::Always,
            Self::PairOrder | Self::RoomOrder => FaultTolerance::Always,
            Self::OncePerConnection | Self::OneOwner => FaultTolerance::SingleFault,
            Self::Kept | Self::NotRefused | Self::ChatStateOrder => FaultTolerance::SingleFault,
            Self::SessionSurvives | Self::RoomSurvives => FaultTolerance::SingleFault,
            Self::OneOutcome | Self::SubscribersServed => FaultTolerance::SingleFault,
            Self::ExactCount => FaultTolerance::Always,
            Self::Membership | Self::ViewConverges | Self::ServiceReturns => FaultTolerance::Always,
            Self::NothingUnderWay | Self::LeavesInTime => FaultTolerance::Always,
            Self::CleanClose | Self::NothingLeft | Self::SessionsEnd => FaultTolerance::Always,
            Self::LocalService | Self::OneCrossing | Self::Residency => FaultTolerance::Always,
            Self::OneHome | Self::SitesConverge | Self::DataUnchanged => FaultTolerance::Always,
            Self::WallHolds | Self::InJournal | Self::UnreadCounts => FaultTolerance::Always,
            Self::Recovery | Self::Independence => FaultTolerance::Always,
            Self::DeliveredOrRefused => FaultTolerance::Always,
        }
    }
}
