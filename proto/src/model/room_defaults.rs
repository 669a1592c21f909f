//! The configuration that the operator chooses for new rooms.

use serde::{Deserialize, Serialize};

/// The length of the history of a new room, and the built-in default of the service.
pub(crate) const INITIAL_HISTORY_MAX: usize = 50;

/// The initial configuration of new rooms, set by the operator. Owners can change it. Only
/// `history_max` applies to existing rooms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Defaults {
    /// Whether the room remains after the last occupant has left.
    pub persistent: bool,
    /// Whether the room is listed and can be found.
    pub public: bool,
    /// Whether only the users of its domain can find, enter and read the room, until an owner
    /// makes it public. It also applies to new nodes of the publish-subscribe service.
    pub domain_only: bool,
    /// Whether only members can enter.
    pub members_only: bool,
    /// Whether only occupants with voice can write.
    pub moderated: bool,
    /// The occupants who see real JIDs.
    pub whois: Whois,
    /// Whether participants can change the subject.
    pub change_subject: bool,
    /// Whether members can invite others to a members-only room.
    pub allow_invites: bool,
    /// Whether users can subscribe to the room ([MucSub](crate::mucsub)).
    pub allow_subscription: bool,
    /// The occupants who can send private messages.
    pub private_messages: PrivateMessages,
    /// The number of messages that new occupants get.
    pub history_max: usize,
}

impl Defaults {
    /// The values that apply unless the operator has set others.
    pub(crate) const BUILT_IN: Self = Self {
        persistent: false,
        public: true,
        domain_only: true,
        members_only: false,
        moderated: false,
        whois: Whois::Moderators,
        change_subject: false,
        allow_invites: false,
        allow_subscription: false,
        private_messages: PrivateMessages::Anyone,
        history_max: INITIAL_HISTORY_MAX,
    };
}

impl Default for Defaults {
    fn default() -> Self {
        Self::BUILT_IN
    }
}

/// The occupants who see real JIDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum Whois {
    #[default]
    Moderators,
    Anyone,
}

impl Whois {
    pub(crate) const OPTIONS: [(&str, &str); 2] =
        [("moderators", "Moderators only"), ("anyone", "Anyone")];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Moderators => "moderators",
            Self::Anyone => "anyone",
        }
    }
}

/// The occupants who can send private messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum PrivateMessages {
    #[default]
    Anyone,
    Participants,
    Moderators,
    None,
}

impl PrivateMessages {
    pub(crate) const OPTIONS: [(&str, &str); 4] = [
        ("anyone", "Anyone"),
        ("participants", "Anyone with voice"),
        ("moderators", "Moderators only"),
        ("none", "Nobody"),
    ];
    pub(crate) const ALL: [Self; 4] = [
        Self::Anyone,
        Self::Participants,
        Self::Moderators,
        Self::None,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Anyone => "anyone",
            Self::Participants => "participants",
            Self::Moderators => "moderators",
            Self::None => "none",
        }
    }
}
