//! The features of the server: one file for each specification, built on [`muster_proto::hooks`].
//!
//! Like `muster_proto`, this crate does no I/O. The state machines call the hooks that a
//! feature registers, and do not import this crate. The crates in `node/` give them the
//! list of all features.
//!
//! Begin with `account/blocking.rs`, which shows the shape of a feature. To add a feature, write
//! its file and add one line to the list below. A specification that the state machines implement
//! is one line in `core_specs.rs`.

mod core_specs;
#[cfg(test)]
mod testing;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use muster_proto::hooks::{Cx, Feature, Spec};
use muster_proto::stanza::Stanza;

/// Declares the modules and [`all`]. The line `file: Type, …;` names a file of the
/// directory and its features.
///
/// `cargo fmt` does not see modules that a macro declares; `make fix` formats them.
macro_rules! features {
    ($($(#[$doc:meta])* $directory:ident { $($file:ident $(: $($feature:ident),+)?;)* })*) => {
        $($(#[$doc])* pub mod $directory { $(pub mod $file;)* })*

        /// Every feature, in the order in which its hooks run.
        pub fn all() -> Vec<Box<dyn Feature>> {
            let mut all: Vec<Box<dyn Feature>> = vec![$($($($(Box::new($directory::$file::$feature),)+)?)*)*];
            all.extend(core_specs::all());
            all
        }
    };
}

features! {
    /// Requests to a domain, and service discovery.
    server {
        disco: Disco;
        caps: Caps;
        interests;
        contact_addresses: ContactAddresses;
        ping: Ping;
        version: Version;
        time: Time;
        upload: FileUpload;
        external_services: ExternalServices;
        user_search: UserSearch;
    }
    /// Commands of administrators.
    admin {
        adhoc: AdHoc, Administration;
        notices;
    }
    /// Features of accounts and their clients.
    account {
        rule_filters: DeliveryRules;
        blocking: Blocking;
        mucsub: MucSub;
        sleep: Sleep;
        pubsub: Pep, PublishSubscribe;
        privileges: PrivilegedEntity, Delegation;
        // The filters above drop messages, which the archive must not take.
        archive: Archive, ArchivePreferences;
        inbox: Inbox;
        carbons: Carbons;
        avatars: AvatarConversion;
        client_state: ClientState;
        client_access: ClientAccess;
        push: Push;
        last_activity: LastActivity;
        reports: Reports;
        conversion;
        export;
        import;
        bookmarks: Bookmarks;
        vcard: Vcard;
        vcard4: Vcard4;
        managed_profile;
        restricted_requests;
        private: Private;
        register: Register;
        delay: Delay;
    }
    /// Features of rooms.
    room {
        occupant_id: OccupantIds;
        retraction: Retraction;
        moderation: Moderation;
        hats: Hats;
        channel_search: ChannelSearch;
        slow_mode: SlowMode;
        mentions: Mentions;
        room_activity: RoomActivity;
        room_avatar: RoomAvatar;
    }
}

/// All specifications that the server implements: first the core RFCs, then the
/// features, sorted by name.
pub fn table() -> Vec<Spec> {
    let mut specs: Vec<_> = all().iter().map(|feature| feature.spec()).collect();
    specs.sort_by_key(|spec| spec.name);
    core_specs::CORE.into_iter().chain(specs).collect()
}

/// A hash for values in memory. Another build can give another result.
fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// Whether the account itself sent the stanza.
fn is_own(cx: &Cx<'_, '_>, stanza: &Stanza) -> bool {
    stanza
        .from
        .as_ref()
        .is_some_and(|from| cx.session.is_own(from))
}

/// Whether the sender may know that the account exists: it is the account itself, or
/// gets its presence.
fn is_trusted_sender(cx: &Cx<'_, '_>, stanza: &Stanza) -> bool {
    let subscribed = |stanza: &Stanza| {
        stanza
            .from
            .as_ref()
            .is_some_and(|from| cx.session.roster.is_from(&from.to_bare()))
    };
    cx.session.exists && (is_own(cx, stanza) || subscribed(stanza))
}

#[cfg(test)]
mod tests;
