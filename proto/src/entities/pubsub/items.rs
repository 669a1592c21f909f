//! Reading items (XEP-0060 §6.5), in pages if a client wants that or if there are many (XEP-0059).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use jid::{BareJid, Jid};
use minidom::Element;

use super::container::NodeContainer;
use super::nodes::{Item, write_payload};
use super::requests::{not_found, sender};
use super::rights::may_read;
use super::{PUBSUB, content_field};
use crate::entities::hooks::{Cx, IqAnswer};
use crate::entities::machine::{Env, Step, store_error};
use crate::form::invalid_value;
use crate::model::options::RemoteKind;
use crate::model::rule_evaluation::Traffic;
use crate::model::rules::TrafficKind;
use crate::ns;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::xml::{Build, el, writer};

/// The maximum bytes of content in one answer. A larger item is returned alone.
const PAGE_BYTES_MAX: usize = 512 * 1024;

/// The bytes of content that one answer to this address can have.
pub(super) fn page_bytes_max(reader: &Jid, env: &Env<'_>) -> usize {
    match env.options.remote(reader.domain().as_str()) {
        // The answer must fit into one stanza of the other server, including the tags of the items.
        Some(RemoteKind::Server) => PAGE_BYTES_MAX.min(env.options.limits.stanza_bytes_max / 2),
        _ => PAGE_BYTES_MAX,
    }
}

/// Answers a request for items.
pub(super) fn read<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    iq: &Stanza,
    pubsub: &Element,
    request: &Element,
) -> Result<IqAnswer, StanzaError> {
    let name = super::requests::name_attribute(request, "node")?;
    let node = super::managed::find(cx, iq, &name).ok_or_else(|| not_found(&name))?;
    super::rights::audit_role(cx, node, &name, iq);
    may_read(cx.session, cx.step, node, sender(iq)?)?;
    let wanted: BTreeSet<_> = request
        .children()
        .filter_map(|item| item.attr("id"))
        .collect();
    let current = &*permitted(
        node.current(cx.step.date.0),
        cx.session.address(),
        sender(iq)?,
        cx.step,
    );
    let bytes_max = page_bytes_max(sender(iq)?, cx.step);
    let (items, set) = if wanted.is_empty() {
        let max = request
            .attr("max_items")
            .map(|max| max.parse().map_err(|_| invalid_value("max_items", max)));
        page(
            current,
            max.transpose()?,
            pubsub.get_child("set", ns::RSM),
            bytes_max,
        )?
    } else {
        // An id that does not exist yields nothing (§6.5.8).
        let found = current
            .iter()
            .filter(|item| wanted.contains(item.id.as_str()));
        (
            found
                .take_while(fits_page(usize::MAX, bytes_max))
                .cloned()
                .collect(),
            None,
        )
    };
    let iq = iq.clone();
    contents(
        cx,
        &name.clone(),
        items,
        move |_, found, step| match found {
            Ok(found) => {
                let items = el("items", ns::PUBSUB).with("node", name);
                let result = iq.result_enclosing(&el("pubsub", ns::PUBSUB), |inherited, out| {
                    writer::enclosing(&items, inherited, out, |inherited, out| {
                        found.write(inherited, out);
                    });
                    if let Some(set) = &set {
                        writer::element(set, inherited, out);
                    }
                });
                step.route(result);
            }
            Err(error) => step.refuse(&iq, error),
        },
    );
    Ok(IqAnswer::Deferred)
}

/// Whether a [delivery rule](crate::rules) separates the publisher of an item from the reader, with
/// the present groups or also with the recorded ones. They meet at `service`, as in a room.
pub(super) fn is_hidden(item: &Item, service: &BareJid, reader: &Jid, env: &Env<'_>) -> bool {
    item.by.as_ref().is_some_and(|by| {
        let traffic = Traffic {
            room: Some(service),
            ..Traffic::new(TrafficKind::Presence, by, reader)
        };
        let was_separated = |groups: &str| traffic.stops_with_recorded(groups, env.options);
        !env.options.rules.is_empty()
            && (traffic.decide(env.options).stops()
                || item.groups.as_deref().is_some_and(was_separated))
    })
}

/// The items that are not [hidden](is_hidden) from the reader.
pub(super) fn permitted<'a>(
    items: &'a [Item],
    service: &BareJid,
    reader: &Jid,
    env: &Env<'_>,
) -> Cow<'a, [Item]> {
    if env.options.rules.is_empty() {
        return items.into();
    }

    let mut decisions = BTreeMap::new();
    let mut shown = vec![];
    for item in items {
        let decision = decisions.entry((&item.by, &item.groups));
        if !*decision.or_insert_with(|| is_hidden(item, service, reader, env)) {
            shown.push(item.clone());
        }
    }
    Cow::Owned(shown)
}

/// The items of one page, oldest first, and its `<set/>` (XEP-0059). A request without `<set/>`
/// gets the newest items.
fn page(
    all: &[Item],
    newest: Option<usize>,
    set: Option<&Element>,
    bytes_max: usize,
) -> Result<(Vec<Item>, Option<Element>), StanzaError> {
    let text = |name| {
        set.and_then(|set| set.get_child(name, ns::RSM))
            .map(Element::text)
    };
    let place = |id: String| {
        let unknown = || Condition::ItemNotFound.text(format!("There is no item {id:?}."));
        all.iter()
            .position(|item| item.id == id)
            .ok_or_else(unknown)
    };
    let number = |name| {
        text(name)
            .map(|text| text.trim().parse().map_err(|_| invalid_value(name, &text)))
            .transpose()
    };
    let mut start = number("index")?.unwrap_or(0).min(all.len());
    let mut end = all.len();
    if let Some(id) = text("after").filter(|id| !id.is_empty()) {
        start = place(id)? + 1;
    }
    let before = text("before");
    if let Some(id) = before.clone().filter(|id| !id.is_empty()) {
        end = place(id)?;
    }
    start = start
        .max(all.len().saturating_sub(newest.unwrap_or(usize::MAX)))
        .min(end);
    let is_backwards = set.is_none() || before.is_some();
    let takes = fits_page(number("max")?.unwrap_or(usize::MAX), bytes_max);
    let taken = if is_backwards {
        all[start..end].iter().rev().take_while(takes).count()
    } else {
        all[start..end].iter().take_while(takes).count()
    };
    let is_cut = taken < end - start;
    if is_backwards {
        start = end - taken
    } else {
        end = start + taken
    }
    let page = &all[start..end];
    let set = (set.is_some() || is_cut).then(|| {
        let id = |name, item: Option<&Item>| item.map(|item| el(name, ns::RSM).text_of(&item.id));
        el("set", ns::RSM)
            .children_of(
                id("first", page.first()).map(|first| first.with("index", start.to_string())),
            )
            .children_of(id("last", page.last()))
            .child(el("count", ns::RSM).text_of(all.len().to_string()))
    });
    Ok((page.to_vec(), set))
}

/// Whether the next item fits into an answer with at most this number of items and bytes.
fn fits_page(max: usize, bytes_max: usize) -> impl FnMut(&&Item) -> bool {
    let mut count = 0;
    let mut bytes = 0;
    move |item| {
        (count, bytes) = (count + 1, bytes + item.bytes);
        count <= max && (count == 1 || bytes <= bytes_max)
    }
}

/// Items with their stored XML.
pub struct Contents {
    owner: BareJid,
    node: String,
    items: Vec<(Item, Vec<u8>)>,
}

impl Contents {
    /// Writes the `<item/>` elements into an element with the namespace `inherited`.
    fn write(&self, inherited: &str, out: &mut Vec<u8>) {
        for (item, content) in &self.items {
            let tag = el("item", ns::PUBSUB)
                .with("id", item.id.clone())
                .with_some("publisher", item.by.as_ref().map(|by| by.as_str()));
            writer::enclosing(&tag, inherited, out, |inherited, out| {
                write_payload(&self.owner, &self.node, &item.id, content, inherited, out);
            });
        }
    }
}

/// Reads the content of items, and continues with it.
pub fn contents<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    node: &str,
    items: Vec<Item>,
    then: impl FnOnce(&mut C, Result<Contents, StanzaError>, &mut Step<'_, C>) + Send + 'static,
) {
    let empty = Contents {
        owner: cx.session.key_owner().clone(),
        node: node.to_owned(),
        items: vec![],
    };
    if items.is_empty() {
        return then(cx.session, Ok(empty), cx.step);
    }
    let config = cx.session.node(node).map(|node| &node.config);
    let shown = |item: Item| {
        let by = config
            .and_then(|config| config.publisher(item.by.as_ref(), cx.session.address()))
            .cloned();
        Item { by, ..item }
    };
    let items: Vec<_> = items
        .into_iter()
        .map(|item| (content_field(node, &item.id), shown(item)))
        .collect();
    let select = PUBSUB
        .raw()
        .get_many(&empty.owner, items.iter().map(|(field, _)| field));
    cx.step.query(select, move |session, found, step| {
        let found = found
            .map_err(|error| store_error(&error))
            .map(BTreeMap::from_iter)
            .map(|mut found| {
                let items = items
                    .into_iter()
                    .filter_map(|(field, item)| Some((item, found.remove(&field)?)));
                Contents {
                    items: items.collect(),
                    ..empty
                }
            });
        then(session, found, step);
    });
}
