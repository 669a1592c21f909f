//! The kinds of addresses that answer requests.

use crate::model::options::HostKind;

/// The kind of address that a stanza is sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AddressKind {
    /// A hosted domain.
    Host,
    /// The conference service of a hosted domain.
    Rooms,
    /// The publish-subscribe service of a hosted domain. A request that names a node goes to
    /// that node instead.
    PubSub,
    /// The file upload service of a hosted domain.
    Upload,
    /// A local account. Its session answers.
    Account,
    /// A room; answered by the room.
    Room,
}

impl AddressKind {
    /// All kinds.
    pub const ALL: [Self; 6] = [
        Self::Host,
        Self::Rooms,
        Self::PubSub,
        Self::Upload,
        Self::Account,
        Self::Room,
    ];
    /// The kinds of hosts: a domain and its services.
    pub const HOSTS: [Self; 4] = [Self::Host, Self::Rooms, Self::PubSub, Self::Upload];
}

impl From<HostKind> for AddressKind {
    fn from(kind: HostKind) -> Self {
        match kind {
            HostKind::Users => Self::Host,
            HostKind::Rooms => Self::Rooms,
            HostKind::PubSub => Self::PubSub,
            HostKind::Upload => Self::Upload,
        }
    }
}
