//! Publishing, retracting and creating (XEP-0060 §7, §8.1), and the dispatch of the requests of
//! readers and publishers.

use std::collections::BTreeMap;

use jid::Jid;
use minidom::Element;

use super::config::{Config, require_leaf};
use super::container::NodeContainer;
use super::edit::{Edit, edit, save};
use super::nodes::{Affiliation, Change};
use super::quota::fits;
use super::rights::{affiliation, error, may_create, may_publish};
use super::{items, managed, options, service, subscribe};
use crate::entities::hooks::{Cx, IqAnswer};
use crate::form::Form;
use crate::ns;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::xml::{Build, el, writer};

/// Characters of the name of a node or an item.
const NAME_CHARS_MAX: usize = 1_023;

pub(super) fn not_found(node: &str) -> StanzaError {
    Condition::ItemNotFound.text(format!("There is no node {node:?}."))
}

/// `bad-request` with a condition of XEP-0060.
fn invalid(detail: &str, text: &str) -> StanzaError {
    error(Condition::BadRequest, detail, text)
}

fn unsupported(what: &str) -> StanzaError {
    Condition::FeatureNotImplemented.text(format!("{what:?} is not possible here."))
}

/// The name of a node or an item. It has no control characters, which separate names in the store.
pub(super) fn name_attribute(element: &Element, attribute: &str) -> Result<String, StanzaError> {
    let name = element.attr(attribute).filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| invalid("nodeid-required", "The request names no node."))?;
    if !is_permitted_name(name) {
        return Err(Condition::NotAcceptable.text("This name is too long, or not text."));
    }
    Ok(name.to_owned())
}

pub(super) fn is_permitted_name(name: &str) -> bool {
    name.chars().count() <= NAME_CHARS_MAX && !name.chars().any(char::is_control)
}

pub(super) fn sender(iq: &Stanza) -> Result<&Jid, StanzaError> {
    Ok(iq.from.as_ref().ok_or(Condition::BadRequest)?)
}

/// Answers a request of type `get`.
///
/// # Errors
/// The request is malformed or not supported, the node does not exist, or the
/// sender lacks the right.
pub fn read<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    iq: &Stanza,
) -> Result<IqAnswer, StanzaError> {
    let pubsub = iq
        .child("pubsub", ns::PUBSUB)
        .ok_or(Condition::BadRequest)?;
    let request = pubsub.children().next().ok_or(Condition::BadRequest)?;
    match request.name() {
        "items" => items::read(cx, iq, &pubsub, request),
        "subscriptions" => subscribe::own_subscriptions(cx, iq, request),
        "affiliations" => subscribe::own_affiliations(cx, iq, request),
        "options" => options::read(cx, iq, request),
        "default" => Ok(options::defaults(request)),
        other => Err(unsupported(other)),
    }
}

/// Answers a request of type `set`.
///
/// # Errors
/// The request is malformed or not supported, the sender lacks the right, or the state or a limit
/// of the node does not permit it.
pub fn write<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    iq: &Stanza,
) -> Result<IqAnswer, StanzaError> {
    let pubsub = iq
        .child("pubsub", ns::PUBSUB)
        .ok_or(Condition::BadRequest)?;
    let request = pubsub.children().next().ok_or(Condition::BadRequest)?;
    match request.name() {
        "publish" => publish(cx, iq, &pubsub, request),
        "retract" => retract(cx, iq, request),
        "create" => create(cx, iq, &pubsub, request),
        "subscribe" => subscribe::subscribe(cx, iq, form_in(&pubsub, "options")?.as_ref(), request),
        "options" => options::write(cx, iq, request),
        "unsubscribe" => subscribe::unsubscribe(cx, iq, request),
        other => Err(unsupported(other)),
    }
}

/// The form in the sibling element of a request, if there is one.
fn form_in(pubsub: &Element, name: &str) -> Result<Option<Form>, StanzaError> {
    Ok(pubsub
        .get_child(name, ns::PUBSUB)
        .map(Form::inside)
        .transpose()?
        .flatten())
}

/// The configuration of a new node, which the sender may create.
fn new_config<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    iq: &Stanza,
    form: Option<&Form>,
) -> Result<Config, StanzaError> {
    // A chosen model must not pass as the unchanged default.
    let has_model = form.is_some_and(|form| form.filled("pubsub#access_model").is_some());
    let at_service = |creator| {
        if has_model {
            Config::of_service(creator)
        } else {
            Config::new_at_service(creator, cx.step.options)
        }
    };
    let config = may_create(cx, iq)?.map_or_else(Config::default, at_service);
    form.map_or(Ok(config.clone()), |form| config.with(form))
}

/// §8.1. The server chooses a name if the client does not.
fn create<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    iq: &Stanza,
    pubsub: &Element,
    request: &Element,
) -> Result<IqAnswer, StanzaError> {
    let random = format!("{:016x}", cx.step.random);
    let is_unnamed = request.attr("node").is_none_or(str::is_empty);
    let node = if is_unnamed {
        random.clone()
    } else {
        name_attribute(request, "node")?
    };
    let is_instant = is_unnamed || request.attr(service::INSTANT).is_some();
    require_leaf(request.attr("type"))?;
    let config = new_config(cx, iq, form_in(pubsub, "configure")?.as_ref())?.for_node(&node);
    if cx
        .session
        .nodes()
        .is_some_and(|nodes| nodes.get(&node).is_some())
    {
        if is_instant && cx.session.is_service() {
            cx.step.route(service::create_instant(iq, pubsub, &random));
            return Ok(IqAnswer::Deferred);
        }
        return Err(Condition::Conflict.text(format!("The node {node:?} exists already.")));
    }
    fits(
        cx,
        config.creator.as_ref(),
        1,
        256 + node.len() + config.bytes(),
        0,
    )?;
    let created =
        el("pubsub", ns::PUBSUB).child(el("create", ns::PUBSUB).with("node", node.clone()));
    let change = Change {
        node,
        config: Some(config),
        ..Change::default()
    };
    let iq = iq.clone();
    save(cx, change, vec![], move |_, saved, step| match saved {
        Ok(()) => step.route(iq.result(is_instant.then_some(&created))),
        Err(error) => step.refuse(&iq, error),
    });
    Ok(IqAnswer::Deferred)
}

/// §7.1. The node is created if there is none (§7.1.4).
fn publish<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    iq: &Stanza,
    pubsub: &Element,
    request: &Element,
) -> Result<IqAnswer, StanzaError> {
    let node = name_attribute(request, "node")?;
    let options = form_in(pubsub, "publish-options")?;
    let is_managed = managed::after_request(cx, iq, &node, options.as_ref());
    let config = match managed::find(cx, iq, &node) {
        Some(known) => {
            may_publish(cx, known, sender(iq)?)?;
            options.map_or(Ok(()), |options| known.config.check_preconditions(&options))?;
            known.config.clone()
        }
        None => {
            let config = new_config(cx, iq, options.as_ref())?.for_node(&node);
            // Unknown options are refused here as well.
            options.map_or(Ok(()), |options| config.check_preconditions(&options))?;
            config
        }
    };
    let items = request
        .children()
        .filter(|item| item.is("item", ns::PUBSUB))
        .enumerate();
    let random = cx.step.random;
    let published = items.map(|(place, item)| {
        let id = if item.attr("id").is_none_or(str::is_empty) {
            format!("{:016x}", random.wrapping_add(place as u64))
        } else {
            name_attribute(item, "id")?
        };
        Ok((id, payload(item, &config)?))
    });
    let published = published.collect::<Result<Vec<_>, StanzaError>>()?;
    let only_notifies = !config.persist && !config.payloads;
    match (published.is_empty(), only_notifies) {
        (true, false) => return Err(invalid("item-required", "The request has no item.")),
        (false, true) => {
            return Err(invalid(
                "item-forbidden",
                "This node takes no items, only notifications.",
            ));
        }
        _ if published.len() > config.items_max => {
            let text = format!("This node keeps {} items.", config.items_max);
            return Err(error(Condition::NotAllowed, "max-items-exceeded", text));
        }
        _ => {}
    }
    let ids = published
        .iter()
        .map(|(id, _)| el("item", ns::PUBSUB).with("id", id.clone()));
    let answer = el("publish", ns::PUBSUB)
        .with("node", node.clone())
        .children_of(ids);
    let answer = iq.result(Some(&el("pubsub", ns::PUBSUB).child(answer)));
    let by = Some(sender(iq)?.to_bare()).filter(|by| *by != *cx.session.address());
    let iq = iq.clone();
    let new = Edit {
        node,
        config,
        by,
        published,
        is_managed,
        ..Edit::default()
    };
    edit(cx, new, move |_, saved, step| match saved {
        Ok(()) => step.route(answer),
        Err(error) => step.refuse(&iq, error),
    });
    Ok(IqAnswer::Deferred)
}

/// §7.1.3.6: nodes with payloads need one, others may have one.
fn payload(item: &Element, config: &Config) -> Result<Option<Element>, StanzaError> {
    let mut payloads = item.children();
    match (payloads.next(), payloads.next()) {
        (_, Some(_)) => Err(invalid("invalid-payload", "An item has one payload.")),
        (None, None) if config.payloads => {
            Err(invalid("payload-required", "An item needs a payload here."))
        }
        (Some(payload), None) if is_too_big(payload, config) => {
            let text = format!("An item can have {} bytes here.", config.payload_bytes_max);
            Err(error(Condition::NotAcceptable, "payload-too-big", text))
        }
        (payload, None) => Ok(payload.cloned()),
    }
}

/// §7.1.3.5.
fn is_too_big(payload: &Element, config: &Config) -> bool {
    let mut bytes = vec![];
    if config.payload_bytes_max > 0 {
        writer::element(payload, "", &mut bytes);
    }
    bytes.len() > config.payload_bytes_max
}

/// §7.2. Publishers may remove their own items, and owners all items.
fn retract<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    iq: &Stanza,
    request: &Element,
) -> Result<IqAnswer, StanzaError> {
    let name = name_attribute(request, "node")?;
    let from = sender(iq)?;
    let items = request
        .children()
        .filter(|item| item.is("item", ns::PUBSUB));
    let ids: Vec<_> = items
        .filter_map(|item| item.attr("id"))
        .map(ToOwned::to_owned)
        .collect();
    if ids.is_empty() {
        return Err(invalid("item-required", "The request names no item."));
    }
    let node = managed::find(cx, iq, &name).ok_or_else(|| not_found(&name))?;
    let is_owner = affiliation(cx.session, cx.step, node, from) == Affiliation::Owner;
    if !is_owner {
        may_publish(cx, node, from)?;
    }
    let items: BTreeMap<_, _> = node.items.iter().map(|item| (&item.id, item)).collect();
    for id in &ids {
        let item = items.get(id);
        let item =
            item.ok_or_else(|| Condition::ItemNotFound.text(format!("There is no item {id:?}.")))?;
        if !is_owner && item.by.as_ref() != Some(&from.to_bare()) {
            return Err(Condition::Forbidden.text("You can only remove what you have published."));
        }
    }
    let notifies_retract = matches!(request.attr("notify"), Some("1" | "true"));
    let by = Some(from.to_bare()).filter(|by| *by != *cx.session.address());
    let removal = Edit {
        node: name,
        by,
        retracted: ids,
        notifies_retract,
        ..Edit::default()
    };
    let iq = iq.clone();
    edit(cx, removal, move |_, saved, step| match saved {
        Ok(()) => step.route(iq.result(None)),
        Err(error) => step.refuse(&iq, error),
    });
    Ok(IqAnswer::Deferred)
}
