//! The routes of the API for messages and archives.

pub mod archives;
mod conversations;
mod delivery_status;
mod messages;
mod requests;

use muster_api::permission::{by_handler, by_path};
use muster_api::{Operation, operations};
use muster_proto::authorization::Scope;

/// The routes, each with its summary and its permission.
pub static OPERATIONS: &[Operation] = operations! {
    /// A page of the personal data of an account, without secrets.
    get "/accounts/{jid}/export" by_path(Scope::Content) => archives::export;
    /// Removes a message and its corrections from the archives of both users. 409: the account is
    /// under a legal hold, or the id is ambiguous.
    delete "/accounts/{jid}/archive/{id}" by_path(Scope::Accounts) => archives::remove_from_account;
    /// Reads or searches the archive of an account.
    get "/accounts/{jid}/archive" by_path(Scope::Content) => archives::of_account;
    /// Erases all archived and waiting messages of an account.
    delete "/accounts/{jid}/archive" by_path(Scope::Accounts) => archives::erase_of_account;
    /// The conversations of an account with their last messages and unread counts.
    /// Needs `archive.inbox`.
    get "/accounts/{jid}/conversations" by_path(Scope::Content) => conversations::list;
    /// Marks the conversation with a user or a room as read, for all devices.
    post "/accounts/{jid}/conversations/{contact}/read" by_path(Scope::Messages) => conversations::mark_read;
    /// Sends an XMPP request (IQ) in the name of a user, and returns its answer, also an error.
    /// 403: the request concerns credentials, commands or archives. 504: no answer came in time.
    post "/accounts/{jid}/requests" by_path(Scope::Requests) => requests::send;
    /// Sets the subject of a room.
    put "/rooms/{jid}/subject" by_path(Scope::Rooms) => messages::set_subject;
    /// Retracts one message and its corrections for all occupants (XEP-0425). 409: the room is
    /// under a legal hold, or the id is ambiguous.
    delete "/rooms/{jid}/archive/{id}" by_path(Scope::Rooms) => archives::remove_from_room;
    /// Reads or searches the archive of a room.
    get "/rooms/{jid}/archive" by_path(Scope::Content) => archives::of_room;
    /// Erases all messages of a room: its archive, its history and its subject.
    delete "/rooms/{jid}/archive" by_path(Scope::Rooms) => archives::erase_of_room;
    /// Lists the state of each message between an account or a room and another address,
    /// without its content. The records of the second address need rights for that address. The
    /// request is audited.
    get "/delivery-status/{jid}/{contact}" by_path(Scope::Accounts).or(Scope::Support) => delivery_status::show;
    /// Sends a message to an account or a room. Answers when it is replicated, stored or delivered;
    /// a refusal is an error.
    post "/messages" by_handler(Scope::Messages) => messages::send;
};
