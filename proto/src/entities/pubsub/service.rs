//! Requests to a service that name no node: lists (XEP-0060 §5.2, §5.6, §5.7), instant nodes
//! (§8.1.2) and defaults (§8.3).
//!
//! The session or host that gets such a request answers it from the indexes in the store. So no
//! entity holds a whole service.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use jid::BareJid;
use minidom::Element;

use super::config::Config;
use super::index::{Listing, Membership};
use super::items::page_bytes_max;
use super::machine::PubsubNode;
use super::nodes::{Affiliation, Change, Nodes};
use super::requests::{self, sender};
use super::{PUBSUB_MEMBERSHIPS, PUBSUB_NODES, discovery, owner};
use crate::base::disco;
use crate::entities::hooks::{Cx, FeatureChange, IqAnswer, UNANSWERED};
use crate::entities::machine::{Effect, Machine, Order, Step, store_error};
use crate::form::invalid_value;
use crate::model::authorization::Requester;
use crate::model::sasl::Hash;
use crate::ns;
use crate::stanza::{Condition, IqType, Kind, Stanza, StanzaError};
use crate::store::{FieldRange, Select, StoreError};
use crate::xml::{Build, el};

/// The number of nodes that one answer considers. The next page has the following nodes (XEP-0059).
pub const PAGE_NODES_MAX: usize = 1_000;
/// The attribute of a `<create/>` whose node name the server has chosen.
pub(super) const INSTANT: &str = "instant";

/// Answers a request to a service that names no node.
///
/// # Errors
/// The request is malformed, or needs the name of a node.
pub fn answer(cx: &mut Cx<'_, '_, impl Machine>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let payload = iq
        .children()
        .into_iter()
        .next()
        .ok_or(Condition::BadRequest)?;
    let service = iq.to.as_ref().ok_or(Condition::BadRequest)?.to_domain();
    let user = sender(iq)?.to_bare();
    let request = payload
        .children()
        .next()
        .filter(|_| payload.is("pubsub", ns::PUBSUB))
        .map(Element::name);
    let lists_all = match (iq.kind == Kind::Iq(IqType::Set), request) {
        (true, Some("create")) => {
            // A request that is repeated after a failover gets the same name, so it
            // reaches the same entity.
            let origin = format!("{} {}", sender(iq)?, iq.id.as_deref().unwrap_or_default());
            let name = HEXLOWER.encode(&Hash::Sha256.digest(origin.as_bytes())[..8]);
            cx.step.route(create_instant(iq, &payload, &name));
            return Ok(IqAnswer::Deferred);
        }
        (false, None) if payload.is("query", ns::DISCO_ITEMS) => true,
        (false, Some("affiliations")) => cx
            .step
            .options
            .administers(&Requester::of(sender(iq)?), service.as_str()),
        (false, Some("subscriptions")) => false,
        _ => {
            return apply_rules(
                &mut PubsubNode::new(service).cx(&mut Step::new(cx.step.env)),
                iq,
            );
        }
    };
    let set = payload.get_child("set", ns::RSM);
    let text = |name| {
        set.and_then(|set| set.get_child(name, ns::RSM))
            .map(Element::text)
    };
    let max = text("max")
        .map(|max| {
            max.trim()
                .parse::<usize>()
                .map_err(|_| invalid_value("max", &max))
        })
        .transpose()?;
    let limit = max.unwrap_or(PAGE_NODES_MAX).min(PAGE_NODES_MAX);
    let names = FieldRange {
        after: text("after").unwrap_or_default(),
        limit: limit + 1,
        ..FieldRange::default()
    };
    let list = NodeListRequest {
        iq: iq.clone(),
        service,
        user,
        limit,
        is_paged: set.is_some(),
    };
    let page = if lists_all {
        PUBSUB_NODES.names(&list.service, names)
    } else {
        PUBSUB_MEMBERSHIPS.names(&list.user, names)
    };
    list.read(page, cx.step);
    Ok(IqAnswer::Deferred)
}

/// Answers a request with the nodes that the machine holds.
pub(super) fn apply_rules(
    cx: &mut Cx<'_, '_, PubsubNode>,
    iq: &Stanza,
) -> Result<IqAnswer, StanzaError> {
    // An IQ has an `id` and one child (RFC 6120 §8.2.3).
    let children = iq.children();
    let (Some(_), Some(payload), [child]) = (&iq.id, &iq.payload, &children[..]) else {
        return Err(Condition::BadRequest.into());
    };
    let is_set = iq.kind == Kind::Iq(IqType::Set);
    let node = child.attr("node").filter(|node| !node.is_empty());
    let query = match (is_set, &*payload.ns, child.name(), node) {
        (false, ns::PUBSUB, "pubsub", _) => return requests::read(cx, iq),
        (true, ns::PUBSUB, "pubsub", _) => return requests::write(cx, iq),
        (false, ns::PUBSUB_OWNER, "pubsub", _) => return owner::read(cx, iq),
        (true, ns::PUBSUB_OWNER, "pubsub", _) => return owner::write(cx, iq),
        (false, ns::DISCO_INFO, "query", Some(node)) => discovery::info(cx, iq, node)?,
        (false, ns::DISCO_ITEMS, "query", Some(node)) => discovery::items_of(cx, iq, node)?,
        (false, ns::DISCO_ITEMS, "query", None) => {
            let service = iq.to.as_ref().map_or("", |to| to.domain().as_str());
            let visible = discovery::visible(cx, iq);
            disco::items(
                None,
                visible
                    .into_iter()
                    .map(|(name, title)| (service, Some(name), title)),
            )
        }
        _ => return Err(UNANSWERED.into()),
    };
    Ok(IqAnswer::Result(Some(query)))
}

/// The request `iq` for an instant node, with the name that the server has chosen.
/// `pubsub` is its payload.
pub(super) fn create_instant(iq: &Stanza, pubsub: &Element, name: &str) -> Stanza {
    let kind = pubsub
        .children()
        .next()
        .and_then(|create| create.attr("type"));
    let create = el("create", ns::PUBSUB)
        .with("node", name)
        .with(INSTANT, "true")
        .with_some("type", kind);
    let pubsub = el("pubsub", ns::PUBSUB)
        .child(create)
        .children_of(pubsub.children().skip(1).cloned());
    let mut named = Stanza::iq(
        IqType::Set,
        iq.id.as_deref().unwrap_or_default(),
        Some(&pubsub),
    );
    (named.from, named.to, named.trace) = (iq.from.clone(), iq.to.clone(), iq.trace);
    named
}

/// Removes the sender of a presence of type `unsubscribed` from all nodes of the service. Its
/// server has removed the account. While the store is unavailable, the query is repeated at most
/// `retries` times. Then the sender gets an error.
pub(crate) fn forget_sender(presence: Stanza, retries: u32, step: &mut Step<'_, impl Machine>) {
    let (Some(from), Some(to)) = (&presence.from, &presence.to) else {
        return;
    };
    let user = from.to_bare();
    let service = to.to_domain();
    step.query(
        PUBSUB_MEMBERSHIPS.all_names(&user),
        move |_, reply, step| {
            let nodes = match reply {
                Ok(nodes) => nodes,
                Err(StoreError::Unavailable(_)) if retries > 0 => {
                    return forget_sender(presence, retries - 1, step);
                }
                Err(error) => return step.refuse(&presence, store_error(&error)),
            };
            let here = nodes
                .into_iter()
                .filter(|node| node.domain() == service.domain());
            step.out
                .effects
                .extend(here.map(|node| Effect::Order(node, Order::Forget(user.clone()))));
        },
    );
}

/// A request for one page of a list of nodes.
struct NodeListRequest {
    iq: Stanza,
    service: BareJid,
    user: BareJid,
    /// The number of nodes on the page.
    limit: usize,
    /// The request has a `<set/>`.
    is_paged: bool,
}

impl NodeListRequest {
    fn ask<M: Machine, T: 'static>(
        self,
        query: Select<T>,
        step: &mut Step<'_, M>,
        then: impl FnOnce(Self, T, &mut Step<'_, M>) + Send + 'static,
    ) {
        step.query(query, move |_, reply, step| match reply {
            Ok(found) => then(self, found, step),
            Err(error) => step.refuse(&self.iq, store_error(&error)),
        });
    }

    /// Reads the names that `page` selects, and then their listings and the user's memberships.
    fn read(self, page: Select<Vec<BareJid>>, step: &mut Step<'_, impl Machine>) {
        self.ask(page, step, |list, names, step| {
            list.read_entries(names, step)
        });
    }

    fn read_entries(self, names: Vec<BareJid>, step: &mut Step<'_, impl Machine>) {
        if names.is_empty() {
            return self.finish(&names, vec![], vec![], step);
        }
        let listings = PUBSUB_NODES.get_many(&self.service, &names);
        self.ask(listings, step, move |list, listings, step| {
            let memberships = PUBSUB_MEMBERSHIPS.get_many(&list.user, &names);
            list.ask(memberships, step, move |list, memberships, step| {
                list.finish(&names, listings, memberships, step);
            });
        });
    }

    /// Builds a read-only machine with the part of each node that concerns the user. The common
    /// rules answer from it.
    fn finish(
        self,
        names: &[BareJid],
        listings: Vec<(BareJid, Listing)>,
        memberships: Vec<(BareJid, Membership)>,
        step: &mut Step<'_, impl Machine>,
    ) {
        let mut listings = BTreeMap::from_iter(listings);
        let mut memberships = BTreeMap::from_iter(memberships);
        let mut view = PubsubNode::new(self.service.clone());
        let mut page = vec![];
        let mut bytes = 0;
        let bytes_max = page_bytes_max(&self.user, step);
        for name in names.iter().take(self.limit) {
            if bytes >= bytes_max {
                break;
            }
            page.push(name.as_str());
            let membership = memberships.remove(name);
            let Some(listing) = listings.remove(name) else {
                continue;
            };
            bytes += PUBSUB_NODES.encode(&listing).len() + self.service.as_str().len();
            bytes += membership
                .as_ref()
                .map_or(0, |it| PUBSUB_MEMBERSHIPS.encode(it).len());
            view.apply(FeatureChange::new::<Nodes>(
                &self.partial_node(listing, membership.unwrap_or_default()),
            ));
        }
        match apply_rules(&mut view.cx(&mut Step::new(step.env)), &self.iq) {
            Ok(IqAnswer::Result(Some(result))) => {
                let end =
                    |tag, name: Option<&&str>| name.map(|name| el(tag, ns::RSM).text_of(*name));
                let set = el("set", ns::RSM)
                    .children_of(end("first", page.first()))
                    .children_of(end("last", page.last()));
                let is_paged = self.is_paged || page.len() < names.len();
                step.route(
                    self.iq
                        .result(Some(&result.children_of(is_paged.then_some(set)))),
                );
            }
            Err(error) => step.refuse(&self.iq, error),
            Ok(_) => step.refuse(&self.iq, Condition::InternalServerError),
        }
    }

    fn partial_node(&self, listing: Listing, membership: Membership) -> Change {
        let Listing {
            node,
            title,
            access,
            ..
        } = listing;
        let Membership {
            affiliation,
            subscriptions,
        } = membership;
        Change {
            node,
            config: Some(Config {
                title,
                access,
                ..Config::default()
            }),
            members: vec![(
                self.user.clone(),
                (affiliation != Affiliation::None).then_some(affiliation),
            )],
            subscribers: subscriptions
                .into_iter()
                .map(|(jid, state)| (jid, Some(state)))
                .collect(),
            ..Change::default()
        }
    }
}
