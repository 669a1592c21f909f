//! Service Discovery (XEP-0030): the identities, features and items of the server, its
//! rooms and its accounts.

use minidom::Element;
use muster_proto::disco::{Identity, Info, Item, items};
use muster_proto::handler;
use muster_proto::hooks::{AddressKind, Cx, Feature, Hooks, IqAnswer, Responder, Spec};
use muster_proto::ns;
use muster_proto::pubsub;
use muster_proto::rules;
use muster_proto::stanza::{Condition, IqType, Stanza, StanzaError};

use super::{caps, upload};
use crate::admin::adhoc;
use crate::is_trusted_sender;
use crate::room::channel_search;

/// XEP-0030.
pub struct Disco;

impl Feature for Disco {
    fn spec(&self) -> Spec {
        Spec {
            name: "XEP-0030",
            version: "2.5.0",
            title: "Service Discovery",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        for place in AddressKind::ALL {
            hooks.announce(place, &[ns::DISCO_INFO, ns::DISCO_ITEMS]);
        }
        // A room answers for itself, and so does a node of a publish-subscribe service.
        for place in AddressKind::HOSTS {
            hooks.host_iq(place, IqType::Get, ns::DISCO_INFO, "query", handler!(info));
            hooks.host_iq(
                place,
                IqType::Get,
                ns::DISCO_ITEMS,
                "query",
                handler!(items_of),
            );
        }
        hooks.iq_get(AddressKind::Account, ns::DISCO_INFO, "query", |cx, iq| {
            let query = iq.child("query", ns::DISCO_INFO);
            account_info(cx, iq, node_of(query.as_ref()))
                .map(|query| IqAnswer::Result(Some(query)))
                .into()
        });
        hooks.iq_get(AddressKind::Account, ns::DISCO_ITEMS, "query", |cx, iq| {
            let query = iq.child("query", ns::DISCO_ITEMS);
            IqAnswer::Result(Some(account_items(cx, iq, node_of(query.as_ref()))))
        });
    }
}

fn info(cx: &mut Cx<'_, '_, impl Responder>, iq: &Stanza) -> IqAnswer {
    let query = iq.child("query", ns::DISCO_INFO);
    let node = node_of(query.as_ref());
    let info = match cx.address_kind {
        AddressKind::PubSub => Ok(service_info(cx, iq)),
        AddressKind::Rooms => rooms_info(cx, iq, node),
        AddressKind::Upload => upload::info(cx, iq, node),
        _ => host_info(cx, iq, node),
    };
    info.map(|query| IqAnswer::Result(Some(query))).into()
}

fn items_of(cx: &mut Cx<'_, '_, impl Responder>, iq: &Stanza) -> IqAnswer {
    let query = iq.child("query", ns::DISCO_ITEMS);
    let node = node_of(query.as_ref());
    match cx.address_kind {
        AddressKind::PubSub => pubsub::service::answer(cx, iq).into(),
        AddressKind::Upload => IqAnswer::Result(Some(items(node, []))),
        AddressKind::Rooms if node.is_some() => IqAnswer::Error(Condition::ItemNotFound.into()),
        AddressKind::Rooms => channel_search::list(cx, iq).into(),
        _ => host_items(cx, iq, node)
            .map(|query| IqAnswer::Result(Some(query)))
            .into(),
    }
}

fn node_of(query: Option<&Element>) -> Option<&str> {
    query?.attr("node").filter(|node| !node.is_empty())
}

/// The domain to which a request is addressed.
pub(super) fn host_of(iq: &Stanza) -> &str {
    iq.to.as_ref().map_or("", |to| to.domain().as_str())
}

fn host_info(
    cx: &Cx<'_, '_, impl Responder>,
    iq: &Stanza,
    node: Option<&str>,
) -> Result<Element, StanzaError> {
    let name = host_of(iq);
    let domain = &*cx
        .step
        .options
        .domain(name)
        .ok_or(Condition::ItemNotFound)?;
    match node {
        None => Ok(caps::host(domain, cx.step).to_element(None)),
        Some(asked) if asked == caps::node(domain, cx.step) => {
            Ok(caps::host(domain, cx.step).to_element(node))
        }
        Some(ns::COMMANDS) => {
            let info = Info::new("automation", "command-list", "Commands")
                .with_features([ns::DISCO_INFO, ns::DISCO_ITEMS]);
            Ok(info.to_element(node))
        }
        Some(asked) => {
            let command = adhoc::find(cx, iq, asked)?;
            let info = Info::new("automation", "command-node", command.name);
            Ok(info
                .with_features([ns::DISCO_INFO, ns::COMMANDS, ns::DATA])
                .to_element(node))
        }
    }
}

fn host_items(
    cx: &Cx<'_, '_, impl Responder>,
    iq: &Stanza,
    node: Option<&str>,
) -> Result<Element, StanzaError> {
    let name = host_of(iq);
    match node {
        None => {
            let options = cx.step.options;
            let domain = options.domain(name);
            let services = domain.iter().flat_map(|domain| {
                let rooms = &domain.conference;
                let pubsub = &domain.pubsub;
                let upload = &domain.upload;
                [
                    (rooms.as_str(), "Rooms"),
                    (pubsub, "Publish-subscribe"),
                    (upload, "Files"),
                ]
            });
            let services = services.filter(|(address, _)| !address.is_empty());
            let services = services.map(|(address, name)| (address, None, Some(name)));
            let is_below = |other: &str| {
                other
                    .strip_suffix(name)
                    .is_some_and(|rest| rest.ends_with('.'))
            };
            let components = options
                .components
                .iter()
                .map(|component| component.name.as_str());
            let components = components
                .filter(|name| is_below(name))
                .map(|name| (name, None, None));
            Ok(items(None, services.chain(components)))
        }
        Some(ns::COMMANDS) => {
            let commands = adhoc::commands_for(cx, iq);
            Ok(items(
                node,
                commands.map(|command| (name, Some(command.node), Some(command.name))),
            ))
        }
        // A command has no items of its own.
        Some(asked) => adhoc::find(cx, iq, asked).map(|_| items(node, [])),
    }
}

/// Strangers must not learn whether an account exists (§8).
fn account_info(cx: &Cx<'_, '_>, iq: &Stanza, node: Option<&str>) -> Result<Element, StanzaError> {
    if !is_trusted_sender(cx, iq) {
        return Err(Condition::ServiceUnavailable.into());
    }
    if let Some(node) = node {
        return pubsub::info(cx, iq, node);
    }
    let kind = match () {
        () if cx.session.anonymous => "anonymous",
        () if cx
            .step
            .options
            .is_administrator(&cx.session.address, cx.session.address.domain().as_str()) =>
        {
            "admin"
        }
        () => "registered",
    };
    let mut info = Info::new("account", kind, "");
    info.identities.push(Identity {
        category: "pubsub",
        kind: "pep",
        name: String::new(),
    });
    let full_text = cx.step.options.archive_search.then_some(ns::FULL_TEXT);
    Ok(info
        .with_features(cx.step.features.announced(AddressKind::Account))
        .with_features(full_text)
        .with_features(cx.step.options.inbox.then_some(ns::INBOX))
        .with_missing(rules::announced(
            cx.session.address.as_str(),
            cx.step.options,
        ))
        .to_element(None))
}

/// Strangers get an empty list for any node (§8).
fn account_items(cx: &Cx<'_, '_>, iq: &Stanza, node: Option<&str>) -> Element {
    match node {
        _ if !is_trusted_sender(cx, iq) => items(node, []),
        Some(ns::COMMANDS) => {
            let address = cx.session.address.as_str();
            let commands = adhoc::commands_for(cx, iq);
            items(
                node,
                commands.map(|command| (address, Some(command.node), Some(command.name))),
            )
        }
        Some(name) => pubsub::items_of(cx, iq, name).unwrap_or_else(|_| items(node, [])),
        None => {
            let resources = cx.session.resources.available();
            nodes(
                cx,
                iq,
                resources
                    .map(|resource| (resource.jid.as_str(), None, None))
                    .collect(),
            )
        }
    }
}

/// Adds the publish-subscribe nodes that the sender may read (XEP-0060 §5.2).
fn nodes<'a>(cx: &'a Cx<'_, '_>, iq: &Stanza, mut others: Vec<Item<'a>>) -> Element {
    let address = cx.session.address.as_str();
    let visible = pubsub::visible(cx, iq);
    others.extend(
        visible
            .into_iter()
            .map(|(name, title)| (address, Some(name), title)),
    );
    items(None, others)
}

fn service_info(cx: &Cx<'_, '_, impl Responder>, iq: &Stanza) -> Element {
    let features = cx.step.features.announced(AddressKind::PubSub);
    Info::new("pubsub", "service", "Publish-subscribe")
        .with_features(features)
        .with_missing(rules::announced(host_of(iq), cx.step.options))
        .to_element(None)
}

fn rooms_info(
    cx: &Cx<'_, '_, impl Responder>,
    iq: &Stanza,
    node: Option<&str>,
) -> Result<Element, StanzaError> {
    match node {
        None => {
            let features = cx.step.features.announced(AddressKind::Rooms);
            Ok(Info::new("conference", "text", "Rooms")
                .with_features(features)
                .with_missing(rules::announced(host_of(iq), cx.step.options))
                .to_element(None))
        }
        Some(_) => Err(Condition::ItemNotFound.into()),
    }
}

#[cfg(test)]
mod tests;
