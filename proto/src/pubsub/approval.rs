//! Owners approve subscriptions to nodes with the access model `authorize` (XEP-0060 §8.6).

use jid::Jid;

use super::container::NodeContainer;
use super::edit::save;
use super::nodes::{Change, Subscription};
use super::rights::require_owner;
use super::{notify, subscribe};
use crate::form::{Field, FieldKind, Form, FormKind};
use crate::hooks::{Cx, Verdict};
use crate::machine::Out;
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, Stanza};
use crate::xml::{Build, el};

/// Asks the owner: the user of the account, or the creator of the node.
pub(super) fn ask<C: NodeContainer>(session: &C, name: &str, subscriber: &Jid, out: &mut Out<C>) {
    let node = session.nodes().and_then(|nodes| nodes.get(name));
    let creator = node.and_then(|node| node.config.creator.clone());
    let text = |var: &str, kind, value: &str| Field::new(kind, var).value(value);
    let form = Form::new(FormKind::Form, ns::PUBSUB_AUTHORIZATION)
        .title("Subscription request")
        .instructions(format!("{subscriber} asks for notifications of {name:?}."))
        .field(text("pubsub#node", FieldKind::TextSingle, name).label("Node"))
        .field(text("pubsub#subscriber_jid", FieldKind::JidSingle, subscriber.as_str()).label("Subscriber"))
        .field(Field::boolean("pubsub#allow", false).label("Allow this subscription"));
    let to = creator.unwrap_or_else(|| session.address().clone());
    let question = Stanza::message(MessageType::Normal).with_from(session.address().clone()).with_to(to);
    out.route(question.with(&form.to_element()));
}

/// An owner's answer, sent to the account itself. Clients do not get it.
pub fn at_account(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let is_own = || stanza.from.as_ref().is_some_and(|from| from.is_full() && cx.session.is_own(from));
    let is_answer = matches!(stanza.kind, Kind::Message(MessageType::Normal))
        && stanza.facts.contains(Facts::OTHER)
        && is_own();
    if is_answer && answered(cx, stanza) { Verdict::Drop } else { Verdict::Pass }
}

/// The form with an owner's answer, if the message has one.
pub(super) fn form_in(message: &Stanza) -> Option<Form> {
    let form = Form::parse(&message.child("x", ns::DATA)?).ok()?;
    (form.form_type() == Some(ns::PUBSUB_AUTHORIZATION)).then_some(form)
}

/// Acts on an owner's answer; `false` if the message is none.
pub(super) fn answered<C: NodeContainer>(cx: &mut Cx<'_, '_, C>, message: &Stanza) -> bool {
    let Some(form) = form_in(message) else { return false };
    let (Some(name), Ok(jids)) = (form.value("pubsub#node"), form.jids("pubsub#subscriber_jid")) else {
        return true;
    };
    let (Ok(Some(is_allowed)), [jid], Some(from)) = (form.boolean("pubsub#allow"), &jids[..], &message.from)
    else {
        return true;
    };
    let node = cx.session.nodes().and_then(|nodes| nodes.get(name));
    let is_pending = |node: &&super::nodes::Node| {
        node.subscribers.get(jid) == Some(&Subscription::Pending) && require_owner(cx, node, from).is_ok()
    };
    if form.kind == FormKind::Submit && node.filter(is_pending).is_some() {
        decide(cx, name, vec![(jid.clone(), is_allowed.then_some(Subscription::Subscribed))]);
    }
    true
}

/// Changes subscriptions for an owner, and tells the subscribers (§8.8.4).
fn decide<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    name: &str,
    subscribers: Vec<(Jid, Option<Subscription>)>,
) {
    let change = Change { node: name.to_owned(), subscribers: subscribers.clone(), ..Change::default() };
    let name = name.to_owned();
    save(cx, change, vec![], move |session, saved, env, out| {
        if saved.is_ok() {
            tell(session, &name, &subscribers, env, out);
        }
    });
}

/// Tells subscribers what has become of their subscriptions.
pub(super) fn tell<C: NodeContainer>(
    session: &C,
    name: &str,
    subscribers: &[(Jid, Option<Subscription>)],
    env: &crate::machine::Env<'_>,
    out: &mut Out<C>,
) {
    for (jid, state) in subscribers {
        let subscription = subscribe::element(ns::PUBSUB_EVENT, name, jid, *state);
        let event = el("event", ns::PUBSUB_EVENT).child(subscription);
        out.route(notify::for_subscriber(notify::message(session, &event)).with_to(jid.clone()));
        if *state == Some(Subscription::Subscribed) {
            notify::send_last(session, name, jid, env, out);
        }
    }
}
