//! Personal Eventing Protocol (XEP-0163) and Publish-Subscribe (XEP-0060). [`muster_proto::pubsub`]
//! has the rules of nodes.

use muster_proto::handler;
use muster_proto::hooks::{AddressKind, Cx, Feature, Filter, HookPoint, Hooks, Spec, Verdict};
use muster_proto::ns;
use muster_proto::pubsub::{approval, last, notify, owner, remote, requests, service, watch};
use muster_proto::stanza::{Condition, IqType, Kind, Stanza};

/// XEP-0163.
pub struct Pep;

/// XEP-0060.
pub struct PublishSubscribe;

macro_rules! abilities {
    ($($name:literal)*) => { [$(concat!("http://jabber.org/protocol/pubsub#", $name)),*] };
}

/// Features that accounts and the service have (XEP-0060 §10).
const COMMON_FEATURES: [&str; 31] = abilities! {
    "access-authorize" "access-open" "access-whitelist" "auto-create" "config-node" "config-node-max" "create-and-configure"
    "create-nodes" "delete-items" "delete-nodes" "instant-nodes" "item-ids" "last-published" "manage-subscriptions"
    "member-affiliation" "meta-data" "modify-affiliations" "multi-items" "outcast-affiliation" "persistent-items" "publish"
    "publish-options" "publish-only-affiliation" "publisher-affiliation" "purge-nodes" "retract-items" "retrieve-items" "rsm"
    "subscribe" "subscription-notifications" "subscription-options"
};
const COMMON_RETRIEVE_FEATURES: [&str; 3] =
    abilities! { "retrieve-affiliations" "retrieve-default" "retrieve-subscriptions" };
/// Features that only accounts have, because they need a roster and the capabilities of clients.
const ACCOUNT_FEATURES: [&str; 5] = abilities! { "access-presence" "access-roster" "auto-subscribe" "filtered-notifications" "presence-notifications" };

impl Feature for Pep {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0163", "1.2.2", "Personal Eventing Protocol")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Account, &ACCOUNT_FEATURES);
        // Some clients check the features of the domain before they use OMEMO or
        // store private data.
        for features in [
            &[ns::PUBSUB][..],
            &COMMON_FEATURES,
            &COMMON_RETRIEVE_FEATURES,
            &ACCOUNT_FEATURES,
        ] {
            hooks.announce(AddressKind::Host, features);
        }
        hooks.state::<remote::RemoteClients>();
        hooks.on(HookPoint::Delivered, remote::observe);
        hooks.on(HookPoint::Subscription, remote::observe);
        hooks.on(HookPoint::Delivered, last::answer_probe);
        hooks.on(HookPoint::Subscription, last::on_access_granted);
        hooks.on(HookPoint::Timer, last::send_delayed);
        hooks.filter(Filter::ToAccount, last::answer_interests);
    }
}

impl Feature for PublishSubscribe {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0060", "1.30.0", "Publish-Subscribe")
    }

    fn register(&self, hooks: &mut Hooks) {
        for place in [AddressKind::Account, AddressKind::PubSub] {
            hooks.announce(place, &[ns::PUBSUB]);
            hooks.announce(place, &COMMON_FEATURES);
            hooks.announce(place, &COMMON_RETRIEVE_FEATURES);
        }
        let place = AddressKind::Account;
        hooks.iq_get(place, ns::PUBSUB, "pubsub", |cx, iq| {
            requests::read(cx, iq).into()
        });
        hooks.iq_set(place, ns::PUBSUB, "pubsub", |cx, iq| {
            requests::write(cx, iq).into()
        });
        hooks.iq_get(place, ns::PUBSUB_OWNER, "pubsub", |cx, iq| {
            owner::read(cx, iq).into()
        });
        hooks.iq_set(place, ns::PUBSUB_OWNER, "pubsub", |cx, iq| {
            owner::write(cx, iq).into()
        });
        // A node of a service answers the requests that name it.
        for ns in [ns::PUBSUB, ns::PUBSUB_OWNER] {
            for kind in [IqType::Get, IqType::Set] {
                let answer = handler!(|cx, iq| service::answer(cx, iq).into());
                hooks.host_iq(AddressKind::PubSub, kind, ns, "pubsub", answer);
            }
        }
        hooks.state::<watch::Watchers>();
        for moment in [
            HookPoint::Bound,
            HookPoint::Available,
            HookPoint::Unavailable,
            HookPoint::Closed,
        ] {
            hooks.on(moment, watch::report);
        }
        hooks.on(HookPoint::Delivered, watch::remote_presence);
        hooks.filter(Filter::ToAccount, watch::at_account);
        hooks.filter(Filter::ToAccount, notify::refuse_forged);
        hooks.filter(Filter::ToAccount, approval::at_account);
        hooks.filter(Filter::FromClient, refuse_anonymous);
    }
}

/// Anonymous users get a new address at each login, so they cannot own anything at the service.
fn refuse_anonymous(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let is_refused = cx.address_kind == AddressKind::PubSub
        && cx.session.anonymous
        && stanza.kind == Kind::Iq(IqType::Set);
    if is_refused {
        Verdict::Refuse(Condition::Forbidden.text("You need an account to do this."))
    } else {
        Verdict::Pass
    }
}

#[cfg(test)]
mod tests;
