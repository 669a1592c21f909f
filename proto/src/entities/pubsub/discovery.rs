//! Discovery of nodes and their items (XEP-0060 §5.2 to §5.5).

use minidom::Element;

use super::container::NodeContainer;
use super::managed;
use super::nodes::{Node, Nodes};
use super::requests::{not_found, sender};
use super::rights::{self, may_read};
use crate::base::disco::{Info, items};
use crate::entities::hooks::Cx;
use crate::form::{Field, FieldKind};
use crate::ns;
use crate::stanza::{Stanza, StanzaError};

/// The options of a node that its metadata shows (§5.4).
const METADATA: [&str; 10] = [
    "title",
    "description",
    "type",
    "language",
    "contact",
    "access_model",
    "publish_model",
    "max_items",
    "body_xslt",
    "dataform_xslt",
];

/// The nodes that the sender may read: names and titles.
pub fn visible<'a, C: NodeContainer>(
    cx: &'a Cx<'_, '_, C>,
    iq: &Stanza,
) -> Vec<(&'a str, Option<&'a str>)> {
    let Ok(from) = sender(iq) else { return vec![] };
    let nodes = cx.session.nodes().into_iter().flat_map(Nodes::iter);
    let seen = nodes.filter(|(_, node)| may_read(cx.session, cx.step, node, from).is_ok());
    let title = |node: &'a Node| Some(node.config.title.as_str()).filter(|title| !title.is_empty());
    seen.map(|(name, node)| (name, title(node))).collect()
}

fn find<'a, C: NodeContainer>(
    cx: &'a Cx<'_, '_, C>,
    iq: &Stanza,
    name: &str,
) -> Result<&'a Node, StanzaError> {
    let node = cx.session.node(name).ok_or_else(|| not_found(name))?;
    may_read(cx.session, cx.step, node, sender(iq)?)?;
    Ok(node)
}

/// disco#info of one node, with its metadata.
///
/// # Errors
/// The node does not exist, or the sender may not read it.
pub fn info<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    iq: &Stanza,
    name: &str,
) -> Result<Element, StanzaError> {
    let node = find(cx, iq, name)?;
    let config = &node.config;
    let owners = Field::new(FieldKind::JidMulti, "pubsub#owner");
    let mut form = config
        .values(ns::PUBSUB_METADATA, |name| METADATA.contains(&name))
        .field(owners.values(rights::owners(cx.session, node).map(|owner| owner.as_str())))
        .field(Field::text("pubsub#num_subscribers").value(node.subscribers.len().to_string()))
        .field(
            Field::text("pubsub#num_items").value(node.current(cx.step.date.0).len().to_string()),
        );
    managed::show_model(cx, node, &mut form);

    Ok(Info::new("pubsub", "leaf", config.title.clone())
        .with_features([ns::PUBSUB])
        .with_form(form)
        .to_element(Some(name)))
}

/// disco#items of one node: the names of its items.
///
/// # Errors
/// The node does not exist, or the sender may not read it.
pub fn items_of<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    iq: &Stanza,
    name: &str,
) -> Result<Element, StanzaError> {
    let node = find(cx, iq, name)?;
    let current = node.current(cx.step.date.0);
    let current = super::items::permitted(current, cx.session.address(), sender(iq)?, cx.step);
    let address = cx.session.address().as_str();
    let entries = current
        .iter()
        .map(|item| (address, None, Some(item.id.as_str())));
    Ok(items(Some(name), entries))
}
