//! Explicit subscriptions (XEP-0060 §6.1, §6.2), and the lists of a user's own subscriptions and
//! affiliations (§5.6, §5.7).

use jid::Jid;
use minidom::Element;

use super::config::{Access, SendLast};
use super::container::NodeContainer;
use super::edit::save;
use super::nodes::{Affiliation, Change, Node, Nodes, Subscription, subscription_bytes};
use super::quota::fits_others;
use super::requests::{name_attribute, not_found, sender};
use super::rights::{affiliation, error, may_read, unsupported};
use super::{approval, last, notify, options};
use crate::entities::hooks::{Cx, IqAnswer};
use crate::form::Form;
use crate::ns;
use crate::stanza::{Condition, ErrorType, Stanza, StanzaError};
use crate::xml::{Build, el};

/// Subscriptions of one user to one node, each for another client.
const SUBSCRIPTIONS_PER_USER_MAX: usize = 8;

/// The value of the `subscription` attribute.
pub(super) fn state_name(subscription: Option<Subscription>) -> &'static str {
    match subscription {
        None => "none",
        Some(Subscription::Pending) => "pending",
        Some(Subscription::Subscribed) => "subscribed",
    }
}

pub(super) fn element(
    ns: &'static str,
    node: &str,
    jid: &Jid,
    state: Option<Subscription>,
) -> Element {
    el("subscription", ns)
        .with("node", node)
        .with("jid", jid.as_str())
        .with_some("subid", state.map(|_| notify::SUBSCRIPTION_ID))
        .with("subscription", state_name(state))
}

/// The subscriber that a request names.
///
/// # Errors
/// `forbidden`: the address belongs to somebody else (§6.2.3.3, §6.3.4.1).
pub(super) fn subscriber(iq: &Stanza, request: &Element) -> Result<Jid, StanzaError> {
    const TEXT: &str = "You can only do this for your own address.";
    let required = || {
        error(
            Condition::BadRequest,
            "jid-required",
            "The request names no subscriber.",
        )
    };
    let jid = Jid::new(request.attr("jid").ok_or_else(required)?)?;
    match (jid.to_bare() == sender(iq)?.to_bare(), request.name()) {
        (true, _) => Ok(jid),
        // §6.1.3.1.
        (false, "subscribe") => Err(error(Condition::BadRequest, "invalid-jid", TEXT)),
        (false, _) => Err(Condition::Forbidden.text(TEXT)),
    }
}

/// §6.1.
pub(super) fn subscribe<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    iq: &Stanza,
    options: Option<&Form>,
    request: &Element,
) -> Result<IqAnswer, StanzaError> {
    let delivers = options.map(options::delivers).transpose()?.flatten();
    let name = name_attribute(request, "node")?;
    let jid = subscriber(iq, request)?;
    let answer =
        |state| el("pubsub", ns::PUBSUB).child(element(ns::PUBSUB, &name, &jid, Some(state)));
    let sid = cx.sid.filter(|_| cx.session.is_user(&jid));
    // Some clients subscribe to a node of their user before it exists. Their capabilities then
    // select the events (XEP-0163 §4.3).
    if cx.session.is_user(&jid) && cx.session.node(&name).is_none() {
        return Ok(IqAnswer::Result(Some(answer(Subscription::Subscribed))));
    }
    let node = super::managed::find(cx, iq, &name).ok_or_else(|| not_found(&name))?;
    if affiliation(cx.session, cx.step, node, &jid)
        > affiliation(cx.session, cx.step, node, sender(iq)?)
    {
        return Err(Condition::Forbidden
            .text("You cannot subscribe a client that has more rights than yours."));
    }
    super::rights::audit_role(cx, node, &name, iq);
    let state = match (
        node.subscribers.get(&jid),
        may_read(cx.session, cx.step, node, &jid),
    ) {
        (Some(Subscription::Pending), _) => {
            let text = "The owner has not answered your request yet.";
            return Err(error(
                Condition::NotAuthorized,
                "pending-subscription",
                text,
            ));
        }
        (_, Ok(())) => Subscription::Subscribed,
        (_, Err(_)) if node.config.access == Access::Authorize && may_ask(cx, node, &jid) => {
            Subscription::Pending
        }
        (_, Err(refusal)) => return Err(refusal),
    };
    if node.config.refuses_subscriptions {
        return Err(unsupported(
            "subscribe",
            "The owner of this node allows no subscriptions.",
        ));
    }
    if !node.subscribers.contains_key(&jid)
        && node.subscriptions_of(&jid.to_bare()).len() >= SUBSCRIPTIONS_PER_USER_MAX
    {
        let text = format!(
            "You have {SUBSCRIPTIONS_PER_USER_MAX} subscriptions to this node. End one of them first."
        );
        return Err(error(
            Condition::PolicyViolation,
            "too-many-subscriptions",
            text,
        ));
    }
    if !node.subscribers.contains_key(&jid) {
        fits_others(cx, node, &jid, subscription_bytes(&jid), 0)?;
    }
    let answer = iq.result(Some(&answer(state)));
    let subscribers = vec![(jid.clone(), Some(state))];
    let is_new = !node.subscribers.contains_key(&jid);
    let silent = delivers
        .map(|delivers| (jid.clone(), !delivers))
        .into_iter()
        .collect();
    let change = Change {
        node: name.clone(),
        subscribers,
        silent,
        ..Change::default()
    };
    let iq = iq.clone();
    save(cx, change, vec![], move |session, saved, step| {
        if let Err(error) = saved {
            return step.refuse(&iq, error);
        }
        // The session would deliver a routed answer after the last item.
        match (sid, session.account_mut(step)) {
            (Some(sid), Some((account, step))) => account.deliver(sid, answer, step),
            _ => step.route(answer),
        }
        match (state, is_new) {
            (Subscription::Pending, _) => approval::request_approval(session, &name, &jid, step),
            (_, true) => {
                approval::on_subscriptions_changed(session, &name, &[(jid, Some(state))], step)
            }
            (_, false) => last::to_subscriber(session, &name, &jid, SendLast::OnSubscription, step),
        }
    });
    Ok(IqAnswer::Deferred)
}

fn may_ask<C: NodeContainer>(cx: &Cx<'_, '_, C>, node: &Node, jid: &Jid) -> bool {
    affiliation(cx.session, cx.step, node, jid) == Affiliation::None
}

/// §6.2.
pub(super) fn unsubscribe<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    iq: &Stanza,
    request: &Element,
) -> Result<IqAnswer, StanzaError> {
    let name = name_attribute(request, "node")?;
    let jid = subscriber(iq, request)?;
    let node = super::managed::find(cx, iq, &name);
    if cx.session.is_user(&jid) && node.is_none_or(|node| !node.subscribers.contains_key(&jid)) {
        return Ok(IqAnswer::Result(None));
    }
    if !node
        .ok_or_else(|| not_found(&name))?
        .subscribers
        .contains_key(&jid)
    {
        return Err(options::not_subscribed().of_type(ErrorType::Cancel));
    }
    let ended = vec![(jid, None)];
    let iq = iq.clone();
    let change = Change {
        node: name.clone(),
        subscribers: ended.clone(),
        ..Change::default()
    };
    save(
        cx,
        change,
        vec![],
        move |session, saved, step| match saved {
            Ok(()) => {
                step.route(iq.result(None));
                approval::on_subscriptions_changed(session, &name, &ended, step);
            }
            Err(error) => step.refuse(&iq, error),
        },
    );
    Ok(IqAnswer::Deferred)
}

/// The nodes that a request is about: one, or all.
fn requested_nodes<'a, C: NodeContainer>(
    cx: &'a Cx<'_, '_, C>,
    request: &'a Element,
) -> impl Iterator<Item = (&'a str, &'a Node)> {
    let wanted = request.attr("node").filter(|node| !node.is_empty());
    let nodes = cx.session.nodes().into_iter().flat_map(Nodes::iter);
    nodes.filter(move |(name, _)| wanted.is_none_or(|wanted| wanted == *name))
}

/// §5.6.
pub(super) fn own_subscriptions<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    iq: &Stanza,
    request: &Element,
) -> Result<IqAnswer, StanzaError> {
    let user = sender(iq)?.to_bare();
    let of_node = |(name, node): (&str, &Node)| -> Vec<Element> {
        let own = node.subscriptions_of(&user).into_iter();
        own.map(|(jid, state)| element(ns::PUBSUB, name, jid, Some(state)))
            .collect()
    };
    let list =
        el("subscriptions", ns::PUBSUB).children_of(requested_nodes(cx, request).flat_map(of_node));
    Ok(IqAnswer::Result(Some(el("pubsub", ns::PUBSUB).child(list))))
}

/// §5.7.
pub(super) fn own_affiliations<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    iq: &Stanza,
    request: &Element,
) -> Result<IqAnswer, StanzaError> {
    let user = sender(iq)?;
    let of_node = |(name, node): (&str, &Node)| {
        let affiliation = affiliation(cx.session, cx.step, node, user);
        let element = el("affiliation", ns::PUBSUB)
            .with("node", name)
            .with("affiliation", affiliation.name());
        (affiliation != Affiliation::None).then_some(element)
    };
    let list = el("affiliations", ns::PUBSUB)
        .children_of(requested_nodes(cx, request).filter_map(of_node));
    Ok(IqAnswer::Result(Some(el("pubsub", ns::PUBSUB).child(list))))
}
