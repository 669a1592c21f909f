//! Administration of accounts, their contacts and profiles, shared groups and invitations. The logins
//! of administrators and their second factor are here too.
//!
//! The API and the command line call the same operations. Begin with `users`.

pub mod account_list;
pub mod account_rates;
pub mod invitations;
pub mod link;
pub mod logins;
pub mod old_orders;
pub mod own_account;
pub mod password_links;
pub mod requests;
pub mod routes;
pub mod totp;
pub mod users;
pub mod web_logins;
