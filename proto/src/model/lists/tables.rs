//! The lists of the accounts and of the rooms of a domain.

use jid::BareJid;
use serde::{Deserialize, Serialize};

crate::store::table! {
    /// The addresses of the accounts.
    pub ACCOUNTS: Map<str, ()> = "accounts", Codec::EMPTY,
    owner: Domain, removal: Keep, moved: Last, readers: None, damaged: Fail, flags: [Access, Indexed, Paged];
    /// The addresses of the disabled accounts.
    pub DISABLED: Map<str, ()> = "disabled", Codec::EMPTY,
    owner: Domain, removal: Keep, moved: Last, readers: None, damaged: Fail, flags: [Access, Indexed, Paged];
}

crate::store::table! {
    /// The persistent or public rooms of a conference domain.
    pub ROOMS: Map<BareJid, Listing> = "rooms", Codec::JSON,
    owner: Domain, removal: Erase, moved: Yes, readers: All, damaged: Skip, flags: [Indexed, Paged];
    /// The number of occupants of each occupied open room.
    pub ROOM_OCCUPANTS: Map<BareJid, crate::model::lists::Occupants> = "room-occupants", Codec::JSON,
    owner: Domain, removal: Keep, moved: Yes, readers: All, damaged: Skip, backup: false, flags: [Indexed];
}

/// An entry in the list of rooms ([`ROOMS`]), stored as JSON. All persistent rooms and all public
/// temporary rooms have one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Listing {
    /// The display name; can be empty.
    pub name: String,
    /// Whether the room is listed.
    pub public: bool,
    /// Whether the room is listed only for the users of its domain.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub domain_only: bool,
    /// The purpose of the room.
    pub description: String,
    /// The language of the conversation.
    pub lang: String,
    /// Whether everybody can enter without a password.
    pub is_open: bool,
    /// Whether only moderators see real addresses.
    pub is_anonymous: bool,
}
