//! THE list of features. To add one: its file, its `mod`, its line in [`all`]; or one line in [`core_specs`] if it lives elsewhere.

pub mod adhoc;
pub mod archive;
pub mod avatars;
pub mod blocking;
pub mod bookmarks;
pub mod caps;
pub mod carbons;
pub mod channel_search;
pub mod client_access;
pub mod client_state;
pub mod contact_addresses;
pub mod core_specs;
pub mod delay;
pub mod disco;
pub mod external_services;
pub mod hats;
mod interests;
pub mod last_activity;
pub mod mentions;
pub mod moderation;
mod notices;
pub mod occupant_id;
pub mod ping;
pub mod private;
mod privileges;
pub mod pubsub;
pub mod push;
pub mod register;
pub mod reports;
pub mod retraction;
pub mod room_activity;
pub mod room_avatar;
pub mod slow_mode;
pub mod time;
pub mod upload;
mod user_search;
pub mod vcard;
mod vcard4;
pub mod version;

use crate::hooks::{Cx, Feature, Spec};
use crate::stanza::Stanza;

/// Every feature, in the order a stanza meets them.
pub fn all() -> Vec<Box<dyn Feature>> {
    let mut all: Vec<Box<dyn Feature>> = vec![
        Box::new(disco::Disco),
        Box::new(caps::Caps),
        Box::new(adhoc::AdHoc),
        Box::new(adhoc::Administration),
        Box::new(blocking::Blocking),
        Box::new(archive::Archive),
        Box::new(archive::ArchivePreferences),
        Box::new(carbons::Carbons),
        Box::new(pubsub::Pep),
        Box::new(pubsub::PublishSubscribe),
        Box::new(avatars::AvatarConversion),
        Box::new(bookmarks::Bookmarks),
        Box::new(client_state::ClientState),
        Box::new(client_access::ClientAccess),
        Box::new(user_search::UserSearch),
        Box::new(privileges::PrivilegedEntity),
        Box::new(privileges::Delegation),
        Box::new(push::Push),
        Box::new(last_activity::LastActivity),
        Box::new(contact_addresses::ContactAddresses),
        Box::new(ping::Ping),
        Box::new(version::Version),
        Box::new(time::Time),
        Box::new(upload::FileUpload),
        Box::new(external_services::ExternalServices),
        Box::new(reports::Reports),
        Box::new(vcard::Vcard),
        Box::new(vcard4::Vcard4),
        Box::new(private::Private),
        Box::new(register::Register),
        Box::new(occupant_id::OccupantIds),
        Box::new(retraction::Retraction),
        Box::new(moderation::Moderation),
        Box::new(hats::Hats),
        Box::new(channel_search::ChannelSearch),
        Box::new(slow_mode::SlowMode),
        Box::new(mentions::Mentions),
        Box::new(room_activity::RoomActivity),
        Box::new(room_avatar::RoomAvatar),
        Box::new(core_specs::StreamManagement),
        Box::new(core_specs::StreamLimits),
        Box::new(delay::Delay),
    ];
    all.extend(core_specs::elsewhere());
    all
}

/// All that the server implements: what the machines themselves are, then the features in order of number.
pub fn table() -> Vec<Spec> {
    let mut specs: Vec<_> = all().iter().map(|feature| feature.spec()).collect();
    specs.sort_by_key(|spec| spec.name);
    core_specs::CORE.into_iter().chain(specs).collect()
}

/// Whether the account itself sent the stanza.
fn is_own(cx: &Cx<'_, '_>, stanza: &Stanza) -> bool {
    stanza.from.as_ref().is_some_and(|from| cx.session.is_own(from))
}

/// Whether the sender may know that the account exists: it is the account itself, or gets its presence.
fn trusts(cx: &Cx<'_, '_>, stanza: &Stanza) -> bool {
    let subscribed =
        |stanza: &Stanza| stanza.from.as_ref().is_some_and(|from| cx.session.roster.is_from(&from.to_bare()));
    cx.session.exists && (is_own(cx, stanza) || subscribed(stanza))
}

#[cfg(test)]
mod tests;
