//! The features that are timed. Each file lists its own.

mod api_cluster;
mod api_users;
mod archives;
mod commands;
mod conversations;
mod events;
mod messages;
mod profiles;
mod pubsub;
mod push;
mod resumption;
mod rooms;
mod rosters;
mod rules;
mod sites;
mod uploads;

use super::Feature;

/// All features, in the order of the table.
pub(super) fn all() -> impl Iterator<Item = &'static Feature> {
    [
        messages::FEATURES,
        archives::FEATURES,
        rosters::FEATURES,
        rooms::FEATURES,
        pubsub::FEATURES,
        profiles::FEATURES,
        uploads::FEATURES,
        conversations::FEATURES,
        resumption::FEATURES,
        events::FEATURES,
        rules::FEATURES,
        push::FEATURES,
        api_users::FEATURES,
        api_cluster::FEATURES,
        commands::FEATURES,
        sites::FEATURES,
    ]
    .into_iter()
    .flatten()
}
