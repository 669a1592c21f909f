//! Publish-subscribe (XEP-0060): a service at `pubsub.<domain>`, and one at each account for personal events
//! (XEP-0163).
//!
//! Both use the same code. The session of an account owns the nodes of its user; a session at the address of the
//! service owns all nodes there. They differ in permissions (`rights.rs`) and in receivers of notifications
//! (`notify.rs`): clients and contacts of a user get the events that their capabilities request (`interests.rs`), and
//! all others must subscribe.

mod approval;
mod config;
mod discovery;
mod edit;
mod items;
mod nodes;
mod notify;
mod options;
mod owner;
mod quota;
mod removal;
mod requests;
mod rights;
mod subscribe;

use jid::Jid;

use crate::feature::{AddressKind, Answer, Cx, Feature, Filter, Hooks, Moment, Spec, Verdict};
use crate::ns;
use crate::stanza::{Condition, IqType, Kind, PresenceType, Stanza};

pub use self::config::{Access, Config, SendLast};
pub use self::discovery::{info, items_of, visible};
pub use self::edit::{Edit, edit};
pub use self::items::{all, contents};
pub use self::nodes::{ITEMS_MAX, Nodes, content};
pub use self::notify::tell_own_clients;
pub(crate) use self::removal::{forget, unindex};

/// XEP-0163.
pub struct Pep;

/// XEP-0060.
pub struct PublishSubscribe;

macro_rules! abilities {
    ($($name:literal)*) => { [$(concat!("http://jabber.org/protocol/pubsub#", $name)),*] };
}

/// Features that accounts and the service have (XEP-0060 §10).
const BOTH: [&str; 30] = abilities! {
    "access-authorize" "access-open" "access-whitelist" "auto-create" "config-node" "config-node-max" "create-and-configure"
    "create-nodes" "delete-items" "delete-nodes" "instant-nodes" "item-ids" "last-published" "manage-subscriptions"
    "member-affiliation" "meta-data" "modify-affiliations" "multi-items" "outcast-affiliation" "persistent-items" "publish"
    "publish-options" "publish-only-affiliation" "publisher-affiliation" "purge-nodes" "retract-items" "retrieve-items" "rsm"
    "subscribe" "subscription-options"
};
const BOTH_LISTS: [&str; 3] =
    abilities! { "retrieve-affiliations" "retrieve-default" "retrieve-subscriptions" };
/// Features that only accounts have, because they need a roster and the capabilities of clients.
const ACCOUNT: [&str; 5] = abilities! { "access-presence" "access-roster" "auto-subscribe" "filtered-notifications" "presence-notifications" };

impl Feature for Pep {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0163", "1.2.2", "Personal Eventing Protocol")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Account, &ACCOUNT);
        // Some clients look at the domain for what its accounts can do before they use OMEMO or keep secrets.
        for features in [&[ns::PUBSUB][..], &BOTH, &BOTH_LISTS, &ACCOUNT] {
            hooks.announce(AddressKind::Host, features);
        }
        hooks.on(Moment::Available, notify::own_last_items);
        hooks.on(Moment::Delivered, notify::answer_probe);
        hooks.filter(Filter::ToAccount, notify::answer_interests);
    }
}

impl Feature for PublishSubscribe {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0060", "1.30.0", "Publish-Subscribe")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.state::<Nodes>();
        for place in [AddressKind::Account, AddressKind::PubSub] {
            hooks.announce(place, &[ns::PUBSUB]);
            hooks.announce(place, &BOTH);
            hooks.announce(place, &BOTH_LISTS);
            hooks.iq_get(place, ns::PUBSUB, "pubsub", |cx, iq| requests::read(cx, iq).into());
            hooks.iq_set(place, ns::PUBSUB, "pubsub", |cx, iq| requests::write(cx, iq).into());
            hooks.iq_get(place, ns::PUBSUB_OWNER, "pubsub", |cx, iq| owner::read(cx, iq).into());
            hooks.iq_set(place, ns::PUBSUB_OWNER, "pubsub", |cx, iq| owner::write(cx, iq).into());
        }
        hooks.filter(Filter::ToAccount, notify::refuse_forged);
        hooks.filter(Filter::ToAccount, approval::at_account);
        hooks.filter(Filter::FromClient, refuse_anonymous);
    }
}

/// Users without an account get a new address with each log-in, so nothing at the service could be theirs.
fn refuse_anonymous(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let is_refused =
        cx.place == AddressKind::PubSub && cx.session.anonymous && stanza.kind == Kind::Iq(IqType::Set);
    match is_refused {
        true => Verdict::Refuse(Condition::Forbidden.text("You need an account to do this.")),
        false => Verdict::Pass,
    }
}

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

#[cfg(test)]
mod tests;
