//! Publish-subscribe (XEP-0060): a service at `pubsub.<domain>`, and one at each account for personal events
//! (XEP-0163).
//!
//! Both use the same code. The session of an account owns the nodes of its user; a session at the address of the
//! service owns all nodes there. They differ in permissions (`rights.rs`) and in receivers of notifications
//! (`notify.rs`): clients and contacts of a user get the events that their capabilities request, and
//! all others must subscribe.

pub mod approval;
mod config;
mod discovery;
mod edit;
mod items;
mod nodes;
pub mod notify;
mod options;
pub mod owner;
pub mod quota;
mod removal;
pub mod requests;
mod rights;
mod subscribe;

use jid::Jid;

use crate::hooks::{Answer, Cx};
use crate::stanza::{Condition, Kind, PresenceType, Stanza};

pub use self::config::{Access, Config, SendLast};
pub use self::discovery::{info, items_of, visible};
pub use self::edit::{Edit, edit};
pub use self::items::{all, contents};
pub use self::nodes::{ITEMS_MAX, Nodes, content};
pub use self::notify::tell_own_clients;
pub(crate) use self::removal::{forget, unindex};

/// A message or a presence has arrived for a service: an owner's answer about a subscription, or the end of an account.
pub fn heard(cx: &mut Cx<'_, '_>, stanza: &Stanza) {
    match (stanza.kind, &stanza.from) {
        (Kind::Message(_), _) if approval::answered(cx, stanza) => {}
        // Only servers send this: presence of clients does not reach a service.
        (Kind::Presence(PresenceType::Unsubscribed), Some(from)) => forget(cx, &from.to_bare()),
        (Kind::Message(_), _) => {
            cx.out
                .refuse(stanza, Condition::ServiceUnavailable.text("This address does not accept messages."));
        }
        _ => {}
    }
}

/// Answers a request again, after a conversion has made the node.
pub fn answer_again(cx: &mut Cx<'_, '_>, iq: &Stanza) {
    match requests::read(cx, iq) {
        Ok(Answer::Result(result)) => cx.out.route(iq.result(result.as_ref())),
        Ok(Answer::Error(error)) | Err(error) => cx.out.refuse(iq, error),
        Ok(Answer::Later) => {}
    }
}

/// Whether an address may read a node of this account.
pub fn is_readable(cx: &Cx<'_, '_>, node: &str, who: &Jid) -> bool {
    let node = cx.session.features.get::<Nodes>().and_then(|nodes| nodes.get(node));
    node.is_some_and(|node| rights::may_read(cx.session, cx.env, node, who).is_ok())
}
