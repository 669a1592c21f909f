//! Owners approve subscriptions to nodes with the access model `authorize` (XEP-0060 §8.6).

use jid::Jid;

use super::config::SendLast;
use super::container::NodeContainer;
use super::edit::save;
use super::nodes::{Change, Subscription};
use super::rights::{owners, require_owner};
use super::{last, notify, subscribe, watch};
use crate::entities::hooks::{Cx, Verdict};
use crate::entities::machine::Step;
use crate::form::{Field, FieldKind, Form, FormKind};
use crate::model::author;
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, Stanza};
use crate::xml::{Build, el};

/// Sends the approval form to the owners of the node.
pub(super) fn request_approval<C: NodeContainer>(
    session: &mut C,
    name: &str,
    subscriber: &Jid,
    step: &mut Step<'_, C>,
) {
    let Some(node) = session.node(name) else {
        return;
    };
    let text = |var: &str, kind, value: &str| Field::new(kind, var).value(value);
    let form = Form::new(FormKind::Form, ns::PUBSUB_AUTHORIZATION)
        .title("Subscription request")
        .instructions(format!("{subscriber} asks for notifications of {name:?}."))
        .field(text("pubsub#node", FieldKind::TextSingle, name).label("Node"))
        .field(
            text(
                "pubsub#subscriber_jid",
                FieldKind::JidSingle,
                subscriber.as_str(),
            )
            .label("Subscriber"),
        )
        .field(Field::boolean("pubsub#allow", false).label("Allow this subscription"));
    let mut request = Stanza::message(MessageType::Normal)
        .with_from(session.address().clone())
        .with(&form.to_element());
    author::add(&mut request, subscriber);
    let all: Vec<_> = owners(session, node)
        .take(notify::NOTIFIED_OWNERS_MAX)
        .cloned()
        .collect();
    for owner in &all {
        let mut request = request.clone().with_to(owner.clone());
        if *owner != all[0] {
            author::add_inviter(&mut request, &all[0]);
        }
        if session
            .account_mut(step)
            .is_none_or(|(account, step)| account.may_send(&request, step))
        {
            step.route(request);
        }
    }
}

/// Handles an owner's answer that is addressed to the account. Clients do not get the message.
pub fn at_account(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let is_own = || {
        stanza
            .from
            .as_ref()
            .is_some_and(|from| from.is_full() && cx.session.is_own(from))
    };
    let is_answer = matches!(stanza.kind, Kind::Message(MessageType::Normal))
        && stanza.facts.contains(Facts::OTHER)
        && is_own();
    if is_answer && handle_answer(cx, stanza) {
        Verdict::Drop
    } else {
        Verdict::Pass
    }
}

/// The form with an owner's answer, if the message has one.
pub(super) fn form_in(message: &Stanza) -> Option<Form> {
    let form = Form::parse(&message.child("x", ns::DATA)?).ok()?;
    (form.form_type() == Some(ns::PUBSUB_AUTHORIZATION)).then_some(form)
}

/// Acts on an owner's answer; returns `false` if the message is not such an answer.
pub(super) fn handle_answer<C: NodeContainer>(cx: &mut Cx<'_, '_, C>, message: &Stanza) -> bool {
    let Some(form) = form_in(message) else {
        return false;
    };
    let (Some(name), Ok(Some(jids))) = (
        form.value("pubsub#node"),
        form.jids("pubsub#subscriber_jid"),
    ) else {
        return true;
    };
    let (Ok(Some(is_allowed)), [jid], Some(from)) =
        (form.boolean("pubsub#allow"), &jids[..], &message.from)
    else {
        return true;
    };
    let node = cx.session.node(name);
    let is_pending = |node: &&super::nodes::Node| {
        node.subscribers.get(jid) == Some(&Subscription::Pending)
            && require_owner(cx, node, from).is_ok()
    };
    if form.kind == FormKind::Submit && node.filter(is_pending).is_some() {
        set_subscriptions(
            cx,
            name,
            vec![(jid.clone(), is_allowed.then_some(Subscription::Subscribed))],
        );
    }
    true
}

/// Changes subscriptions without a request of their subscribers, and tells them (§8.8.4).
pub(super) fn set_subscriptions<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    name: &str,
    subscribers: Vec<(Jid, Option<Subscription>)>,
) {
    let change = Change {
        node: name.to_owned(),
        subscribers: subscribers.clone(),
        ..Change::default()
    };
    let name = name.to_owned();
    save(cx, change, vec![], move |session, saved, step| {
        if saved.is_ok() {
            notify_subscribers(session, &name, &subscribers, step);
        }
    });
}

/// Tells subscribers that somebody else has changed their subscriptions (§13.14).
pub(super) fn notify_subscribers<C: NodeContainer>(
    session: &mut C,
    name: &str,
    subscribers: &[(Jid, Option<Subscription>)],
    step: &mut Step<'_, C>,
) {
    let Some(node) = session.node(name) else {
        return;
    };
    for (jid, state) in subscribers {
        let event = notify::message(session, &node.config, &event(name, jid, *state));
        step.route(notify::for_subscriber(event).with_to(jid.clone()));
    }
    on_subscriptions_changed(session, name, subscribers, step);
}

/// Acts on stored changes of subscriptions: owners are notified, and new subscribers
/// get the last item.
pub(super) fn on_subscriptions_changed<C: NodeContainer>(
    session: &mut C,
    name: &str,
    subscribers: &[(Jid, Option<Subscription>)],
    step: &mut Step<'_, C>,
) {
    let Some(node) = session.node(name) else {
        return;
    };
    if node.config.notifies_subscriptions {
        let events = subscribers
            .iter()
            .map(|(jid, state)| (jid, event(name, jid, *state)));
        notify::Notifications::for_owners(session, step, node, events).send(session, step);
    }
    for (jid, _) in subscribers
        .iter()
        .filter(|(_, state)| *state == Some(Subscription::Subscribed))
    {
        last::to_subscriber(session, name, jid, SendLast::OnSubscription, step);
        watch::start(session, name, Some(jid), step);
    }
}

fn event(name: &str, jid: &Jid, state: Option<Subscription>) -> minidom::Element {
    el("event", ns::PUBSUB_EVENT).child(subscribe::element(ns::PUBSUB_EVENT, name, jid, state))
}
