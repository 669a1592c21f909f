//! The routes of the API for webhooks, push registrations and the password links that a webhook sends.

pub mod password_links;
mod push;
mod webhooks;

use muster_api::permission::{ALL, READ, by_path};
use muster_api::{Operation, operations};
use muster_proto::authorization::Scope;

/// The routes, each with its summary and its permission.
pub static OPERATIONS: &[Operation] = operations! {
    /// The webhooks with their state, lag and last error. Secrets are not shown.
    get "/webhooks" READ => webhooks::list as settings::webhooks;
    /// Adds a webhook, and shows its signing secret once.
    post "/webhooks" ALL => webhooks::add as settings::add_webhook;
    /// Removes a webhook.
    delete "/webhooks/{name}" ALL => webhooks::remove as settings::remove_webhook;
    /// Sends the event `test` to a webhook, and ends its pause or its state `gone`. 409: the webhook has not accepted the event.
    post "/webhooks/{name}/test" ALL => webhooks::test;
    /// Sends the accepted events of a period again, with their original ids.
    post "/webhooks/{name}/replay" ALL => webhooks::replay;
    /// Creates such a link, and posts it to the webhooks for the event `password_link`. The caller
    /// does not see it. 409: no webhook covers the account.
    post "/accounts/{jid}/password-link/send" by_path(Scope::Accounts).or(Scope::Support) => password_links::send;
    /// The devices of an account that get push notifications, and the public key for Web Push.
    get "/accounts/{jid}/push" by_path(Scope::Read) => push::list;
    /// Registers a device for APNs, FCM or Web Push. It also needs the scope `content` if
    /// notifications include the text.
    post "/accounts/{jid}/push" by_path(Scope::Accounts) => push::add;
    /// Ends a push registration.
    delete "/accounts/{jid}/push/{id}" by_path(Scope::Accounts) => push::remove;
};
