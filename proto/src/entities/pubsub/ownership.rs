//! Changes of affiliations, and the transfer of a node to another owner (XEP-0060 §8.9.2).
//!
//! One owner of a node at a service is its *creator*: a local account whose quota the node uses. If
//! the creator leaves, another local owner takes that place.

use std::collections::BTreeMap;

use jid::{BareJid, Jid};
use minidom::Element;

use super::config::Config;
use super::container::NodeContainer;
use super::nodes::{Affiliation, Change, Node};
use super::quota::fits;
use super::rights::affiliation;
use crate::entities::hooks::{Cx, State};
use crate::entities::machine::Env;
use crate::form::invalid_value;
use crate::model::accounts::references;
use crate::ns;
use crate::stanza::{Condition, Stanza, StanzaError};

/// The change that an `<affiliations/>` element requests.
pub(super) fn affiliate<C: NodeContainer>(
    session: &C,
    env: &Env<'_>,
    node: &Node,
    name: &str,
    request: &Element,
) -> Result<Change, StanzaError> {
    let mut wanted = BTreeMap::new();
    for item in request.children() {
        let jid = Jid::new(item.attr("jid").ok_or(Condition::BadRequest)?)?.into_bare();
        let text = item.attr("affiliation").unwrap_or_default();
        let affiliation =
            Affiliation::parse(text).ok_or_else(|| invalid_value("affiliation", text))?;
        if wanted.insert(jid, affiliation).is_some() {
            return Err(Condition::BadRequest.text("The request names an address twice."));
        }
    }
    let mut change = Change {
        node: name.to_owned(),
        ..Change::default()
    };
    let mut creator_leaves = false;
    for (jid, affiliation) in wanted {
        let is_creator = node.config.creator.as_ref() == Some(&jid);
        match affiliation {
            Affiliation::Owner if is_creator || session.is_user(&jid) => continue,
            _ if is_creator => creator_leaves = true,
            // An administrator can be listed as an owner, and keeps the rights of an
            // owner without that.
            Affiliation::Owner | Affiliation::None if session.is_service() => {}
            _ if session.is_user(&jid)
                || (session.is_service()
                    && env
                        .options
                        .is_administrator(&jid, session.address().domain().as_str())) =>
            {
                return Err(
                    Condition::NotAcceptable.text(format!("{jid} stays an owner of this node."))
                );
            }
            _ => {}
        }
        if affiliation == Affiliation::Outcast {
            let banned = node.subscriptions_of(&jid).into_iter();
            change
                .subscribers
                .extend(banned.map(|(subscriber, _)| (subscriber.clone(), None)));
        }
        change.members.push((
            jid,
            Some(affiliation).filter(|affiliation| *affiliation != Affiliation::None),
        ));
    }
    if creator_leaves && !transfer(node, &mut change, env) {
        let text = "A node needs an owner with an account on this server. Add another owner first.";
        return Err(Condition::NotAcceptable.text(text));
    }
    Ok(change)
}

/// Makes another local owner the creator, preferably one that the change names. Returns
/// `false` if there is none.
pub(super) fn transfer(node: &Node, change: &mut Change, env: &Env<'_>) -> bool {
    let changed = change
        .members
        .iter()
        .map(|(jid, affiliation)| (jid, *affiliation));
    let is_unchanged = |jid: &BareJid| !change.members.iter().any(|(changed, _)| changed == jid);
    let mut all = changed.chain(node.members.iter().map(|(jid, affiliation)| {
        (
            jid,
            Some(*affiliation).filter(|it| *it == Affiliation::Owner && is_unchanged(jid)),
        )
    }));
    let found = all.find(|(jid, is)| {
        *is == Some(Affiliation::Owner) && references::is_local(jid, env.options)
    });
    let Some(successor) = found.map(|(jid, _)| jid.clone()) else {
        return false;
    };
    change.members.retain(|(jid, _)| *jid != successor);
    change.members.push((successor.clone(), None));
    change.config = Some(Config {
        creator: Some(successor),
        ..node.config.clone()
    });
    true
}

/// The account that becomes the creator if this request succeeds.
pub(super) fn successor<C: NodeContainer>(
    session: &C,
    env: &Env<'_>,
    iq: &Stanza,
) -> Option<BareJid> {
    iq.payload
        .as_ref()
        .filter(|payload| *payload.ns == *ns::PUBSUB_OWNER)?;
    let pubsub = iq.child("pubsub", ns::PUBSUB_OWNER)?;
    let request = pubsub
        .children()
        .next()
        .filter(|request| request.name() == "affiliations")?;
    let (name, node) = session.nodes()?.iter().next()?;
    if affiliation(session, env, node, iq.from.as_ref()?) != Affiliation::Owner {
        return None;
    }
    affiliate(session, env, node, name, request)
        .ok()?
        .config?
        .creator
}

/// Checks that the node of a service fits into the quota of its new creator.
pub(super) fn fits_successor<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    change: &Change,
    successor: &BareJid,
) -> Result<(), StanzaError> {
    let mut after = cx.session.nodes().cloned().unwrap_or_default();
    after.apply(change.clone());
    let used = after.used_by(Some(successor));
    fits(
        cx,
        Some(successor),
        1,
        used.memory - used.others_memory,
        used.stored - used.others_stored,
    )
    .map_err(|error| error.text(format!("{successor} has no space for this node.")))
}
