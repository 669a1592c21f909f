//! Discovery of nodes and their items (XEP-0060 §5.2 to §5.5).

use minidom::Element;

use super::config::Access;
use super::container::NodeContainer;
use super::managed;
use super::nodes::{Affiliation, Node, Nodes};
use super::requests::{not_found, sender};
use super::rights::{self, may_read};
use crate::base::disco::{Info, items};
use crate::entities::hooks::Cx;
use crate::form::{Field, FieldKind, Form};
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
    match find(cx, iq, name) {
        Ok(node) => Ok(full_info(cx, node, name)),
        Err(error) => {
            let metadata = space_to_apply_for(cx, iq, name).ok_or(error)?;
            Ok(describe(name, "", metadata))
        }
    }
}

/// The type and the access model of a private space, for a user who may ask to join it. Apps offer
/// that only for a node that they recognise as a space (XEP-0503).
fn space_to_apply_for<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    iq: &Stanza,
    name: &str,
) -> Option<Form> {
    let node = cx.session.node(name)?;
    let config = &node.config;
    let affiliation = rights::affiliation(cx.session, cx.step, node, iq.from.as_ref()?);

    let may_apply = config.access == Access::Authorize
        && !matches!(affiliation, Affiliation::Outcast | Affiliation::PublishOnly);
    let is_shown = |name: &str| matches!(name, "type" | "access_model");
    (config.kind == ns::SPACES && may_apply).then(|| config.values(ns::PUBSUB_METADATA, is_shown))
}

fn full_info<C: NodeContainer>(cx: &Cx<'_, '_, C>, node: &Node, name: &str) -> Element {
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

    describe(name, &config.title, form)
}

fn describe(name: &str, title: &str, metadata: Form) -> Element {
    Info::new("pubsub", "leaf", title.to_owned())
        .with_features([ns::PUBSUB])
        .with_form(metadata)
        .to_element(Some(name))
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
