//! The routes of the API for accounts, groups and the logins of administrators.

pub mod accounts;
mod blocks;
mod declarations;
pub mod groups;
mod invitations;
mod link;
mod passwords;
mod presence;
mod profiles;
mod reports;
mod rosters;
pub mod sessions;
mod totp;

use muster_api::permission::{DASHBOARD, PUBLIC, by_handler, by_path};
use muster_api::{Operation, operations};
use muster_proto::authorization::Scope;

/// The routes, each with its summary and its permission.
pub static OPERATIONS: &[Operation] = operations! {
    /// Logs in with an administrator's account, and sets a cookie for eight hours.
    post "/session" PUBLIC => sessions::log_in;
    /// The caller and its permissions.
    get "/session" DASHBOARD => sessions::show;
    /// Logs out. The session ends on all nodes.
    delete "/session" DASHBOARD => sessions::log_out;
    /// A page of accounts, sorted by address.
    get "/accounts" by_handler(Scope::Read).or(Scope::Support) => accounts::list;
    /// Creates an account: a local one with a password, or one for a user of another source.
    post "/accounts" by_handler(Scope::Accounts) => accounts::create;
    /// Creates accounts from text with an address and a password on each line, or from CSV. 409:
    /// an account exists with another password, and was left unchanged.
    post "/accounts/import" by_handler(Scope::Accounts) => accounts::import;
    /// Gives accounts another source. They keep their data, and lose their sessions,
    /// tokens and passwords.
    post "/accounts/link" by_handler(Scope::Accounts) => link::link;
    /// One account with its clients and devices.
    get "/accounts/{jid}" by_path(Scope::Read).or(Scope::Support) => accounts::show;
    /// Creates an account, or gives an existing one the declared values, and says what has changed.
    /// An unchanged password revokes nothing. 409: the account has another source or subject.
    put "/accounts/{jid}" by_path(Scope::Accounts) => declarations::account;
    /// Sets the password of an account, disables it or enables it. A new password revokes all
    /// access. Disabling ends the sessions, and keeps the credentials.
    patch "/accounts/{jid}" by_path(Scope::Accounts) => accounts::change;
    /// Deletes an account with all its data and the API tokens that it owns, and ends its sessions.
    delete "/accounts/{jid}" by_path(Scope::Accounts) => accounts::remove;
    /// Ends all sessions of an account, and erases its device passwords, login tokens, push
    /// registrations and open invitations. The password stays.
    delete "/accounts/{jid}/access" by_path(Scope::Accounts) => accounts::revoke_access;
    /// Checks a password, and begins no session. A wrong password gets status 200, and counts as a
    /// failed login. 429: too many logins have failed, so the password was not checked.
    post "/accounts/{jid}/password-check" by_path(Scope::Logins).or(Scope::Accounts) => passwords::check;
    /// Creates a link at which the user chooses a new password. It works once, for 24 hours, and
    /// replaces an earlier link.
    post "/accounts/{jid}/password-link" by_path(Scope::Accounts) => accounts::password_link;
    /// Removes the TOTP secret of an administrator, and ends its sessions of the dashboard.
    /// Returns the link that the next enrolment needs, which works for 24 hours.
    delete "/accounts/{jid}/totp" by_path(Scope::Accounts) => totp::reset;
    /// The profile of an account.
    get "/accounts/{jid}/profile" by_path(Scope::Read) => profiles::show;
    /// Replaces the names and the mail address in a profile, and optionally the avatar.
    /// Contacts are notified.
    put "/accounts/{jid}/profile" by_path(Scope::Accounts) => profiles::set;
    /// The presence of an account's clients, and the one that a program has published.
    get "/accounts/{jid}/presence" by_path(Scope::Read) => presence::show as profiles::presence;
    /// Publishes a presence for a user until an expiry, or renews it. Contacts see it beside that
    /// of the clients. 409: the account is disabled.
    put "/accounts/{jid}/presence" by_path(Scope::Messages) => presence::publish;
    /// Ends the published presence of a user, if there is one.
    delete "/accounts/{jid}/presence" by_path(Scope::Messages) => presence::withdraw;
    /// The presence of up to 1,000 accounts. An address that fails has its own error.
    post "/presence/query" by_handler(Scope::Read) => presence::query;
    /// Ends all sessions of an account.
    delete "/accounts/{jid}/sessions" by_path(Scope::Accounts) => accounts::end_sessions;
    /// Ends the session of one client.
    delete "/accounts/{jid}/sessions/{resource}" by_path(Scope::Accounts) => accounts::end_session;
    /// The contacts of an account.
    get "/accounts/{jid}/roster" by_path(Scope::Read) => rosters::list;
    /// Adds or changes a contact. The contact's own list does not change.
    put "/accounts/{jid}/roster/{contact}" by_path(Scope::Accounts) => rosters::set;
    /// Removes a contact and ends the subscriptions.
    delete "/accounts/{jid}/roster/{contact}" by_path(Scope::Accounts) => rosters::remove;
    /// The addresses that an account has blocked.
    get "/accounts/{jid}/blocks" by_path(Scope::Read) => blocks::list;
    /// Blocks an address or a domain for an account. 409: the list is full.
    put "/accounts/{jid}/blocks/{contact}" by_path(Scope::Accounts) => blocks::add;
    /// Ends a block.
    delete "/accounts/{jid}/blocks/{contact}" by_path(Scope::Accounts) => blocks::remove;
    /// The shared groups of an account.
    get "/accounts/{jid}/groups" by_path(Scope::Read) => groups::of_account;
    /// A page of the shared groups of a domain, sorted by id.
    get "/groups/{domain}" by_handler(Scope::Read) => groups::list;
    /// Creates a shared group. The caller must have every role and administer every room
    /// that the group grants.
    post "/groups/{domain}" by_handler(Scope::Accounts) => groups::create;
    /// The settings of a group.
    get "/groups/{domain}/{id}" by_handler(Scope::Read) => groups::show;
    /// Changes settings of a group. Online members notice the change at once.
    patch "/groups/{domain}/{id}" by_handler(Scope::Accounts) => groups::change;
    /// Deletes a group. Its members lose its contacts, rooms and role. A group that the directory
    /// still has returns.
    delete "/groups/{domain}/{id}" by_handler(Scope::Accounts) => groups::remove;
    /// A page of the members of a group, sorted by address.
    get "/groups/{domain}/{id}/members" by_handler(Scope::Read) => groups::members;
    /// Adds and removes members. 409: the group comes from the directory.
    post "/groups/{domain}/{id}/members" by_handler(Scope::Accounts) => groups::change_members;
    /// Invitations that have not expired, the latest expiry first. Only the answer to their
    /// creation has their links.
    get "/invitations" by_handler(Scope::Accounts) => invitations::list;
    /// Creates an invitation to register an account.
    post "/invitations" by_handler(Scope::Accounts) => invitations::invite;
    /// Revokes an invitation. Its links stop working at once.
    delete "/invitations/{token}" by_handler(Scope::Accounts) => invitations::revoke;
    /// A page of the open abuse reports of a domain, newest first. They name users, so the
    /// scope is `accounts`.
    get "/reports/{domain}" by_handler(Scope::Accounts) => reports::list as history::reports;
    /// Closes an abuse report, which deletes it.
    delete "/reports/{domain}/{id}" by_handler(Scope::Accounts) => reports::close as history::close_report;
};
