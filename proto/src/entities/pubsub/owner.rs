//! Requests of a node's owners: configuration, purging, deletion, affiliations and subscriptions
//! (XEP-0060 §8.2 to §8.9).

use std::collections::BTreeMap;
use std::ops::Bound;

use jid::{BareJid, Jid};
use minidom::Element;

use super::config::{Config, require_leaf};
use super::container::NodeContainer;
use super::edit::save;
use super::items::page_bytes_max;
use super::nodes::{Affiliation, Change, Node, Subscription, subscription_bytes};
use super::notify::{self, Notifications};
use super::quota::{fits, fits_others};
use super::requests::{name_attribute, not_found, sender};
use super::rights::require_owner;
use super::{approval, managed, ownership, subscribe, watch};
use crate::entities::hooks::{Cx, IqAnswer};
use crate::form::{Form, FormKind, invalid_value};
use crate::model::authorization::Requester;
use crate::ns;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::xml::{Build, el};

/// The bytes of a `<subscription/>` without the node and the address.
const SUBSCRIPTION_TAG_BYTES: usize = 70;

fn request(iq: &Stanza) -> Result<Element, StanzaError> {
    let pubsub = iq
        .child("pubsub", ns::PUBSUB_OWNER)
        .ok_or(Condition::BadRequest)?;
    Ok(pubsub
        .children()
        .next()
        .ok_or(Condition::BadRequest)?
        .clone())
}

/// The node of a request, which the sender owns.
fn owned<'a, C: NodeContainer>(
    cx: &'a Cx<'_, '_, C>,
    iq: &Stanza,
    name: &str,
) -> Result<&'a Node, StanzaError> {
    let node = managed::find(cx, iq, name).ok_or_else(|| not_found(name))?;
    super::rights::audit_role(cx, node, name, iq);
    require_owner(cx, node, sender(iq)?)?;
    Ok(node)
}

/// Answers a request of type `get`.
///
/// # Errors
/// The request is malformed or not supported, the node does not exist, or the sender is not
/// one of its owners.
pub fn read<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    iq: &Stanza,
) -> Result<IqAnswer, StanzaError> {
    let request = request(iq)?;
    let answer = if request.name() == "default" {
        require_leaf(request.attr("type"))?;
        let config = if cx.session.is_service() {
            Config::new_at_service(sender(iq)?.to_bare(), cx.step.options)
        } else {
            Config::default()
        };
        el("default", ns::PUBSUB_OWNER).child(form(cx, iq, &config)?.to_element())
    } else {
        let name = name_attribute(&request, "node")?;
        let node = owned(cx, iq, &name)?;
        match request.name() {
            "configure" => {
                let mut form = form(cx, iq, &node.config)?;
                managed::show_model(cx, node, &mut form);
                el("configure", ns::PUBSUB_OWNER).child(form.to_element())
            }
            "affiliations" => {
                el("affiliations", ns::PUBSUB_OWNER).children_of(affiliations(cx, node))
            }
            "subscriptions" => return subscription_page(cx, iq, node, &name),
            _ => return Err(Condition::FeatureNotImplemented.into()),
        }
        .with("node", name)
    };
    Ok(IqAnswer::Result(Some(
        el("pubsub", ns::PUBSUB_OWNER).child(answer),
    )))
}

/// §8.8.1, in pages if the client wants that or if there are many subscriptions (XEP-0059).
fn subscription_page<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    iq: &Stanza,
    node: &Node,
    name: &str,
) -> Result<IqAnswer, StanzaError> {
    let pubsub = iq
        .child("pubsub", ns::PUBSUB_OWNER)
        .ok_or(Condition::BadRequest)?;
    let asked = pubsub.get_child("set", ns::RSM);
    let text = |name| {
        asked
            .and_then(|set| set.get_child(name, ns::RSM))
            .map(Element::text)
    };
    let max = text("max")
        .map(|max| max.trim().parse().map_err(|_| invalid_value("max", &max)))
        .transpose()?;
    let cursor = text("before")
        .or_else(|| text("after"))
        .filter(|id| !id.is_empty());
    let cursor = cursor
        .map(|id| Jid::stored(&id).map_err(|_| Condition::ItemNotFound))
        .transpose()?;
    let cursor = cursor.map_or(Bound::Unbounded, Bound::Excluded);
    let is_backwards = text("before").is_some();
    let following: Box<dyn Iterator<Item = _>> = if is_backwards {
        Box::new(node.subscribers.range((Bound::Unbounded, cursor)).rev())
    } else {
        Box::new(node.subscribers.range((cursor, Bound::Unbounded)))
    };
    let mut bytes = 0;
    let bytes_max = page_bytes_max(sender(iq)?, cx.step);
    let fits = |(jid, _): &(&Jid, _)| {
        bytes += SUBSCRIPTION_TAG_BYTES + name.len() + jid.as_str().len();
        bytes <= bytes_max
    };
    let page: BTreeMap<&Jid, &Subscription> = following
        .take(max.unwrap_or(usize::MAX))
        .take_while(fits)
        .collect();
    let set = (asked.is_some() || page.len() < node.subscribers.len()).then(|| {
        let end = |tag, jid: Option<&&Jid>| jid.map(|jid| el(tag, ns::RSM).text_of(jid.as_str()));
        el("set", ns::RSM)
            .children_of(end("first", page.keys().next()))
            .children_of(end("last", page.keys().next_back()))
            .child(el("count", ns::RSM).text_of(node.subscribers.len().to_string()))
    });
    let all = page
        .iter()
        .map(|(jid, state)| subscribe::element(ns::PUBSUB_OWNER, name, jid, Some(**state)));
    let list = el("subscriptions", ns::PUBSUB_OWNER)
        .children_of(all)
        .with("node", name);
    Ok(IqAnswer::Result(Some(
        el("pubsub", ns::PUBSUB_OWNER).child(list).children_of(set),
    )))
}

/// The configuration form. It offers the roster groups of an account only to its user.
fn form<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    iq: &Stanza,
    config: &Config,
) -> Result<Form, StanzaError> {
    let is_user = cx.session.is_user(sender(iq)?);
    let contacts = cx
        .session
        .account()
        .filter(|_| is_user)
        .into_iter()
        .flat_map(|it| it.roster.iter());
    let items: Vec<_> = contacts.map(|(_, item)| item).collect();
    Ok(config.form_with(items.iter().flat_map(|item| &item.groups)))
}

fn affiliations<C: NodeContainer>(cx: &Cx<'_, '_, C>, node: &Node) -> Vec<Element> {
    let owner = if cx.session.is_service() {
        node.config.creator.as_ref()
    } else {
        Some(cx.session.address())
    };
    let members = node
        .members
        .iter()
        .map(|(jid, affiliation)| (jid, *affiliation));
    let all = owner
        .map(|owner| (owner, Affiliation::Owner))
        .into_iter()
        .chain(members);
    let element = |(jid, affiliation): (&BareJid, Affiliation)| {
        el("affiliation", ns::PUBSUB_OWNER)
            .with("jid", jid.as_str())
            .with("affiliation", affiliation.name())
    };
    all.map(element).collect()
}

/// Answers a request of type `set`.
///
/// # Errors
/// The request is malformed or not supported, the node does not exist, the sender is not one of its
/// owners, or the change exceeds a limit.
pub fn write<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    iq: &Stanza,
) -> Result<IqAnswer, StanzaError> {
    let request = request(iq)?;
    let name = name_attribute(&request, "node")?;
    let node = owned(cx, iq, &name)?;
    let (change, event) = match request.name() {
        "configure" => {
            let mut form = Form::inside(&request)?.ok_or(Condition::BadRequest)?;
            managed::keep_model(cx, node, &mut form);
            let mut change = configure(node, &name, &form)?;
            let applied = change.config.as_ref().map(|_| &form);
            change.is_managed = managed::after_request(cx, iq, &name, applied);
            let config = change
                .config
                .as_ref()
                .filter(|new| new.notifies_config || node.config.notifies_config);
            let event = config.map(|config| notify::configured(&name, config));
            (change, event)
        }
        "purge" => {
            let removed = node.items.iter().map(|item| item.id.clone()).collect();
            let change = Change {
                node: name.clone(),
                removed,
                ..Change::default()
            };
            (
                change,
                node.config
                    .notifies_retract
                    .then(|| notify::of_node("purge", &name)),
            )
        }
        "delete" => (
            Change::deletion(&name, node),
            node.config
                .notifies_delete
                .then(|| notify::deleted(&name, &request)),
        ),
        "affiliations" => (
            ownership::affiliate(cx.session, cx.step, node, &name, &request)?,
            None,
        ),
        "subscriptions" => {
            let change = subscriptions(cx, iq, node, &name, &request)?;
            let new = change
                .subscribers
                .iter()
                .filter(|(jid, _)| !node.subscribers.contains_key(jid));
            let more = new.map(|(jid, _)| subscription_bytes(jid)).sum();
            if more > 0 {
                fits_others(cx, node, sender(iq)?, more, 0)?;
            }
            (change, None)
        }
        _ => return Err(Condition::FeatureNotImplemented.into()),
    };
    let more = change.more_memory(&node.config);
    match change
        .config
        .as_ref()
        .and_then(|config| config.creator.as_ref())
    {
        Some(new) if node.config.creator.as_ref() != Some(new) => {
            ownership::fits_successor(cx, &change, new)?
        }
        _ if more > 0 => fits(cx, node.config.creator.as_ref(), 0, more, 0)?,
        _ => {}
    }
    let is_silent = change.is_deleted || super::edit::is_superseded(&name, cx.step);
    let changed_subscribers = if is_silent {
        vec![]
    } else {
        change.subscribers.clone()
    };
    let presence_options = |config: &Config| (config.watches_subscribers(), config.purges_offline);
    let watches = change
        .config
        .as_ref()
        .is_some_and(|new| presence_options(new) != presence_options(&node.config));
    let mut notifications = Notifications::of(cx, &name, node, event.into_iter().collect());
    notifications.charge(cx, sender(iq)?)?;
    let iq = iq.clone();
    save(
        cx,
        change,
        vec![],
        move |session, saved, step| match saved {
            Ok(()) => {
                step.route(iq.result(None));
                notifications.send(session, step);
                approval::notify_subscribers(session, &name, &changed_subscribers, step);
                if watches {
                    watch::start(session, &name, None, step);
                }
            }
            Err(error) => step.refuse(&iq, error),
        },
    );
    Ok(IqAnswer::Deferred)
}

/// §8.2. A client may also cancel, which changes nothing.
fn configure(node: &Node, name: &str, form: &Form) -> Result<Change, StanzaError> {
    if form.kind == FormKind::Cancel {
        return Ok(Change::default());
    }
    let config = node.config.clone().with(form)?;
    let surplus =
        node.items
            .len()
            .saturating_sub(if config.persist { config.items_max } else { 0 });
    let removed: Vec<_> = node
        .items
        .iter()
        .take(surplus)
        .map(|item| item.id.clone())
        .collect();
    let last = node.last.clone().filter(|_| surplus < node.items.len());
    Ok(Change {
        node: name.to_owned(),
        config: Some(config),
        removed,
        last,
        ..Change::default()
    })
}

/// §8.8.2. Only administrators subscribe people who have not asked for it. Otherwise one item could
/// go to thousands of strangers.
fn subscriptions<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    iq: &Stanza,
    node: &Node,
    name: &str,
    request: &Element,
) -> Result<Change, StanzaError> {
    let owner = Requester::of(sender(iq)?);
    let is_admin = cx
        .step
        .options
        .administers(&owner, cx.session.address().domain().as_str());
    let mut change = Change {
        node: name.to_owned(),
        ..Change::default()
    };
    for item in request.children() {
        let jid = Jid::new(item.attr("jid").ok_or(Condition::BadRequest)?)?;
        let state = match item.attr("subscription") {
            Some("subscribed") => Some(Subscription::Subscribed),
            Some("pending") => Some(Subscription::Pending),
            Some("none") => None,
            other => return Err(invalid_value("subscription", other.unwrap_or_default())),
        };
        let is_known = node.subscribers.contains_key(&jid) || jid.to_bare() == owner.account;
        if state.is_some() && !is_known && !is_admin {
            return Err(
                Condition::NotAllowed.text(format!("{jid} has not asked for a subscription."))
            );
        }
        if node.subscribers.get(&jid).copied() != state {
            change.subscribers.push((jid, state));
        }
    }
    Ok(change)
}
