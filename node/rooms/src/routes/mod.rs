//! The routes of the API for rooms.

mod declarations;
mod memberships;
pub mod room_admin;
pub mod rooms;
mod subscribers;

use muster_api::permission::{by_handler, by_path};
use muster_api::{Operation, operations};
use muster_proto::authorization::Scope;

/// The routes, each with its summary and its permission.
pub static OPERATIONS: &[Operation] = operations! {
    /// A page of rooms, sorted by address: all persistent rooms, and public rooms in use.
    get "/rooms" by_handler(Scope::Read) => rooms::list;
    /// Creates a persistent room.
    post "/rooms" by_handler(Scope::Rooms) => rooms::create;
    /// One room with its occupants, without its messages.
    get "/rooms/{jid}" by_path(Scope::Read) => rooms::show;
    /// Creates a persistent room, or gives an existing one the declared settings and affiliations,
    /// and says what has changed. A refused request changes nothing. 409: the lists are full, a
    /// nickname is taken, a user cannot have the affiliation, or the room would lose its last owner.
    put "/rooms/{jid}" by_path(Scope::Rooms) => declarations::room;
    /// Destroys a room (XEP-0045 §10.9), and erases the messages that its subscribers have missed.
    delete "/rooms/{jid}" by_path(Scope::Rooms) => rooms::remove;
    /// The configuration form of a room, without its password.
    get "/rooms/{jid}/configuration" by_path(Scope::Read) => room_admin::configuration;
    /// Changes fields of the configuration form.
    patch "/rooms/{jid}/configuration" by_path(Scope::Rooms) => room_admin::configure;
    /// A page of the owners, administrators, members and banned users of a room, sorted by address.
    get "/rooms/{jid}/affiliations" by_path(Scope::Read) => room_admin::affiliations;
    /// Sets the affiliation of a user. `outcast` bans the user, or a whole domain. 409: the lists
    /// are full, or the nickname is taken.
    post "/rooms/{jid}/affiliations" by_path(Scope::Rooms) => room_admin::set_affiliation;
    /// A page of the subscribers of a room (MucSub), sorted by address.
    get "/rooms/{jid}/subscribers" by_path(Scope::Read) => subscribers::list;
    /// Subscribes a user, or changes the subscription. The room must allow subscriptions. A user
    /// who would need an invitation becomes a member. 409: the lists are full, or the nickname is
    /// taken.
    post "/rooms/{jid}/subscribers" by_path(Scope::Rooms) => subscribers::add;
    /// Ends the subscription of a user, if there is one. The user's affiliation stays.
    delete "/rooms/{jid}/subscribers/{contact}" by_path(Scope::Rooms) => subscribers::remove;
    /// Sets the role of an occupant. `none` kicks the occupant.
    post "/rooms/{jid}/roles" by_path(Scope::Rooms) => room_admin::set_role;
    /// A page of the rooms of which an account is an owner, an administrator or a member, also
    /// through groups. It is sorted by address. The request is audited.
    get "/accounts/{jid}/rooms" by_path(Scope::Read) => memberships::list;
};
